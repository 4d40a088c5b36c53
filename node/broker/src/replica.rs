//! This node's replica of a Raft group: the engine, the log, the index and the applied state. A process has one replica
//! today, but nothing here assumes that it is the only one.

pub(crate) mod cleaner;
pub(crate) mod disk_state;
#[cfg(feature = "lab")]
mod inspection;
pub(crate) mod leader;
pub(crate) mod read_failures;
pub(crate) mod readers;

use std::{
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use tokio::{sync::watch, time::Instant};
use wiber_protocol::{
    config::NodeSpec, ids::RaftId, line::NodesLine, membership::Member, status::RecoveredLog,
};
use wiber_state::State;

use crate::{
    applied::{
        deliveries::Deliveries, local_members::LocalMembers, older_ids::OlderIds, outlines::EntryCache,
        summary::Summary, watermark::Watermarks,
    },
    clock::{Clock, ClusterClock, RunningTime, StartTime, Ticks, leader_clock::LeaderClock},
    history::Histories,
    index::Index,
    observe::rates::Rates,
    raft::{Candidacy, LogStore, Raft},
    rpc::{inbound::InboundConnections, links::Links},
    timings::Timings,
    write::{Publisher, disk_space::DiskSpace, log_format::LogFormat},
};

pub struct Replica {
    pub(crate) cleaner: cleaner::Cleaner,
    pub(crate) own: RaftId,
    pub(crate) raft: Raft,
    pub(crate) log: LogStore,
    pub(crate) recovered: RecoveredLog,
    pub(crate) log_format: Arc<LogFormat>,
    /// Whether this node has applied the switch to a log format that it serves (see `upgrade`).
    pub(crate) has_served_format: watch::Sender<bool>,
    pub(crate) disk_space: Arc<DiskSpace>,
    pub(crate) memory: Arc<crate::write::memory::Memory>,
    pub(crate) index: Arc<Index>,
    pub(crate) state: Arc<RwLock<State>>,
    pub(crate) watermarks: Arc<Watermarks>,
    pub(crate) deliveries: Arc<Deliveries>,
    pub(crate) local_members: Arc<LocalMembers>,
    pub(crate) last_request: readers::LastRequest,
    pub(crate) read_failures: read_failures::ReadFailures,
    pub(crate) older_ids: Mutex<OlderIds>,
    /// When a majority last confirmed that this node has all committed entries. All requests that wait for a job reuse
    /// this confirmation, so that each need not ask the majority itself.
    pub(crate) waits_confirmed_at: Mutex<Option<Instant>>,
    /// The newest round, and whether it has begun.
    pub(crate) read_round: Mutex<Option<(ReadRound, bool)>>,
    pub(crate) summary: Mutex<Arc<Summary>>,
    pub(crate) outlines: Arc<EntryCache>,
    pub(crate) rates: Arc<Rates>,
    pub(crate) publisher: Publisher,
    pub(crate) advances: Arc<crate::write::advances::AdvanceRequests>,
    pub(crate) links: Arc<Links>,
    /// The comparisons of this node's committed log with those of the other members.
    pub(crate) histories: Arc<Histories>,
    pub(crate) inbound: InboundConnections,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) cluster_clock: Arc<ClusterClock>,
    /// Whether local reads may begin. True once this node has applied all entries that were committed when the process
    /// started, or after a timeout (see `read::catch_up`).
    pub(crate) caught_up: watch::Sender<bool>,
    /// The replicated clock. While this node is the leader, this clock supplies the timestamps of new log entries.
    pub(crate) leader_clock: Arc<LeaderClock>,
    /// Why this node is out of service although it is in a cluster.
    pub(crate) out_of_service: watch::Sender<OutOfService>,
    pub(crate) timings: &'static Timings,
    pub(crate) started: Instant,
    pub(crate) ticks: Ticks,
    /// A clock that advances only while this process runs. The silence of peers is measured with this clock, so that a
    /// node that was suspended does not conclude that its peers have failed.
    pub(crate) running: RunningTime,
    pub(crate) candidacy: Arc<Candidacy>,
    /// The time of the last message from a leader. `None` before the first one.
    pub(crate) leader_heard: Mutex<Option<StartTime>>,
    /// Whether this node is the leader but no longer gets answers from a majority. It then accepts no records.
    pub(crate) majority_lost: AtomicBool,
    /// Whether this leader has paused its heartbeats. The pause lets the other nodes elect a leader that can reach a
    /// majority.
    pub(crate) heartbeats_paused: AtomicBool,
    pub(crate) disk: disk_state::DiskState,
    /// Whether the node is about to stop the engine. Then the node refuses the requests of peers.
    pub(crate) stopping: AtomicBool,
    pub(crate) backups: Arc<crate::backups::Backups>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadIndexError {
    #[error("no leader is known")]
    NoLeader,
    #[error("{0}")]
    Failed(String),
}

/// One request for the read index, which several reads share. It has its result once this node has applied that index.
pub(crate) type ReadRound = watch::Receiver<Option<Result<(), ReadIndexError>>>;

/// The reasons why a node serves no clients although it is in a cluster. Several reasons can apply at once.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct OutOfService {
    /// The leader says that this node is not a member.
    pub not_a_member: Option<String>,
    /// Set if the committed log entries of other members differ from this node's.
    pub two_histories: Option<String>,
    /// Set if other nodes listed in `cluster.yaml` belong to a different cluster.
    pub other_cluster: Option<String>,
    /// Set while reads or writes on the disk hang.
    pub disk_hangs: Option<String>,
}

