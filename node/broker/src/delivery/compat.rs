//! Runs consumer groups in log formats before 3, so that rolling upgrades and downgrades work with earlier releases.
//! These rules must not change.
//!
//! The leader runs one task for each group that has members ([`task`]). Its [`coordinator`] decides which member gets
//! which record. The task writes the decision to the log before it delivers the records, so the log counts every
//! delivery attempt.
//!
//! The progress of a group is replicated ([`wiber_state::GroupState`]). Which member holds a record is not replicated,
//! so a new leader does not know it.
//!
//! This module does not depend on the client protocol.

mod coordinator;
mod history;
mod ids;
mod opening;
mod proposal;
mod report;
mod task;
#[cfg(test)]
mod tests;
mod unsent;

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    ops::RangeInclusive,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::{Notify, mpsc, oneshot},
    time::Instant,
};
use wiber_protocol::group_report::GroupReport;
use wiber_state::{MAX_MEMBERS, dead_letter_topic};

use self::{report::IdleHistories, task::CoordinatorTask, unsent::UnsentDeliveries};
use super::{MembershipEnd, OnSend};
use crate::{refusal::GroupRefusal, replica::Replica, write::Stamper};

pub use self::{coordinator::MemberLimits, ids::DeliveredRecord, opening::NewGroup};
pub(crate) use self::{ids::MemberId, opening::create_or_update_group};

/// Maximum number of requests in a coordinator's queue. If the queue is full, the connection with the next request
/// waits.
const PENDING_REQUESTS: usize = 64;
/// Maximum number of assignments in a member's queue. While the queue is full, the member gets no further records.
const PENDING_ASSIGNMENTS: usize = 1;
/// Maximum number of attempts to join a group. An attempt fails if the group's coordinator ends at the same moment.
const JOIN_ATTEMPTS: usize = 8;

/// A message from the coordinator to a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assignment {
    /// The first and last offset of the records that the group skips because retention deleted them.
    pub skipped: Option<(u64, u64)>,
    /// The records that the member holds from now on, in order of their offsets.
    pub delivered: Vec<DeliveredRecord>,
}

/// The data that a member and its coordinator share.
#[derive(Debug)]
struct Shared {
    /// True once the member has left. The coordinator then assigns no more records to it.
    left: AtomicBool,
    /// The reason why the membership ended. It is set before the channel of assignments closes.
    end: OnceLock<MembershipEnd>,
    /// Wakes the coordinator.
    wake: Arc<Notify>,
}

/// The member's side of a membership, which receives its assignments.
pub struct MemberHandle {
    id: MemberId,
    assignments: mpsc::Receiver<Assignment>,
    unsent: UnsentDeliveries,
    requests: mpsc::Sender<Request>,
    shared: Arc<Shared>,
}

impl MemberHandle {
    /// Waits for the next assignment. If the membership has ended, returns the reason as an error.
    pub async fn next(&mut self) -> Result<Assignment, MembershipEnd> {
        match self.assignments.recv().await {
            Some(assignment) => {
                // The queue has space for another assignment, so wake the coordinator.
                self.shared.wake.notify_one();
                Ok(assignment)
            }
            None => Err(self.shared.end.get().copied().unwrap_or(MembershipEnd::NotLeader)),
        }
    }

    /// Returns a callback that marks `records` as sent. The caller must run it when the records go to the client.
    pub fn on_send(&self, records: Vec<DeliveredRecord>) -> OnSend {
        let unsent = self.unsent.clone();
        Box::new(move || records.into_iter().for_each(|record| unsent.remove(record)))
    }

    /// Tells the coordinator that the assigned record at `offset` was deleted before it could be sent.
    pub async fn report_deleted(&self, offset: u64) {
        // Ignore a failed send: if the coordinator has ended, the member no longer holds any records.
        drop(
            self.requests
                .send(Request::Deleted {
                    member: self.id,
                    offset,
                })
                .await,
        );
    }
}

/// A consumer-group membership. Dropping it leaves the group.
pub struct Membership {
    id: MemberId,
    requests: mpsc::Sender<Request>,
    shared: Arc<Shared>,
}

impl Membership {
    /// Tells the coordinator to redeliver a record that this member holds. Returns `false` if the member did not hold
    /// the record.
    pub async fn nack(&self, offset: u64) -> bool {
        let (reply, answer) = oneshot::channel();
        let request = Request::Nack {
            member: self.id,
            offset,
            reply,
        };
        // Return false if the coordinator has ended, because the member then holds no records.
        self.requests.send(request).await.is_ok() && answer.await.unwrap_or(false)
    }
}

impl Drop for Membership {
    fn drop(&mut self) {
        self.shared.left.store(true, Relaxed);
        self.shared.wake.notify_one();
    }
}

enum Request {
    Join {
        capacity: MemberLimits,
        member: MemberChannel,
        reply: oneshot::Sender<Result<(MemberId, UnsentDeliveries), GroupRefusal>>,
    },
    Deleted {
        member: MemberId,
        offset: u64,
    },
    Nack {
        member: MemberId,
        offset: u64,
        reply: oneshot::Sender<bool>,
    },
    /// Tells the coordinator that the leader has queued acknowledgements of these offsets, which are not committed yet.
    ExpectAcks(Vec<RangeInclusive<u64>>),
    Report {
        reply: oneshot::Sender<Option<GroupReport>>,
    },
}

