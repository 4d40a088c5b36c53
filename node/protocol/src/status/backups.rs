//! The reports that `wiber backup` sends to the nodes, and the backup section of a node's status.

use serde::{Deserialize, Serialize};

use crate::ids::ClusterId;

/// The age of the newest backup of each kind, in milliseconds. `null` if none was reported to the node. If the cluster
/// once had a backup of a kind and has none now, the age is reported as 100 years, so that it exceeds every limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct BackupAges {
    /// The age of the continuous backup that `wiber backup --follow` makes.
    pub continuous_ms: Option<u64>,
    pub file_ms: Option<u64>,
}

impl BackupAges {
    /// The sentinel age (100 years) that a node reports for an expected backup that does not exist.
    pub const MISSING_MS: u64 = 100 * 365 * 86_400_000;
}

/// The body of `POST /backup/news`. Each time is the newest moment that can be restored, in Unix microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupNews {
    pub cluster_id: ClusterId,
    pub event: BackupEvent,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupEvent {
    Stored {
        time_us: i64,
    },
    /// A continuous backup has copied the log up to `index`, and will request the later entries. If `time_us` is
    /// `None`, nothing can be restored from that backup yet.
    Follows {
        index: Option<u64>,
        time_us: Option<i64>,
    },
    /// No further backups are expected.
    Ended,
}
