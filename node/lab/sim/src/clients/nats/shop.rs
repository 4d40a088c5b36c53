//! NATS clients that use the further features of streams. The checks for them are in `world/oracle/shop.rs`.

use serde_json::json;
use tokio::time::sleep;

use super::{NANOS_PER_MS, Program};
use crate::{
    clients::{Clients, TIMEOUT},
    cluster::Cluster,
    world::oracle::shop::{ALARMS, BILLS, ORDERS, TIMED_STREAM, TTL_US},
};

impl Clients {
    pub(crate) fn start_shop(cluster: &Cluster) -> Self {
        let clients = Self::without_tasks(cluster, 3);
        tokio::spawn(clients.publisher(0).run());
        tokio::spawn(clients.reader(0).run());
        let all = clients.clone();
        tokio::spawn(async move {
            all.nats_program("admin").open_shop().await;
            for _ in 0..2 {
                tokio::spawn(all.nats_program("buyer").publish_orders());
            }
            for consumer in ["bill", "bill", "audit"] {
                let mut worker = all.nats_program(consumer);
                tokio::spawn(async move {
                    loop {
                        sleep(worker.dice.duration_between(0, 50)).await;
                        worker.take_orders(consumer).await;
                    }
                });
            }
        });
        clients
    }
}

impl Program {
    async fn open_shop(&mut self) {
        let day = 86_400_000 * NANOS_PER_MS;
        for (name, mut config) in [
            (
                ORDERS,
                json!({ "subjects": ["orders.*"], "retention": "interest", "allow_atomic": true }),
            ),
            (BILLS, json!({ "subjects": ["bills"] })),
            (
                ALARMS,
                json!({ "subjects": ["$JS.EVENT.ADVISORY.CONSUMER.*.*.audit"] }),
            ),
            (
                TIMED_STREAM,
                json!({ "subjects": ["timed.>"], "allow_msg_schedules": true, "subject_delete_marker_ttl": 1_000 * NANOS_PER_MS }),
            ),
        ] {
            (config["name"], config["duplicate_window"]) = (json!(name), json!(day));
            self.create(&format!("STREAM.CREATE.{name}"), &config).await;
        }
        for (name, mut config) in [
            ("bill", json!({ "metadata": { "wiber.order": "key" } })),
            ("audit", json!({ "max_deliver": 1 })),
        ] {
            (config["durable_name"], config["ack_policy"], config["ack_wait"]) =
                (json!(name), json!("explicit"), json!(300 * NANOS_PER_MS));
            self.create(
                &format!("CONSUMER.CREATE.{ORDERS}.{name}"),
                &json!({ "stream_name": ORDERS, "config": config }),
            )
            .await;
        }
    }

    /// Publishes single orders, atomic batches of orders, schedules and sessions. Sometimes publishes an old order
    /// again.
    async fn publish_orders(mut self) {
        let mut orders = Vec::new();
        while !self
            .clients
            .winding_down
            .load(std::sync::atomic::Ordering::Relaxed)
        {
            sleep(self.dice.duration_between(0, 300)).await;
            let id = format!("{}@{}", self.next_unique_name(), self.world().now_us());
            let order = format!("orders.{}", self.dice.between(0, 16));
            let messages = match self.dice.between(0, 6) {
                0 => vec![(format!("timed.session.{id}"), id, format!("Nats-TTL: {TTL_US}us"))],
                1 => vec![(
                    format!("timed.plan.{id}"),
                    id,
                    "Nats-Schedule: @at 2000-01-01T00:00:00Z\r\nNats-Schedule-Target: timed.due".to_owned(),
                )],
                2 => ["1", "2\r\nNats-Batch-Commit: 1"]
                    .map(|rest| {
                        (
                            order.clone(),
                            format!("{}-{id}", &rest[..1]),
                            format!("Nats-Batch-Id: {id}\r\nNats-Batch-Sequence: {rest}"),
                        )
                    })
                    .into(),
                3 if !orders.is_empty() => orders[self.dice.index(orders.len())..][..1].to_vec(),
                _ => {
                    orders.push((order, id, "Kind: order".to_owned()));
                    orders[orders.len() - 1..].to_vec()
                }
            };
            self.send_all(&messages).await;
        }
        self.clients
            .busy
            .fetch_sub(1, std::sync::atomic::Ordering::Relaxed);
    }

    /// Sends the messages, without retries. Each tuple is a subject, an id, and further headers. The id is also the
    /// body.
    async fn send_all(&mut self, messages: &[(String, String, String)]) -> Option<()> {
        let mut conn = self.connection().await;
        for (subject, id, headers) in messages {
            let answer = conn
                .request(subject, &format!("Nats-Msg-Id: {id}\r\n{headers}"), id)
                .await?;
            if let Some(sequence @ 1..) = answer.json()["seq"].as_u64() {
                self.oracle().record_shop_ack(subject, id, sequence);
                self.clients.count_operation();
            }
        }
        self.conn = Some(conn);
        Some(())
    }

    async fn take_orders(&mut self, consumer: &str) -> Option<()> {
        let (mut conn, mut held) = (self.connection().await, Vec::new());
        let request = json!({ "batch": 8, "expires": 100 * NANOS_PER_MS }).to_string();
        let sid = conn
            .send(
                &format!("$JS.API.CONSUMER.MSG.NEXT.{ORDERS}.{consumer}"),
                "",
                &request,
            )
            .await?;
        while held.len() < 8
            && let Some(order) =
                Some(conn.next(TIMEOUT).await?).filter(|received| received.status().is_none())
        {
            held.push(order);
        }
        conn.unsubscribe(sid).await?;
        for order in held {
            match (consumer, self.dice.between(0, 12)) {
                (_, 0) => continue,
                ("bill", luck) => {
                    // Sometimes stall, so that this worker finishes an order after it was redelivered to another
                    // worker.
                    sleep(self.dice.duration_between(0, if luck == 1 { 600 } else { 2 })).await;
                    conn.request("bills", &format!("Wiber-Ack: {}", order.reply), &order.body)
                        .await?
                }
                (_, luck) => {
                    conn.request(&order.reply, "", if luck == 1 { "+TERM odd" } else { "+ACK" })
                        .await?
                }
            };
            self.clients.count_operation();
        }
        self.conn = Some(conn);
        Some(())
    }
}
