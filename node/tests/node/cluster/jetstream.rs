//! Tests streams, consumers and key-value buckets with the client library `async-nats`, over three nodes.

mod failures;
mod listing;
mod work;

use std::{collections::BTreeMap, time::Duration};

use async_nats::jetstream::{
    self, AckKind, Context, Message,
    consumer::{PullConsumer, pull, push},
    context::PublishErrorKind,
    kv,
    message::PublishMessage,
    stream::{self, Stream},
};
use futures_util::{StreamExt as _, TryStreamExt as _};
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::support::{TIMEOUT, cluster::Cluster};

/// Starts three nodes. `network` is the value of the setting `network`, such as `lan`, which determines their timeouts.
fn start_cluster(network: &str) -> Cluster {
    let mut cluster = Cluster::with_nodes(3);
    cluster.open_nats_ports();
    cluster.append_config(&format!("network: {network}\n"));
    (0..3).for_each(|at| cluster.start_node_with(at, &["--allow-faults"]));
    cluster.wait_for_leader();
    cluster
}

async fn connect(cluster: &Cluster, at: usize) -> Context {
    let options = async_nats::ConnectOptions::new().retry_on_initial_connect();
    let client = options.connect(cluster.nats_address(at).to_string()).await;
    let mut context = jetstream::new(client.expect("a client"));
    context.set_timeout(TIMEOUT);
    context
}

async fn create_orders(context: &Context) -> Stream {
    let config = stream::Config {
        name: "ORDERS".to_owned(),
        subjects: vec!["orders.>".to_owned()],
        num_replicas: 3,
        duplicate_window: Duration::from_mins(10),
        ..Default::default()
    };
    context.create_stream(config).await.expect("a stream")
}

async fn create_consumer(context: &Context, config: pull::Config) -> PullConsumer {
    let config = pull::Config {
        durable_name: Some("worker".to_owned()),
        ..config
    };
    context
        .create_consumer_on_stream(config, "ORDERS")
        .await
        .expect("a consumer")
}

async fn publish(context: &Context, subject: &'static str, body: &'static str) -> u64 {
    let sent = context.publish(subject, body.into()).await.expect("a connection");
    sent.await.expect("an acknowledgement").sequence
}

/// Returns up to 100 messages, without waiting for any.
async fn fetch(consumer: &PullConsumer) -> Vec<Message> {
    let messages = consumer
        .fetch()
        .max_messages(100)
        .messages()
        .await
        .expect("a request");
    messages.try_collect().await.expect("messages")
}

/// Returns the sequence and the delivery attempt of each message.
fn sequences_and_attempts(messages: &[Message]) -> Vec<(u64, i64)> {
    let infos = messages.iter().map(|message| message.info().expect("metadata"));
    infos.map(|info| (info.stream_sequence, info.delivered)).collect()
}

