//! The clients of the NATS port. They use a stream with three consumers, a work queue and a bucket.

mod bucket;
mod publisher;
mod shop;
mod watcher;
mod wire;
mod worker;

use std::{
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

pub(crate) use self::wire::Conn;
use super::Clients;
use crate::{
    cluster::Cluster,
    count::Count,
    dice::Dice,
    wait::{PROGRESS_TIMEOUT, until},
    world::{
        World,
        oracle::{Oracle, StreamMessage},
    },
};

pub(crate) const STREAM: &str = "EVENTS";
pub(crate) const QUEUE: &str = "JOBS";
const BUCKET: &str = "KV_b";
const KEYS: [&str; 3] = ["$KV.b.one", "$KV.b.two", "$KV.b.three"];
const NANOS_PER_MS: u64 = 1_000_000;

/// A durable pull consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Consumer {
    /// Delivers each message until it is acknowledged.
    Acknowledged,
    /// Has the acknowledgement policy `none`.
    Unacknowledged,
    /// Has `max_deliver` 1.
    Once,
    /// The consumer of the work queue.
    Jobs,
}

impl Consumer {
    pub(crate) const STREAM_CONSUMERS: [Self; 3] = [Self::Acknowledged, Self::Unacknowledged, Self::Once];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Acknowledged => "acknowledged",
            Self::Unacknowledged => "unacknowledged",
            Self::Once => "once",
            Self::Jobs => "jobs",
        }
    }

    fn stream(self) -> &'static str {
        if self == Self::Jobs { QUEUE } else { STREAM }
    }

    fn config(self) -> Value {
        let mut config = match self {
            Self::Acknowledged | Self::Jobs => {
                json!({ "ack_policy": "explicit", "ack_wait": 200 * NANOS_PER_MS })
            }
            Self::Unacknowledged => json!({ "ack_policy": "none" }),
            Self::Once => {
                json!({ "ack_policy": "explicit", "ack_wait": 1_000 * NANOS_PER_MS, "max_deliver": 1 })
            }
        };
        config["durable_name"] = json!(self.name());
        config
    }
}

/// A program with one connection at a time.
pub(crate) struct Program {
    clients: Clients,
    name: String,
    dice: Dice,
    /// The index of the only node that the program connects to. If `None`, the program moves from node to node.
    pub home: Option<usize>,
    conn: Option<Conn>,
    /// The number of connections and messages created so far. It is part of their names, to make the names unique.
    made: u64,
}

impl Clients {
    /// Returns the clients' shared state without starting any client. `busy` is the number of clients that will publish.
    pub(crate) fn without_tasks(cluster: &Cluster, busy: u64) -> Self {
        Self {
            cluster: cluster.clone(),
            winding_down: Arc::default(),
            busy: Arc::new(AtomicU64::new(busy)),
            probes: Arc::default(),
        }
    }

    /// Starts the NATS clients, and a publisher and a reader on the line port.
    pub(crate) fn start_nats(cluster: &Cluster) -> Self {
        let clients = Self::without_tasks(cluster, 5);
        tokio::spawn(clients.publisher(0).run());
        tokio::spawn(clients.reader(0).run());
        let all = clients.clone();
        tokio::spawn(async move {
            all.nats_program("admin").create_all().await;
            for stream in [STREAM, QUEUE] {
                tokio::spawn(all.nats_program("npub").publish(stream));
            }
            for _ in 0..2 {
                tokio::spawn(all.nats_program("nkv").use_bucket());
            }
            for consumer in Consumer::STREAM_CONSUMERS.into_iter().chain([
                Consumer::Acknowledged,
                Consumer::Jobs,
                Consumer::Jobs,
            ]) {
                tokio::spawn(all.nats_program("nwork").work(consumer));
            }
            all.nats_program("nwatch").watch().await;
        });
        clients
    }

    pub(crate) fn nats_program(&self, kind: &str) -> Program {
        let number = self.next_probe_number() - super::FIRST_PROBE_NUMBER;
        Program {
            clients: self.clone(),
            name: format!("{kind}{number}"),
            dice: self.dice(kind, number),
            home: None,
            conn: None,
            made: 0,
        }
    }

