//! The actions that a demonstration can perform on the cluster. Each change is noted before it is made, and all changes
//! are undone at the end.
//!
//! A scene reports in two forms. Its *steps* are the log on its page, with the commands and their answers. Its *acts*
//! are the sentences that its replay adds to the trace.

mod disturbances;

use std::{sync::OnceLock, time::Duration};

use anyhow::{Context as _, ensure};
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use wiber_api::{
    goals::{SceneNodes, SceneStep, SuspicionSample},
    service::NodeAction,
    view::ClusterView,
};
use wiber_client::Client;
use wiber_net::admin;
use wiber_protocol::{
    status::{Fault, NodeStatus},
    topic_op::TopicSettings,
};

use super::{
    SharedRecord,
    clock::Bounds,
    line::{Exchange, LineConnection, ms_since},
};
use crate::{cluster::now_ms, faults::Faults, own_cluster::OwnCluster, trace::Act};

/// The description that marks a scene's topic. Only topics with this description are deleted.
const SCENE_TOPIC_DESCRIPTION: &str = "a scene of the Goals page";
/// A scene deletes at most this many topics that crashed gateways left behind.
const MAX_LEFTOVER_TOPICS: u64 = 100;
/// A demonstration's topic counts as left over only once it is this old. A younger one may still be in use by another
/// gateway. The value includes a margin for clock differences.
const LEFTOVER_AGE_S: i64 = 600;
/// How long a scene waits for a condition. It checks the condition every `POLL_INTERVAL`.
const WAIT_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);
/// The number of round trips to each voter that measure cluster time.
const CLOCK_ROUND_TRIPS: usize = 3;

#[derive(Default)]
struct Changes {
    has_topic: bool,
    faults: Vec<Fault>,
    /// The action that restarts or resumes the target's process.
    revival: Option<NodeAction>,
}

pub(super) struct Stage {
    pub cast: SceneNodes,
    /// The name of the scene's topic, which has the Unix time and a random part.
    pub topic: String,
    faults: Faults,
    client: Client,
    record: SharedRecord,
    began: Instant,
    /// `began` in cluster time, once it is measured.
    began_bounds: OnceLock<Bounds>,
    changes: Mutex<Changes>,
}

fn is_left_over(topic: &str) -> bool {
    let began_s = topic
        .split(['.', '-'])
        .nth(1)
        .and_then(|time| time.parse::<i64>().ok());
    began_s.is_some_and(|began_s| began_s < now_ms() / 1_000 - LEFTOVER_AGE_S)
}

fn cluster_us(status: &NodeStatus) -> i64 {
    status.clock.cluster_us.unwrap_or(status.at_us)
}

impl Stage {
    pub(super) fn new(faults: Faults, client: Client, cast: SceneNodes, record: SharedRecord) -> Self {
        Self {
            cast,
            topic: format!("scene.{}-{:08x}", now_ms() / 1_000, rand::random::<u32>()),
            faults,
            client,
            record,
            began: Instant::now(),
            began_bounds: OnceLock::new(),
            changes: Mutex::default(),
        }
    }

    /// Adds a finished step to the run.
    pub(super) fn add_step(&self, text: &str, exchanges: &[&Exchange]) {
        let mut lines = Vec::new();
        for exchange in exchanges {
            lines.extend(exchange.command.lines().map(|line| format!("> {line}")));
            lines.push(format!("< {}", exchange.answer));
        }
        self.record.lock().run.steps.push(SceneStep {
            at_ms: ms_since(self.began),
            text: text.to_owned(),
            lines,
        });
    }

    /// Measures cluster time on every voter. Must precede the first act.
    pub(super) async fn measure_cluster_time(&self) -> anyhow::Result<()> {
        let measured = join_all(self.cast.voters.iter().map(|node| self.measure_clock_of(node))).await;
        let bounds = measured.into_iter().flatten().reduce(Bounds::span);
        let bounds = bounds.context("no node answers on its admin port")?;
        self.record.lock().began_us = self.began_bounds.get_or_init(|| bounds).middle_us();
        Ok(())
    }

