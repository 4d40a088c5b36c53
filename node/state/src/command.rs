//! Classifies a record as a message or as one of the changes that the state can apply.
//!
//! Messages and changes are both stored as a [`Record`]. The kind is determined by which optional fields are set.

use wiber_protocol::{
    chat::{
        op::{ChatChange, ChatOp},
        update::ChatUpdate,
    },
    group_op::{GroupAction, GroupOp},
    job::Steering,
    job_op::{JobOp, SignalOp, StepOp},
    record::Record,
    restore::Restored,
    revocation::Revocation,
    schedule::ScheduleOp,
    stream_op::StreamOp,
    topic_op::TopicAction,
    work_op::WorkOp,
};

/// The meaning of a record. The first three kinds are messages: they get an offset, and readers receive them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command<'a> {
    /// A client's message, or a run of a schedule.
    Publish,
    /// A delayed message that has become due. It is exempt from all limits, because its publisher was already told that
    /// the message is stored.
    Release,
    /// A dead letter: the copy of a message that `group` has stopped retrying. `topic` and `offset` locate the
    /// original. The group cannot move on until the copy is stored.
    DeadLetter {
        topic: &'a str,
        group: &'a str,
        offset: u64,
    },
    Group(&'a GroupOp),
    Topic(&'a TopicAction),
    /// A change of a stream or of one of its consumers.
    Stream(&'a StreamOp),
    Work(&'a WorkOp),
    /// A change of a schedule.
    Schedule(&'a ScheduleOp),
    Revoke(&'a Revocation),
    /// Stores the result or the error of a job in `queue`. This record gets an offset, as a message does.
    Note {
        queue: &'a str,
    },
    /// Retries or cancels the jobs with these serials.
    Steer(Steering, &'a [u64]),
    /// A handler's request about a step of its job. This record gets an offset only if it carries a value to store. The
    /// same goes for `Signal`.
    Step(&'a StepOp),
    Signal(&'a SignalOp),
    /// A record that restores part of a topic from a backup. Some of these records get an offset.
    Restore(&'a Restored),
    /// A change of a read marker.
    Mark(&'a ChatOp),
    /// A change of a room, a block, or the position of a queue that announces messages.
    Chat(&'a ChatChange),
    /// A change of a room's data or of a person's settings, or a step of an import.
    Update(&'a ChatUpdate),
}

impl<'a> Command<'a> {
    #[inline]
    pub fn classify(record: &'a Record) -> Self {
        let extras = record.extras();
        match (extras.stream_op.as_deref(), &extras.topic_op, &record.group_op) {
            (Some(op), _, _) => Self::Stream(op),
            (_, Some(op), _) => Self::Topic(op),
            (_, _, Some(op)) => match &op.action {
                GroupAction::DeadLetter { topic, offset } => Self::DeadLetter {
                    topic,
                    group: &op.group,
                    offset: *offset,
                },
                _ => Self::Group(op),
            },
            _ if let Some(op) = &extras.work_op => Self::Work(op),
            _ if let Some(op) = extras.schedule_op.as_deref().filter(|op| !op.is_run()) => Self::Schedule(op),
            _ if let Some(revocation) = &extras.revocation => Self::Revoke(revocation),
            _ if let Some(restored) = &extras.restored => Self::Restore(restored),
            _ if let Some(op @ (ChatOp::Read { .. } | ChatOp::Adopt { .. })) = extras.chat_op.as_deref() => {
                Self::Mark(op)
            }
            _ if let Some(ChatOp::Change(change)) = extras.chat_op.as_deref() => Self::Chat(change),
            _ if let Some(ChatOp::Update(update)) = extras.chat_op.as_deref() => Self::Update(update),
            _ if extras.releases.is_some() => Self::Release,
            _ => match extras.job_op.as_deref() {
                Some(JobOp::Note { queue, .. }) => Self::Note { queue },
                Some(JobOp::Steer { steering, serials }) => Self::Steer(*steering, serials),
                Some(JobOp::Step(op)) => Self::Step(op),
                Some(JobOp::Signal(op)) => Self::Signal(op),
                _ => Self::Publish,
            },
        }
    }

    pub(crate) fn is_dead_letter(self) -> bool {
        matches!(self, Self::DeadLetter { .. })
    }
}
