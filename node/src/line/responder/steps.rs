//! The parsed commands of a connection, which its responder answers one after the other.

use std::time::Duration;

use wiber_broker::Pending;
use wiber_protocol::line::{Command, Consistency, ReadSelect, ReadStart, Reply, SubscribeStart, WorkRequest};
use wiber_state::Key;

use crate::line::named::Named;

/// A command for the responder to answer.
pub(in crate::line) enum Step {
    Line(Vec<u8>),
    Publish(PublishStep),
    Sub {
        topic: String,
    },
    Subscribe(SubscribeStep),
    Unsub {
        pattern: String,
    },
    History {
        topic: String,
        count: u64,
    },
    Read(ReadStep),
    Nack {
        topic: String,
        group: String,
        offset: u64,
    },
    Topics {
        pattern: Option<String>,
        after: Option<String>,
        limit: u64,
    },
    Groups {
        pattern: Option<String>,
    },
    Work(Key, Box<WorkRequest>),
    Delayed {
        topic: String,
        after: String,
        limit: u64,
    },
    Nodes,
    Origin {
        topic: String,
    },
    Quit,
}

/// A `READ`, see [`wiber_protocol::line::ReadCommand`].
pub(in crate::line) struct ReadStep {
    pub topic: String,
    pub start: ReadStart,
    pub select: ReadSelect,
    pub limit: u64,
    pub max_bytes: usize,
    pub consistency: Consistency,
    pub json: bool,
}

/// A `SUBSCRIBE`, see [`wiber_protocol::line::SubscribeCommand`].
pub(in crate::line) struct SubscribeStep {
    pub pattern: String,
    pub start: SubscribeStart,
    pub order: Option<Duration>,
    pub table: bool,
    pub kept: bool,
    pub member: Option<MemberStep>,
}

pub(in crate::line) struct MemberStep {
    pub group: String,
    pub ack_timeout: Option<Duration>,
    pub max_deliveries: Option<u32>,
    pub max_in_flight: Option<u32>,
    pub limit: Option<u64>,
}

/// Publishes that were submitted together, and their result.
pub(in crate::line) struct PublishStep {
    pub named: Named,
    pub pending: Pending,
    pub is_followed: bool,
}

impl Step {
    /// Converts a command to a step. Returns `None` for publishes and changes of a group or topic, which are submitted
    /// to the leader instead.
    pub(in crate::line) fn of(command: &Command<'_>) -> Option<Self> {
        let owned = |text: &str| text.to_owned();
        Some(match command {
            Command::Ping => Self::line(Reply::Pong),
            Command::Sub { topic } => Self::Sub { topic: owned(topic) },
            Command::Subscribe(subscribe) => Self::Subscribe(SubscribeStep {
                pattern: owned(subscribe.pattern),
                start: subscribe.start,
                order: subscribe.order,
                table: subscribe.table,
                kept: subscribe.kept,
                member: subscribe.group.as_ref().map(|member| MemberStep {
                    group: owned(member.group),
                    ack_timeout: member.ack_timeout,
                    max_deliveries: member.max_deliveries,
                    max_in_flight: member.max_in_flight,
                    limit: member.limit,
                }),
            }),
            Command::Unsub { pattern } => Self::Unsub {
                pattern: owned(pattern),
            },
            Command::History { topic, count } => Self::History {
                topic: owned(topic),
                count: *count,
            },
            Command::Read(read) => Self::Read(ReadStep {
                topic: owned(read.topic),
                start: read.start,
                select: read.select.clone(),
                limit: read.limit,
                max_bytes: read.max_bytes,
                consistency: read.consistency,
                json: read.json,
            }),
            Command::Nack { topic, group, offset } => Self::Nack {
                topic: owned(topic),
                group: owned(group),
                offset: *offset,
            },
            Command::Topics {
                pattern,
                after,
                limit,
            } => Self::Topics {
                pattern: pattern.map(owned),
                after: after.map(owned),
                limit: *limit,
            },
            Command::Groups { pattern } => Self::Groups {
                pattern: pattern.map(owned),
            },
            Command::Delayed { topic, after, limit } => Self::Delayed {
                topic: owned(topic),
                after: owned(after.unwrap_or_default()),
                limit: *limit,
            },
            Command::Nodes => Self::Nodes,
            Command::Origin { topic } => Self::Origin { topic: owned(topic) },
            Command::Quit => Self::Quit,
            Command::Pub { .. }
            | Command::Publish(_)
            | Command::Batch { .. }
            | Command::Topic(_)
            | Command::Work(_)
            | Command::Ack { .. }
            | Command::DeleteGroup { .. }
            | Command::SeekGroup { .. } => return None,
        })
    }

    /// Returns whether the answer depends on how much of the log this node has applied.
    pub(super) fn reads_state(&self) -> bool {
        match self {
            Self::Read(read) => read.consistency == Consistency::Local,
            Self::Sub { .. }
            | Self::Subscribe(_)
            | Self::History { .. }
            | Self::Topics { .. }
            | Self::Origin { .. }
            | Self::Groups { .. } => true,
            Self::Line(_)
            | Self::Publish(_)
            | Self::Unsub { .. }
            | Self::Nack { .. }
            | Self::Work(..)
            | Self::Delayed { .. }
            | Self::Nodes
            | Self::Quit => false,
        }
    }

    pub(in crate::line) fn line(reply: Reply<'_>) -> Self {
        let mut line = Vec::new();
        reply.write(&mut line);
        Self::Line(line)
    }
}
