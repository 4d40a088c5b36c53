//! Formats the session's errors as `ERR` lines.

use wiber_broker::{AccessError, GroupRefusal, Key, ReadError, Session, WriteError, read::fetch::FetchError};
use wiber_protocol::{
    chat::op::ChatOutcome,
    job_op::JobOutcome,
    line::{LineError, Reply, WorkRefusal},
    revocation::REVOKED_REASON,
    rpc::PublishOutcome,
    work_op::{Expiry, WorkOutcome},
};

const GROUP_FULL: &str = "the group has the maximum number of members";
const DISK_FULL: &str = "the leader's disk is full, or those of its followers: the group was not changed";
const TOO_MANY_RETRYING: &str =
    "this would change more than 65536 retrying jobs at once; let them run or cancel them first";
const KEYED_CHILDREN: &str = "the queue has children that may have keys, and which could wait for their own parents under the order key; let those parents end or cancel them, also the dead ones, and give new children no key";
const UNIQUE_JOBS_RUN: &str = "jobs with unique names are running, and this change would let other jobs of these names start beside them; cancel these jobs or their replacements, or repeat the change when they have ended";
const NEEDS_LANES: &str = "this setting is about lanes, and there are none; set lanes to 1, or use rate or max_running, which limit all jobs together";
const NO_LANE: &str =
    "no job can be in this lane: a lane has only as many dot-separated parts as the setting lanes says";
const TOO_MANY_LANES: &str =
    "1000 lanes already have settings of their own; reset one, or use lane_rate and lane_max_running";
const HOLD_NEEDS_ORDER: &str =
    "on_exhausted hold parks a key, so it needs the order key: set both, or neither";
const TOO_MANY_MARKS: &str =
    "the group has marked 65536 separate ranges of dead letters: purge the oldest from the dead-letter topic";
const TOO_MANY_CANCELLED: &str = "there would be more than 65536 cancelled jobs that the workers have not reached: let the workers catch up, or purge the jobs";
const NOT_OWNER: &str = "forbidden: the job with this unique name is another user's: replacing it needs the right manage for the queue";
const PRIORITY_IN_ORDER: &str = "bad_priority the queue has the order key, which a priority would break: leave out the priority, or use another queue";
const TOO_MANY_PENDING: &str = "the queue has 65536 retried or cancelled jobs that its workers have not reached: let them catch up, and repeat the request";
const TOPIC_BUSY: &str = "the topic is being deleted or restored: try again";

pub(super) fn line(reply: Reply<'_>) -> Vec<u8> {
    collect_bytes(|out| reply.write(out))
}

pub(super) fn collect_bytes(write: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut line = Vec::new();
    write(&mut line);
    line
}

fn access_reply<'a>(error: &AccessError, text: &'a str) -> Reply<'a> {
    match error {
        AccessError::Forbidden(_) => Reply::Refused { text },
        AccessError::Unavailable(_) => Reply::Unavailable { reason: text },
        AccessError::NotLeader => Reply::NotLeader,
    }
}

pub(super) fn write_access_error(error: impl Into<AccessError>, out: &mut Vec<u8>) {
    let error = error.into();
    access_reply(&error, &error.to_string()).write(out);
}

pub(super) fn write_memory_refusal(reason: &str, out: &mut Vec<u8>) {
    let text = &format!("memory {reason}");
    Reply::Refused { text }.write(out);
}

