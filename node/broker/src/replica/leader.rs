//! Tracks which node this node believes to be the leader, and detects when that leader is lost.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use wiber_protocol::{ids::RaftId, membership::Member};

use crate::{
    clock::{Elapsed, TICK},
    raft::RaftState,
    replica::Replica,
    rpc::link::PeerProcessState,
};

/// A node reports the leader as unknown after a silence of `UNKNOWN_AFTER_TIMEOUTS` × the maximum election timeout.
const UNKNOWN_AFTER_TIMEOUTS: u32 = 3;
/// A node starts to suspect that the leader has failed only after it has missed this many heartbeats.
const SUSPICIOUS_HEARTBEATS: u32 = 3;
/// The leader counts as lost when the suspicion (φ) reaches this value. At φ = 8, the chance that a live leader stays
/// silent this long is one in a hundred million.
const SUSPICION_THRESHOLD: f64 = 8.0;
/// Minimum pause between two checks whether the leader has failed.
const SUSPICION_CHECK_PAUSE: Duration = Duration::from_millis(20);

pub(crate) const CANNOT_STEP_DOWN_MESSAGE: &str = "the disk is full, so this former leader cannot save the new term and follow its successor; free disk space";

/// The leader that this node knows: this node itself, another node, or none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Leader {
    Own { term: u64 },
    Other { id: RaftId, member: Member, term: u64 },
    Unknown,
}

/// How this node detected that the leader is lost.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum LeaderLoss {
    /// The leader's process has ended: its port refuses connections, and it has no open connection to this node.
    Process,
    /// The leader's process may be running, but it sends neither heartbeats nor answers to time probes.
    Silent { suspicion: f64 },
}

/// A voter that does not lead. Only the leader can measure `silent` and `lag`. On other nodes, both fields are 0.
pub struct Follower {
    pub name: String,
    pub is_reached: bool,
    pub is_current: bool,
    /// The time since the follower last answered the leader.
    pub silent: Duration,
    /// The number of log entries that the follower lacks.
    pub lag: u64,
}

impl Replica {
    /// Returns the leader as reported to clients. Unlike `followed_leader`, returns `Unknown` if that leader is
    /// probably unable to serve them.
    pub fn leader(&self) -> Leader {
        match self.followed_leader() {
            // Report a long-silent leader as unknown, so that clients are not sent to a node that may have failed.
            Leader::Other { .. } if !self.hears_leader() => Leader::Unknown,
            // Report no leader if this node has removed itself from the cluster. Its Raft engine still claims to lead,
            // because the new leader never contacts a removed node.
            Leader::Own { .. } if self.out_of_service.borrow().not_a_member.is_some() => Leader::Unknown,
            Leader::Own { .. } if self.disk_hangs() => Leader::Unknown,
            leader => leader,
        }
    }

    /// Returns whether a leader is known. If this node is the leader, a majority must also be answering it.
    pub(crate) fn has_working_leader(&self) -> bool {
        !self.majority_lost.load(Relaxed) && self.leader() != Leader::Unknown
    }

    pub(crate) fn followers(&self) -> Vec<Follower> {
        let leader = self.leader_name();
        self.raft.state(|state| {
            let others = state.members().filter(|(id, member)| {
                Some(&member.name) != leader.as_ref() && state.voters().any(|voter| voter == *id)
            });
            let follower = |(id, member): (RaftId, &Member)| {
                let (is_reached, silent) = (
                    id == self.own || self.links.reaches(id, member),
                    state.since_ack(id),
                );
                let own = state.match_index(self.own).unwrap_or(0);
                Follower {
                    name: member.name.clone(),
                    is_reached,
                    is_current: is_reached && silent.is_none_or(|silent| silent < self.timings.silence),
                    silent: silent.unwrap_or_default(),
                    lag: state
                        .match_index(id)
                        .map_or(0, |matched| own.saturating_sub(matched)),
                }
            };
            others.map(follower).collect()
        })
    }

    pub(crate) fn leader_name(&self) -> Option<String> {
        match self.leader() {
            Leader::Own { .. } => Some(self.links.hello().member.name),
            Leader::Other { member, .. } => Some(member.name),
            Leader::Unknown => None,
        }
    }