async fn next_item<T, E: std::fmt::Debug>(
    items: &mut (impl futures_util::Stream<Item = Result<T, E>> + Unpin),
) -> T {
    let item = timeout(TIMEOUT, items.next()).await.expect("an item in time");
    item.expect("no end").expect("no error")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_is_a_topic_on_every_node() {
    let cluster = start_cluster("wan");
    let [first, second, third] = [
        connect(&cluster, 0).await,
        connect(&cluster, 1).await,
        connect(&cluster, 2).await,
    ];
    create_orders(&first).await;
    let order = || {
        PublishMessage::build()
            .payload("tea".into())
            .message_id("order 1")
            .header("Shop", "7")
    };
    let stored = second
        .send_publish("orders.eu", order())
        .await
        .unwrap()
        .await
        .unwrap();
    let repeated = third
        .send_publish("orders.us", order().payload("other".into()))
        .await
        .unwrap()
        .await
        .unwrap();
    assert_eq!(
        [
            (stored.sequence, stored.duplicate),
            (repeated.sequence, repeated.duplicate)
        ],
        [(1, false), (1, true)]
    );
    let stale = PublishMessage::build().expected_last_sequence(0);
    let refused = first
        .send_publish("orders.eu", stale)
        .await
        .unwrap()
        .await
        .unwrap_err();
    assert_eq!(refused.kind(), PublishErrorKind::WrongLastSequence);

    let mut own = cluster.conn(2);
    let line = own.ask("READ ORDERS");
    let record: Value = serde_json::from_str(&line[line.find('{').expect(&line)..]).unwrap();
    assert_eq!(
        [&record["key"], &record["headers"]["Shop"]],
        [&json!("orders.eu"), &json!("7")],
        "{line}"
    );
    assert!(cluster.conn(1).ask("PUB ORDERS coffee").starts_with("OK"));
    let messages = fetch(&create_consumer(&first, pull::Config::default()).await).await;
    let seen: Vec<_> = messages
        .iter()
        .map(|message| (message.subject.as_str(), &message.payload[..]))
        .collect();
    assert_eq!(seen, [("orders.eu", &b"tea"[..]), ("ORDERS", b"coffee")]);

    cluster
        .conn(0)
        .check_answer("TOPIC ORDERS --delete", "OK topic_deleted ORDERS 2");
    assert!(second.get_stream("ORDERS").await.is_err());
    create_orders(&third).await;
    let again = second
        .send_publish("orders.eu", order())
        .await
        .unwrap()
        .await
        .unwrap();
    assert_eq!((again.sequence, again.duplicate), (1, false));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_keeps_its_attempts_and_acknowledgements_through_a_restart_of_all_nodes() {
    let mut cluster = start_cluster("wan");
    let context = connect(&cluster, 0).await;
    create_orders(&context).await;
    for subject in ["orders.eu", "orders.us", "orders.eu", "orders.eu", "orders.eu"] {
        publish(&context, subject, "").await;
    }
    let config = pull::Config {
        filter_subject: "orders.eu".to_owned(),
        max_ack_pending: 3,
        ack_wait: Duration::from_hours(1),
        ..Default::default()
    };
    let messages = fetch(&create_consumer(&connect(&cluster, 1).await, config.clone()).await).await;
    assert_eq!(sequences_and_attempts(&messages), [(1, 1), (3, 1), (4, 1)]);
    messages[2].ack_with(AckKind::Nak(None)).await.unwrap();
    messages[1].double_ack().await.unwrap();

    cluster.kill_all();
    (0..3).for_each(|at| cluster.start_node(at));
    cluster.wait_for_leader();
    let mut consumer = create_consumer(&connect(&cluster, 2).await, config).await;
    assert_eq!(sequences_and_attempts(&fetch(&consumer).await), [(4, 2), (5, 1)]);
    let info = consumer.info().await.unwrap();
    assert_eq!(
        (info.num_ack_pending, info.num_redelivered, info.num_pending),
        (3, 1, 0)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn workers_on_all_nodes_share_a_quiet_stream() {
    let cluster = start_cluster("wan");
    let context = connect(&cluster, 0).await;
    create_orders(&context).await;
    let mut workers = Vec::new();
    for at in 0..3 {
        let consumer = create_consumer(&connect(&cluster, at).await, pull::Config::default()).await;
        workers.push(
            consumer
                .messages()
                .await
                .unwrap()
                .map_ok(move |message| (at, message)),
        );
    }
    let (mut deliveries, mut shares) = (
        futures_util::stream::select_all(workers),
        BTreeMap::<usize, u64>::new(),
    );
    for sequence in 1..=60 {
        let (_, (at, message)) = tokio::join!(publish(&context, "orders.eu", ""), next_item(&mut deliveries));
        assert_eq!(
            sequences_and_attempts(std::slice::from_ref(&message)),
            [(sequence, 1)]
        );
        message.ack().await.unwrap();
        *shares.entry(at).or_default() += 1;
    }
    assert!(
        shares.len() == 3 && shares.values().all(|share| *share >= 5),
        "{shares:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_push_consumer_delivers_on_the_node_of_its_subscriber() {
    let cluster = start_cluster("wan");
    let context = connect(&cluster, 0).await;
    let config = push::Config {
        durable_name: Some("mail".to_owned()),
        deliver_subject: "mail".to_owned(),
        ack_wait: Duration::from_millis(200),
        ..Default::default()
    };
    create_orders(&context)
        .await
        .create_consumer(config)
        .await
        .unwrap();
    publish(&context, "orders.eu", "").await;
    let elsewhere = connect(&cluster, 1).await;
    let consumer: jetstream::consumer::PushConsumer = elsewhere
        .get_consumer_from_stream("mail", "ORDERS")
        .await
        .unwrap();
    let mut messages = consumer.messages().await.unwrap();
    assert_eq!(
        sequences_and_attempts(&[next_item(&mut messages).await, next_item(&mut messages).await]),
        [(1, 1), (1, 2)]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bucket_shows_every_write_at_once_on_every_node() {
    let cluster = start_cluster("wan");
    let config = kv::Config {
        bucket: "prices".to_owned(),
        history: 2,
        ..Default::default()
    };
    let mut buckets = vec![connect(&cluster, 0).await.create_key_value(config).await.unwrap()];
    for at in 1..3 {
        buckets.push(connect(&cluster, at).await.get_key_value("prices").await.unwrap());
    }
    let mut watcher = buckets[2].watch_all().await.unwrap();
    let mut revision = buckets[0].create("tea", "0".into()).await.unwrap();
    assert!(buckets[1].create("tea", "other".into()).await.is_err());
    for price in 1..30 {
        revision = buckets[price % 3]
            .update("tea", price.to_string().into(), revision)
            .await
            .unwrap();
        assert_eq!(
            buckets[(price + 1) % 3].get("tea").await.unwrap().unwrap(),
            price.to_string()
        );
    }
    assert!(
        buckets[0]
            .update("tea", "stale".into(), revision - 1)
            .await
            .is_err()
    );
    while next_item(&mut watcher).await.revision < revision {}

    let history = buckets[1]
        .history("tea")
        .await
        .unwrap()
        .map_ok(|entry| entry.revision);
    assert_eq!(
        history.try_collect::<Vec<_>>().await.unwrap(),
        [revision - 1, revision]
    );
    buckets[0].put("coffee", "1".into()).await.unwrap();
    buckets[1].purge("tea").await.unwrap();
    assert_eq!(
        buckets[2]
            .keys()
            .await
            .unwrap()
            .try_collect::<Vec<_>>()
            .await
            .unwrap(),
        ["coffee"]
    );
    assert_eq!(buckets[0].get("tea").await.unwrap(), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_that_does_not_read_pauses_its_deliveries() {
    let mut cluster = Cluster::with_nodes(1);
    cluster.open_nats_ports();
    cluster.start_node(0);
    let context = connect(&cluster, 0).await;
    let config = stream::Config {
        name: "ORDERS".to_owned(),
        ..Default::default()
    };
    context.create_stream(config).await.unwrap();
    for _ in 0..100 {
        context
            .publish("ORDERS", vec![b'x'; 1_000_000].into())
            .await
            .unwrap()
            .await
            .unwrap();
    }
    let mut consumer = create_consumer(&context, pull::Config::default()).await;
    let mut slow = crate::support::conn::Conn::connect(cluster.nats_address(0)).unwrap();
    slow.send("CONNECT {\"verbose\":false}\r\nSUB in 1\r\nPUB $JS.API.CONSUMER.MSG.NEXT.ORDERS.worker in 3\r\n100\r\n");
    let mut delivered = vec![0];
    while delivered.len() < 10
        || delivered[delivered.len() - 10..]
            .iter()
            .any(|count| *count == 0 || Some(count) != delivered.last())
    {
        tokio::time::sleep(Duration::from_millis(50)).await;
        delivered.push(consumer.info().await.unwrap().delivered.consumer_sequence);
    }
    assert!(delivered.last() < Some(&40), "{delivered:?}");
    let bodies = std::iter::repeat_with(|| slow.line()).filter(|line| line.starts_with('x'));
    assert_eq!(bodies.take(100).count(), 100);
}