    /// Waits until the consumers with unlimited attempts have delivered every message. Also waits until every node has
    /// each stream's last message and an empty work queue. Call it only after the publishers have stopped.
    pub(crate) async fn wait_for_nats_drain(&self) -> Result<(), String> {
        let (world, oracle) = (&self.cluster.world, self.cluster.world.oracle());
        for consumer in [Consumer::Acknowledged, Consumer::Jobs] {
            let skipped = || {
                self.cluster.run_oracle_checks();
                oracle.nats_undelivered(consumer.name(), 1..=oracle.nats_end(consumer.stream()))
            };
            let delivered = timeout(PROGRESS_TIMEOUT, until(|| skipped().is_none())).await;
            delivered.map_err(|_| format!("{consumer:?} has sent message {:?} to no client", skipped()))?;
        }
        for host in self.cluster.hosts.iter() {
            let mut program = self.nats_program("nlast");
            program.home = Some(host.index);
            for stream in [STREAM, QUEUE, BUCKET] {
                let mut state = None;
                let is_settled = async {
                    loop {
                        state = program.stream_state(stream).await;
                        self.cluster.run_oracle_checks();
                        if state.is_some_and(|(end, messages)| {
                            end == oracle.nats_end(stream) && (stream != QUEUE || messages == 0)
                        }) {
                            return;
                        }
                        sleep(Duration::from_millis(100)).await;
                    }
                };
                timeout(PROGRESS_TIMEOUT, is_settled).await.map_err(|_| {
                    let end = oracle.nats_end(stream);
                    format!(
                        "{stream} has the end and the messages {state:?} on {}, and ends at {end} by the log",
                        host.name
                    )
                })?;
            }
        }
        world.count(Count::NatsDone);
        Ok(())
    }
}

impl Program {
    fn world(&self) -> &World {
        &self.clients.cluster.world
    }

    fn oracle(&self) -> &Oracle {
        self.world().oracle()
    }

    fn next_unique_name(&mut self) -> String {
        self.made += 1;
        format!("{}-{}", self.name, self.made)
    }

    /// Creates a message and reports it to the oracle.
    fn message(&mut self, stream: &'static str, subject: &str) -> StreamMessage {
        let (subject, body) = (subject.to_owned(), self.next_unique_name());
        let message = StreamMessage {
            stream,
            subject,
            body,
        };
        self.oracle().record_nats_publish(&message);
        message
    }

    /// Removes and returns the cached connection. If none is cached, tries to connect until a node accepts. The caller
    /// stores the connection in `conn` again if it is still usable.
    async fn connection(&mut self) -> Conn {
        if let Some(conn) = self
            .conn
            .take()
            .filter(|_| self.home.is_some() || !self.dice.permille(100))
        {
            return conn;
        }
        loop {
            sleep(self.dice.duration_between(5, 50)).await;
            let (name, cluster) = (self.next_unique_name(), &self.clients.cluster);
            let host = self.home.unwrap_or_else(|| self.dice.index(cluster.hosts.len()));
            if let Some(conn) = Conn::open(cluster, host, &name).await {
                return conn;
            }
        }
    }

    /// Sends the `JetStream` API request `name`, and retries until it succeeds.
    async fn create(&mut self, name: &str, body: &Value) {
        loop {
            let mut conn = self.connection().await;
            if conn.api(name, body).await.is_some() {
                self.conn = Some(conn);
                return;
            }
        }
    }

    pub(crate) async fn create_all(&mut self) {
        let streams = [
            json!({ "name": STREAM, "subjects": ["events.*"], "duplicate_window": 600_000 * NANOS_PER_MS }),
            json!({ "name": QUEUE, "subjects": ["jobs.*"], "duplicate_window": 600_000 * NANOS_PER_MS, "retention": "workqueue" }),
            json!({ "name": BUCKET, "subjects": ["$KV.b.>"], "max_msgs_per_subject": 1, "allow_direct": true }),
        ];
        for (name, config) in [STREAM, QUEUE, BUCKET].into_iter().zip(streams) {
            self.create(&format!("STREAM.CREATE.{name}"), &config).await;
        }
        for consumer in Consumer::STREAM_CONSUMERS.into_iter().chain([Consumer::Jobs]) {
            let (stream, name) = (consumer.stream(), consumer.name());
            let request = json!({ "stream_name": stream, "config": consumer.config() });
            self.create(&format!("CONSUMER.CREATE.{stream}.{name}"), &request)
                .await;
        }
    }

    /// Requests a stream's last sequence number and message count, without retries. Checks that the answer is not
    /// stale.
    pub(crate) async fn stream_state(&mut self, stream: &str) -> Option<(u64, u64)> {
        let mut conn = self.connection().await;
        let floor = self.oracle().nats_floor(stream, u64::MAX);
        let info = conn.api(&format!("STREAM.INFO.{stream}"), &json!({})).await?;
        let (end, messages) = (
            info["state"]["last_seq"].as_u64()?,
            info["state"]["messages"].as_u64()?,
        );
        self.oracle()
            .check_nats_strong_read(self.world(), &conn.node, stream, floor, end);
        self.clients.count_operation();
        self.conn = Some(conn);
        Some((end, messages))
    }
}
