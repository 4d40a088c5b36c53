//! The narration that turns a recording into a lesson about one rule. One file holds one run: either with the rule
//! intact, or with the rule broken.

use serde::{Deserialize, Serialize};

/// The narration of one simulated run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lesson {
    /// The rule, as a sentence.
    pub rule: String,
    /// A sentence that says how the nodes of this run break the rule. `None` in an intact run.
    pub broken: Option<String>,
    /// At least one caption, in the order of their frames. The last caption describes the outcome.
    pub captions: Vec<Caption>,
}

/// One step of a lesson. It is shown from its frame until the next step.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Caption {
    pub frame: usize,
    pub sentence: String,
    /// All requests of the client until this step.
    pub told: Vec<ClientRequest>,
    /// Whether this step shows the damage that breaking the rule causes.
    pub harm: bool,
    /// The client's messages in each node's log, in the order of the nodes.
    pub logs: Vec<NodeMessages>,
}

/// The client's messages in one node's log. For a stopped node, only the messages on its disk count.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeMessages {
    pub node: String,
    /// The nodes that this node cannot reach.
    pub cut_from: Vec<String>,
    pub messages: Vec<HeldMessage>,
}

/// One copy of a message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldMessage {
    /// The message's id, such as `order-2`.
    pub label: String,
    /// The index of its log entry.
    pub index: u64,
    /// Whether it would survive a power failure.
    pub on_disk: bool,
    /// Whether the node has applied the entry and skipped the message as a duplicate.
    pub skipped: bool,
}

/// A request of the client, and the answer that the client received.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientRequest {
    pub request: String,
    /// `None` while the client waits.
    pub answer: Option<String>,
    /// Whether the answer that the client received has later turned out to be wrong.
    pub harmed: bool,
}
