//! The simulated clients. They retry after every fault, and report to the oracle what they sent and received. The
//! clients in `library` use the client library, and those in `nats` the NATS port. All others send
//! the line protocol themselves.

mod follower;
mod history;
mod library;
mod member;
pub(crate) mod nats;
mod operator;
mod ordered;
mod pattern;
mod publisher;
mod reader;
mod subscriber;
mod topics;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, ReadHalf, WriteHalf},
    time::timeout,
};
use wiber_broker::Replica;

pub(crate) use self::library::gateway::FAULT_PHASE_DURATION as GATEWAY_FAULT_PHASE_DURATION;
pub use self::library::{
    gateway::Gateway,
    outside::{LinkFault, Links},
};
use crate::{
    cluster::Cluster, count::Count, dice::Dice, host::LAG_RECORDS, network::ClientStream,
    process::SimProcess, world::World,
};

pub use crate::topic_names::TOPICS;

/// The patterns to which clients subscribe: one for some of the topics, and one for all.
const PATTERNS: [&str; 2] = ["in.*", ">"];

/// Timeout for a node's answer. It is longer than the timeouts inside the node.
const TIMEOUT: Duration = Duration::from_secs(7);

/// Client numbers from this one up belong to probes: clients that only check whether the cluster makes progress.
const FIRST_PROBE_NUMBER: u64 = 1_000;

/// The state shared by all clients.
#[derive(Clone)]
pub struct Clients {
    pub cluster: Cluster,
    /// Set near the end of the simulation. Subscribers and group members then continue. All other clients finish their
    /// current operations and start no new ones.
    pub winding_down: Arc<AtomicBool>,
    /// The number of clients that publish or send requests and have not stopped yet.
    pub busy: Arc<AtomicU64>,
    probes: Arc<AtomicU64>,
}

impl Clients {
    pub fn start(cluster: &Cluster, publishers: u64, readers: u64) -> Self {
        let clients = Self::without_tasks(cluster, publishers);
        let has_topic_clients = cluster.world.settings().has_topic_clients;
        if has_topic_clients {
            clients.start_topic_clients();
        }
        clients.start_library();
        for number in 0..publishers {
            tokio::spawn(clients.publisher(number).run());
        }
        for number in 0..readers {
            tokio::spawn(clients.reader(number).run());
        }
        tokio::spawn(clients.history_reader().run());
        tokio::spawn(clients.follower().run());
        let members = clients.members();
        if let Some(operator) = clients.operator(&members) {
            tokio::spawn(operator.run());
        }
        for member in members {
            tokio::spawn(member.run());
        }
        for (number, topic) in (0..).zip(TOPICS) {
            tokio::spawn(clients.subscriber(number, topic).run());
        }
        for (number, pattern) in (0..).zip(PATTERNS) {
            tokio::spawn(clients.pattern_subscriber(number, pattern).run());
            // The topic clients leave gaps in the offsets, which the check for `--order` would reject. So beside them,
            // start no ordered subscriber for all topics (`>`).
            if !has_topic_clients || pattern != ">" {
                tokio::spawn(clients.ordered_subscriber(number, pattern).run());
            }
        }
        clients
    }

    /// Publishes records through the node `host`, and retries each record until its result is known. Records without an
    /// id are sent only once.
    pub async fn publish_through(&self, host: usize) {
        self.publisher(self.next_probe_number())
            .publish_through(host)
            .await;
    }

    /// Sends records to the node `host`, without retries. Returns whether the node answered every record, even if it
    /// stored none.
    pub async fn publish_once(&self, host: usize) -> bool {
        self.publisher(self.next_probe_number()).publish_once(host).await
    }

    /// Reads every topic through the node `host`, first with strong and then with local consistency. Retries until the
    /// node answers.
    ///
    /// `has_all` says whether the node has all committed records. If not, the strong read is skipped.
    pub async fn read_through(&self, host: usize, has_all: impl Fn() -> bool) {
        self.reader(self.next_probe_number())
            .read_through(host, has_all)
            .await;
    }

    /// Starts a strong read of every topic through the node `host`, without retries.
    pub fn start_strong_reads(&self, host: usize) {
        for topic in TOPICS {
            tokio::spawn(self.reader(self.next_probe_number()).read_once(host, topic));
        }
    }

