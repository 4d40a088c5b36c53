//! Restores the data folders of some nodes from an earlier copy. These nodes have then forgotten messages and votes,
//! which Raft does not tolerate. Even so, they must not overwrite entries that other nodes have committed, and no two
//! nodes must serve different records.
//!
//! The general oracle assumes a single history, so this scenario has its own checks.

use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
    sync::atomic::Ordering::Relaxed,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};
use wiber_memory_disk::MemoryDisk;
use wiber_protocol::{config::Retention, line::Reply};

use crate::{
    clients::Wire,
    cluster::Cluster,
    dice::Dice,
    host::{Host, ProcessEnd},
    say,
    wait::{PROGRESS_TIMEOUT, until},
    world::World,
};

const ANSWER_TIMEOUT: Duration = Duration::from_secs(7);
/// The interval of the checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// After this time, all nodes must have noticed that their histories differ.
const DIVERGENCE_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum size of one read from a node's log, in bytes.
const READ_BYTES: usize = 1 << 20;

/// The messages that were acknowledged to clients, and the entries that the nodes committed.
#[derive(Default)]
struct Observations {
    /// The text of each acknowledged message.
    acknowledged: BTreeSet<String>,
    /// For each node, the checksums of the entries that it has committed in its current folder, by log index.
    committed: BTreeMap<String, BTreeMap<u64, u32>>,
}

struct Scenario<'a> {
    cluster: &'a Cluster,
    world: &'a World,
    dice: Dice,
    /// Whether the nodes delete records.
    has_retention: bool,
    known: Mutex<Observations>,
    sent: Cell<u64>,
}

/// Runs the scenario. Returns whether two nodes ended with different histories.
pub(crate) async fn run(cluster: &Cluster, retention: Retention) -> bool {
    let scenario = Scenario {
        cluster,
        world: &cluster.world,
        dice: Dice::new(cluster.world.seed(), "restored", 0),
        has_retention: retention != Retention::default(),
        known: Mutex::default(),
        sent: Cell::new(0),
    };
    tokio::select! {
        biased;
        ended = scenario.restore_some() => ended,
        () = scenario.check_periodically() => false,
    }
}