impl OutOfService {
    /// Returns the most important reason why the node is out of service, or `None` while it is in service.
    pub(crate) fn reason(&self) -> Option<&String> {
        let reasons = [
            &self.two_histories,
            &self.other_cluster,
            &self.not_a_member,
            &self.disk_hangs,
        ];
        reasons.into_iter().find_map(Option::as_ref)
    }
}

/// A shared slot for the node's replica. The slot is empty until the node is a member of a cluster and has opened its
/// log. Then the slot is filled once and never changes again.
#[derive(Clone)]
pub(crate) struct ReplicaCell(Arc<watch::Sender<Option<Arc<Replica>>>>);

impl Default for ReplicaCell {
    fn default() -> Self {
        Self(Arc::new(watch::Sender::new(None)))
    }
}

impl ReplicaCell {
    pub(crate) fn get(&self) -> Option<Arc<Replica>> {
        self.0.borrow().clone()
    }

    pub(crate) fn set(&self, replica: Arc<Replica>) {
        self.0.send_replace(Some(replica));
    }

    /// Waits until the replica exists.
    pub(crate) async fn await_replica(&self) -> Arc<Replica> {
        let mut cell = self.0.subscribe();
        let replica = cell
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|replica| replica.clone());
        replica.expect("the sender lives as long as the cell")
    }
}

impl Replica {
    pub fn own_id(&self) -> RaftId {
        self.own
    }