    fn next_probe_number(&self) -> u64 {
        FIRST_PROBE_NUMBER + self.probes.fetch_add(1, Relaxed)
    }

    fn dice(&self, name: &str, number: u64) -> Dice {
        Dice::new(self.cluster.world.seed(), name, number)
    }

    fn is_winding_down(&self) -> bool {
        self.winding_down.load(Relaxed)
    }

    /// Counts an operation that a node has answered.
    fn count_operation(&self) {
        self.cluster.world.count(Count::Operations);
    }

    /// Fails the simulation if `records`, the lag that a node reported to a subscriber, is wrong. `behind` returns the
    /// largest lag that would be correct.
    fn check_reported_lag(&self, wire: &Wire, records: u64, behind: impl FnOnce() -> u64) {
        self.cluster.run_oracle_checks();
        let most = behind();
        self.cluster.world.count(Count::Lag);
        // `most` is reliable only if the node has kept running since the client connected. After a stop, the
        // simulation's checker might have missed the node's last records, so `most` could be too low.
        let lives = match (&wire.process, self.cluster.hosts[wire.host].process()) {
            (Some(then), Some(now)) => Arc::ptr_eq(then, &now),
            _ => false,
        };
        if records <= LAG_RECORDS || (lives && records > most) {
            self.cluster.world.fail(format!(
                "{} reports a lag of {records} records, but at most {most} records are missing",
                wire.node
            ));
        }
    }

    /// Connects to a random node.
    fn connect(&self, dice: &Dice) -> Option<Wire> {
        let host = dice.index(self.cluster.hosts.len());
        self.connect_to(host)
    }

    pub fn connect_to(&self, host: usize) -> Option<Wire> {
        Wire::connect(&self.cluster, host)
    }
}

/// A client's connection to a node. It uses the line protocol.
pub struct Wire {
    pub node: String,
    host: usize,
    /// The node's process at the time when the client connected.
    process: Option<Arc<SimProcess>>,
    replica: Option<Arc<Replica>>,
    /// The node's applied index at the time the client connected.
    applied_at_start: u64,
    world: World,
    read: BufReader<ReadHalf<ClientStream>>,
    write: WriteHalf<ClientStream>,
}

impl Wire {
    pub fn connect(cluster: &Cluster, host: usize) -> Option<Self> {
        let stream = cluster.network.connect_client(host)?;
        let (read, write) = tokio::io::split(stream);
        let replica = cluster.hosts[host].replica();
        Some(Self {
            applied_at_start: replica.as_ref().map_or(0, |replica| replica.applied_index()),
            replica,
            node: cluster.hosts[host].name.clone(),
            host,
            process: cluster.hosts[host].process(),
            world: cluster.world.clone(),
            read: BufReader::new(read),
            write,
        })
    }

    /// Returns the last log entry that the node's process has applied. Returns `None` if the client connected while the
    /// node was starting.
    fn applied(&self) -> Option<u64> {
        Some(self.replica.as_ref()?.applied_index())
    }

    pub async fn send(&mut self, line: &str) -> Option<()> {
        self.write.write_all(line.as_bytes()).await.ok()?;
        self.write.write_all(b"\n").await.ok()
    }

    /// Sends a command line that announces the size of a message body, and then the body.
    pub async fn send_body(&mut self, line: &str, body: &[u8]) -> Option<()> {
        self.send(line).await?;
        self.write.write_all(body).await.ok()
    }

    /// Returns the next line from the node. Returns `None` if the connection has ended or no line arrived within
    /// `patience`. Also returns `None` if the node reports a read error that an injected bit flip caused.
    pub async fn read_line(&mut self, patience: Duration) -> Option<String> {
        let mut line = String::new();
        let read = timeout(patience, self.read.read_line(&mut line))
            .await
            .ok()?
            .ok()?;
        // Discard an incomplete line at the end of the connection.
        (read > 0).then_some(())?;
        let is_damage = line.contains("cannot_read") && line.contains("is damaged at byte");
        if is_damage && self.world.counters().get(Count::Damaged) > 0 {
            return None;
        }
        line.strip_suffix('\n').map(str::to_owned)
    }
}
