//! The events of a node's `/events` stream: status changes and a bounded trace of recent operations.
//!
//! The stream is `text/event-stream`. A `status` event carries a [`crate::status::NodeStatus`], and a `trace` event
//! carries a [`TraceBatch`]. A new subscriber first receives one `status` event, and then the trace events that are
//! still buffered. If the buffer has already dropped role events, an `earlier_roles` event is sent between the two. It
//! carries an array of the newest dropped role events.

use serde::{Deserialize, Serialize};

/// The kind of a [`TraceEvent`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum EventKind {
    /// This node sent an RPC message to `peer`.
    Send,
    /// This node received an RPC message from `peer`.
    Receive,
    /// Entries up to `log_index` are in this node's in-memory log.
    Append,
    /// Entries up to `log_index` are on this node's disk.
    Flush,
    /// This node learned that entries up to `log_index` are committed.
    Commit,
    /// This node applied the entries up to `log_index`.
    Apply,
    /// This node voted for `peer` in `term`.
    Vote,
    /// This node's role changed. `detail` names the new role and the cause.
    Role,
    /// This node received a record from a publisher. `detail` is the record's topic and id.
    Publish,
    /// This node replied to the publisher, or sent the record to a subscriber.
    Deliver,
    /// An error occurred or a fault was injected. `detail` describes it.
    Fault,
}

/// The kind of an RPC in the trace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum RpcKind {
    /// Discovery: a node looks for other nodes and for an existing cluster.
    Probe,
    /// A node without a cluster asks to join one.
    Join,
    /// The leader replicates log entries to a follower.
    Append,
    /// The leader tells a follower that it is alive, and up to which entry the log is committed.
    Heartbeat,
    Vote,
    PreVote,
    Transfer,
    Snapshot,
    /// A follower forwards published records to the leader.
    Forward,
    /// A follower asks the leader for a read index.
    ReadIndex,
    /// Two nodes introduce themselves on a new connection. Never traced, because older dashboards do not know it.
    Hello,
    /// A node compares its log with another node's. Never traced, like `Hello`.
    History,
}

/// The direction of an RPC message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Leg {
    Request,
    Response,
}

/// Identifies an RPC message. The value is the same in the sender's event and in the receiver's event.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RpcMessage {
    pub kind: RpcKind,
    /// The RPC's id, unique in the cluster: 16 hexadecimal digits.
    pub id: String,
    pub leg: Leg,
}

/// One event in a node's trace.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TraceEvent {
    /// The name of the node that recorded the event.
    pub node: String,
    /// The number of the event since the process started, from 1. Numbers are missing where sampling left out events.
    /// `epoch` and `seq` together identify an event of a node.
    pub seq: u64,
    /// When the process started, in microseconds since the Unix epoch.
    pub epoch: i64,
    pub lamport: u64,
    /// The node's own clock in microseconds since the Unix epoch.
    pub ts_us: i64,
    /// The node's estimate of cluster time in microseconds since the Unix epoch.
    pub corrected_us: i64,
    pub kind: EventKind,
    /// The other node of a send, receive or vote event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rpc: Option<RpcMessage>,
    pub term: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log_index: Option<u64>,
    /// The number of records that the event concerns. `None` for events that concern no records.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub records: Option<u32>,
    /// A description of the event for people.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
    /// The topic of a publish or deliver event. For a subscription to a pattern, this holds the pattern instead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    /// In a deliver event, the offset of the last delivered record. A publish event has none, because its record has no
    /// offset yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub offset: Option<u64>,
    /// The index of the first log entry that the event concerns. `log_index` is the last one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_index: Option<u64>,
    /// The Lamport times of the first and the last record that the event concerns. They rise strictly along the log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub record_lamports: Option<[u64; 2]>,
    /// The content of a vote or pre-vote message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(target_arch = "wasm32", serde(skip_deserializing))]
    pub ballot: Option<Box<Ballot>>,
}

impl TraceEvent {
    /// Returns an event without a number, times or details.
    pub fn new(node: impl Into<String>, kind: EventKind, term: u64) -> Self {
        Self {
            node: node.into(),
            seq: 0,
            epoch: 0,
            lamport: 0,
            ts_us: 0,
            corrected_us: 0,
            kind,
            peer: None,
            rpc: None,
            term,
            log_index: None,
            records: None,
            detail: None,
            topic: None,
            offset: None,
            first_index: None,
            record_lamports: None,
            ballot: None,
        }
    }

    /// Returns the event's detail without leading and trailing white space. Returns `None` if the detail is missing or
    /// blank.
    pub fn detail_text(&self) -> Option<&str> {
        Some(self.detail.as_deref()?.trim()).filter(|detail| !detail.is_empty())
    }
}

/// The content of a request for a vote or a pre-vote, or of its answer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Ballot {
    /// The term that a request asks for, or the term of the answering node.
    pub term: u64,
    /// The term of the sender's last log entry.
    pub last_term: u64,
    /// The index of the sender's last log entry.
    pub last_index: u64,
    /// The answer. `None` in a request.
    pub granted: Option<bool>,
    /// In a request: how long the node that recorded the event has received nothing from a leader, in microseconds.
    /// `None` if it has received nothing since it started.
    pub silence_us: Option<u64>,
}

/// A batch of a node's trace events in order, with counts of the events that are missing.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct TraceBatch {
    pub events: Vec<TraceEvent>,
    /// The number of RPCs that sampling has left out since the process started.
    pub rpcs_left_out: u64,
    /// The number of events that this subscriber has missed because it read too slowly.
    pub lagged: u64,
}
