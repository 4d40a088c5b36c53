//! A simulated cluster that a script directs. Time passes only while the script waits, a millisecond at a time, so a
//! script can act between two frames on the network.

use std::{
    fmt,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use wiber_api::recording::{Caption, Lesson, Recorder, RecordingMetadata};
use wiber_gateway::Observer;
use wiber_protocol::{config::Retention, status::NodeStatus};
use wiber_sim::{
    clients::Wire,
    clock::true_time_us,
    cluster::Cluster,
    host::{Host, ProcessEnd},
    network::Noise,
    world::World,
};
use wiber_state::WindowLimits;

use crate::{
    client::{Answer, Client, Harm, Request},
    watcher::Watcher,
};

/// The time that a frame takes from one node to another.
const LINK_LATENCY_MS: u64 = 5;
/// The interval of the nodes' statuses.
const STATUS_INTERVAL_MS: u64 = 100;
/// A script fails if it waits longer than this for a condition.
const MAX_WAIT_MS: u64 = 20_000;
/// The time that the followers need, at most, to learn of a commit.
const SETTLE_MS: u64 = 150;

/// A node, by its position. It is displayed as its name.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Node(usize);

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}", self.0 + 1)
    }
}

pub(crate) struct Stage {
    pub(crate) client: Client,
    cluster: Cluster,
    watchers: Vec<Watcher>,
    observer: Observer,
    /// `None` before the first step.
    recorder: Option<Recorder>,
    captions: Vec<Caption>,
    elapsed_ms: u64,
}

impl Stage {
    /// Forms a cluster whose logs the oracle does not check. In a run with a deliberate bug, the oracle would fail the
    /// simulation before the client could observe the broken guarantee.
    pub(crate) async fn new(world: &World, size: u16) -> Result<Self> {
        let cluster =
            Cluster::formed_together(world.clone(), size, Retention::default(), WindowLimits::DEFAULT);
        cluster.heal();
        cluster.network.set_noise(Noise {
            distance_ms: LINK_LATENCY_MS,
            ..Noise::default()
        });
        let mut watchers = Vec::new();
        for (host, number) in cluster.hosts.iter().zip(1..) {
            watchers.push(Watcher::new(host.clone(), number * 100));
        }
        cluster.start_unwatched();
        let world = world.clone();
        let clock = Arc::new(move || true_time_us(&world) / 1_000);
        let mut stage = Self {
            client: Client::default(),
            observer: Observer::new(&cluster.hosts[0].config, clock),
            cluster,
            watchers,
            recorder: None,
            captions: Vec::new(),
            elapsed_ms: 0,
        };
        stage
            .wait_until("the cluster forms", |stage| {
                stage.cluster.has_formed() && stage.cluster.is_synchronised()
            })
            .await?;
        // Wait until the failure detectors have received some heartbeats.
        stage.wait(2_000).await?;
        Ok(stage)
    }

    fn host(&self, node: Node) -> &Host {
        &self.cluster.hosts[node.0]
    }

    pub(crate) fn leads(&self, node: Node) -> bool {
        self.host(node).leads()
    }

    pub(crate) fn status(&self, node: Node) -> NodeStatus {
        self.host(node).status().unwrap_or_default()
    }

    /// Returns `N` nodes, with the leader first.
    pub(crate) fn nodes_leader_first<const N: usize>(&self) -> Result<[Node; N]> {
        let mut nodes: Vec<_> = (0..self.watchers.len()).map(Node).collect();
        nodes.sort_by_key(|node| !self.leads(*node));
        ensure!(self.leads(nodes[0]), "no node leads");
        nodes
            .first_chunk()
            .copied()
            .context("the cluster has too few nodes")
    }

    /// Waits until one of the nodes leads, and returns them with the leader first.
    pub(crate) async fn elect<const N: usize>(&mut self, mut nodes: [Node; N]) -> Result<[Node; N]> {
        self.wait_until("a node leads", |stage| {
            nodes.iter().any(|node| stage.leads(*node))
        })
        .await?;
        nodes.sort_by_key(|node| !self.leads(*node));
        Ok(nodes)
    }

    /// Waits until the nodes have applied the leader's whole log.
    pub(crate) async fn catch_up(&mut self, leader: Node, nodes: &[Node]) -> Result<()> {
        self.wait_until("the followers catch up", |stage| {
            let leader = stage.status(leader);
            let mut statuses = nodes.iter().map(|node| stage.status(*node));
            statuses.all(|status| (status.term, status.applied_index) == (leader.term, leader.last_log_index))
        })
        .await?;
        self.wait_for_commit_propagation().await
    }

    pub(crate) async fn wait_until(&mut self, what: &str, holds: impl Fn(&Self) -> bool) -> Result<()> {
        for _ in 0..MAX_WAIT_MS {
            if holds(self) {
                return Ok(());
            }
            self.wait(1).await?;
        }
        bail!("waited in vain until {what}")
    }

    pub(crate) async fn wait_for_commit_propagation(&mut self) -> Result<()> {
        self.wait(SETTLE_MS).await
    }

    pub(crate) async fn wait(&mut self, ms: u64) -> Result<()> {
        for _ in 0..ms {
            tokio::time::sleep(Duration::from_millis(1)).await;
            self.elapsed_ms += 1;
            self.client.receive().await?;
            self.report(self.elapsed_ms.is_multiple_of(STATUS_INTERVAL_MS))?;
        }
        Ok(())
    }

