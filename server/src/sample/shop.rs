//! A shop with two workers and two customers. The busy customer orders in bursts, and the quiet customer at a slow,
//! steady rate. Order 4711 fails until somebody restocks its item, and blocks the later orders of its store meanwhile.
//! [`billing`] adds two queues.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use anyhow::ensure;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;
use wiber_client::{Client, GroupSetup, JobError, Publish, Read, RecordDetails, SubscribeStart};
use wiber_protocol::{
    topic_op::TopicSettings,
    work::{GroupChanges, OnExhausted, Order},
};

use super::{
    FAILING_ORDER, SAMPLE_TOPIC_DESCRIPTION, Traffic, billing, is_sample_topic, sample_topic_exists,
};

const ORDERS: &str = "sample.orders";
const SHIPMENTS: &str = "sample.shipments";
const STOCK: &str = "sample.stock";
/// The sample's topics. [`ORDERS`] is created first and deleted last. So if `ORDERS` does not exist, no other part of
/// the sample exists either.
const TOPICS: [&str; 4] = [ORDERS, SHIPMENTS, STOCK, "dead.sample.orders.shipping"];
const GROUP: &str = "shipping";
const FIRST_ORDER: usize = 4_700;
/// The number of orders that are published right at the start.
const EARLY_ORDERS: usize = 30;
/// The number of shops that the sample's busy customer orders for. That customer sends `BURST_ORDERS` orders at once
/// every ten seconds. The quiet customer sends an order every two seconds.
const STORE_COUNT: usize = 8;
const BURST_ORDERS: usize = 24;
const SHIPPING_TIME: Duration = Duration::from_millis(500);
const ITEMS: [&str; 3] = ["chair", "desk", "shelf"];
const SOLD_OUT: &str = "lamp";

pub(crate) struct Shop {
    traffic: Traffic,
    is_shipped: Arc<AtomicBool>,
}

impl Shop {
    pub(super) fn new(traffic: Traffic) -> Self {
        Self {
            traffic,
            is_shipped: Arc::default(),
        }
    }

    pub(crate) fn is_running(&self) -> bool {
        self.traffic.is_running()
    }

    /// Returns whether the failing order has been shipped, or `None` if the traffic is not running.
    pub(crate) fn is_solved(&self) -> Option<bool> {
        self.is_running().then(|| self.is_shipped.load(Ordering::Relaxed))
    }

    /// Returns whether the sample's topics exist. Needs no majority.
    pub(crate) async fn exists(client: &Client) -> anyhow::Result<bool> {
        sample_topic_exists(client, ORDERS).await
    }

    /// Starts the sample traffic from the beginning. Does nothing if the traffic is already running or is being
    /// removed.
    pub(crate) async fn start(&self, client: &Client) -> anyhow::Result<()> {
        let Some(run) = self.traffic.begin() else {
            return Ok(());
        };
        self.is_shipped.store(false, Ordering::Relaxed);
        prepare(client).await?;
        Box::pin(billing::prepare(client)).await?;
        let client = client.clone();
        let is_shipped = self.is_shipped.clone();
        tokio::spawn(async move {
            let stop = &run.stop;
            let group = client.group(ORDERS, GROUP);
            let work = || {
                group.worker().run_until(stop.cancelled(), |job| {
                    ship(client.clone(), job, is_shipped.clone())
                })
            };
            let workers = async {
                if let Err(error) = tokio::try_join!(Box::pin(work()), Box::pin(work())) {
                    tracing::warn!("the sample traffic has ended: {error}");
                }
                stop.cancel();
            };
            let queues = async {
                if let Err(error) = billing::run(&client, stop).await {
                    tracing::warn!("a worker of the sample queues has failed: {error}");
                }
            };
            tokio::join!(workers, queues, publish_orders(&client, stop));
        });
        Ok(())
    }

    pub(crate) async fn remove(&self, client: &Client) -> anyhow::Result<()> {
        self.traffic.end_and(delete(client)).await
    }
}

async fn delete(client: &Client) -> anyhow::Result<()> {
    for queue in billing::QUEUES {
        if client.topic(queue).await?.as_ref().is_some_and(is_sample_topic) {
            for name in billing::companion_topics(queue) {
                if client.topic(&name).await?.is_some() {
                    client.delete_topic(&name).await?;
                }
            }
            client.delete_topic(queue).await?;
        }
    }
    for name in TOPICS.iter().rev() {
        if client.topic(name).await?.as_ref().is_some_and(is_sample_topic) {
            client.delete_topic(name).await?;
        }
    }
    Ok(())
}

