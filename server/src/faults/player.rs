//! Plays a scenario: injects its faults, measures publish latencies while they last, and heals the faults. One scenario
//! plays at a time. The scenario runs in the gateway's own tasks, so its faults are healed even if the client
//! disconnects.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    task::{JoinHandle, JoinSet},
    time::{Instant, sleep, timeout},
};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use wiber_api::{
    faults::{PUBLISH_INTERVAL_MS, PUBLISHES_AFTER_HEALING, Playback, Scenario, TOPIC, TimedPublish},
    injected,
    service::ServiceError,
};
use wiber_client::{Client, NodeSpec, Outside};
use wiber_protocol::status::Role;

use super::Faults;

/// While a scenario plays, each test publish times out after the scenario's length plus this time.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(5);

type SharedPlayback = Arc<Mutex<Playback>>;

pub(crate) struct ScenarioPlayer {
    pub(crate) faults: Faults,
    client: Client,
    /// The task that heals the current scenario, and the token that makes it heal early.
    healer: tokio::sync::Mutex<Option<(JoinHandle<()>, CancellationToken)>>,
    /// The newest scenario and its publishing task.
    newest: Mutex<Option<(SharedPlayback, AbortOnDropHandle<()>)>>,
}

impl ScenarioPlayer {
    pub(crate) fn new(faults: Faults, client: Client) -> Arc<Self> {
        Arc::new(Self {
            faults,
            client,
            healer: tokio::sync::Mutex::default(),
            newest: Mutex::default(),
        })
    }

    pub(crate) fn playback(&self) -> Option<Playback> {
        self.newest
            .lock()
            .as_ref()
            .map(|(playback, _)| playback.lock().clone())
    }

    /// Ends the current scenario and begins `scenario`. If one of its faults is refused, undoes its other faults.
    pub(crate) async fn play(self: Arc<Self>, scenario: Scenario) -> Result<Playback, ServiceError> {
        if !self
            .faults
            .cluster
            .view()
            .nodes
            .iter()
            .any(injected::accepts_faults)
        {
            return Err(ServiceError::Forbidden(
                "No node runs with --allow-faults.".to_owned(),
            ));
        }
        run_to_completion(async move { self.begin(scenario).await }).await?
    }

    /// Ends the current scenario and heals every fault. Returns an error message for each node whose healing failed.
    pub(crate) async fn heal_everything(self: Arc<Self>) -> Result<Vec<String>, ServiceError> {
        run_to_completion(async move {
            self.end().await;
            self.faults.heal_all().await
        })
        .await
    }

    /// Heals the faults of the current scenario now.
    pub(crate) async fn end(&self) {
        heal_early(self.healer.lock().await.take()).await;
    }

    async fn begin(&self, scenario: Scenario) -> Result<Playback, ServiceError> {
        let mut healer = self.healer.lock().await;
        heal_early(healer.take()).await;
        let faults = [&scenario.lasting[..], &scenario.faults].concat();
        if let Some(error) = self.faults.set_all(&faults).await.into_iter().next() {
            heal(&self.faults, &Scenario { faults, ..scenario }).await;
            return Err(error);
        }
        // A scenario without faults, such as the one after a partition, sends one message directly to each node that
        // claims to lead.
        for node in self.faults.cluster.view().nodes {
            let leads = node
                .live_status()
                .is_some_and(|status| status.role == Role::Leader);
            if scenario.faults.is_empty() && leads && node.takes_part() {
                tokio::spawn(timeout(RECOVERY_TIMEOUT, publish_at(node.spec())));
            }
        }
        let length = Duration::from_secs(scenario.seconds);
        let begun = Playback {
            scenario: scenario.clone(),
            ..Playback::default()
        };
        let playback = Arc::new(Mutex::new(begun.clone()));
        let publisher = tokio::spawn(publish_periodically(
            self.client.clone(),
            playback.clone(),
            length + RECOVERY_TIMEOUT,
        ));
        *self.newest.lock() = Some((playback.clone(), AbortOnDropHandle::new(publisher)));
        let (faults, early) = (self.faults.clone(), CancellationToken::new());
        let over = timeout(length, early.clone().cancelled_owned());
        let task = tokio::spawn(async move {
            // Ignore the result, because the timeout is the normal end of the scenario.
            let _ = over.await;
            let problems = heal(&faults, &scenario).await;
            let mut playback = playback.lock();
            playback.healed_after = Some(playback.publishes.len());
            playback.not_healed = problems;
        });
        *healer = Some((task, early));
        Ok(begun)
    }
}

/// Runs `work` to its end, even if the caller is dropped.
async fn run_to_completion<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> Result<T, ServiceError> {
    tokio::spawn(work)
        .await
        .map_err(|_| ServiceError::Unavailable("The request was interrupted.".to_owned()))
}

async fn heal(faults: &Faults, scenario: &Scenario) -> Vec<String> {
    let problems = faults.heal(&scenario.faults).await;
    for problem in &problems {
        tracing::warn!("cannot heal a fault of a scenario: {problem}");
    }
    problems
}

async fn heal_early(healer: Option<(JoinHandle<()>, CancellationToken)>) {
    let Some((task, early)) = healer else { return };
    early.cancel();
    if let Err(error) = task.await {
        tracing::error!(%error, "the task that heals a scenario failed");
    }
}

/// Sends one message directly to a leader, to show that a leader that was just cut off can never commit it. The
/// periodic publishes do not reliably show this, because they can go through a node on the other side of the partition.
async fn publish_at(leader: NodeSpec) {
    let sending = async {
        let (mut incoming, mut outgoing) = Outside::connect(&wiber_net::login::connector(), &leader).await?;
        outgoing
            .write_all(format!("PUB {TOPIC} test message for {}\n", leader.id).as_bytes())
            .await?;
        outgoing.flush().await?;
        incoming.read_u8().await
    };
    if let Err(error) = sending.await {
        tracing::warn!("{} did not answer a test message: {error}", leader.id);
    }
}

/// Publishes at a fixed interval until shortly after the faults are healed. The publishes run concurrently, so a slow
/// one does not delay the next.
async fn publish_periodically(client: Client, playback: SharedPlayback, longest: Duration) {
    let mut running = JoinSet::new();
    for number in 0.. {
        {
            let mut playback = playback.lock();
            if playback
                .healed_after
                .is_some_and(|healed| number >= healed + PUBLISHES_AFTER_HEALING)
            {
                break;
            }
            playback.publishes.push(TimedPublish::default());
        }
        let (client, playback) = (client.clone(), playback.clone());
        running.spawn(async move {
            let (text, began) = (format!("test message {}", number + 1), Instant::now());
            let result = client.publish(TOPIC, &text, None, longest).await;
            playback.lock().publishes[number] = TimedPublish {
                took_ms: result.is_ok().then(|| began.elapsed().as_secs_f64() * 1e3),
                error: result.err().map(|error| error.to_string()),
            };
        });
        sleep(Duration::from_millis(PUBLISH_INTERVAL_MS)).await;
    }
    running.join_all().await;
    playback.lock().is_over = true;
}
