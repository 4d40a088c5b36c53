//! Publishing to a conversation, and reading it.

use serde::{Deserialize, Serialize};
use wiber_protocol::line::Consistency;

/// One request for a history returns at most this number of records, even if the caller asks for more.
pub const HISTORY_LIMIT: usize = 10_000;

/// The body of `POST /dm/{convo}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct PublishRequest {
    /// One line of text, not empty.
    pub message: String,
    /// With a sender, the stored text is `<sender>: <message>`.
    #[serde(default)]
    pub sender: Option<String>,
    /// A message is stored once per id.
    #[serde(default)]
    pub message_id: Option<String>,
    /// Keeps the line breaks and the white space of `message`. Only the dashboard sets this.
    #[serde(skip)]
    pub exact: bool,
    /// The newest offset that the sender had read when writing. Only the dashboard sets this.
    #[serde(skip)]
    pub seen: Option<u64>,
    /// Sends the message as a participant of a room. Only the dashboard sets this.
    #[serde(skip)]
    pub in_room: bool,
}

/// The answer to [`PublishRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct PublishReport {
    /// The node's answer line, for example `OK published <id> <offset> <logical_time>`.
    pub status: String,
    pub message_id: String,
}

/// A record of a topic, as the REST history and the WebSockets return it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MessageView {
    /// `HISTORY` for a record from the history, `MSG` for a record from a subscription.
    pub kind: String,
    pub topic: String,
    pub message_id: String,
    pub offset: u64,
    /// The time at which the node accepted the message, by the node's own clock, in seconds since the Unix epoch.
    pub timestamp: f64,
    /// The time at which the node accepted the message, by the node's estimate of cluster time, in seconds since the
    /// Unix epoch.
    pub corrected_ts: f64,
    pub logical_time: u64,
    pub clock_type: String,
    pub text: String,
    /// The message with its time, in the form `[<timestamp, 3 decimals>] <text>`.
    pub display: String,
    /// The header `sender` of the record, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sender: Option<String>,
    /// The size of the message in bytes. Only present if the message is not text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub binary_bytes: Option<u64>,
    /// Only present for a quiet message, which is never unread.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub quiet: bool,
    /// Only present for the notice of a deletion: the offset of the deleted message. Drop that message, and do not show
    /// the notice.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deletes: Option<u64>,
    /// Only present for a record that changes an earlier message: `deleted`, `edited` or `reacted`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub event: Option<String>,
    /// The offset of that message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<u64>,
}

impl MessageView {
    /// Returns whether the record changes an earlier message, instead of being one.
    pub fn is_event(&self) -> bool {
        self.deletes.or(self.target).is_some()
    }
}

/// The newest messages of a conversation, and whether they come from a strong or a local read.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct HistoryPage {
    pub messages: Vec<MessageView>,
    pub consistency: Consistency,
}
