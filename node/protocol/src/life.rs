//! The document `/life` of the admin port: the history of one message in each consumer group.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Life {
    /// The job that published this message when it finished, if that job's group still remembers it.
    pub origin: Option<Job>,
    /// Up to 100 groups of the topic.
    pub groups: Vec<GroupLife>,
}

/// A message, and a group that works on it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Job {
    pub topic: String,
    pub offset: u64,
    pub group: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct GroupLife {
    pub group: String,
    /// What the group has done with the message, oldest step first.
    pub steps: Vec<LifeStep>,
    /// Steps up to this time might be missing from `steps`, because they are no longer remembered. Cluster time, in
    /// Unix milliseconds.
    pub forgotten_until_ms: Option<i64>,
    /// This message waits for an earlier message with the same key. This is the offset of that earlier message.
    pub waits_for: Option<u64>,
    /// The number of later messages of the same key that wait for this one.
    pub holds_up: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct LifeStep {
    /// Cluster time, in Unix milliseconds.
    pub at_ms: i64,
    pub kind: LifeStepKind,
    /// The number of deliveries so far. A redrive resets this count.
    pub attempt: u64,
    /// For `delivered`: the number of the member, or 0 for a pull. For `mark_dead_lettered` and `produced`: the offset of
    /// the new record.
    pub number: u64,
    /// For `delivered`: the worker's address or node. For `nacked` and `rejected`: the worker's error. For `produced`:
    /// the topic.
    pub text: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum LifeStepKind {
    #[default]
    Delivered,
    Acknowledged,
    Produced,
    Nacked,
    Rejected,
    TimedOut,
    MemberLeft,
    Unsent,
    DeadLettered,
    Redriven,
    Dropped,
    Deferred,
    Cancelled,
    Lost,
}

crate::wire! { crate::codec::Compact:
    enum LifeStepKind [
        Delivered, Acknowledged, Produced, Nacked, Rejected, TimedOut, MemberLeft, Unsent, DeadLettered, Redriven, Dropped,
        Deferred, Cancelled, Lost,
    ]
}