async fn prepare(client: &Client) -> anyhow::Result<()> {
    for name in TOPICS.into_iter().chain(billing::QUEUES) {
        ensure!(
            client.topic(name).await?.as_ref().is_none_or(is_sample_topic),
            "the topic {name} exists and is no sample; delete it first"
        );
    }
    delete(client).await?;
    for name in billing::QUEUES.into_iter().flat_map(billing::companion_topics) {
        ensure!(
            client.topic(&name).await?.is_none(),
            "the topic {name} exists and is no sample; delete it first"
        );
    }
    for name in TOPICS {
        let settings = TopicSettings {
            description: SAMPLE_TOPIC_DESCRIPTION.to_owned(),
            max_records: Some(100_000),
            keep_per_key: (name == STOCK).then_some(5),
            ..TopicSettings::default()
        };
        client.create_topic(name, settings).await?;
    }
    for item in ITEMS.into_iter().chain([SOLD_OUT]) {
        client
            .send(&Publish::new(STOCK, if item == SOLD_OUT { "0" } else { "250" }).key(item))
            .await?;
    }
    client
        .send(
            &Publish::new(STOCK, "40")
                .key(SOLD_OUT)
                .id("next-delivery-of-lamps")
                .delay(Duration::from_hours(24)),
        )
        .await?;
    let mut rules = GroupChanges::default();
    (rules.order, rules.on_exhausted) = (Some(Order::Key), Some(OnExhausted::Hold));
    (rules.max_deliveries, rules.backoff_ms) = (Some(3), Some(vec![500]));
    rules.lanes = Some(1);
    client
        .group(ORDERS, GROUP)
        .set(&GroupSetup::from(rules).start(SubscribeStart::Beginning))
        .await?;
    Ok(())
}

async fn publish_orders(client: &Client, stop: &CancellationToken) {
    let mut numbers = FIRST_ORDER..;
    for second in (0_u64..).take_while(|_| !stop.is_cancelled()) {
        let busy = match second {
            0 => EARLY_ORDERS,
            _ if second % 10 == 0 => BURST_ORDERS,
            _ => 0,
        };
        for (at, number) in (0..busy + usize::from(second % 2 == 1)).zip(&mut numbers) {
            let item = if number == FAILING_ORDER {
                SOLD_OUT
            } else {
                ITEMS[number % ITEMS.len()]
            };
            let text = format!(
                r#"{{"order":{number},"item":"{item}","count":{},"currency":"EUR"}}"#,
                1 + number % 5
            );
            let key = if at < busy {
                format!("megamart.store-{}", 1 + number % STORE_COUNT)
            } else {
                "bakery.shop".to_owned()
            };
            // Do not cancel this publish on `stop`. A cancelled publish could still arrive later, and create the topic
            // again after its removal.
            if let Err(error) = client.send(&Publish::new(ORDERS, text).key(key)).await {
                tracing::debug!("cannot publish a sample order: {error}");
                break;
            }
        }
        stop.run_until_cancelled(tokio::time::sleep(Duration::from_secs(1)))
            .await;
    }
}

async fn ship(client: Client, job: RecordDetails, is_shipped: Arc<AtomicBool>) -> Result<Publish, JobError> {
    let order: Value =
        serde_json::from_str(&job.text).map_err(|_| JobError::reject("an order must be JSON"))?;
    let item = order["item"]
        .as_str()
        .ok_or_else(|| JobError::reject("the order names no item"))?;
    let stock = client.read_page(&Read::value(STOCK, item)).await?.records.pop();
    if stock
        .and_then(|stock| stock.text.trim().parse::<u64>().ok())
        .unwrap_or(0)
        == 0
    {
        return Err(JobError::retry(format!(
            "out of stock: the key {item} in the topic {STOCK} is not above 0"
        )));
    }
    tokio::time::sleep(SHIPPING_TIME).await;
    is_shipped.fetch_or(order["order"] == FAILING_ORDER, Ordering::Relaxed);
    Ok(Publish::new(
        SHIPMENTS,
        json!({ "order": order["order"], "shipped": item }).to_string(),
    ))
}
