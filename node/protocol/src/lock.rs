//! The lock file of a data folder, `<data-root>/<id>/node.lock`. It names the process that uses the folder. The node
//! writes it, and the gateway reads it.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

/// The name of the lock file in the data folder.
pub const LOCK_FILE: &str = "node.lock";
/// Maximum size of a lock file, in bytes. Readers ignore any bytes after it.
pub const MAX_LOCK_BYTES: u64 = 1_024;

/// Whether a gateway or a user started the node. When a gateway exits, it stops only nodes marked `Gateway`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum StartedBy {
    Gateway,
    Hand,
}

impl StartedBy {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Gateway => "gateway",
            Self::Hand => "hand",
        }
    }
}

impl fmt::Display for StartedBy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl FromStr for StartedBy {
    type Err = &'static str;

    fn from_str(word: &str) -> Result<Self, Self::Err> {
        match word {
            "gateway" => Ok(Self::Gateway),
            "hand" => Ok(Self::Hand),
            _ => Err("expected `gateway` or `hand`"),
        }
    }
}

/// The content of a lock file: the process that holds the lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockHolder {
    pub pid: u32,
    pub started_by: StartedBy,
    /// The start time of the process by the node's own clock, in microseconds since the Unix epoch.
    pub started_at_us: i64,
    pub admin_port: u16,
}
