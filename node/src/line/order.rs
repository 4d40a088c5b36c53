//! Ensures that the commands of one connection take effect in the order that they were sent.
//!
//! Two tasks serve a connection. The *reader* parses commands and submits writes at once, so that they share commits;
//! the log keeps their order. The *responder* runs all other commands, one after the other. So only a write could
//! overtake an earlier command. To prevent that, a write waits for each earlier command that it could affect (see
//! [`PendingEffect`]).
//!
//! A pull that is waiting for records does not block writes, and neither do the pulls queued behind it. Other commands
//! queued behind it can still block a write. In that case the pull ends early, so that they can run.

use std::collections::VecDeque;

use tokio::sync::watch;
use wiber_protocol::{
    command::Command,
    jobs::DeferScope,
    line::{JobRequest, StepRequest, TopicCommand, WorkCommand, WorkRequest},
    topic_op::TopicAction,
    work::receipt_offset,
    work_op::Verdict,
};

/// Maximum number of unanswered commands whose effects are tracked. Beyond this number, a write waits until the oldest
/// ones are answered.
const MAX_PENDING_EFFECTS: usize = 512;

/// Says which later writes must wait for a command that is not answered yet. Without that wait, a write could overtake
/// the command and change its result.
#[derive(PartialEq, Eq)]
pub(super) enum PendingEffect {
    /// A command whose result could be changed by any write, so all writes wait for it.
    Any,
    /// A pull, which may wait for records.
    Pull,
    /// A command that concerns only the delivery of the record at this offset.
    Delivery(u64),
    /// A rejection. Its dead letter is stored by a later log entry than the rejection itself.
    Reject,
    /// A deletion of records in this topic. It can span several log entries.
    Sweep(Box<str>),
}

impl PendingEffect {
    pub(super) fn from_job_request(request: &JobRequest) -> Option<Self> {
        match request {
            // Later writes need not wait for these requests, so they do not delay the next enqueue.
            JobRequest::Wait { .. }
            | JobRequest::Unwait { .. }
            | JobRequest::Format
            | JobRequest::Crashed { .. }
            | JobRequest::Steps {
                request: StepRequest::Steps { .. } | StepRequest::Children { .. },
                ..
            } => None,
            _ => Some(Self::Any),
        }
    }

    pub(super) fn from_command(command: &Command<'_>) -> Option<Self> {
        match command {
            Command::Ping
            | Command::Nodes
            | Command::Quit
            | Command::Pub { .. }
            | Command::Publish(_)
            | Command::Batch { .. }
            | Command::Ack { .. }
            | Command::DeleteGroup { .. }
            | Command::SeekGroup { .. } => None,
            Command::Topic(TopicCommand { topic, op, .. }) => match op {
                TopicAction::Create { .. } | TopicAction::Cancel { .. } => None,
                _ => Some(Self::Sweep((*topic).into())),
            },
            Command::Nack { offset, .. } => Some(Self::Delivery(*offset)),
            Command::Work(work) => match work.request {
                WorkRequest::Answer {
                    verdict: Verdict::Reject { .. },
                    ..
                } => Some(Self::Reject),
                WorkRequest::Answer { .. } | WorkRequest::Finish { .. } => None,
                WorkRequest::Pull { wait_ms: 1.., .. } => Some(Self::Pull),
                _ => Some(Self::Any),
            },
            _ => Some(Self::Any),
        }
    }

    fn precedes(&self, write: &Write<'_>) -> bool {
        match (self, write.kind) {
            (Self::Any | Self::Pull, _)
            | (Self::Delivery(_) | Self::Reject, WriteKind::Change | WriteKind::Purge) => true,
            (Self::Delivery(offset), WriteKind::Answer(first, last)) => (first..=last).contains(offset),
            (Self::Delivery(_) | Self::Reject, _) | (Self::Sweep(_), WriteKind::Purge) => false,
            (Self::Sweep(topic), _) => write.topic.is_none_or(|written| written == &**topic),
        }
    }
}

