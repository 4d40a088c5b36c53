//! Starting and stopping nodes, and changing the members.

use serde::{Deserialize, Serialize};
use wiber_protocol::status::MemberStatus;

/// The result of starting the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct StartReport {
    pub status: StartStatus,
    pub started: Vec<String>,
    pub already_running: Vec<String>,
    pub errors: Vec<StartError>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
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
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct StartError {
    pub node: String,
    pub error: String,
}

/// The result of an action on one node: `{"status":"ok","node":"n2","action":"killed"}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ActionReport {
    /// Always `ok`. If the action fails, the answer is an error instead.
    pub status: String,
    pub node: String,
    pub action: ActionDone,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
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
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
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
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MembersReport {
    pub leader: Option<String>,
    pub membership_index: u64,
    pub members: Vec<MemberStatus>,
}
