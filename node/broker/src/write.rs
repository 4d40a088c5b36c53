//! Publishing: combines the records of publishers into log entries, and returns each publisher's result.
//!
//! On the leader, the [`Batcher`] combines submissions into batches and proposes them. On a follower, the [`Forwarder`]
//! sends batches to the leader. The submissions that arrive while earlier batches are written to disk form the next
//! batch. No timer delays a batch, unless it has only a few read markers.
//!
//! The records of one submitter keep their order, because they all pass through the same queues.

pub(crate) mod advances;
mod batcher;
pub(crate) mod disk_space;
mod forwarder;
mod growth;
pub(crate) mod joins;
pub(crate) mod log_format;
mod marker_waits;
pub(crate) mod memory;
pub(crate) mod purpose;
mod results;
mod stamp;

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};
use wiber_protocol::{
    group_op::{GroupAction, GroupOp},
    ids::RaftId,
    membership::Member,
    record::{Batch, Record},
    rpc::PublishOutcome,
    stream_op::{ConsumerOp, StreamOp},
    work_op::WorkAction,
};
use wiber_state::Command;

use self::marker_waits::Contents;

pub(crate) use batcher::Batcher;
pub(crate) use forwarder::Forwarder;
pub use stamp::Stamper;

/// Maximum number of submissions from this node's clients in a queue. While the queue is full, clients that publish
/// must wait.
pub(crate) const QUEUED_SUBMISSIONS: usize = 1_024;
/// The capacity of the leader's queue for submissions from followers: [`FORWARDS_IN_FLIGHT`] for each of eight
/// followers. When the queue is full, the leader refuses further submissions instead of waiting. Waiting would delay
/// the votes that arrive on the same connection.
pub(crate) const QUEUED_FORWARDS: usize = 64;
/// Maximum number of unanswered batches that a follower sends to the leader of the current term.
pub(crate) const FORWARDS_IN_FLIGHT: usize = 8;
/// A batch is full when the total [`apply_weight`] of its records reaches this value, or when its size reaches
/// [`BATCH_BYTES`]. A submission is never split, so the last submission can push a batch over these limits.
pub(crate) const BATCH_RECORDS: usize = 4_096;
/// A batch is full when its records reach this size in bytes.
pub(crate) const BATCH_BYTES: usize = 1 << 20;

/// Returns the cost of applying `record`. A plain record costs 1. A record that makes `apply` visit many keys or
/// messages costs more.
pub fn apply_weight(record: &Record) -> usize {
    let extras = record.extras();
    // Sum the lengths of the subjects that `apply` must match against the stored keys. `expect_subject` counts if it
    // has a wildcard. The message's own subject counts if the message replaces earlier ones (a rollup).
    let matched_bytes = extras.stream_message.as_ref().map_or(0, |message| {
        let expected = message
            .expect_subject
            .iter()
            .filter(|(subjects, _)| !subjects.is_literal());
        let rolled_up = extras.key.iter().filter(|_| message.rollup.is_some());
        let subjects = expected
            .map(|(subjects, _)| subjects.as_str())
            .chain(rolled_up.map(String::as_str));
        subjects.map(str::len).sum()
    });
    match Command::classify(record) {
        Command::Stream(StreamOp::Consumer(_, ConsumerOp::Acknowledge(acks))) => acks.len().max(1),
        Command::Stream(StreamOp::Consumer(_, ConsumerOp::Deliver(_))) => 64,
        Command::Stream(StreamOp::Consumer(_, ConsumerOp::Terminate { .. })) => 8,
        Command::Stream(_) => 512,
        Command::Work(op) => match &op.action {
            WorkAction::Answer { .. } | WorkAction::Drain { .. } | WorkAction::Abandon { .. } => 2,
            WorkAction::Settle { letters, .. } => 4 * letters.len().max(1),
            WorkAction::Pull { max, .. } => usize::try_from(*max).unwrap_or(BATCH_RECORDS).max(16),
            WorkAction::Run { offsets, .. } | WorkAction::Cancel { offsets } => 4 * offsets.len().max(1),
            WorkAction::Declare(_)
            | WorkAction::DeclareBy(..)
            | WorkAction::ClaimCrash
            | WorkAction::CrashReported { .. }
            | WorkAction::Define { .. }
            | WorkAction::SetLane { .. }
            | WorkAction::Dismiss { .. }
            | WorkAction::Join(_)
            | WorkAction::Leave { .. } => 16,
        },
        Command::Group(GroupOp {
            action: GroupAction::Ack { offsets },
            ..
        }) if offsets.iter().any(|range| range.start() < range.end()) => 16,
        Command::Revoke(revocation) => 16 + revocation.names.len(),
        Command::Release | Command::Signal(_) | Command::Restore(_) => 4,
        Command::Step(op) => 4 + op.known.len() / 16,
        Command::Steer(_, serials) => 8 * serials.len().max(1),
        _ if matched_bytes > 0 => matched_bytes.max(32),
        _ if extras.terms().is_some_and(|terms| terms.unique.is_some()) => 12,
        _ if extras.delay.is_some() => 4,
        _ if extras.is_tracked() || extras.job_op.is_some() => 2,
        _ => 1,
    }
}