/// A command that changes state. The task that reads the connection submits it straight to the log, bypassing the task
/// that writes replies.
struct Write<'a> {
    /// `None` for a batch, whose topics are not known yet.
    topic: Option<&'a str>,
    kind: WriteKind,
}

#[derive(Clone, Copy)]
enum WriteKind {
    Messages,
    /// A consumer's answer, such as an acknowledgement, to the records in the offset range `(first, last)`.
    Answer(u64, u64),
    Purge,
    /// Any other change of a topic or a group.
    Change,
}

impl<'a> Write<'a> {
    fn from_command(command: &Command<'a>) -> Option<Self> {
        let answer = |receipt: &str| {
            receipt_offset(receipt).map_or(WriteKind::Messages, |at| WriteKind::Answer(at, at))
        };
        let (topic, kind) = match *command {
            Command::Pub { topic, .. } => (Some(topic), WriteKind::Messages),
            Command::Publish(ref publish) => (Some(publish.topic), WriteKind::Messages),
            Command::Batch { .. } => (None, WriteKind::Messages),
            Command::Ack {
                topic, first, last, ..
            } => (Some(topic), WriteKind::Answer(first, last)),
            Command::Topic(TopicCommand {
                topic,
                op: TopicAction::Purge { .. },
                ..
            }) => (Some(topic), WriteKind::Purge),
            Command::Topic(TopicCommand { topic, .. })
            | Command::DeleteGroup { topic, .. }
            | Command::SeekGroup { topic, .. } => (Some(topic), WriteKind::Change),
            Command::Work(WorkCommand {
                topic, ref request, ..
            }) => match request {
                WorkRequest::Answer {
                    verdict:
                        Verdict::Defer {
                            scope: DeferScope::Group | DeferScope::Lane,
                            ..
                        },
                    ..
                } => (Some(topic), WriteKind::Change),
                WorkRequest::Answer { receipt, .. } => (Some(topic), answer(receipt)),
                WorkRequest::Finish { receipt, .. } => (None, answer(receipt)),
                _ => return None,
            },
            _ => return None,
        };
        Some(Self { topic, kind })
    }
}

/// How far the task that writes a connection's replies has got. Replies are numbered from 1.
#[derive(Clone, Copy, Default)]
struct ResponderPosition {
    answered: u64,
    /// Whether the next reply is a pull that waits for records.
    is_waiting: bool,
    /// A write is blocked until all replies up to this number have been answered.
    needed: u64,
}

/// Lets the task that reads a connection's commands watch how far the task that writes its replies has got.
#[derive(Default)]
pub(super) struct Progress(watch::Sender<ResponderPosition>);

impl Progress {
    pub(super) fn note_answered(&self) {
        self.0
            .send_modify(|at| (at.answered, at.is_waiting) = (at.answered + 1, false));
    }

    /// Stops the current pull from blocking later writes. Call this while that pull is waiting for records.
    ///
    /// Returns once a write is blocked by a command that is queued behind the pull. The caller must then end the pull
    /// early.
    pub(super) async fn wait_as_pull(&self) {
        self.0.send_modify(|at| at.is_waiting = true);
        self.wait_for(|at| at.needed > at.answered).await;
    }

    async fn wait_for(&self, holds: impl FnMut(&ResponderPosition) -> bool) {
        // The wait cannot fail, because `self` has the sender.
        drop(self.0.subscribe().wait_for(holds).await);
    }
}

/// The replies that a write must wait for, by reply number.
#[derive(Clone, Copy)]
pub(super) struct AwaitedReplies {
    last: u64,
    /// The number of the last reply that the write must always wait for. The later replies, up to `last`, belong to
    /// pulls. They stop blocking the write once one of these pulls is waiting for records.
    needed: u64,
}

impl AwaitedReplies {
    fn are_answered(self, at: &ResponderPosition) -> bool {
        at.answered >= self.last || (at.is_waiting && at.answered >= self.needed)
    }
}

