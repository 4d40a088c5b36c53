//! The [`Broker`] holds everything in a node except its ports, which implement the client protocols.

#[cfg(feature = "lab")]
mod blank;
pub mod consumers;
mod flushes;
mod groups;
mod life;
mod listings;
mod open_log;
mod peers;
mod start;
mod start_replica;
mod submit;
mod troubles;
mod watch_disk;
mod watch_memory;

use std::{path::PathBuf, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout_at},
};
use tokio_util::sync::CancellationToken;
use wiber_protocol::{
    config::FileSummary,
    ids::ClusterId,
    membership::Member,
    status::{Difference, Formation},
};
use wiber_state::StateLimits;
use wiber_storage::{DiskSize, LogOptions};
use wiber_telemetry::audit::Audit;

use crate::{
    budget::{input::MemoryBudget, output::OutputBudget},
    cluster::{membership::operator::Operator, peer::server::Server},
    jetstream::{
        batches::Batches,
        routes::{RouteCache, Routes},
    },
    observe::{counters::Counters, trace::Trace, troubles::Findings},
    platform::{machine::Machine, turns::Turns},
    refusal::Unavailable,
    replica::{Replica, ReplicaCell},
    report::status::{StatusBoard, StatusSource},
    rpc::{links::Links, local_node::LocalNode, names::Names},
    write::Stamper,
};

pub(crate) use self::{
    groups::GroupRequests,
    submit::{PendingWrite, Route, Write},
};
pub use self::{
    groups::{Joining, pulling::BegunPull},
    life::NotOpened,
    peers::PeerOutcome,
    start::Start,
};

/// The pause between two checks whether the cluster has a leader.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The core of a node, shared by all of its ports. [`Broker::live`] runs it.
pub struct Broker {
    machine: Machine,
    /// The node's small files. Their contents are also kept in memory, so that the scrubber can rewrite a damaged file.
    kept_files: Arc<wiber_folder::repair::RepairableFiles>,
    log_dir: PathBuf,
    log_options: LogOptions,
    index_dir: PathBuf,
    state_limits: StateLimits,
    /// Whether the disk has space for the log.
    disk_space: watch::Sender<bool>,
    configured: Vec<Member>,
    form_without: Vec<String>,
    join_only: bool,
    expected_cluster: Option<crate::cluster::membership::discovery::ExpectedCluster>,
    given_up_entry: Option<u64>,
    local: Arc<LocalNode>,
    links: Arc<Links>,
    names: Arc<Names>,
    pub(crate) replica: ReplicaCell,
    formation: Arc<Mutex<Formation>>,
    refused: Arc<Mutex<Option<String>>>,
    pub(crate) board: Arc<StatusBoard>,
    /// The source of status reports. This is `board`, unless a test replaces it.
    pub(crate) source: Arc<dyn StatusSource>,
    stamper: Arc<Stamper>,
    /// Limits how many pulls of a group watch the state at once.
    pull_turns: Turns<wiber_state::Key>,
    /// By topic and person. Of the reactions that one person makes at once, `apply` would store only the first.
    pub(crate) reaction_turns: Turns<(String, String)>,
    /// By person, for the calls that search the log.
    pub(crate) search_turns: Turns<String>,
    pub(crate) consumers: consumers::Consumers,
    routes: Arc<RouteCache>,
    pub(crate) atomic_batches: Mutex<Batches>,
    /// Broadcasts the texts that sessions relay to each other, as `(id of the sending session, text)`. The first
    /// listener creates the channel.
    pub(crate) relay: std::sync::OnceLock<tokio::sync::broadcast::Sender<(usize, String)>>,
    pub audit: Arc<Audit>,
    /// The groups that are in trouble, as last found by [`Self::watch_groups`].
    pub(crate) troubles: Mutex<Arc<Findings>>,
    /// The memory budget for the input of all clients.
    pub(crate) input: MemoryBudget,
    pub(crate) output: Arc<OutputBudget>,
    server: Arc<Server>,
    operator: Arc<Operator>,
    stop_links: CancellationToken,
    disk_calls: crate::platform::disk_calls::DiskCalls,
}

impl Broker {
    /// Returns the replica, even if the node is out of service. Returns `None` until the node has opened its log, and
    /// serves its format.
    pub(crate) fn replica(&self) -> Option<Arc<Replica>> {
        self.replica
            .get()
            .filter(|replica| replica.format_obstacle().is_none())
    }

    /// Returns how many files the index keeps open. Their number grows with the log.
    pub fn open_index_files(&self) -> usize {
        self.replica
            .get()
            .map_or(0, |replica| replica.index.locators.current().open_files())
    }

