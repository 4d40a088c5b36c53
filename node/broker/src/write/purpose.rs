//! Decides which records a full disk accepts. Only a record that has a [`WritePurpose`] may use the reserved disk
//! space.
//!
//! A record has a purpose if it deletes something, removes or restricts a user, or helps to drain a *queue*. In this file, a queue
//! is any topic that deletes records once its consumers are done with them. The `match` expressions list every
//! operation, so a new operation does not compile until its purpose is decided.

use wiber_protocol::{
    chat::{
        op::{ChatChange, ChatOp},
        people::REMOVALS_TOPIC,
        update::ChatUpdate,
    },
    group_op::GroupAction,
    job::Steering,
    job_op::{SignalOp, StepAction, StepOp},
    record::Record,
    restore::Restored,
    schedule::ScheduleAction,
    stream_op::{ConsumerOp, StreamOp},
    topic_op::TopicAction,
    work_op::{Verdict, WorkAction},
};
use wiber_state::{Command, State};

use super::{
    disk_space::WritePurpose::{
        self, Consuming, Erasing, Expiry, LargeResult, Retrying, Storing, TopicChange,
    },
    results,
};

/// Returns why `records` may use the reserved disk space. If they have different reasons, returns the least urgent one.
/// Returns `None` if any record has no reason, and so must wait for free space.
pub(super) fn purpose_of_records(state: &State, records: &[Record]) -> Option<WritePurpose> {
    let mut least = TopicChange;
    for atomic in atomic_batches(records) {
        for record in atomic {
            least = least.min(purpose_of_record(state, record, &atomic[0])?);
        }
    }
    Some(least)
}

fn atomic_batches(records: &[Record]) -> impl Iterator<Item = &[Record]> {
    records.split_inclusive(|record| !record.extras().with_next)
}