    fn report(&mut self, is_due: bool) -> Result<()> {
        for watcher in &mut self.watchers {
            watcher.report(&self.observer, is_due)?;
        }
        if is_due {
            self.observer.show_newest();
        }
        self.recorder
            .as_mut()
            .map_or(Ok(()), |recorder| self.observer.record(recorder))
    }

    /// Cuts these nodes off from the others, in both directions, and heals all other links.
    pub(crate) fn isolate(&mut self, side: &[Node]) {
        self.cut(|from, to| side.contains(&from) != side.contains(&to));
    }

    /// Cuts each link where `is_cut(from, to)` returns true, and heals all other links.
    pub(crate) fn cut(&mut self, is_cut: impl Fn(Node, Node) -> bool) {
        self.cluster.network.unblock_all();
        for (from, watcher) in self.watchers.iter_mut().enumerate() {
            watcher.cut_from.clear();
            for to in (0..self.cluster.hosts.len()).filter(|to| *to != from && is_cut(Node(from), Node(*to)))
            {
                self.cluster.network.block(from, to);
                watcher.cut_from.insert(Node(to).to_string());
            }
        }
    }

    /// Cuts the power of these machines. They lose everything that is not flushed.
    pub(crate) async fn power_off(&mut self, nodes: &[Node]) -> Result<()> {
        for node in nodes {
            self.watchers[node.0].read_log(&self.client)?;
            let host = self.host(*node);
            host.disk().lose_unsynced_on_crash();
            host.held_down.store(true, Relaxed);
            host.end_process(ProcessEnd::PowerLoss);
        }
        self.wait_for_commit_propagation().await
    }

    pub(crate) async fn power_on(&mut self, nodes: &[Node]) -> Result<()> {
        for node in nodes {
            self.host(*node).allow_restart();
        }
        self.wait_until("the nodes start", |stage| {
            nodes.iter().all(|node| stage.status(*node).term > 0)
        })
        .await
    }

    /// Sends a request without waiting for its answer.
    pub(crate) fn send(&mut self, node: Node, request: Request) -> Result<()> {
        let wire = Wire::connect(&self.cluster, node.0).with_context(|| format!("{node} is down"))?;
        self.client.send(wire, request);
        Ok(())
    }

    pub(crate) async fn send_and_wait(&mut self, node: Node, request: Request) -> Result<Answer> {
        self.send(node, request)?;
        self.wait_until("the node answers", |stage| stage.client.last_answer().is_some())
            .await?;
        self.client
            .last_answer()
            .cloned()
            .context("the answer is missing")
    }

    /// Publishes a message, which must be acknowledged.
    pub(crate) async fn publish_acknowledged(&mut self, node: Node, message: &'static str) -> Result<()> {
        let answer = self.send_and_wait(node, Request::Publish(message)).await?;
        ensure!(
            matches!(answer, Answer::Stored(_)),
            "{node} answered {message} with {answer:?}"
        );
        self.wait_for_commit_propagation().await
    }

    /// Adds a step to the lesson, which shows the current moment with `sentence` as its caption.
    pub(crate) fn add_step(&mut self, sentence: impl Into<String>) -> Result<()> {
        self.add_caption(sentence.into(), None)
    }

    /// Ends the lesson with a read from `node` and a last caption. Fails unless the broken guarantee that the client
    /// has observed is exactly `expected` (`None` for none).
    pub(crate) async fn read_and_conclude(
        &mut self,
        node: Node,
        expected: Option<Harm>,
        sentence: impl Into<String>,
    ) -> Result<()> {
        self.send_and_wait(node, Request::Read).await?;
        self.wait_for_commit_propagation().await?;
        let logs = (self.watchers.iter_mut()).map(|watcher| watcher.read_log(&self.client));
        let logs = logs.collect::<Result<Vec<_>>>()?;
        let harm = self.client.detect_harm(|message| {
            let holders = logs
                .iter()
                .filter(|log| log.messages.iter().any(|held| held.label == message));
            holders.count() > logs.len() / 2
        })?;
        ensure!(harm == expected, "the harm is {harm:?} instead of {expected:?}");
        self.add_caption(sentence.into(), harm)
    }

    fn add_caption(&mut self, sentence: String, harm: Option<Harm>) -> Result<()> {
        wiber_sim::say!(self.cluster.world, "STEP", "{sentence}");
        self.recorder.get_or_insert_with(|| self.observer.recorder());
        self.report(true)?;
        let logs = self
            .watchers
            .iter_mut()
            .map(|watcher| watcher.read_log(&self.client));
        self.captions.push(Caption {
            frame: self.recorder.as_ref().map_or(0, Recorder::last_frame),
            sentence,
            told: self.client.describe_calls(harm),
            harm: harm.is_some(),
            logs: logs.collect::<Result<_>>()?,
        });
        Ok(())
    }

    /// Ends the recording, and returns the bytes of the lesson's file.
    pub(crate) fn save(self, title: &str, rule: &str, broken: Option<&str>) -> Result<Vec<u8>> {
        let about = RecordingMetadata {
            title: title.to_owned(),
            elections: self.observer.elections(),
            lesson: Some(Lesson {
                rule: rule.to_owned(),
                broken: broken.map(str::to_owned),
                captions: self.captions,
            }),
        };
        let saved = self
            .recorder
            .and_then(|recorder| recorder.save(i64::MIN..=i64::MAX, about));
        Ok(saved.context("the script has no step")?.into_bytes())
    }
}
