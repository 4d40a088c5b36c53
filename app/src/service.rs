//! The operations on the cluster, such as starting a node or publishing a message. The REST routes and the server
//! functions share them, so that both behave in the same way.
//!
//! The result types serialise to the JSON of the REST API.

use serde::{Deserialize, Serialize};
pub use wiber_protocol::line::Consistency;
use wiber_protocol::status::MemberStatus;

/// The result of starting the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "ssr", derive(schemars::JsonSchema))]
pub struct StartReport {
    pub status: StartStatus,
    pub started: Vec<String>,
    pub already_running: Vec<String>,
    pub errors: Vec<StartError>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "ssr", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum StartStatus {
    /// Every node is running.
    Ok,
    /// Some nodes are running, and the others could not be started.
    Partial,
    /// No node could be started.
    Error,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "ssr", derive(schemars::JsonSchema))]
pub struct StartError {
    pub node: String,
    pub error: String,
}

/// The result of an action on one node: `{"status":"ok","node":"n2","action":"killed"}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "ssr", derive(schemars::JsonSchema))]
pub struct ActionReport {
    /// Always `ok`. If the action fails, the answer is an error instead.
    pub status: String,
    pub node: String,
    pub action: ActionDone,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "ssr", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum ActionDone {
    Killed,
    Restarted,
    Started,
    Stopped,
    Frozen,
    Resumed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "ssr", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum NodeAction {
    Start,
    /// SIGTERM: the node hands leadership over, flushes and exits.
    Stop,
    /// SIGKILL: the process ends at once, without a flush.
    Kill,
    /// Kills the node if it runs, then starts it.
    Restart,
    /// SIGSTOP: the process stands still, and its connections stay open.
    Freeze,
    /// SIGCONT: a frozen process continues.
    Resume,
}

/// A change of the cluster's members. It serialises to the body of a node's `POST /members`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "action", rename_all = "lowercase")]
pub enum MemberChange {
    Add {
        id: String,
    },
    Remove {
        id: String,
    },
    /// Adds `with`, and removes `id` in the same step.
    Replace {
        id: String,
        with: String,
    },
}

/// The members of the cluster after a change, as a node reports them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "ssr", derive(schemars::JsonSchema))]
pub struct MembersReport {
    pub leader: Option<String>,
    pub membership_index: u64,
    pub members: Vec<MemberStatus>,
}

/// The body of `POST /dm/{convo}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "ssr", derive(schemars::JsonSchema))]
pub struct PublishRequest {
    /// One line of text, not empty.
    pub message: String,
    /// With a sender, the stored text is `<sender>: <message>`.
    #[serde(default)]
    pub sender: Option<String>,
    /// A message is stored once per id.
    #[serde(default)]
    pub message_id: Option<String>,
    /// Keeps the lines and the white space of `message`. Only the page sets this.
    #[serde(skip)]
    pub exact: bool,
}

/// The answer to [`PublishRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "ssr", derive(schemars::JsonSchema))]
pub struct PublishReport {
    /// The node's answer line, for example `OK published <id> <offset> <logical_time>`.
    pub status: String,
    pub message_id: String,
}

/// A record of a topic, as the REST history and the WebSockets return it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "ssr", derive(schemars::JsonSchema))]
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
}

/// The newest messages of a conversation, and whether they come from a strong or a local read.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "ssr", derive(schemars::JsonSchema))]
pub struct HistoryPage {
    pub messages: Vec<MessageView>,
    pub consistency: Consistency,
}

/// The error of an operation on the cluster. Each variant has its own HTTP status and contains a sentence for the user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", content = "detail", rename_all = "snake_case")]
pub enum ServiceError {
    /// 404: the configuration has no node with this name.
    UnknownNode(String),
    /// 403: the node was not started with the option that permits this operation.
    Forbidden(String),
    /// 400: the action is impossible, for example because the node is not running or runs on another machine.
    WrongState(String),
    /// 409: the message id was already used for a different message, or it is too old.
    IdConflict(String),
    /// 409: the members cannot be changed in this way now, for example because a majority would be lost.
    MembersConflict(String),
    /// 422: the request itself is invalid.
    Invalid(String),
    /// 503: the operation failed, or its result is unknown. If it is unknown whether a message was published, the
    /// sentence says so.
    Unavailable(String),
    /// 507: the settings of the topic refuse further messages.
    TopicFull(String),
}

impl ServiceError {
    /// Returns the sentence that explains the error to the user.
    pub fn detail(&self) -> &str {
        match self {
            Self::UnknownNode(text)
            | Self::Forbidden(text)
            | Self::WrongState(text)
            | Self::IdConflict(text)
            | Self::MembersConflict(text)
            | Self::Invalid(text)
            | Self::TopicFull(text)
            | Self::Unavailable(text) => text,
        }
    }

    pub fn http_status(&self) -> u16 {
        match self {
            Self::UnknownNode(_) => 404,
            Self::Forbidden(_) => 403,
            Self::WrongState(_) => 400,
            Self::IdConflict(_) | Self::MembersConflict(_) => 409,
            Self::Invalid(_) => 422,
            Self::Unavailable(_) => 503,
            Self::TopicFull(_) => 507,
        }
    }
}

impl std::fmt::Display for ServiceError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.detail())
    }
}

impl std::error::Error for ServiceError {}

#[cfg(feature = "ssr")]
pub use ssr::{ClusterService, ServiceFuture};

#[cfg(feature = "ssr")]
mod ssr {
    use std::{future::Future, pin::Pin};

    use wiber_protocol::status::{ClockFault, InjectedFault};

    use super::{
        ActionReport, HistoryPage, MemberChange, MembersReport, NodeAction, PublishReport, PublishRequest,
        ServiceError, StartReport,
    };
    use crate::view::ClusterView;

    pub type ServiceFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, ServiceError>> + Send + 'a>>;

    /// The operations that the gateway can perform on the cluster. Server functions get the gateway's implementation
    /// from the Leptos context, as `Arc<dyn ClusterService>`.
    pub trait ClusterService: Send + Sync + 'static {
        /// Returns the current view of the cluster, from which the server renders the page.
        fn view(&self) -> ClusterView;
        fn start_cluster(&self) -> ServiceFuture<'_, StartReport>;
        fn act(&self, node: String, action: NodeAction) -> ServiceFuture<'_, ActionReport>;
        /// Adds, removes or replaces a member. Returns when the change is complete, which takes as long as a new member
        /// needs to copy the log.
        fn change_members(&self, change: MemberChange) -> ServiceFuture<'_, MembersReport>;
        /// Injects a clock fault into a node. Returns the fault that is now in effect.
        fn clock_fault(&self, node: String, fault: ClockFault) -> ServiceFuture<'_, InjectedFault>;
        fn publish(&self, convo: String, request: PublishRequest) -> ServiceFuture<'_, PublishReport>;
        /// Returns the last `count` records of a conversation, oldest first.
        fn history(&self, convo: String, count: usize) -> ServiceFuture<'_, HistoryPage>;
    }
}
