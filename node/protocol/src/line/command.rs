//! The arguments of the verbs, each with its parser and its writer.

mod connection;
pub mod gateway;
mod options;
pub(crate) mod publish;
mod read;
mod receipt;
mod schedule;
mod settings;
mod stop;
mod subscribe;
mod topic;
pub(crate) mod words;
mod work;

use std::fmt;

pub use self::{
    connection::ConnectionCommand,
    options::PublishOptions,
    publish::{PublishCommand, PublishError},
    read::{ReadCommand, ReadSelect, ReadStart},
    receipt::ReceiptCommand,
    schedule::{
        QueueScheduleCommand, ScheduleCommand, ScheduleReply, check_listed_schedule_name, check_schedule_name,
    },
    settings::check_setting,
    stop::StopCommand,
    subscribe::{Membership, SubscribeCommand, SubscribeStart, keys::Keys},
    topic::TopicCommand,
    words::{check_group, check_id, check_key, check_message, check_pattern, check_topic, parse_seconds},
    work::{
        Crashed, DoneCommand, FailCommand, GroupName, JobReply, JobRequest, JobWrite, JobsCommand,
        StepCommand, StepRequest, WorkCommand, WorkRequest, check_name,
    },
};
use super::error::LineError;
pub use super::headers::{check_headers, decode_header};

pub(crate) const USAGE_PUB: LineError = LineError::Usage("PUB <topic> [--id <id>] <message>");
const USAGE_PUBLISH: LineError = LineError::Usage(
    "PUBLISH <topic> <nbytes> [--id <id>] [--header <key>=<value>]... [--expect <offset>] [--key <key> [--end-key] [--expect-key <offset>]] [--ttl <ms>] [--delay <ms> | --at <time>], then nbytes bytes",
);
pub(crate) const USAGE_BATCH: LineError =
    LineError::Usage("BATCH <n>, then n PUBLISH commands; n is 1 to 1000");
const USAGE_TOPIC: LineError = LineError::Usage(
    "TOPIC <topic> (--create [--from-one] [<settings>] | --set <settings> | --purge [--before <offset>] [--key <key>] | --delete) [--id <id>]",
);
const USAGE_CANCEL: LineError = LineError::Usage("CANCEL <topic> <message id> [--id <id>]");
const USAGE_READ: LineError = LineError::Usage(
    "READ <topic> [--last <n> | --from <offset> | --since <time>] [--limit <n>] [--bytes <n>] [--strong | --local] [--json] [--key <key> | --table]",
);
const USAGE_SUBSCRIBE: LineError = LineError::Usage(
    "SUBSCRIBE <topic> [--from <offset> | --start | --since <time> | --after <logical_time>] [--order <ms>] [--group <group> [--ack-timeout <ms>] [--max-deliveries <n>] [--max-in-flight <n>] [--limit <n>]] [--table] [--kept] [--key <key> | --keys <pattern>]",
);
pub(crate) const USAGE_ACK: LineError = LineError::Usage("ACK <topic> <group> <offset> [--through <offset>]");
pub(crate) const USAGE_NACK: LineError = LineError::Usage("NACK <topic> <group> <offset>");

/// The error for an invalid command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandError {
    /// An invalid line. The next line is a new command.
    Line(LineError),
    /// An invalid `PUBLISH` line. The caller must skip the message that follows the line.
    Publish(PublishError),
    /// An invalid `BATCH` line. The caller must stop reading from the connection. Otherwise the `PUBLISH` commands that
    /// follow would be stored one by one, not atomically.
    Batch(LineError),
}

impl From<LineError> for CommandError {
    fn from(error: LineError) -> Self {
        Self::Line(error)
    }
}

impl CommandError {
    /// Returns the error that the node sends as its reply.
    pub fn line_error(self) -> LineError {
        match self {
            Self::Line(error) | Self::Batch(error) => error,
            Self::Publish(error) => error.error,
        }
    }
}

impl fmt::Display for CommandError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.line_error().fmt(f)
    }
}