    /// Waits until the node has opened its log, and returns the id of its cluster.
    pub async fn await_cluster_id(&self) -> Option<ClusterId> {
        self.replica.await_replica().await;
        self.local.identity.ids().0
    }

    /// Waits until [`Self::replica`] exists.
    pub(crate) async fn await_replica(&self) -> Arc<Replica> {
        let replica = self.replica.await_replica().await;
        replica.await_served_format().await;
        replica
    }

    /// Returns the replica, or the reason why this node does not serve clients now.
    pub(crate) fn serving_replica(&self) -> Result<Arc<Replica>, Unavailable> {
        let replica = self.replica.get().ok_or(Unavailable::NotLoaded)?;
        replica.last_request.note();
        // While the write of the Lamport clock to disk hangs, a new record could get too low a Lamport time. So refuse
        // clients at once, without waiting for the node to be marked as out of service.
        let late = || {
            self.local
                .lamport
                .is_late()
                .then(|| crate::rpc::link::DISK_HANGS_REFUSAL.to_owned())
        };
        let reason = replica.out_of_service().or_else(late);
        let obstacle = reason
            .map(Unavailable::OutOfService)
            .or_else(|| replica.format_obstacle());
        obstacle.map_or(Ok(replica), Err)
    }

    /// Returns the replica once it has applied everything that was committed before the call. Waits for a leader until
    /// `deadline`, but tries at least once.
    pub(crate) async fn up_to_date_replica(&self, deadline: Instant) -> Result<Arc<Replica>, Unavailable> {
        loop {
            match self.try_up_to_date_replica(deadline).await {
                Err(_) if Instant::now() < deadline => sleep(LEADER_POLL_INTERVAL).await,
                tried => return tried,
            }
        }
    }

    /// Makes one attempt for [`Self::up_to_date_replica`]. The attempt gets at least a quarter of the read index timeout, even if
    /// `deadline` has passed.
    async fn try_up_to_date_replica(&self, deadline: Instant) -> Result<Arc<Replica>, Unavailable> {
        let replica = self.serving_replica()?;
        if !replica.has_working_leader() {
            return Err(Unavailable::NoLeader);
        }
        let deadline = deadline.max(Instant::now() + replica.timings.read_index / 4);
        let read = timeout_at(deadline, replica.await_read_index()).await;
        read.map_err(|_| Unavailable::NoLeader)??;
        Ok(replica)
    }

    /// Returns the routing table of the streams that this node knows. The caller must not hold a lock on the replicated
    /// state.
    pub(crate) fn routes(&self) -> Arc<Routes> {
        let replica = self.replica();
        replica.map_or_else(Arc::default, |replica| self.routes.current(&replica))
    }

    /// Returns the `Stamper`, which creates records with this node's name and times.
    pub(crate) fn stamper(&self) -> &Stamper {
        &self.stamper
    }

    /// Updates the settings that come from this node's `cluster.yaml`.
    pub fn set_config_summary(&self, file: FileSummary) {
        self.local.agreement.set_own_summary(file);
        match self.replica.get() {
            Some(replica) => drop(replica.apply_files()),
            None => self
                .local
                .agreement
                .set_max_message_bytes(self.local.agreement.own_summary().policy.max_message_bytes),
        }
        self.board.notify_changed();
    }

    /// Asks the other nodes for their `cluster.yaml` settings, and returns the settings that differ.
    pub async fn compare_config_files(&self) -> Vec<Difference> {
        match self.replica.get() {
            Some(replica) => replica.compare_files().await.differences.clone(),
            None => Vec::new(),
        }
    }

    pub(crate) fn max_message_bytes(&self) -> usize {
        self.local.agreement.max_message_bytes()
    }

    /// Sets or removes a warning in the node's status.
    pub fn show_warning(&self, name: &'static str, text: Option<String>) {
        self.board.shown_warnings.lock().insert(name, text);
        self.board.notify_changed();
    }

    pub fn has_warning(&self, name: &str) -> bool {
        self.board
            .shown_warnings
            .lock()
            .get(name)
            .is_some_and(Option::is_some)
    }

    /// Measures the file system that holds the log.
    pub(crate) async fn measure_disk(&self) -> std::io::Result<DiskSize> {
        let (disk, dir) = (self.machine.disk.clone(), self.log_dir.clone());
        crate::platform::runtime::blocking(move || disk.size(&dir)).await?
    }

    pub fn counters(&self) -> &Arc<Counters> {
        &self.local.counters
    }

    pub(crate) fn trace(&self) -> &Trace {
        &self.local.trace
    }

    /// Returns the `Operator`, which performs administrative changes to the cluster.
    pub fn operator(&self) -> &Arc<Operator> {
        &self.operator
    }
}
