//! Plays the scenes of the page `/goals`, one at a time. Each scene runs in a task of the gateway. The task always undoes
//! the scene's changes, even after a failure. So the cluster is restored even if the user leaves the page.

mod clock;
mod dedup;
mod detection;
mod line;
mod reads;
mod recovery;
mod reordering;
mod stage;

use std::{sync::Arc, time::Duration};

use anyhow::anyhow;
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use wiber_api::{
    goals::{Scene, SceneFindings, SceneNodes, SceneRequest, SceneRun, SceneRuns},
    injected,
    service::ServiceError,
};
use wiber_client::Client;

use self::stage::Stage;
use crate::{cluster::now_ms, faults::Faults, trace::Act};

/// A scene that takes longer fails, and its changes are undone.
const SCENE_TIMEOUT: Duration = Duration::from_secs(40);

/// A run of a scene, and what its replay needs.
#[derive(Clone)]
pub(crate) struct SceneRecord {
    pub(crate) run: SceneRun,
    /// The start of the run in cluster time. It is measured before the first act.
    pub(crate) began_us: i64,
    /// Oldest first.
    pub(crate) acts: Vec<Act>,
}

type SharedRecord = Arc<Mutex<SceneRecord>>;

pub(crate) struct Goals {
    faults: Faults,
    client: Client,
    closing: CancellationToken,
    /// A scene holds the only permit until its changes are undone.
    turn: Arc<Semaphore>,
    records: Mutex<[Option<SharedRecord>; Scene::ALL_WITH_NAMES.len()]>,
}

impl Goals {
    pub(crate) fn new(faults: Faults, client: Client, closing: CancellationToken) -> Arc<Self> {
        Arc::new(Self {
            faults,
            client,
            closing,
            turn: Semaphore::new(1).into(),
            records: Mutex::default(),
        })
    }

    pub(crate) fn runs(&self) -> SceneRuns {
        let records = self.records.lock();
        SceneRuns {
            runs: records
                .iter()
                .flatten()
                .map(|record| record.lock().run.clone())
                .collect(),
        }
    }

    /// Returns the newest run of `scene`.
    pub(crate) fn record_of(&self, scene: Scene) -> Option<SceneRecord> {
        Some(self.records.lock()[scene as usize].as_ref()?.lock().clone())
    }

    /// Begins a scene, unless another scene is playing or the scene is unsafe for this cluster.
    pub(crate) fn begin(&self, request: &SceneRequest) -> Result<(), ServiceError> {
        let turn = self.turn.clone().try_acquire_owned();
        let turn =
            turn.map_err(|_| ServiceError::WrongState("Another scene is still playing.".to_owned()))?;
        let (scene, cast) = (request.scene, self.choose_scene_nodes(request)?);
        let run = SceneRun {
            scene,
            began_ms: now_ms(),
            steps: Vec::new(),
            findings: None,
            problems: Vec::new(),
            is_over: false,
        };
        let record = Arc::new(Mutex::new(SceneRecord {
            run,
            began_us: 0,
            acts: Vec::new(),
        }));
        self.records.lock()[scene as usize] = Some(record.clone());
        let stage = Stage::new(self.faults.clone(), self.client.clone(), cast, record.clone());
        let closing = self.closing.clone();
        tokio::spawn(async move {
            let played = tokio::select! {
                biased;
                () = closing.cancelled() => Err(anyhow!("the gateway shuts down")),
                () = tokio::time::sleep(SCENE_TIMEOUT) => Err(anyhow!("it took more than {SCENE_TIMEOUT:?}")),
                played = play(scene, &stage) => played,
            };
            match played {
                Ok(findings) => record.lock().run.findings = Some(findings),
                Err(error) => {
                    stage.record_if_error("The scene has failed", Err(error));
                    let why =
                        "The gateway now undoes the scene’s changes. The scene’s page gives the reason.";
                    stage.tell_now("The scene has failed.".to_owned(), why).await;
                }
            }
            stage.undo_changes(&closing).await;
            drop(turn);
            record.lock().run.is_over = true;
        });
        Ok(())
    }

    /// Waits until no scene plays.
    pub(crate) async fn wait_until_idle(&self) {
        drop(self.turn.acquire().await);
    }

    fn choose_scene_nodes(&self, request: &SceneRequest) -> Result<SceneNodes, ServiceError> {
        let nodes = self.faults.cluster.view().nodes;
        let cast = SceneNodes::choose(request.scene, &nodes, request.node.as_deref())
            .map_err(ServiceError::WrongState)?;
        let refusing = nodes
            .iter()
            .find(|node| cast.voters.contains(&node.id) && !injected::accepts_faults(node));
        if let Some(node) = refusing.filter(|_| request.scene.needs_faults()) {
            return Err(ServiceError::Forbidden(format!(
                "This scene injects faults, but {} was not started with --allow-faults.",
                node.id
            )));
        }
        Ok(cast)
    }
}

async fn play(scene: Scene, stage: &Stage) -> anyhow::Result<SceneFindings> {
    stage.measure_cluster_time().await?;
    let playing = match scene {
        Scene::Detection => detection::play(stage).boxed(),
        Scene::Recovery => recovery::play(stage).boxed(),
        Scene::Dedup => dedup::play(stage).boxed(),
        Scene::Reads => reads::play(stage).boxed(),
        Scene::Reordering => reordering::play(stage).boxed(),
    };
    playing.await
}