/// The result of a submission.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PublishResult {
    /// This node, the leader, committed the records. There is one outcome for each record, in order.
    Committed(Vec<PublishOutcome>),
    /// This node forwarded the records to the leader, which committed them. There is one outcome for each record, in
    /// order.
    Forwarded(Vec<PublishOutcome>),
    /// Nothing was appended, for example because no leader is known, the term is over, or the leader's queue is full.
    NotLeader,
    /// Nothing was sent, because this node has no connection to the leader. The `Member` is the leader, so the client
    /// can connect to it directly.
    Unreachable(Member),
    /// Nothing was appended, because the disk of the leader, or of a follower that is needed for a majority, is full.
    NoRoom,
    /// The result is unknown: the records may be committed already, may be committed later, or may never be committed.
    Unknown,
}

/// Records that one submitter publishes together, and the channel for their result.
///
/// Only the leader of `term` is allowed to accept the records. If a later leader accepted a delayed submission, its
/// records could be stored after newer records of the same submitter.
pub(crate) struct Submission {
    pub term: u64,
    pub records: Vec<Record>,
    pub reply: oneshot::Sender<PublishResult>,
    /// The share of the clients' memory budget that these records occupy. Dropping the submission releases it.
    pub memory: Option<OwnedSemaphorePermit>,
    /// If true, every node writes a trace event for each step in the processing of these records.
    pub is_followed: bool,
}

impl Submission {
    /// Creates a submission for the leader of `term`. Also returns the receiver for the result.
    pub(crate) fn new(term: u64, records: Vec<Record>) -> (Self, oneshot::Receiver<PublishResult>) {
        let (reply, result) = oneshot::channel();
        let submission = Self {
            term,
            records,
            reply,
            memory: None,
            is_followed: false,
        };
        (submission, result)
    }

    fn bytes(&self) -> usize {
        self.records.iter().map(Record::size_bytes).sum()
    }

    /// Sends the result to the submitter, unless the submitter has stopped waiting.
    pub(crate) fn finish(self, result: PublishResult) {
        drop(self.reply.send(result));
    }
}

/// The submissions of one batch, and their records.
#[derive(Default)]
struct PendingBatch {
    /// The submissions in order, each with its number of records.
    submissions: Vec<(usize, Submission)>,
    records: Vec<Record>,
    /// The total size of the records.
    bytes: usize,
    /// The sum of the records' [`apply_weight`]s.
    weight: usize,
    /// `(position, outcome)` for each record that was removed from the batch for lack of memory or a newer log format. The
    /// position counts only the earlier records that stayed in the batch.
    refused: Vec<(usize, PublishOutcome)>,
}

impl PendingBatch {
    /// Adds a submission to the batch. If the submitter has stopped waiting, drops the submission without publishing
    /// it.
    fn add(&mut self, mut submission: Submission) {
        if submission.reply.is_closed() {
            return;
        }
        self.bytes += submission.bytes();
        self.weight += submission.records.iter().map(apply_weight).sum::<usize>();
        let records = std::mem::take(&mut submission.records);
        self.submissions.push((records.len(), submission));
        if self.records.is_empty() {
            self.records = records;
        } else {
            self.records.extend(records);
        }
    }