    async fn measure_clock_of(&self, node: &str) -> Option<Bounds> {
        let mut measured = Vec::new();
        for _ in 0..CLOCK_ROUND_TRIPS {
            let asked = self.began.elapsed();
            if let Some(status) = self.fetch_status(node).await {
                measured.push(Bounds::of_round_trip(
                    asked,
                    cluster_us(&status),
                    self.began.elapsed(),
                ));
            }
        }
        measured.into_iter().reduce(Bounds::intersect)
    }

    /// Returns the time for an act. Call it just before a cause, or just after a result.
    pub(super) async fn timestamp_us(&self) -> i64 {
        match self.began_bounds.get() {
            Some(bounds) => bounds.timestamp_us(self.began).await,
            None => 0,
        }
    }

    /// Adds an act to the replay, after the acts that have the same time. A run that has failed to measure cluster time
    /// has no replay.
    pub(super) fn tell(&self, act: Act) {
        if self.began_bounds.get().is_none() {
            return;
        }
        let acts = &mut self.record.lock().acts;
        acts.insert(acts.partition_point(|told| told.at_us <= act.at_us), act);
    }

    /// Adds an act that has no effect to the replay.
    pub(super) async fn tell_now(&self, sentence: String, explanation: &'static str) {
        self.tell(Act::new(self.timestamp_us().await, sentence, explanation));
    }

    /// If `result` is an error, adds it to the run, prefixed with the text `failure`.
    pub(super) fn record_if_error(&self, failure: &str, result: anyhow::Result<()>) {
        if let Err(error) = result {
            let problem = format!("{failure}: {}.", format!("{error:#}").trim_end_matches('.'));
            tracing::warn!("scene: {problem}");
            self.record.lock().run.problems.push(problem);
        }
    }

    pub(super) async fn create_topic(&self) -> anyhow::Result<()> {
        let (client, topic) = (&self.client, &self.topic);
        for old in client
            .topics_page(Some("scene.*"), None, MAX_LEFTOVER_TOPICS)
            .await?
        {
            if old
                .settings
                .is_some_and(|settings| settings.description == SCENE_TOPIC_DESCRIPTION)
                && is_left_over(&old.topic)
            {
                client.delete_topic(&old.topic).await?;
            }
        }
        ensure!(
            client.topic(topic).await?.is_none(),
            "the topic {topic} exists already"
        );
        self.changes.lock().has_topic = true;
        let settings = TopicSettings {
            description: SCENE_TOPIC_DESCRIPTION.to_owned(),
            ..TopicSettings::default()
        };
        client.create_topic(topic, settings).await?;
        // No copy of this entry may still be under way when the replay begins.
        for node in &self.cast.voters {
            self.read_current(node).await?;
        }
        self.add_step(&format!("Created the topic {topic}."), &[]);
        Ok(())
    }

    pub(super) async fn connect(&self, node: &str) -> anyhow::Result<LineConnection> {
        let spec = self.faults.supervisor.running_spec(node)?;
        OwnCluster::from_view(&self.faults.cluster.view()).check(&spec)?;
        LineConnection::open(&spec).await
    }

