//! The client line protocol. A command is one line, and its reply is one or more lines.
//!
//! [`LineSplitter`] splits received bytes into lines. [`crate::command::Command`] is a parsed command, and [`Reply`] is a reply line.
//! [`RecordView`] is a record that is written as a `MSG`, `HISTORY` or `RECORD` line. Nodes and clients share this
//! code, so both use the same format.
//!
//! Clients outside this repository use the verbs `PING`, `PUB`, `SUB`, `HISTORY` and `QUIT`. These verbs never
//! change. New features get new verbs.

use std::{fmt, io::Write as _};

use serde::{Deserialize, Serialize};

pub(crate) mod command;
mod error;
pub(crate) mod headers;
mod http;
mod input_limits;
mod listing;
mod nodes;
mod origin;
mod read_json;
mod record_details;
mod record_line;
mod reply;
mod splitter;
mod work_reply;

pub use command::gateway;
pub(crate) use command::words;
pub use command::{
    CommandError, Keys, Membership, PublishCommand, PublishError, PublishOptions, ReadCommand, ReadSelect,
    ReadStart, ReceiptCommand, StopCommand, SubscribeCommand, SubscribeStart, TopicCommand, WorkCommand,
    WorkRequest, check_group, check_headers, check_id, check_key, check_message, check_pattern,
    check_setting, check_topic, decode_header, parse_seconds,
};
pub use command::{
    ConnectionCommand, Crashed, DoneCommand, FailCommand, GroupName, JobReply, JobRequest, JobWrite,
    JobsCommand, StepCommand, StepRequest, check_name,
};
pub use command::{
    QueueScheduleCommand, ScheduleCommand, ScheduleReply, check_listed_schedule_name, check_schedule_name,
};
pub use http::looks_like_http;
pub use input_limits::InputLimits;
pub use listing::{GroupDetails, TopicDetails};
pub use nodes::NodesLine;
pub use origin::OriginLine;
pub use read_json::ReadJson;
pub use record_details::{RecordDetails, RecordLineError, add_access_index};
use record_line::Seconds;
pub use record_line::{CLOCK_TYPE, HandedOut, RecordView};
pub use reply::{Ended, Reply};
pub use splitter::{Line, LineSplitter};
pub use work_reply::{WorkRefusal, WorkReply};

pub use self::error::LineError;
/// Maximum length of a command line in bytes, without its `\n`. This is the length of the longest message, plus 4,096
/// bytes for the verb, the topic and the id. See [`InputLimits`] for larger messages.
pub const MAX_LINE_BYTES: usize = crate::record::MAX_BODY_BYTES + 4096;
/// Maximum length of a reply line in bytes. The largest message can triple in size when encoded as text, and 64 KiB
/// more are allowed for headers and names.
pub const MAX_ANSWER_LINE_BYTES: usize = 3 * crate::record::LARGEST_BODY_BYTES + (64 << 10);
/// Maximum number of records that one `HISTORY` returns. The limit keeps one reply from occupying the connection for
/// too long.
pub const MAX_HISTORY_RECORDS: u64 = 1_000_000;
/// Maximum number of records that one `READ` returns. The next `READ` can start at the reply's `next_offset`.
pub const MAX_READ_RECORDS: u64 = 10_000;
/// Maximum size of the reply to one `READ`, in bytes. Records that do not fit are left out: with `--last` the oldest
/// ones, otherwise the newest ones.
pub const MAX_READ_BYTES: usize = 32 << 20;
/// The number of records that a `READ` without a range returns.
pub const DEFAULT_READ_RECORDS: u64 = 50;

/// Maximum number of messages in one `BATCH`.
pub const MAX_BATCH_RECORDS: usize = 1_000;
/// Maximum total size of the bodies, ids, keys and headers in one `BATCH`, in bytes. Ids that the node generates do not
/// count. See [`InputLimits`] for the limit in a cluster that allows larger messages.
pub const MAX_BATCH_BYTES: usize = 2 << 20;

/// Maximum number of topics that one `TOPICS` returns. The next `TOPICS` can start after the last name.
pub const MAX_LISTED: u64 = 1_000;
/// Maximum number of unacknowledged records that a member of a consumer group may hold at once.
pub const MAX_IN_FLIGHT: u32 = 1_024;
/// The number of unacknowledged records that a member of a consumer group may hold if it sets no limit.
pub const DEFAULT_IN_FLIGHT: u32 = 64;
/// Maximum time for which `--order` may hold back a record, in milliseconds.
pub const MAX_ORDER_MS: u128 = 60_000;
/// The header of a request that names the topic where the reply should be published.
pub const HEADER_REPLY_TO: &str = "reply-to";
/// The key of the header that pairs a reply with its request. Both messages have the same value in this header.
pub const HEADER_CORRELATION_ID: &str = "correlation-id";

/// The consistency level of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Consistency {
    /// The read includes every record that was acknowledged before the read began. It needs a majority of the nodes.
    Strong,
    /// The read includes only the records that the node has applied. The newest records may be missing, but the read
    /// also works without a majority.
    Local,
}

impl Consistency {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Strong => "strong",
            Self::Local => "local",
        }
    }

    fn as_option(self) -> &'static str {
        match self {
            Self::Strong => "--strong",
            Self::Local => "--local",
        }
    }
}

/// Appends formatted text to `out`.
pub(crate) fn push_fmt(out: &mut Vec<u8>, text: fmt::Arguments<'_>) {
    out.write_fmt(text).expect("writing into memory cannot fail");
}

#[cfg(test)]
mod tests;