/// The coordinator's side of a membership.
struct MemberChannel {
    address: Option<SocketAddr>,
    assignments: mpsc::Sender<Assignment>,
    shared: Arc<Shared>,
}

/// The topic and the name of a group.
type Key = (Arc<str>, Arc<str>);

/// The coordinators that run on this node: at most one for each group.
#[derive(Default)]
pub(crate) struct Coordinators {
    running: Mutex<BTreeMap<Key, RunningCoordinator>>,
    idle: Mutex<IdleHistories>,
    /// The latest term in which this node coordinated consumer groups, and when it began to do so in that term. Used by
    /// `time_as_leader`.
    first_start: Mutex<Option<(u64, Instant)>>,
}

/// The channels of a running coordinator.
#[derive(Clone)]
struct RunningCoordinator {
    term: u64,
    requests: mpsc::Sender<Request>,
    wake: Arc<Notify>,
    members: Arc<AtomicUsize>,
}

impl Coordinators {
    /// Returns how many members a group has on this node.
    pub(crate) fn member_count(&self, topic: &str, group: &str) -> usize {
        let key = (topic.into(), group.into());
        let running = self.running.lock();
        running
            .get(&key)
            .map_or(0, |running| running.members.load(Relaxed))
    }

    /// Tells a group's coordinator early that acknowledgements of `offsets` are on their way into the log. This node is
    /// the leader of `term`.
    ///
    /// The notice is dropped if the coordinator's queue is full. The coordinator then sees the acknowledgements when
    /// they are committed.
    pub(crate) fn expect_acks(
        &self,
        term: u64,
        (topic, group): (&str, &str),
        offsets: Vec<RangeInclusive<u64>>,
    ) {
        let key = (topic.into(), group.into());
        if let Some(running) = self
            .running
            .lock()
            .get(&key)
            .filter(|running| running.term == term)
        {
            drop(running.requests.try_send(Request::ExpectAcks(offsets)));
        }
    }

    /// Returns the time since this node, as the leader of `term`, first began to coordinate a consumer group. Every
    /// delivery by an earlier leader is at least this old.
    fn time_as_leader(&self, term: u64) -> Duration {
        let mut first_start = self.first_start.lock();
        match *first_start {
            Some((of, since)) if of >= term => since.elapsed(),
            _ => {
                *first_start = Some((term, Instant::now()));
                Duration::ZERO
            }
        }
    }

    /// Returns how many groups have members on this node.
    fn len(&self) -> usize {
        self.running.lock().len()
    }

    /// Joins an existing group. This node must be the leader of `term`.
    pub(crate) async fn join(
        self: &Arc<Self>,
        replica: &Arc<Replica>,
        stamper: &Arc<Stamper>,
        term: u64,
        (topic, group): (&str, &str),
        capacity: MemberLimits,
        address: Option<SocketAddr>,
    ) -> Result<(Membership, MemberHandle), GroupRefusal> {
        let key: Key = (topic.into(), group.into());
        for _ in 0..JOIN_ATTEMPTS {
            let running = self.get_or_start(replica, stamper, term, &key);
            let (assignments, received) = mpsc::channel(PENDING_ASSIGNMENTS);
            let shared = Arc::new(Shared {
                left: AtomicBool::new(false),
                end: OnceLock::new(),
                wake: running.wake,
            });
            let (reply, answer) = oneshot::channel();
            let request = Request::Join {
                capacity,
                member: MemberChannel {
                    address,
                    assignments,
                    shared: shared.clone(),
                },
                reply,
            };
            if running.requests.send(request).await.is_err() {
                continue;
            }
            // If the coordinator ended before it handled the request, try again.
            let Ok(answer) = answer.await else { continue };
            let (id, unsent) = answer?;
            let membership = Membership {
                id,
                requests: running.requests.clone(),
                shared: shared.clone(),
            };
            let handle = MemberHandle {
                id,
                assignments: received,
                unsent,
                requests: running.requests,
                shared,
            };
            return Ok((membership, handle));
        }
        Err(GroupRefusal::NotLeader)
    }

    /// Returns the channels of the group's coordinator in `term`. Starts a coordinator if there is none.
    fn get_or_start(
        self: &Arc<Self>,
        replica: &Arc<Replica>,
        stamper: &Arc<Stamper>,
        term: u64,
        key: &Key,
    ) -> RunningCoordinator {
        let mut all = self.running.lock();
        if let Some(running) = all.get(key)
            && running.term == term
            && !running.requests.is_closed()
        {
            return running.clone();
        }
        let (requests, received) = mpsc::channel(PENDING_REQUESTS);
        let running = RunningCoordinator {
            term,
            requests,
            wake: Arc::default(),
            members: Arc::default(),
        };
        let task = CoordinatorTask::new(
            self.clone(),
            replica.clone(),
            stamper.clone(),
            key.clone(),
            running.clone(),
        );
        crate::platform::runtime::spawn(task.run(received));
        all.insert(key.clone(), running.clone());
        running
    }

    /// Removes a coordinator that has ended.
    fn forget(&self, key: &Key, requests: &mpsc::Sender<Request>) {
        let mut all = self.running.lock();
        let is_it = |running: &RunningCoordinator| running.requests.same_channel(requests);
        if all.get(key).is_some_and(is_it) {
            all.remove(key);
        }
    }
}