    /// Repeats a command until the node accepts it, as a client does during an election.
    async fn ask_until_accepted(&self, node: &str, command: &str) -> anyhow::Result<Exchange> {
        let (mut line, began) = (self.connect(node).await?, Instant::now());
        loop {
            let exchange = line.ask(command).await?;
            if exchange.is_ok() || began.elapsed() > WAIT_TIMEOUT {
                return exchange.require_ok();
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    pub(super) async fn publish(&self, node: &str, id: &str, text: &str) -> anyhow::Result<Exchange> {
        self.ask_until_accepted(
            node,
            &format!("PUBLISH {} {} --id {id}\n{text}", self.topic, text.len()),
        )
        .await
    }

    /// Reads the topic on `node` with `--strong`. Retries until the node's copy is up to date and the read succeeds.
    pub(super) async fn read_current(&self, node: &str) -> anyhow::Result<Exchange> {
        self.ask_until_accepted(node, &format!("READ {} --strong", self.topic))
            .await
    }

    async fn fetch_status(&self, node: &str) -> Option<NodeStatus> {
        let spec = self.faults.supervisor.running_spec(node).ok()?;
        let (_, body) = admin::fetch(&spec, admin::get("/status"), STATUS_TIMEOUT)
            .await
            .ok()?;
        serde_json::from_slice(&body).ok()
    }

    /// Asks `node` how strongly it suspects the target. Returns `None` if it does not say, which leaves a gap in the figure.
    pub(super) async fn suspicion_of_target(&self, node: &str) -> Option<SuspicionSample> {
        let asked = self.began.elapsed();
        let peers = self.fetch_status(node).await?.peers;
        let peer = peers.into_iter().find(|peer| peer.id == self.cast.target)?;
        Some(SuspicionSample {
            at_us: ((asked + self.began.elapsed()) / 2).as_micros().try_into().ok()?,
            node: node.to_owned(),
            phi: peer.suspicion?.abs(),
            peer: peer.id,
        })
    }

    /// Waits until `find` finds something in the gateway's view. `what` names it in the error.
    pub(super) async fn wait_for_view<T>(
        &self,
        what: &str,
        find: impl Fn(&ClusterView) -> Option<T>,
    ) -> anyhow::Result<T> {
        let began = Instant::now();
        loop {
            if let Some(found) = find(&self.faults.cluster.view()) {
                return Ok(found);
            }
            ensure!(
                began.elapsed() < WAIT_TIMEOUT,
                "timed out after {WAIT_TIMEOUT:?} waiting for {what}"
            );
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until the gateway has a status of the target from after this call, and returns that status.
    pub(super) async fn await_report_of_target(&self) -> anyhow::Result<NodeStatus> {
        let target = &self.cast.target;
        let since_us = self.timestamp_us().await;
        let current = |view: &ClusterView| {
            let status = view.node(target)?.live_status()?;
            (cluster_us(status) > since_us).then(|| status.clone())
        };
        self.wait_for_view(&format!("the status of {target}"), current)
            .await
    }

    /// Waits until a node other than the target leads, and returns its name.
    pub(super) async fn await_other_leader(&self) -> anyhow::Result<String> {
        let find = |view: &ClusterView| {
            let leader = view.leader().filter(|leader| leader.id != self.cast.target)?;
            Some((leader.id.clone(), leader.status.as_ref()?.term))
        };
        let (leader, term) = self.wait_for_view("a new leader", find).await?;
        if leader != self.cast.leader {
            self.add_step(&format!("{leader} won the election of term {term}."), &[]);
        }
        Ok(leader)
    }

    async fn delete_topic(&self) -> anyhow::Result<()> {
        if self.changes.lock().has_topic {
            let deleted = timeout(WAIT_TIMEOUT, self.client.delete_topic(&self.topic)).await;
            deleted.context("the cluster does not answer")??;
            self.add_step(&format!("Deleted the topic {}.", self.topic), &[]);
        }
        Ok(())
    }

    /// Undoes all changes. During a shutdown, the target node is not revived, because the gateway then stops its nodes
    /// anyway and starts none.
    pub(super) async fn undo_changes(&self, closing: &CancellationToken) {
        self.record_if_error("A fault is not healed", self.heal().await);
        if !closing.is_cancelled() {
            self.record_if_error("A node does not run again", self.revive().await.map(drop));
        }
        self.record_if_error(
            "The scene’s topic stays until a later scene deletes it",
            self.delete_topic().await,
        );
    }
}