/// Returns the purpose of one record. `first` is the first record of the atomic batch that contains `record`.
fn purpose_of_record(state: &State, record: &Record, first: &Record) -> Option<WritePurpose> {
    let in_queue = |topic: &str, purpose| state.deletes_consumed(topic).then_some(purpose);
    let topic = &*record.topic;
    match Command::classify(record) {
        // Removing a user must work on a full disk, because that user may have filled the disk.
        Command::Publish | Command::Topic(TopicAction::Create { .. }) if topic == REMOVALS_TOPIC => {
            Some(Consuming)
        }
        Command::Publish if record.extras().chat_op.as_deref().is_some_and(ChatOp::is_notice) => {
            Some(Erasing)
        }
        // An erasure takes a person's reactions back. All other amendments have a client's id.
        Command::Publish if record.extras().amendment().is_some() && !record.client_id => Some(Erasing),
        Command::Chat(change) => match change {
            ChatChange::Join { person, .. } => state.rooms.participation(topic, person).map(|_| Consuming),
            ChatChange::Block { holds, .. } => holds.then_some(Consuming),
            ChatChange::Leave { .. } | ChatChange::Erase { .. } => Some(Consuming),
            ChatChange::Wiped { .. } => Some(Erasing),
            ChatChange::BeginAnnouncing | ChatChange::Pass(_) => None,
        },
        Command::Publish if let Command::Step(op) = Command::classify(first) => in_queue(&op.queue, Storing),
        Command::Publish if !results::is_finish(first) => None,
        Command::Publish if !results::is_result(&first.topic, record) => in_queue(&first.topic, Storing),
        // A small job result, or a tombstone, has the same right to the reserved disk space as the job's
        // acknowledgement.
        Command::Publish if results::is_small(record) => in_queue(&first.topic, Consuming),
        Command::Publish => in_queue(&first.topic, LargeResult),
        Command::Note { queue } if results::is_small(record) => in_queue(queue, Consuming),
        Command::Note { queue } => in_queue(queue, LargeResult),
        Command::Step(op) if matches!(op.action, StepAction::Progress { .. }) => {
            in_queue(&op.queue, Retrying)
        }
        // A job's steps and signals may use the reserved disk space, because the job cannot finish unless they are
        // stored.
        Command::Step(StepOp { queue, .. }) | Command::Signal(SignalOp { queue, .. }) => in_queue(
            queue,
            if results::is_small(record) {
                Consuming
            } else {
                Storing
            },
        ),
        Command::Steer(Steering::Cancel, _) => in_queue(topic, Consuming),
        Command::Steer(Steering::Retry, _) => in_queue(topic, Retrying),
        Command::Revoke(revocation) if revocation.is_urgent => Some(TopicChange),
        Command::Restore(of) => (of.number == Restored::ABORT).then_some(TopicChange),
        Command::Revoke(_) => Some(Consuming),
        Command::Update(ChatUpdate::Senders { .. }) => Some(Erasing),
        Command::Mark(_) | Command::Update(_) => None,
        // A delayed message that becomes due is stored as a copy, which replaces the original.
        Command::Release => Some(Storing),
        Command::DeadLetter { topic, .. } => in_queue(topic, Storing),
        Command::Work(op) => purpose_of_group_change(state, topic, &op.action),
        Command::Group(op) => match op.action {
            GroupAction::Delete => Some(TopicChange),
            GroupAction::Ack { .. } => in_queue(topic, Consuming),
            GroupAction::Seek { .. } => in_queue(topic, Retrying),
            GroupAction::DeadLetter { .. } => unreachable!("a dead letter is a command of its own"),
            // These actions may not use the reserved disk space. They cannot help to drain a queue, because they exist
            // only in old log formats, which have no queues.
            GroupAction::Create { .. }
            | GroupAction::Configure { .. }
            | GroupAction::Deliver { .. }
            | GroupAction::Skip { .. } => None,
        },
        Command::Topic(op) => match op {
            TopicAction::Set(_) | TopicAction::Purge { .. } | TopicAction::Delete => Some(TopicChange),
            TopicAction::Cancel { .. } => Some(Consuming),
            TopicAction::Create { .. } => None,
        },
        Command::Stream(op) => match op {
            // Treat the update of a stream like a deletion, because an update that lowers the stream's limits deletes
            // messages.
            StreamOp::Define { replaces: 1.., .. }
            | StreamOp::Tick
            | StreamOp::Delete
            | StreamOp::Purge { .. }
            | StreamOp::DeleteMessage { .. } => Some(TopicChange),
            StreamOp::Define { .. } | StreamOp::Import(_) => None,
            StreamOp::Consumer(_, op) => match op {
                ConsumerOp::Delete => Some(TopicChange),
                ConsumerOp::Define { .. }
                | ConsumerOp::Deliver(_)
                | ConsumerOp::Acknowledge(_)
                | ConsumerOp::Terminate { .. } => in_queue(topic, Consuming),
                ConsumerOp::Reset { .. } => in_queue(topic, Retrying),
            },
        },
        Command::Schedule(op) => match op.action {
            ScheduleAction::Delete | ScheduleAction::Pause => Some(TopicChange),
            // In a queue, setting or resuming a schedule may use the reserved disk space. A worker sets its schedule
            // before it takes jobs, so a refusal would keep it from starting.
            ScheduleAction::Set { .. }
            | ScheduleAction::SetInQueue { .. }
            | ScheduleAction::Resume { .. } => in_queue(topic, Retrying),
            ScheduleAction::Run { .. } | ScheduleAction::RunNow { .. } | ScheduleAction::Move { .. } => None,
        },
    }
}

/// Returns the purpose of a change to a group of `topic`.
pub(crate) fn purpose_of_group_change(
    state: &State,
    topic: &str,
    action: &WorkAction,
) -> Option<WritePurpose> {
    let is_queue = state.deletes_consumed(topic);
    let purpose = match action {
        // Accept a `Leave` on a full disk even if the topic is not a queue. That costs little space, because each group
        // member or pull leaves only once.
        WorkAction::Leave { .. } => return Some(Expiry),
        // Declaring a new queue may use the reserved disk space. A job that adds follow-up jobs can finish only after
        // its worker has declared their queues.
        WorkAction::Declare(_) | WorkAction::DeclareBy(..) if !is_queue => return Some(Storing),
        WorkAction::Answer { verdict, .. } => match verdict {
            Verdict::Ack | Verdict::Reject { .. } | Verdict::Extend | Verdict::Unsent => Consuming,
            Verdict::Nack { .. } | Verdict::Defer { .. } => Retrying,
        },
        WorkAction::Settle { redrives: true, .. } | WorkAction::Dismiss { .. } => Retrying,
        WorkAction::Declare(_)
        | WorkAction::DeclareBy(..)
        | WorkAction::Define { .. }
        | WorkAction::SetLane { .. }
        | WorkAction::Join(_)
        | WorkAction::Pull { .. }
        | WorkAction::Drain { .. }
        | WorkAction::Run { .. }
        | WorkAction::Cancel { .. }
        | WorkAction::Abandon { .. }
        | WorkAction::ClaimCrash
        | WorkAction::CrashReported { .. }
        | WorkAction::Settle { redrives: false, .. } => Consuming,
    };
    is_queue.then_some(purpose)
}