    /// Removes each record that has an outcome in `refusals`. If no record is left, answers the submitters and returns
    /// `None`.
    fn without_refused(mut self, refusals: Vec<Option<PublishOutcome>>) -> Option<Self> {
        let mut earlier = std::mem::take(&mut self.refused).into_iter().peekable();
        for (at, (record, refusal)) in std::mem::take(&mut self.records)
            .into_iter()
            .zip(refusals)
            .enumerate()
        {
            while let Some((_, outcome)) = earlier.next_if(|(position, _)| *position == at) {
                self.refused.push((self.records.len(), outcome));
            }
            match refusal {
                Some(outcome) => self.refused.push((self.records.len(), outcome)),
                None => self.records.push(record),
            }
        }
        let end = self.records.len();
        self.refused.extend(earlier.map(|(_, outcome)| (end, outcome)));
        if self.records.is_empty() {
            self.finish_each(Vec::new(), PublishResult::Committed);
            return None;
        }
        Some(self)
    }

    fn is_empty(&self) -> bool {
        self.submissions.is_empty()
    }

    fn contents(&self) -> Contents {
        let is_marker = |record| matches!(Command::classify(record), Command::Mark(_));
        if self.records.iter().all(is_marker) {
            Contents::Markers(self.records.len())
        } else {
            Contents::Other
        }
    }

    /// Returns the approximate size of the records in the log, in bytes.
    fn log_bytes(&self) -> u64 {
        self.bytes as u64 + self.records.len() as u64 * disk_space::RECORD_OVERHEAD_BYTES
    }

    fn is_followed(&self) -> bool {
        self.submissions
            .iter()
            .any(|(_, submission)| submission.is_followed)
    }

    /// Returns this batch's share of `all`, the limit of batches in flight. A large batch counts as several, so that
    /// heartbeats do not queue behind too much data.
    fn slots(&self, all: usize) -> u32 {
        let slots = (self.bytes / (2 * BATCH_BYTES) * 2).clamp(1, all);
        u32::try_from(slots).unwrap_or(1)
    }

    fn is_full(&self) -> bool {
        self.weight >= BATCH_RECORDS || self.bytes >= BATCH_BYTES
    }

    /// Returns whether all submitters have stopped waiting.
    fn is_abandoned(&self) -> bool {
        self.submissions
            .iter()
            .all(|(_, submission)| submission.reply.is_closed())
    }

    /// Encodes the records and removes them from this batch. `clock_ms` is the time of the replicated clock.
    ///
    /// `format` is the log format that is currently in effect, so every member can read it. The encoded batch stays in
    /// this format even if the log switches to a newer one before the batch is appended.
    fn encode(&mut self, clock_ms: u64, format: u32) -> Bytes {
        let records = std::mem::take(&mut self.records);
        Batch { clock_ms, records }.encode_for(format)
    }

    /// Sends the same result to all submitters.
    fn finish(self, result: &PublishResult) {
        for (_, submission) in self.submissions {
            submission.finish(result.clone());
        }
    }

    /// Sends each submitter the outcomes of its own records. `outcomes` contains an outcome for each record of the
    /// batch, in order.
    fn finish_each(
        self,
        mut outcomes: Vec<PublishOutcome>,
        result: impl Fn(Vec<PublishOutcome>) -> PublishResult,
    ) {
        if outcomes.len() + self.refused.len()
            != self.submissions.iter().map(|(count, _)| count).sum::<usize>()
        {
            return self.finish(&PublishResult::Unknown);
        }
        for (position, outcome) in self.refused.into_iter().rev() {
            outcomes.insert(position, outcome);
        }
        let mut outcomes = outcomes.into_iter();
        for (count, submission) in self.submissions {
            submission.finish(result(outcomes.by_ref().take(count).collect()));
        }
    }
}

/// A submission that a follower forwards to the leader.
pub(crate) struct Forward {
    pub leader: RaftId,
    pub member: Member,
    pub submission: Submission,
}

/// The sending ends of the channels that carry submissions.
#[derive(Clone)]
pub(crate) struct Publisher {
    /// The [`Batcher`]'s queue for the submissions of this node's own clients.
    own: mpsc::Sender<Submission>,
    /// The [`Batcher`]'s queue for the submissions that followers have forwarded.
    of_followers: mpsc::Sender<Submission>,
    /// The queue of the [`Forwarder`].
    to_leader: mpsc::Sender<Forward>,
}

/// The receiving ends of the channels that carry submissions. The tasks of [`Batcher`] and [`Forwarder`] read them.
pub(crate) struct Queues {
    own: mpsc::Receiver<Submission>,
    of_followers: mpsc::Receiver<Submission>,
    to_leader: mpsc::Receiver<Forward>,
}

