//! The `/status` document of the node.

mod differences;
mod faults;
mod source;
mod terms;
mod topics;

pub use self::source::{BackupParts, StatusSource};

use std::{
    future::Future,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use rand::Rng;
use tokio::sync::watch;
use wiber_protocol::{
    gateway::UserOutage,
    ids::RaftId,
    membership::Member,
    status::{
        Audit, BackupAges, CleaningStatus, ClockFault, ClockStatus, Fault, Formation, InjectedFault,
        NodeStatus, PeerStatus, Role, STATUS_GROUPS, StorageStatus,
    },
};
use wiber_state::State;
use wiber_time::VoterSets;

use self::topics::{all_topics, groups_by_lag, recent_topics};
use crate::{
    clock::FaultError,
    cluster::time::Voters,
    observe::{counters::Counters, trace::Trace},
    platform::{faults::Faults, runtime},
    raft::RaftState,
    refusal::Unavailable,
    replica::{Replica, ReplicaCell},
    report::{
        backup::{self, BackupError},
        slowness,
    },
    rpc::{link::Link, links::Links, local_node::LocalNode, names::Names},
    upkeep::{
        disk_space::{self, DiskMeasurement},
        schedules::CheckedExpressions,
    },
    write::memory::level::Level,
};

/// How long the status shows that a gateway refuses all users. The gateway repeats its report every two seconds.
const USER_OUTAGE_SHOWN: Duration = Duration::from_secs(6);

/// The parts of the node that supply the data for the `/status` document.
pub(crate) struct StatusBoard {
    pub commit: &'static str,
    /// The warnings that were raised while the process started.
    pub warnings: Vec<String>,
    /// The current text of each temporary warning, by the warning's name. `None` means that the warning is not shown.
    pub shown_warnings: Mutex<std::collections::BTreeMap<&'static str, Option<String>>>,
    /// When a gateway last reported each cause for refusing all its users.
    pub user_outages: Mutex<std::collections::BTreeMap<UserOutage, tokio::time::Instant>>,
    pub checked_expressions: CheckedExpressions,
    pub disk: Mutex<DiskMeasurement>,
    pub faults: Option<Faults>,
    /// The address of the node's NATS port.
    pub nats: Mutex<Option<String>>,
    /// Whether the node is about to stop.
    pub is_lame_duck: std::sync::atomic::AtomicBool,
    pub configured: Vec<Member>,
    pub local: Arc<LocalNode>,
    pub links: Arc<Links>,
    pub names: Arc<Names>,
    pub replica: ReplicaCell,
    pub formation: Arc<Mutex<Formation>>,
    /// Why this node can neither form nor join a cluster.
    pub refused: Arc<Mutex<Option<String>>>,
    /// A counter that rises whenever the status has changed in more than its log positions.
    pub changes: watch::Sender<u64>,
    /// Notifies when a log position has moved. The value is the index of the newest flushed entry.
    pub progress: watch::Sender<u64>,
    pub started_us: u64,
    pub lamport_start: u64,
    /// The monotonic time of the last successful flush, in microseconds. 0 before the first flush.
    pub flushed_us: Arc<AtomicU64>,
    pub repairs: Arc<crate::cluster::repair::Repairs>,
}

impl StatusBoard {
    /// Notifies all watchers of the status that it has changed.
    pub(crate) fn notify_changed(&self) {
        self.changes.send_modify(|count| *count += 1);
    }

    /// Returns which nodes are voters. The cluster clock needs this, because only the clocks of voters influence
    /// cluster time. Until the membership is known, returns the configured nodes as non-voters.
    pub(crate) fn voters(&self) -> Voters {
        let replica = self.replica.get();
        let members = replica.map(|replica| replica.raft.state(|state| state.membership()));
        let Some(membership) = members.filter(|membership| !membership.members.is_empty()) else {
            let others = self
                .configured
                .iter()
                .filter(|member| member.name != self.local.member.name);
            let others = others.map(|member| (self.with_current_address(member), VoterSets::default()));
            return (VoterSets::default(), others.collect());
        };
        let own = self.local.identity.raft_id();
        let votes = |id: &RaftId| {
            VoterSets::from_memberships(membership.voter_sets.iter().map(|set| set.contains(id)))
        };
        let others = membership.members.iter().filter(|(id, _)| **id != own);
        let others = others.map(|(id, member)| (self.with_current_address(member), votes(id)));
        (votes(&own), others.collect())
    }

    /// Returns `member` with its current address. The host is empty if this node knows no address for it.
    fn with_current_address(&self, member: &Member) -> Member {
        self.links.current_address(member).unwrap_or_else(|| Member {
            name: member.name.clone(),
            host: String::new(),
            port: 0,
        })
    }

    fn add_replica_status(&self, status: &mut NodeStatus, replica: &Replica) {
        let copy = replica.raft.watch().copy();
        let state = copy.get();
        let vote = state.vote();
        let index = |log_id: Option<u64>| log_id.unwrap_or(0);
        status.role = role(replica, state);
        status.term = state.term();
        let leader = state
            .leader()
            .filter(|_| !replica.is_replaced(state))
            .filter(|_| !replica.disk.is_muted() && (state.is_leader() || replica.hears_leader()));
        status.leader = leader.map(|id| self.names.name_of(id));
        status.quorum_ack_ms = state
            .since_quorum_ack()
            .filter(|_| status.role == Role::Leader)
            .map(millis);
        status.silence_ms = Some(millis(replica.timings.member_silence));
        let leads = state.is_leader() && !replica.is_replaced(state);
        status.refuses_records = leads && replica.disk_space.is_full();
        status.voted_for = (vote.term > 0).then(|| self.names.name_of(vote.voted_for));
        let log = replica.log.log();
        status.first_log_index = log.purged().map_or(0, |(_, index)| index + 1);
        status.commit_index = index(state.commit_index());
        {
            // These indexes keep advancing while this code reads them. Read the lowest first (applied, then flushed,
            // then last), so that the status shows `applied <= flushed <= last`.
            let applied = replica.state.read();
            status.flushed_index = index(log.flushed_index());
            status.last_log_index = log.last().map_or(0, |(_, index)| index);
            status.tail = replica.log.tail();
            status.terms =
                terms::newest_term_runs(&log.terms(0, status.last_log_index + 1), status.last_log_index);
            Self::add_topics(status, replica, &applied);
            status.audit = Some(Audit {
                commit_index: status.commit_index,
                voters_settled: state.is_membership_committed() && state.next_voters().is_none(),
                applied_term: applied.applied.map_or(0, |at| at.term),
            });
        }
        // Report a commit index of at least the applied index. An applied entry is committed, even if the engine has
        // not reported the commit yet.
        status.commit_index = status.commit_index.max(status.applied_index);
        status.peers = self.peers(state);
        status.members = state.member_list();
        for member in &mut status.members {
            let stored = state.member(member.raft_id);
            if stored.is_some_and(|stored| self.links.current_address(stored).is_none()) {
                (member.host, member.port) = (String::new(), 0);
            }
        }
        status.membership_index = state.membership_index();
        if state.next_voters().is_some() {
            let sets = state.membership().voter_sets.into_iter();
            status.voter_sets = sets.map(|set| set.into_iter().collect()).collect();
        }
        status.out_of_service = replica.out_of_service();
        let figures = log.stats();
        let measured = |us: u64| (figures.fsync_count > 0).then_some(us);
        status.storage = StorageStatus {
            segments: figures.segments as u64,
            bytes: figures.bytes,
            fsync_p50_us: measured(figures.fsync_p50_us),
            fsync_p99_us: measured(figures.fsync_p99_us),
            fsync_max_us: measured(figures.fsync_max_us),
            fsync_count: figures.fsync_count,
            is_full: !log.has_disk_space(),
            is_hung: replica.disk_hangs(),
            stalled_ms: replica.disk.stalled_ms(),
            ..self.repairs.status()
        };
        if status.out_of_service.is_none() {
            status.warnings.extend(self.membership_warnings(state));
            status.warnings.extend(self.moved_address_warnings());
        }
        let (configuration, warnings) = replica.configuration_status();
        status.configuration = Some(configuration);
        status.warnings.extend(warnings);
        self.add_recovery_status(status, replica);
        status.recovered = Some(replica.recovered);
        status.zone_rules = Some(replica.zone_rules());
        status.limits = Some(replica.log_format.limits());
        status.ended_jobs = Some(replica.log_format.ended_jobs());
        self.add_memory_status(status, replica);
        if state.is_leader() {
            status.open_log_format = replica.log_format.available_newer_format();
        }
        let limits = replica.log_format.warnings().into_iter();
        status.warnings.extend(limits.map(|(_, warning)| warning));
        status.warnings.extend(replica.log_format.outdated_members());
        if let Some(Unavailable::OutOfService(reason)) = replica.format_obstacle() {
            status.warnings.push(reason);
        }
        status.warnings.extend(replica.histories.warning());
        status.warnings.extend(replica.why_no_leader());
        let slow = slowness::timing_warnings(replica, &figures).into_iter();
        status.warnings.extend(slow.map(|slow| slow.warning));
        if replica.majority_lost.load(Ordering::Relaxed) && !replica.is_replaced(state) {
            let name = &self.local.member.name;
            let lost =
                format!("no majority answers the leader {name}: it accepts no messages until one does");
            status.warnings.push(lost);
        }
        if state.is_leader() && !replica.is_replaced(state) {
            self.add_leader_warnings(status, replica);
        }
    }

    fn add_memory_status(&self, status: &mut NodeStatus, replica: &Replica) {
        status.short_of_memory = replica.memory.short_members(&replica.raft);
        if let Some((memory, measured)) = *replica.memory.own.lock() {
            let name = &self.local.member.name;
            // The refusals outlast the shortage by a few seconds.
            let is_refusing = status.short_of_memory.contains(name);
            let level = if is_refusing { Level::Short } else { measured };
            status.memory = Some(memory);
            status.warnings.extend(level.warning(name));
        }
    }

    /// Adds two things to `status`: the ages of the backups, and the nodes that a restored cluster still waits for.
    fn add_recovery_status(&self, status: &mut NodeStatus, replica: &Replica) {
        let names = self.configured.iter().map(|member| &member.name);
        status.awaited = names
            .filter(|name| self.local.identity.awaits_return_of(name))
            .cloned()
            .collect();
        status.backups = replica.backups.ages(replica.cluster_clock.moment().corrected_us);
        // Warn on followers too, because the leader might not know that the backup is missing. A node learns this only
        // when it joins the cluster, and not if it ran an older release then.
        if status.backups.and_then(|ages| ages.continuous_ms) == Some(BackupAges::MISSING_MS) {
            status.warnings.push(
                "no continuous backup can restore this cluster: check `wiber backup --follow`, which needs a new place after a restore, or run `wiber backup --forget`".to_owned(),
            );
        }
    }

    fn add_leader_warnings(&self, status: &mut NodeStatus, replica: &Replica) {
        status.warnings.extend(replica.cleaner.pause_reason());
        // Do not warn right after startup. At that point, the node knows only the backup time that it saved before the
        // restart, and a newer backup might exist.
        let is_informed = replica.started.elapsed() > crate::backups::CONTINUOUS_BACKUP_TIMEOUT;
        let age_ms = status.backups.and_then(|ages| ages.continuous_ms);
        if let Some(minutes @ 5..) = age_ms
            .filter(|ms| is_informed && *ms < BackupAges::MISSING_MS)
            .map(|ms| ms / 60_000)
        {
            status.warnings.push(format!(
                "the continuous backup is {minutes} minutes behind: check `wiber backup --follow`, or run `wiber backup --forget` if it has ended for good"
            ));
        }
        status
            .warnings
            .extend(replica.failing_schedules().map(|(_, warning)| warning));
        status
            .warnings
            .extend(replica.suspicious_cron_warning(&self.checked_expressions));
        for topic in replica.state.read().restores.unfinished() {
            status.warnings.push(format!(
                "the topic {topic} refuses writes while it is restored; if `wiber restore` has ended, repeat it or delete the topic"
            ));
        }
    }

    fn add_topics(status: &mut NodeStatus, replica: &Replica, state: &State) {
        status.applied_index = state.applied.map_or(0, |at| at.index);
        let hidden = [
            wiber_protocol::chat::conversation::MARKERS_TOPIC,
            wiber_protocol::chat::people::REMOVALS_TOPIC,
        ];
        let hidden = hidden.map(|name| state.topics.high_watermark(name));
        status.record_count = state.record_count.saturating_sub(hidden.iter().sum());
        status.topic_count = state.topics.listed_count() as u64;
        status.topics = recent_topics(state);
        status.log_format = Some(state.log_format());
        let usage = state.usage();
        status.cleaning = Some(CleaningStatus {
            live_bytes: usage.live_bytes,
            dead_bytes: usage.dead_bytes,
            copied_bytes: state.upkeep.copied_bytes,
        });
        status.groups = groups_by_lag(replica, state);
        status.group_count = state.consumers.len() as u64;
        status.groups.truncate(STATUS_GROUPS);
    }

    fn peers(&self, state: RaftState<'_>) -> Vec<PeerStatus> {
        let own = self.local.identity.raft_id();
        let mut peers: Vec<PeerStatus> = state
            .members()
            .filter(|(id, _)| *id != own)
            .map(|(id, member)| {
                let link = self.links.get(member);
                PeerStatus {
                    id: member.name.clone(),
                    raft_id: id,
                    voter: state.voters().any(|voter| voter == id),
                    connected: self.links.reaches(id, member),
                    match_index: state.match_index(id),
                    last_ack_ms: state.since_ack(id).map(millis),
                    disk_hangs: link.as_ref().is_some_and(Link::disk_hangs),
                    rtt_ms: link.and_then(|link| link.rtt_ms()),
                    suspicion: None,
                }
            })
            .collect();
        peers.sort_by(|a, b| a.id.cmp(&b.id));
        peers
    }

    /// Returns the other configured nodes. `/status` shows them as peers until this node is in a cluster.
    fn configured_peers(&self) -> Vec<PeerStatus> {
        let others = self
            .configured
            .iter()
            .filter(|member| member.name != self.local.member.name);
        others
            .map(|member| PeerStatus {
                id: member.name.clone(),
                connected: self.links.get(member).is_some_and(|link| link.is_connected()),
                ..PeerStatus::default()
            })
            .collect()
    }
}

impl StatusSource for StatusBoard {
    fn status(&self) -> NodeStatus {
        let local = &self.local;
        let (cluster_id, raft_id) = local.identity.ids();
        let mut status = NodeStatus {
            id: self.local.member.name.clone(),
            raft_id,
            cluster_id,
            formation: self.formation.lock().clone(),
            version: Some(wiber_protocol::VERSION.to_owned()),
            commit: Some(self.commit.to_owned()),
            pid: std::process::id(),
            nats: self.nats.lock().clone(),
            activity: Some(local.counters.activity()),
            at_us: local.clock.wall_us(),
            uptime_ms: (local.clock.monotonic_us() - self.started_us) / 1000,
            clock: ClockStatus {
                lamport: local.lamport.now(),
                lamport_start: Some(self.lamport_start),
                lamport_violations: local.lamport.violation_count(),
                ..local.cluster_clock.status()
            },
            warnings: [self.warnings.clone(), self.links.transport.warnings()].concat(),
            faults: self.fault_status(),
            ..NodeStatus::default()
        };
        if let Some(replica) = self.replica.get() {
            self.add_replica_status(&mut status, &replica);
        } else {
            status.storage = self.repairs.status();
            status.peers = self.configured_peers();
            status.warnings.extend(self.refused.lock().clone());
        }
        let measured = self.disk.lock().clone();
        status
            .warnings
            .extend(disk_space::warning_text(&measured, status.storage.is_full));
        (status.storage.disk, status.storage.filling) = (measured.disk, measured.filling);
        if let Some(disk) = status.storage.disk.as_mut().filter(|_| status.storage.is_full) {
            disk.full_in_s = Some(0);
        }
        status
            .warnings
            .extend(self.shown_warnings.lock().values().flatten().cloned());
        status.warnings.extend(
            (self.user_outages.lock().iter())
                .filter(|(_, at)| at.elapsed() < USER_OUTAGE_SHOWN)
                .map(|(outage, _)| outage.warning().to_owned()),
        );
        let StorageStatus {
            damage, lost_tail, ..
        } = &status.storage;
        status.warnings.extend(damage.iter().chain(lost_tail).cloned());
        for peer in &mut status.peers {
            let measured = status.clock.peers.iter().find(|clock| clock.id == peer.id);
            peer.suspicion = measured.and_then(|clock| clock.suspicion);
        }
        status
    }

    fn status_with_all_topics(&self) -> NodeStatus {
        let mut status = self.status();
        if let Some(replica) = self.replica.get() {
            let state = replica.state.read();
            status.topics = all_topics(&state);
            status.groups = groups_by_lag(&replica, &state);
        }
        status
    }

    fn role_and_term(&self) -> (Role, u64) {
        self.replica.get().map_or((Role::default(), 0), |replica| {
            replica.raft.state(|state| (role(&replica, state), state.term()))
        })
    }

    fn cluster_us(&self) -> i64 {
        self.local.cluster_clock.moment().corrected_us
    }

    fn changed(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    fn progress(&self) -> watch::Receiver<u64> {
        self.progress.subscribe()
    }

    fn ready(&self) -> Pin<Box<dyn Future<Output = Result<(), String>> + Send + '_>> {
        Box::pin(async move {
            if self.is_lame_duck.load(std::sync::atomic::Ordering::Relaxed) {
                return Err("this node is in lame duck mode, and stops soon".to_owned());
            }
            let StorageStatus {
                damage, lost_tail, ..
            } = self.repairs.status();
            // Report a hanging disk first, because no damage can be repaired until the disk works again.
            let hang = self
                .replica
                .get()
                .and_then(|replica| replica.out_of_service.borrow().disk_hangs.clone());
            if let Some(reason) = hang.or(damage).or(lost_tail) {
                return Err(reason);
            }
            let replica = self.replica.get().ok_or("this node is not in a cluster yet")?;
            if let Some(error) = replica.log.log().failed() {
                return Err(error);
            }
            if let Some(reason) = replica.out_of_service() {
                return Err(reason);
            }
            let stalled = Duration::from_millis(replica.disk.stalled_ms());
            if stalled >= replica.timings.disk_hang / 2 {
                return Err(format!(
                    "the disk has finished no flush for {} s",
                    stalled.as_secs()
                ));
            }
            if let Some(Unavailable::OutOfService(reason)) = replica.format_obstacle() {
                return Err(reason);
            }
            if !replica.state.read().has_all_records() {
                return Err("this node is still copying records from the leader".to_owned());
            }
            replica
                .await_read_index()
                .await
                .map_err(|error| replica.why_no_leader().unwrap_or_else(|| error.to_string()))?;
            // A new cluster gets its log format just after its first election.
            tokio::time::timeout(replica.timings.read_index, replica.await_served_format())
                .await
                .map_err(|_| "the leader has not set the log format yet")?;
            // A member that cannot vote yet is not ready. In a rolling restart, the supervisor stops the next node as
            // soon as this one is ready, and the cluster then needs this node's vote for a majority.
            let voter_sets = replica.raft.state(|state| state.membership()).voter_sets;
            if voter_sets
                .first()
                .is_none_or(|voters| !voters.contains(&replica.own))
            {
                return Err("this node does not vote yet".to_owned());
            }
            Ok(())
        })
    }

    fn ready_timeout(&self) -> Duration {
        self.local.timings.ready
    }

    fn backup(&self) -> Pin<Box<dyn Future<Output = Result<BackupParts, BackupError>> + Send + '_>> {
        Box::pin(async move {
            let (Some(replica), Some(formed)) = (self.replica.get(), self.local.identity.formed_cluster())
            else {
                return Err(BackupError::NoCluster);
            };
            let parts = backup::stream_backup(replica, formed.cluster_id).await?;
            Ok(Box::pin(parts) as BackupParts)
        })
    }

    fn trace(&self) -> Trace {
        self.local.trace.clone()
    }

    fn inject_clock(&self, fault: ClockFault) -> Result<InjectedFault, FaultError> {
        let run = runtime::rng().next_u64();
        let injected = self.local.cluster_clock.inject(fault, run)?;
        let (skew_ms, drift_ppm) = (injected.skew_ms, injected.drift_ppm);
        if self.local.cluster_clock.injected_fault().is_some() {
            tracing::warn!(
                target: "clock",
                "injected a clock fault: skew {skew_ms:+} ms, drift {drift_ppm:+} ppm"
            );
        } else {
            tracing::info!(target: "clock", "removed the injected clock fault");
        }
        self.notify_changed();
        Ok(injected)
    }

    fn set_fault(&self, fault: Fault) -> Result<Vec<Fault>, FaultError> {
        self.change_fault(fault)
    }

    fn counters(&self) -> &Counters {
        &self.local.counters
    }
}

/// Returns the role to report. If a leader has stopped acting as one because its disk hangs or is full, returns
/// `Follower`, although the Raft engine still has the leader's role.
fn role(replica: &Replica, state: RaftState<'_>) -> Role {
    match state.role() {
        Role::Leader if replica.disk.is_muted() || replica.is_replaced(state) => Role::Follower,
        role => role,
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
