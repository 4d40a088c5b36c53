//! The actions that a demonstration can perform on the cluster. Each change is noted before it is made, and all changes
//! are undone at the end.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use wiber_api::{
    goals::{SceneNodes, SceneStep, SuspicionSample},
    service::{NodeAction, ServiceError},
    view::ClusterView,
};
use wiber_client::Client;
use wiber_net::admin;
use wiber_protocol::{
    status::{Fault, NodeStatus},
    topic_op::TopicSettings,
};

use super::{
    SharedRun,
    line::{Exchange, LineConnection, ms_since},
};
use crate::{cluster::now_ms, faults::Faults, own_cluster::OwnCluster};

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
    run: SharedRun,
    began: Instant,
    changes: Mutex<Changes>,
}

fn is_left_over(topic: &str) -> bool {
    let began_s = topic
        .split(['.', '-'])
        .nth(1)
        .and_then(|time| time.parse::<i64>().ok());
    began_s.is_some_and(|began_s| began_s < now_ms() / 1_000 - LEFTOVER_AGE_S)
}

impl Stage {
    pub(super) fn new(faults: Faults, client: Client, cast: SceneNodes, run: SharedRun) -> Self {
        Self {
            cast,
            topic: format!("scene.{}-{:08x}", now_ms() / 1_000, rand::random::<u32>()),
            faults,
            client,
            run,
            began: Instant::now(),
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
        self.run.lock().steps.push(SceneStep {
            at_ms: ms_since(self.began),
            text: text.to_owned(),
            lines,
        });
    }

    /// If `result` is an error, adds it to the run, prefixed with the text `failure`.
    pub(super) fn record_if_error(&self, failure: &str, result: anyhow::Result<()>) {
        if let Err(error) = result {
            let problem = format!("{failure}: {}.", format!("{error:#}").trim_end_matches('.'));
            tracing::warn!("Goals page: {problem}");
            self.run.lock().problems.push(problem);
        }
    }

    pub(super) async fn create_topic(&self) -> anyhow::Result<()> {
        let (client, topic) = (&self.client, &self.topic);
        for old in client
            .topics_page_detailed(Some("scene.*"), None, MAX_LEFTOVER_TOPICS)
            .await?
        {
            if old
                .settings
                .is_some_and(|settings| settings.description == SCENE_TOPIC_DESCRIPTION)
                && is_left_over(&old.line.topic)
            {
                client.delete_topic(&old.line.topic).await?;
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

    /// Asks `node` how strongly it suspects the target. Returns `None` if it does not say, which leaves a gap in the figure.
    pub(super) async fn suspicion_of_target(&self, node: &str) -> Option<SuspicionSample> {
        let spec = self.faults.supervisor.running_spec(node).ok()?;
        let asked = self.began.elapsed();
        let (_, body) = admin::fetch(&spec, admin::get("/status"), STATUS_TIMEOUT)
            .await
            .ok()?;
        let peers = serde_json::from_slice::<NodeStatus>(&body).ok()?.peers;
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

    pub(super) async fn inject(&self, fault: Fault) -> anyhow::Result<()> {
        fault.clone().apply_to(&mut self.changes.lock().faults);
        Ok(self.faults.set(&fault).await?)
    }

    /// Heals the scene's own faults.
    pub(super) async fn heal(&self) -> anyhow::Result<()> {
        let faults = self.changes.lock().faults.clone();
        if !faults.is_empty() {
            let problems = self.faults.heal(&faults).await;
            ensure!(problems.is_empty(), problems.join(" "));
            self.changes.lock().faults.clear();
            self.add_step(&format!("Healed the links of {}.", self.cast.target), &[]);
        }
        Ok(())
    }

    pub(super) async fn kill(&self) -> anyhow::Result<()> {
        self.changes.lock().revival = Some(NodeAction::Start);
        Ok(self.act(NodeAction::Kill, "was killed with SIGKILL").await?)
    }

    pub(super) async fn freeze(&self) -> anyhow::Result<()> {
        self.changes.lock().revival = Some(NodeAction::Resume);
        Ok(self
            .act(
                NodeAction::Freeze,
                "was frozen with SIGSTOP. Its connections stay open",
            )
            .await?)
    }

    /// Starts or resumes the target, if the scene has killed or frozen it.
    pub(super) async fn revive(&self) -> anyhow::Result<()> {
        let Some(action) = self.changes.lock().revival else {
            return Ok(());
        };
        match self.act(action, "runs again").await {
            // `WrongState` means that somebody else has acted on the node meanwhile.
            Ok(()) | Err(ServiceError::WrongState(_)) => self.changes.lock().revival = None,
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    async fn act(&self, action: NodeAction, done: &str) -> Result<(), ServiceError> {
        let target = &self.cast.target;
        self.faults.supervisor.act(target.clone(), action).await?;
        self.add_step(&format!("{target} {done}."), &[]);
        Ok(())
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
            self.record_if_error("A node does not run again", self.revive().await);
        }
        self.record_if_error(
            "The scene’s topic stays until a later scene deletes it",
            self.delete_topic().await,
        );
    }
}
