//! The path of one message through the cluster, as `GET /api/trace/message` reports it.

use serde::{Deserialize, Serialize};

/// The recorded trace of one message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MessageTrace {
    /// The message, or `null` if it does not exist. If the request did not ask for a specific message, `null` means
    /// that no message has a complete trace.
    pub message: Option<FollowedMessage>,
    pub way: MessageWay,
    /// If this message's trace is incomplete, the closest message with a complete trace.
    pub nearest: Option<MessagePlace>,
}

/// Where a message is stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MessagePlace {
    pub topic: String,
    pub offset: u64,
}

/// The stored facts of a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct FollowedMessage {
    pub place: MessagePlace,
    pub id: String,
    /// The first words of the message. `null` if the message has no text, or if the user has only the role `look`.
    pub excerpt: Option<String>,
    /// The node that received the message from its publisher.
    pub node: String,
    pub log_index: u64,
    pub lamport: u64,
    /// When `node` received the message, in cluster time: microseconds since the Unix epoch.
    pub received_us: i64,
    pub bound_us: Option<i64>,
    /// The offset before this one, unless the topic starts here.
    pub previous: Option<u64>,
    pub next: Option<u64>,
}

/// The steps that a message went through in the cluster. Times are in microseconds, counted from the message's arrival
/// at a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MessageWay {
    /// The members of the cluster at that time.
    pub lanes: Vec<MessageLane>,
    pub spans: Vec<MessageSpan>,
    /// When the leader committed the message.
    pub safe_us: Option<i64>,
    /// The steps up to the acknowledgement that were not recorded.
    pub missing: Vec<MessageStep>,
    pub explanation: String,
    /// Sentences about unusual circumstances, such as a change of leader.
    pub notes: Vec<String>,
}

/// A node and its role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MessageLane {
    pub node: String,
    /// `leader`, `follower` or `learner`. Empty if the leader is unknown.
    pub role: String,
}

/// A step in the life of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum MessageStep {
    Received,
    Forwarded,
    Appended,
    Replicated,
    Flushed,
    Committed,
    Acknowledged,
    Delivered,
}

impl MessageStep {
    pub fn name(self) -> &'static str {
        match self {
            Self::Received => "received",
            Self::Forwarded => "forwarded",
            Self::Appended => "appended",
            Self::Replicated => "replicated",
            Self::Flushed => "flushed",
            Self::Committed => "committed",
            Self::Acknowledged => "acknowledged",
            Self::Delivered => "delivered",
        }
    }
}

/// One step on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MessageSpan {
    pub step: MessageStep,
    /// Empty if it is unknown.
    pub node: String,
    /// When the step before this one ended. `null` if that was not recorded.
    pub start_us: Option<i64>,
    /// `null` if the step was not recorded.
    pub end_us: Option<i64>,
    /// The median duration of this step on this node, among up to 20 neighbouring messages.
    pub usual_us: Option<i64>,
    /// Whether the message waited for this step.
    pub waited: bool,
    pub text: String,
    /// The network hop, if this step went from one node to another.
    pub hop: Option<MessageHop>,
}

impl MessageSpan {
    pub fn took_us(&self) -> Option<i64> {
        Some((self.end_us? - self.start_us?).max(0))
    }
}

/// A message from one node to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MessageHop {
    pub from: String,
    pub to: String,
    pub sent_us: i64,
    pub arrived_us: i64,
}