    /// Returns a message that explains why there is no leader, but only in these two cases:
    ///
    /// - This node is a former leader that [cannot step down](Self::is_replaced).
    /// - An unreachable member has committed entries that this node lacks. Only restored data folders cause this.
    pub(crate) fn why_no_leader(&self) -> Option<String> {
        if self.leader() != Leader::Unknown || self.out_of_service().is_some() {
            return None;
        }
        if self.raft.state(|state| self.is_replaced(state)) {
            return Some(CANNOT_STEP_DOWN_MESSAGE.to_owned());
        }
        let (id, lacks) = self.histories.describe_missing_entry()?;
        let member = self.raft.state(|state| state.member(id).cloned());
        if member.is_some_and(|member| self.links.reaches(id, &member)) {
            return None;
        }
        Some(format!(
            "{lacks}, so this node neither leads nor votes. Start that member again. If it is lost for good, restart this \
             node, which then goes on without the entry"
        ))
    }

    /// Returns the leader that the engine follows, even if that leader has been silent for long.
    pub fn followed_leader(&self) -> Leader {
        self.raft.state(|state| {
            let term = state.term();
            match state.leader() {
                Some(_) if self.is_replaced(state) => Leader::Unknown,
                Some(id) if id == self.own => Leader::Own { term },
                Some(id) => state.member(id).map_or(Leader::Unknown, |member| Leader::Other {
                    id,
                    member: self
                        .links
                        .current_address(member)
                        .unwrap_or_else(|| member.clone()),
                    term,
                }),
                None => Leader::Unknown,
            }
        })
    }

    /// Returns whether this node has been replaced as the leader, but its engine cannot step down. To step down, the
    /// engine must save the new term, and that write can be blocked while the disk is full.
    pub(crate) fn is_replaced(&self, state: RaftState<'_>) -> bool {
        state.is_leader()
            && state.term() == self.disk.replaced_term.load(Relaxed)
            && !self.log.log().has_disk_space()
    }

    /// Returns whether the leader has sent anything recently.
    pub(crate) fn hears_leader(&self) -> bool {
        let longest = self.timings.election_timeout_max * UNKNOWN_AFTER_TIMEOUTS;
        self.leader_silence()
            .is_some_and(|silence| silence.ran <= longest)
    }

    /// Stores the current time as the time of the last message from the leader.
    pub(crate) fn heard_from_leader(&self) {
        let mark = self.running.mark(self.clock.monotonic_us());
        *self.leader_heard.lock() = Some(mark);
    }

    /// Returns the time since the last message from a leader. `None` if this node has heard no leader since it started.
    pub(crate) fn leader_silence(&self) -> Option<Elapsed> {
        let heard = (*self.leader_heard.lock())?;
        Some(self.running.since(heard, self.clock.monotonic_us()))
    }

    /// Waits until this node detects that the leader is lost, and returns how. Returns `None` when the node stops.
    pub(crate) async fn await_leader_loss(&self, id: RaftId, member: &Member) -> Option<LeaderLoss> {
        tokio::select! {
            biased;
            ended = self.await_no_process(id, member) => ended.map(|()| LeaderLoss::Process),
            suspicion = self.await_suspected(&member.name) => Some(LeaderLoss::Silent { suspicion }),
        }
    }

    /// Waits until the leader is suspected to have failed, and returns the suspicion (φ). Missing answers to time
    /// probes raise the suspicion.
    async fn await_suspected(&self, name: &str) -> f64 {
        let suspicious = self.timings.heartbeat * SUSPICIOUS_HEARTBEATS;
        loop {
            let mut rest = suspicious;
            if let Some(Elapsed { ran, starved }) = self.leader_silence() {
                // If this process was stalled (`starved`), the leader's heartbeats might have arrived without being
                // read. So wait longer before suspecting the leader: add the length of the stall, up to one heartbeat
                // interval.
                let longest = suspicious + starved.min(self.timings.heartbeat);
                rest = longest.saturating_sub(ran);
                if rest.is_zero()
                    && let Some(suspicion) = self.cluster_clock.suspicion(name, starved)
                    && suspicion >= SUSPICION_THRESHOLD
                {
                    return suspicion;
                }
            }
            if rest > TICK {
                self.await_period(TICK).await;
            } else {
                tokio::time::sleep(rest.max(SUSPICION_CHECK_PAUSE)).await;
            }
        }
    }

    /// Waits until the process of `member` seems to have ended: its address refuses connections, and it has no open
    /// connection to this node. Returns `None` when this node stops.
    async fn await_no_process(&self, id: RaftId, member: &Member) -> Option<()> {
        let mut presence = self.links.link_to(member).presence();
        loop {
            presence
                .wait_for(|presence| *presence == PeerProcessState::Refused)
                .await
                .ok()?;
            self.inbound.await_none_from(id).await;
            if *presence.borrow() == PeerProcessState::Refused {
                return Some(());
            }
        }
    }
}