impl Publisher {
    pub(crate) fn new() -> (Self, Queues) {
        let (own, own_queue) = mpsc::channel(QUEUED_SUBMISSIONS);
        let (of_followers, followers_queue) = mpsc::channel(QUEUED_FORWARDS);
        let (to_leader, forward_queue) = mpsc::channel(QUEUED_SUBMISSIONS);
        let queues = Queues {
            own: own_queue,
            of_followers: followers_queue,
            to_leader: forward_queue,
        };
        let publisher = Self {
            own,
            of_followers,
            to_leader,
        };
        (publisher, queues)
    }

    /// Queues a submission on the leader. Waits while the queue is full. Submissions from one task keep their order.
    pub(crate) async fn submit_as_leader(&self, submission: Submission) {
        if let Err(mpsc::error::SendError(refused)) = self.own.send(submission).await {
            refused.finish(PublishResult::NotLeader);
        }
    }

    /// Commits records that this node has created as the leader of `term`, and waits for the result.
    pub(crate) async fn commit(&self, term: u64, records: Vec<Record>) -> PublishResult {
        let (submission, result) = Submission::new(term, records);
        self.submit_as_leader(submission).await;
        result.await.unwrap_or(PublishResult::Unknown)
    }

    /// Queues a submission on a follower, which forwards it to the leader. Waits while the queue is full. Submissions
    /// from one task keep their order.
    pub(crate) async fn forward(&self, forward: Forward) {
        if let Err(mpsc::error::SendError(refused)) = self.to_leader.send(forward).await {
            refused.submission.finish(PublishResult::NotLeader);
        }
    }

    /// Queues a follower's submission on the leader. Never waits, because that would delay the votes on the follower's
    /// connection. If the queue is full, the result is [`PublishResult::NotLeader`].
    pub(crate) fn accept_forwarded(&self, submission: Submission) {
        if let Err(error) = self.of_followers.try_send(submission) {
            error.into_inner().finish(PublishResult::NotLeader);
        }
    }
}

impl Queues {
    /// Starts the tasks of the [`Batcher`] and the [`Forwarder`]. They end when `stop` is cancelled or the last
    /// [`Publisher`] is dropped.
    pub(crate) fn start(
        self,
        batcher: Batcher,
        forwarder: Forwarder,
        stop: &tokio_util::sync::CancellationToken,
    ) {
        let Self {
            own,
            of_followers,
            to_leader,
        } = self;
        for task in [
            Box::pin(batcher.run(own, of_followers)) as std::pin::Pin<Box<dyn Future<Output = ()> + Send>>,
            Box::pin(Arc::new(forwarder).run(to_leader)),
        ] {
            let stop = stop.clone();
            crate::platform::runtime::spawn(async move {
                tokio::select! {
                    biased;
                    () = stop.cancelled() => {}
                    () = task => {}
                }
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use wiber_protocol::record::Extras;

    use super::*;

    #[test]
    fn an_atomic_batch_that_needs_a_newer_format_is_refused_whole_and_its_neighbours_are_stored() {
        let record = |with_next| Record {
            extras: Extras {
                with_next,
                ..Extras::default()
            }
            .boxed(),
            ..Record::default()
        };
        let (submission, mut result) = Submission::new(1, [false, true, false, false].map(record).into());
        let mut batch = PendingBatch::default();
        batch.add(submission);
        let batch = batch.refuse_above_format(1).expect("two plain records");
        assert_eq!(batch.records, [false, false].map(record));
        let [first, last] = [1, 2].map(|offset| PublishOutcome::Duplicate { offset });
        batch.finish_each(vec![first, last], PublishResult::Committed);
        let refused = PublishOutcome::NeedsFormat(2);
        assert_eq!(
            result.try_recv(),
            Ok(PublishResult::Committed(vec![first, refused, refused, last]))
        );
    }

    #[test]
    fn headers_count_towards_the_size_of_a_batch() {
        let header = ("k".to_owned(), "v".repeat(8_000));
        let record = Record {
            headers: vec![header],
            ..Record::default()
        };
        let mut batch = PendingBatch::default();
        let mut results = Vec::new();
        while !batch.is_full() {
            let (submission, result) = Submission::new(1, vec![record.clone(); 32]);
            batch.add(submission);
            results.push(result);
        }
        let bytes = batch.encode(0, 1).len();
        assert!((BATCH_BYTES..2 * BATCH_BYTES).contains(&bytes), "{bytes}");
    }
}