    /// Locks the replicated state for reading. Applying the log waits until the guard is dropped.
    pub fn state(&self) -> RwLockReadGuard<'_, State> {
        self.state.read()
    }

    /// Returns a receiver that is notified when the topic changes.
    pub(crate) fn watch_topic(&self, topic: &str) -> watch::Receiver<u64> {
        self.watermarks.watch_topic(topic)
    }

    /// Returns the error text for a request that needs the log format `format`, while the cluster still uses an older
    /// format.
    pub(crate) fn format_refusal(&self, format: u32) -> String {
        self.log_format.refusal(format)
    }

    /// Returns whether local reads may begin, see [`Self::await_caught_up`].
    pub(crate) fn is_caught_up(&self) -> bool {
        *self.caught_up.borrow()
    }

    /// Returns the cluster's id and its members, sorted by name. Each member has the latest address that this node
    /// knows.
    pub(crate) fn nodes(&self) -> Option<NodesLine> {
        let members: Vec<_> = self
            .raft
            .state(|state| state.members().map(|(_, member)| member.clone()).collect());
        // Take the addresses from the links, not from the membership. If this cluster was started from copied data
        // folders, the membership still lists the addresses of the original cluster.
        let current = members
            .iter()
            .filter_map(|member| self.links.current_address(member));
        let mut nodes: Vec<_> = current
            .map(|Member { name: id, host, port }| NodeSpec { id, host, port })
            .collect();
        nodes.sort_by(|a, b| a.id.cmp(&b.id));
        let cluster_id = self.links.cluster_id()?.to_string();
        Some(NodesLine { cluster_id, nodes })
    }

    /// Returns `(name, whether it is this node)` for each voter.
    pub fn voters(&self) -> Vec<(String, bool)> {
        let members = self.raft.state(|state| state.member_list()).into_iter();
        members
            .filter(|member| member.voter)
            .map(|member| (member.id, member.raft_id == self.own))
            .collect()
    }

    /// Waits until [`Self::other_members`] differ from `known`. Returns `None` when the node stops.
    pub(crate) async fn await_other_members(
        &self,
        known: &[(RaftId, Member)],
    ) -> Option<Vec<(RaftId, Member)>> {
        let mut leadership = self.raft.watch_leadership();
        loop {
            let members = self.other_members();
            if members != known {
                return Some(members);
            }
            leadership.changed().await.ok()?;
        }
    }

    /// Returns why this node is out of service, or `None` if it is in service.
    pub fn out_of_service(&self) -> Option<String> {
        self.out_of_service.borrow().reason().cloned()
    }

    /// Returns all voters and learners except this node.
    pub(crate) fn other_members(&self) -> Vec<(RaftId, Member)> {
        self.raft.state(|state| {
            let others = state.members().filter(|(id, _)| *id != self.own);
            others.map(|(id, member)| (id, member.clone())).collect()
        })
    }

    /// Waits until this node has applied the log entry at `index`.
    pub(crate) async fn await_applied(&self, index: u64) {
        let mut applied = self.watermarks.watch_applied();
        // The wait cannot fail, because the sender lives as long as the replica.
        drop(
            applied
                .wait_for(|at| *at >= index && self.applied_index() >= index)
                .await,
        );
    }

    /// Waits until the node has caught up after its start, or until a timeout (see [`Self::caught_up`]). Without this
    /// wait, local reads could miss acknowledged records.
    pub(crate) async fn await_caught_up(&self) {
        // The wait cannot fail, because the sender lives as long as the replica.
        drop(self.caught_up.subscribe().wait_for(|caught_up| *caught_up).await);
    }

    /// Returns when the current `period` ends. Periodic tasks use it, so that an idle node wakes once for all of them.
    pub(crate) fn period_end(&self, period: Duration) -> Instant {
        self.started + self.ticks.period_end(self.started.elapsed(), period)
    }

    /// Sleeps until [`Self::period_end`].
    pub(crate) async fn await_period(&self, period: Duration) {
        tokio::time::sleep_until(self.period_end(period)).await;
    }

    /// Waits until the engine has the role of the leader. Returns false if the engine stops first.
    pub(crate) async fn await_leading(&self) -> bool {
        let mut leadership = self.raft.watch_leadership();
        while !self.raft.state(|state| state.is_leader()) {
            if leadership.changed().await.is_err() {
                return false;
            }
        }
        true
    }

    pub fn applied_index(&self) -> u64 {
        self.state.read().applied.map_or(0, |at| at.index)
    }

    /// Returns the last entry that was announced to watchers. The state may have applied later entries, whose readers
    /// are not woken and whose news are not recorded yet.
    pub(crate) fn announced_index(&self) -> u64 {
        self.watermarks.announced()
    }
}