/// The commands of a connection that can hold up a later write. The list can still include commands that have been
/// answered in the meantime.
pub(super) struct PendingEffects<'a> {
    progress: &'a Progress,
    /// `(reply number, effect)` for each command that can hold up a write, oldest first.
    effects: VecDeque<(u64, PendingEffect)>,
}

impl<'a> PendingEffects<'a> {
    pub(super) fn new(progress: &'a Progress) -> Self {
        Self {
            progress,
            effects: VecDeque::new(),
        }
    }

    pub(super) fn record_effect(&mut self, reply: u64, effect: PendingEffect) {
        self.forget_answered();
        self.effects.pop_back_if(|(_, last)| *last == effect);
        self.effects.push_back((reply, effect));
    }

    /// Returns whether all earlier commands that could hold up a write have been answered.
    pub(super) fn is_all_answered(&mut self) -> bool {
        self.forget_answered();
        self.effects.is_empty()
    }

    /// Returns the replies to earlier commands that must be answered before `command` is handled.
    pub(super) fn replies_to_await(&mut self, command: &Command<'_>) -> Option<AwaitedReplies> {
        if self.effects.is_empty() {
            return None;
        }
        let (at, write) = (self.forget_answered(), Write::from_command(command)?);
        let excess = self.effects.len().checked_sub(MAX_PENDING_EFFECTS + 1);
        let needed = excess.map_or(0, |oldest| self.effects[oldest].0);
        let mut obstacle = AwaitedReplies { last: needed, needed };
        for (reply, effect) in self
            .effects
            .iter()
            .filter(|(reply, effect)| *reply > needed && effect.precedes(&write))
        {
            obstacle.last = *reply;
            if *effect != PendingEffect::Pull {
                obstacle.needed = *reply;
            }
        }
        (!obstacle.are_answered(&at)).then_some(obstacle)
    }

    /// Waits until the replies in `obstacle` no longer block a write. They must already be queued for sending.
    pub(super) async fn await_replies(&self, obstacle: AwaitedReplies) {
        self.progress.0.send_modify(|at| at.needed = obstacle.needed);
        self.progress.wait_for(|at| obstacle.are_answered(at)).await;
    }

    fn forget_answered(&mut self) -> ResponderPosition {
        let at = *self.progress.0.borrow();
        let answered = self.effects.partition_point(|(reply, _)| *reply <= at.answered);
        self.effects.drain(..answered);
        at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_waits_only_for_commands_whose_result_it_can_change() {
        for (earlier, later, waits) in [
            ("PUB t x", "ACK t g 1", false),
            ("PING", "PUB t x", false),
            ("READ t", "READ t", false),
            ("READ t", "PUB t x", true),
            ("NACK t g 1", "ACK t g 2", false),
            ("NACK t g 2", "ACK t g 1 --through 3", true),
            ("REJECT t g --receipt r", "ACK t g --receipt s", false),
            ("REJECT t g --receipt r", "GROUP t g --delete", true),
            ("NACK t g 1", "DEFER t g --receipt r --delay 9", false),
            (
                "NACK t g 1",
                "DEFER t g --receipt r --delay 9 --scope group",
                true,
            ),
            ("TOPIC t --delete", "PUB u x", false),
            ("TOPIC t --delete", "PUB t x", true),
            ("TOPIC t --purge --key a", "TOPIC t --purge --key b", false),
        ] {
            let progress = Progress::default();
            let mut order = PendingEffects::new(&progress);
            let [first, second] = [earlier, later].map(|line| Command::parse(line.as_bytes()).unwrap());
            if let Some(effect) = PendingEffect::from_command(&first) {
                order.record_effect(1, effect);
            }
            assert_eq!(
                order.replies_to_await(&second).is_some(),
                waits,
                "{earlier}, {later}"
            );
            progress.note_answered();
            assert!(order.replies_to_await(&second).is_none());
        }
    }
}
