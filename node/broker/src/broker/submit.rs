//! Sends the records from all ports to the leader, and returns the results.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::{OwnedSemaphorePermit, oneshot},
    time::{Instant, sleep, timeout_at},
};
use wiber_protocol::{record::Record, rpc::PublishOutcome, stream_op::StreamOp, work_op::Verdict};
use wiber_state::{Command, Key};

use super::{Broker, LEADER_POLL_INTERVAL};
use crate::{
    replica::{Replica, leader::Leader},
    timings::COMMIT_TIMEOUT,
    write::{Forward, PublishResult, Submission},
};

/// Records that are committed together, in order.
#[derive(Default)]
pub(crate) struct Write {
    pub records: Vec<Record>,
    /// The memory that these records have reserved from the budget [`Broker::input`]. It is released when their result
    /// is known.
    pub memory: Option<OwnedSemaphorePermit>,
    /// Whether these records are traced in full: every node then logs each step of their processing.
    pub is_followed: bool,
    /// If true, the commit timeout starts only once the records have found room in the queue, however long that takes.
    /// Set it for publishers that might not ask for a reply: they would not notice a timeout.
    pub is_patient: bool,
}

/// The conditions that a leader must meet to receive the records, and how long the records wait for that leader.
#[derive(Clone, Copy)]
pub(crate) enum Route {
    /// Sends to the currently known leader, and does not wait for an election. Meant for clients that try another node
    /// after a refusal.
    Known,
    /// Sends to a leader that has a majority and a working two-way link with this node. Waits for that leader until the
    /// given deadline.
    Working(Instant),
    /// Like `Working`, but accepts a leader even if this node receives nothing from it. A link can fail in only one
    /// direction, so the records could still reach the leader.
    Reachable(Instant),
}

/// A handle for awaiting the result of submitted records. If the handle is dropped, records that are still queued are
/// not stored.
pub(crate) struct PendingWrite {
    result: oneshot::Receiver<PublishResult>,
    submitted_at: Instant,
    deletions: Option<Box<Deletions>>,
}

/// The submitted records that cause deletions or dead letters. This follow-up work can span later log entries, and
/// `PendingWrite::result` waits until it is done.
struct Deletions {
    replica: Arc<Replica>,
    /// `(index in the submission, topic)` for each change of a topic or stream.
    changes: Vec<(usize, Arc<str>)>,
    /// The stream name of each submitted *rollup*: a NATS message that deletes earlier messages.
    rollups: Vec<Arc<str>>,
    /// `(group, offset)` of each job that the submitted records reject.
    rejected: Vec<(Key, u64)>,
}

impl Broker {
    /// Queues records for the leader. Records from consecutive calls keep their order.
    pub(crate) async fn submit(&self, write: Write, route: Route) -> PendingWrite {
        let (mut submission, result) = Submission::new(0, write.records);
        (submission.memory, submission.is_followed) = (write.memory, write.is_followed);
        let (mut submitted_at, mut deletions) = (Instant::now(), None);
        if let Some((replica, leader)) = self.find_leader(route).await {
            deletions = Deletions::from_records(&replica, &submission.records);
            let queued = Self::enqueue_submission(&replica, leader, submission);
            if write.is_patient {
                queued.await;
                submitted_at = Instant::now();
            } else {
                // If the queue stays full, the records are dropped and the result is unknown.
                drop(timeout_at(submitted_at + COMMIT_TIMEOUT, queued).await);
            }
        } else {
            submission.finish(PublishResult::NotLeader);
        }
        PendingWrite {
            result,
            submitted_at,
            deletions,
        }
    }

    /// Submits records without charging them to the clients' memory budget, and waits for their result.
    pub(crate) async fn commit(&self, records: Vec<Record>, route: Route) -> PublishResult {
        let write = Write {
            records,
            ..Write::default()
        };
        self.submit(write, route).await.result().await.0
    }

    async fn find_leader(&self, route: Route) -> Option<(Arc<Replica>, Leader)> {
        loop {
            let found = self.serving_replica().ok().and_then(|replica| {
                let leader = match route {
                    Route::Known | Route::Working(_) => replica.leader(),
                    Route::Reachable(_) => replica.followed_leader(),
                };
                let is_usable = match (&leader, route) {
                    (_, Route::Known) => true,
                    (Leader::Own { .. }, _) => replica.has_working_leader(),
                    (Leader::Other { id, member, .. }, _) => replica.links.reaches(*id, member),
                    (Leader::Unknown, _) => false,
                };
                is_usable.then_some((replica, leader))
            });
            match route {
                Route::Working(until) | Route::Reachable(until)
                    if found.is_none() && Instant::now() < until =>
                {
                    sleep(LEADER_POLL_INTERVAL).await;
                }
                _ => return found,
            }
        }
    }

    async fn enqueue_submission(replica: &Replica, leader: Leader, submission: Submission) {
        match leader {
            Leader::Own { term } => {
                replica
                    .publisher
                    .submit_as_leader(Submission { term, ..submission })
                    .await;
            }
            Leader::Other { id, member, term } => {
                let submission = Submission { term, ..submission };
                replica
                    .publisher
                    .forward(Forward {
                        leader: id,
                        member,
                        submission,
                    })
                    .await;
            }
            Leader::Unknown => submission.finish(PublishResult::NotLeader),
        }
    }
}

impl PendingWrite {
    /// Waits until the records are committed, and until any deletions and dead letters that they cause are complete.
    /// Returns `(result, duration of the commit)`.
    pub(crate) async fn result(self) -> (PublishResult, Duration) {
        let result = timeout_at(self.submitted_at + COMMIT_TIMEOUT, self.result).await;
        let mut result = result.ok().and_then(Result::ok).unwrap_or(PublishResult::Unknown);
        let elapsed = self.submitted_at.elapsed();
        if let PublishResult::Committed(outcomes) | PublishResult::Forwarded(outcomes) = &mut result
            && let Some(deletions) = self.deletions
        {
            Box::pin(deletions.await_completion(outcomes)).await;
        }
        (result, elapsed)
    }
}

impl Deletions {
    fn from_records(replica: &Arc<Replica>, records: &[Record]) -> Option<Box<Self>> {
        let (mut changes, mut rollups, mut rejected) = (Vec::new(), Vec::new(), Vec::new());
        for (at, record) in records.iter().enumerate() {
            let message = record.extras().stream_message.as_ref();
            match Command::classify(record) {
                Command::Stream(StreamOp::Consumer(..)) => {}
                Command::Work(op) if let Some((receipt, Verdict::Reject { .. })) = op.answer() => {
                    rejected.push((
                        Key::from_listed_name(record.topic.clone(), &op.group),
                        receipt.offset,
                    ));
                }
                Command::Stream(_) | Command::Topic(_) => changes.push((at, record.topic.clone())),
                _ if message.is_some_and(|message| message.rollup.is_some()) => {
                    rollups.push(record.topic.clone());
                }
                _ => {}
            }
        }
        let has_any = !changes.is_empty() || !rollups.is_empty() || !rejected.is_empty();
        has_any.then(|| {
            Box::new(Self {
                replica: replica.clone(),
                changes,
                rollups,
                rejected,
            })
        })
    }

    async fn await_completion(&self, outcomes: &mut [PublishOutcome]) {
        for (at, topic) in &self.changes {
            outcomes[*at] = self.replica.await_sweep(topic, outcomes[*at]).await;
        }
        if !self.rollups.is_empty() {
            self.replica.await_rollups(&self.rollups).await;
        }
        if !self.rejected.is_empty() {
            self.replica.await_dead_letters(&self.rejected).await;
        }
    }
}