impl Scenario<'_> {
    async fn restore_some(&self) -> bool {
        let hosts = &self.cluster.hosts;
        self.publish_some().await;
        let mut nodes: Vec<usize> = (0..hosts.len()).collect();
        let mut order = Vec::new();
        while !nodes.is_empty() {
            order.push(nodes.remove(self.dice.index(nodes.len())));
        }
        // At least one node keeps its folder.
        let restored = &order[..=self.dice.index(hosts.len() - 1)];
        let mut copies: BTreeMap<usize, MemoryDisk> = BTreeMap::new();
        for at in restored {
            self.stop(*at).await;
            copies.insert(*at, hosts[*at].disk().copy());
            hosts[*at].allow_restart();
            sleep(self.dice.duration_between(1, 3_000)).await;
        }
        // Sometimes publish nothing, so that the restored nodes forget only their votes.
        if self.dice.permille(750) {
            self.publish_some().await;
        }
        self.wait_for_same_log().await;
        if self.dice.permille(300) {
            say!(self.world, "RUN", "restores the nodes {restored:?} one by one");
            for at in restored {
                self.stop(*at).await;
                self.restore(&hosts[*at], &copies[at]);
                hosts[*at].allow_restart();
                sleep(self.dice.duration_between(1, 3_000)).await;
                self.publish(None).await;
            }
        } else {
            for at in 0..hosts.len() {
                self.stop(at).await;
            }
            let mut starts: Vec<usize> = (0..hosts.len()).collect();
            say!(
                self.world,
                "RUN",
                "restores the nodes {restored:?} while all are down"
            );
            while !starts.is_empty() {
                let at = starts.remove(self.dice.index(starts.len()));
                if let Some(copy) = copies.get(&at) {
                    self.restore(&hosts[at], copy);
                }
                hosts[at].allow_restart();
                if self.dice.permille(700) {
                    sleep(self.dice.duration_between(1, 4_000)).await;
                    self.publish(None).await;
                }
                if self.has_retention && self.dice.permille(300) {
                    self.publish_some().await;
                }
            }
        }
        self.finish().await
    }

    async fn finish(&self) -> bool {
        let began = Instant::now();
        while began.elapsed() < DIVERGENCE_TIMEOUT {
            self.publish(None).await;
            sleep(self.dice.duration_between(1, 1_000)).await;
        }
        let replicas = self.cluster.hosts.iter().map(|host| host.replica());
        let out: Vec<bool> = replicas
            .map(|replica| replica.is_none_or(|replica| replica.out_of_service().is_some()))
            .collect();
        say!(self.world, "RUN", "out of service: {out:?}");
        if out.iter().filter(|out| !**out).count() * 2 > out.len() {
            for at in (0..out.len()).filter(|at| !out[*at]) {
                let published = until_published(self, at);
                if timeout(PROGRESS_TIMEOUT, published).await.is_err() {
                    let name = &self.cluster.hosts[at].name;
                    self.world.fail(format!(
                        "{name} is in service with a majority, but accepts no message"
                    ));
                }
            }
        }
        self.check_committed_entries();
        if !self.has_retention {
            self.check_nothing_is_lost();
        }
        self.check_single_history(&out);
        out.contains(&true)
    }

    /// Publishes some messages through random nodes. With retention on, often publishes so many that retention deletes
    /// all earlier messages.
    async fn publish_some(&self) {
        let most = if self.has_retention { 250 } else { 30 };
        for _ in 0..self.dice.between(3, most) {
            if !self.publish(None).await && self.cluster.hosts.iter().any(|host| !host.is_running()) {
                break;
            }
        }
    }

    /// Publishes a message through the node `at`, or through a random one. Returns whether it was acknowledged.
    async fn publish(&self, at: Option<usize>) -> bool {
        let at = at.unwrap_or_else(|| self.dice.index(self.cluster.hosts.len()));
        self.sent.set(self.sent.get() + 1);
        let text = format!("<message {}>", self.sent.get());
        let Some(mut wire) = Wire::connect(self.cluster, at) else {
            return false;
        };
        let Some(()) = wire.send(&format!("PUB t {text}")).await else {
            return false;
        };
        let Some(line) = wire.read_line(ANSWER_TIMEOUT).await else {
            return false;
        };
        say!(self.world, "CLIENT", "{} {text}: {line}", wire.node);
        let is_acknowledged = line.starts_with("OK ") || line.starts_with("REDIRECTED ");
        if is_acknowledged {
            self.known.lock().acknowledged.insert(text);
        }
        is_acknowledged
    }

    /// Waits until all nodes have the same committed log, so that each has all acknowledged messages.
    async fn wait_for_same_log(&self) {
        let agreed = until(|| {
            let applied = self.cluster.hosts.iter().map(|host| {
                let replica = host.replica()?;
                let last = replica.log().last().map(|(_, index)| index);
                last.filter(|last| *last == replica.applied_index())
            });
            let applied: Vec<_> = applied.collect();
            applied[0].is_some() && applied.windows(2).all(|pair| pair[0] == pair[1])
        });
        if timeout(PROGRESS_TIMEOUT, agreed).await.is_err() {
            self.world
                .fail("the nodes of a healthy cluster have different logs".to_owned());
        }
    }

    async fn stop(&self, at: usize) {
        let host = &self.cluster.hosts[at];
        host.held_down.store(true, Relaxed);
        host.end_process(ProcessEnd::Kill);
        until(|| !host.is_running()).await;
    }

    fn restore(&self, host: &Host, copy: &MemoryDisk) {
        host.replace_disk(copy.copy());
        self.known.lock().committed.remove(&host.name);
    }

    async fn check_periodically(&self) {
        loop {
            sleep(CHECK_INTERVAL).await;
            self.check_committed_entries();
            self.compare_clients_view().await;
        }
    }

    /// Checks that no node has replaced a committed entry.
    fn check_committed_entries(&self) {
        for host in self.cluster.hosts.iter() {
            let Some(replica) = host.replica() else { continue };
            let log = replica.log();
            let (mut next, end) = (0, replica.applied_index() + 1);
            let mut known = self.known.lock();
            let committed = known.committed.entry(host.name.clone()).or_default();
            while let Ok(part) = log.read(next, end, READ_BYTES)
                && let Some(last) = part.last()
            {
                next = last.index + 1;
                for entry in part {
                    let crc = crc32c::crc32c(&entry.bytes);
                    if *committed.entry(entry.index).or_insert(crc) != crc {
                        let (name, index) = (&host.name, entry.index);
                        self.world
                            .fail(format!("{name} has replaced its committed entry {index}"));
                    }
                }
            }
        }
    }

    /// Reads the topic from all nodes, and checks that they return the same record for each offset.
    async fn compare_clients_view(&self) {
        let mut by_offset: BTreeMap<String, (&str, String)> = BTreeMap::new();
        for (at, host) in self.cluster.hosts.iter().enumerate() {
            for line in self.history(at).await.unwrap_or_default() {
                let offset = line.split(' ').nth(3).unwrap_or_default().to_owned();
                let (before, other) = by_offset.entry(offset).or_insert((&host.name, line.clone()));
                if *other != line {
                    let name = &host.name;
                    self.world
                        .fail(format!("{name} returns {line}, but {before} returned {other}"));
                }
            }
        }
    }

    async fn history(&self, at: usize) -> Option<Vec<String>> {
        let mut wire = Wire::connect(self.cluster, at)?;
        wire.send("HISTORY t 100000").await?;
        let mut lines = Vec::new();
        loop {
            let line = wire.read_line(ANSWER_TIMEOUT).await?;
            match Reply::parse(&line) {
                Some(Reply::HistoryEnd) => return Some(lines),
                Some(_) => return None,
                None => lines.push(line),
            }
        }
    }

    /// Checks that no two serving nodes have committed different entries at the same index. `out[i]` is true if node
    /// `i` is out of service.
    fn check_single_history(&self, out: &[bool]) {
        let known = self.known.lock();
        let hosts = self.cluster.hosts.iter().zip(out);
        let serving = hosts.filter(|(_, out)| !**out).map(|(host, _)| &host.name);
        let mut committed: BTreeMap<u64, (&str, u32)> = BTreeMap::new();
        for name in serving {
            for (index, crc) in known.committed.get(name).into_iter().flatten() {
                let (before, other) = committed.entry(*index).or_insert((name, *crc));
                if other != crc {
                    self.world.fail(format!(
                        "{before} and {name} are in service, but committed different entries {index}"
                    ));
                }
            }
        }
    }

    /// Checks that every acknowledged message is still in the log of some node.
    fn check_nothing_is_lost(&self) {
        let mut stored: Vec<u8> = Vec::new();
        for replica in self.cluster.hosts.iter().filter_map(|host| host.replica()) {
            let (log, mut next) = (replica.log(), 0);
            while let Ok(part) = log.read(next, u64::MAX, READ_BYTES)
                && let Some(last) = part.last()
            {
                next = last.index + 1;
                for entry in &part {
                    stored.extend_from_slice(&entry.bytes);
                }
            }
        }
        let stored = String::from_utf8_lossy(&stored);
        let known = self.known.lock();
        if let Some(lost) = known.acknowledged.iter().find(|text| !stored.contains(*text)) {
            self.world
                .fail(format!("the acknowledged {lost} is on no node any more"));
        }
    }
}

async fn until_published(scenario: &Scenario<'_>, at: usize) {
    while !scenario.publish(Some(at)).await {
        sleep(CHECK_INTERVAL).await;
    }
}