/// Converts the error from a read of `topic` to a reply, and passes the reply to `write`.
pub(super) fn write_read_error(error: &ReadError, topic: &str, write: impl FnOnce(Reply<'_>)) {
    let text = error.to_string();
    match *error {
        ReadError::Access(ref error) => write(access_reply(error, &text)),
        ReadError::Fetch(FetchError::OutOfRange { start, end }) => {
            write(Reply::OffsetOutOfRange { start, end });
        }
        ReadError::Fetch(FetchError::Incomplete) | ReadError::Behind(_) => {
            write(Reply::Unavailable { reason: &text });
        }
        ReadError::Fetch(FetchError::Io(_)) => {
            tracing::error!(target: "storage", "cannot read {topic}: {text}");
            let text = &format!("cannot_read {text}");
            write(Reply::Refused { text });
        }
    }
}

pub(super) fn write_error_line(error: WriteError) -> Vec<u8> {
    collect_bytes(|out| match error {
        WriteError::Access(error) => write_access_error(error, out),
        WriteError::TooLarge { max_bytes } => LineError::TooLarge { max_bytes }.write(out),
        WriteError::NatsSchedule => LineError::Usage(
            "the header Nats-Schedule works only from a NATS client; use a delay, or `wiber schedules`",
        )
        .write(out),
        WriteError::ForeignReceipt => WorkRefusal::ReceiptExpired.write(Expiry::Foreign, out),
        WriteError::NotDelayed(id) => Reply::NotDelayed { id: &id }.write(out),
        WriteError::Invalid(error) => error.write(out),
        WriteError::Unreadable(_) | WriteError::UnreadableJob(_) => {
            let reason = &error.to_string();
            Reply::Unavailable { reason }.write(out);
        }
    })
}

pub(super) fn write_group_refusal(refusal: GroupRefusal, key: &Key, session: &Session, out: &mut Vec<u8>) {
    let mut no_letter = |offset, cause: &str| {
        let cause = format_args!("offset {offset} of {} {cause}", key.dead_topic());
        WorkRefusal::NoDeadLetter.write(cause, out);
    };
    match refusal {
        GroupRefusal::NoDeadLetter(offset) => no_letter(offset, "has no dead letter of this group"),
        GroupRefusal::OutdatedLetter(offset) => no_letter(
            offset,
            "comes from a deleted topic of the same name: publish it again, or drop it",
        ),
        GroupRefusal::Start(error) => write_read_error(&error.into(), &key.topic, |reply| reply.write(out)),
        GroupRefusal::Refused(outcome) => {
            write_group_change_refusal(outcome, (&key.topic, &key.name), session, out);
        }
        GroupRefusal::Elsewhere(leader) => {
            let (host, port) = (&leader.host, leader.port);
            Reply::Redirect { host, port }.write(out);
        }
        GroupRefusal::Access(error) => write_access_error(error, out),
        GroupRefusal::NotLeader => Reply::NotLeader.write(out),
        GroupRefusal::NoRoom => Reply::Unavailable { reason: DISK_FULL }.write(out),
        GroupRefusal::Unknown => Reply::TimeoutWaitingCommit.write(out),
    }
}

/// Writes the error line for a group change that the log has refused.
pub(super) fn write_group_change_refusal(
    outcome: PublishOutcome,
    (topic, group): (&str, &str),
    session: &Session,
    out: &mut Vec<u8>,
) {
    match outcome {
        PublishOutcome::NoSuchGroup => Reply::NoSuchGroup { topic, group }.write(out),
        PublishOutcome::TooManyGroups => {
            let max = session.max_groups();
            Reply::TooManyGroups { max }.write(out);
        }
        PublishOutcome::NeedsFormat(format) => {
            WorkRefusal::NeedsUpgrade.write(session.format_refusal(format), out);
        }
        PublishOutcome::TooManyTopics => {
            let max = session.limits().topics;
            Reply::TooManyTopics { max }.write(out);
        }
        PublishOutcome::SenderRevoked => Reply::Unavailable {
            reason: REVOKED_REASON,
        }
        .write(out),
        PublishOutcome::TopicBusy => Reply::Unavailable { reason: TOPIC_BUSY }.write(out),
        PublishOutcome::Work(WorkOutcome::TooManyCancelled) => {
            WorkRefusal::TooManyCancelled.write(TOO_MANY_CANCELLED, out);
        }
        PublishOutcome::Work(WorkOutcome::Expired(expiry @ Expiry::Cancelled)) => {
            WorkRefusal::Cancelled.write(expiry, out);
        }
        PublishOutcome::Work(WorkOutcome::Expired(expiry)) => WorkRefusal::ReceiptExpired.write(expiry, out),
        PublishOutcome::Work(WorkOutcome::HoldNeedsOrder) => {
            WorkRefusal::BadSettings.write(HOLD_NEEDS_ORDER, out);
        }
        PublishOutcome::Work(WorkOutcome::TooManyRetrying) => {
            WorkRefusal::BadSettings.write(TOO_MANY_RETRYING, out);
        }
        PublishOutcome::Work(WorkOutcome::KeyedChildren) => {
            WorkRefusal::BadSettings.write(KEYED_CHILDREN, out);
        }
        PublishOutcome::Work(WorkOutcome::UniqueJobsRun) => {
            WorkRefusal::BadSettings.write(UNIQUE_JOBS_RUN, out);
        }
        PublishOutcome::Chat(ChatOutcome::Refused(refusal)) => WorkRefusal::BadSettings.write(refusal, out),
        PublishOutcome::Work(WorkOutcome::NeedsLanes) => WorkRefusal::BadSettings.write(NEEDS_LANES, out),
        PublishOutcome::Work(WorkOutcome::NoLane) => WorkRefusal::BadSettings.write(NO_LANE, out),
        PublishOutcome::Work(WorkOutcome::TooManyLanes) => {
            WorkRefusal::BadSettings.write(TOO_MANY_LANES, out);
        }
        PublishOutcome::Work(WorkOutcome::TooManyMembers) => {
            Reply::Unavailable { reason: GROUP_FULL }.write(out);
        }
        PublishOutcome::Work(WorkOutcome::TooManyMarks) => {
            WorkRefusal::TooManyMarks.write(TOO_MANY_MARKS, out);
        }
        PublishOutcome::Job(JobOutcome::StepRefused(refusal)) => Reply::Refused {
            text: &refusal.to_string(),
        }
        .write(out),
        PublishOutcome::Job(JobOutcome::NotOwner) => Reply::Refused { text: NOT_OWNER }.write(out),
        PublishOutcome::Job(JobOutcome::PriorityInOrder) => Reply::Refused {
            text: PRIORITY_IN_ORDER,
        }
        .write(out),
        PublishOutcome::Job(JobOutcome::Steered { .. }) => {
            WorkRefusal::TooManyPending.write(TOO_MANY_PENDING, out);
        }
        // This should not happen, because all possible refusals of a group change are handled above. Report the result
        // as unknown.
        _ => Reply::TimeoutWaitingCommit.write(out),
    }
}
