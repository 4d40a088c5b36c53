//! The file that records the times of the cluster's backups. It lets a node detect a missing backup even after a
//! restart or a restore.

use std::{fs, io, path::Path};

use serde::{Deserialize, Serialize};

use crate::atomic_file::{AtomicFiles as _, OsFiles};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupKind {
    /// Made by `wiber backup --follow`.
    Continuous,
    File,
}

/// For each kind of backup, the newest point in time that can be restored, in microseconds since the Unix epoch. A
/// field is `None` if no backup of its kind is expected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupTimes {
    pub continuous_us: Option<i64>,
    pub file_us: Option<i64>,
}

impl BackupTimes {
    pub const FILE: &str = "backups.json";
    /// The placeholder time for a backup that is expected but does not exist. Older nodes read it as a very old backup.
    pub const MISSING: Option<i64> = Some(i64::MIN);

    /// Records in the restored `folder` which kind of backup the new cluster expects.
    ///
    /// The cluster expects a continuous backup if the restored backup (`kind`) is continuous, or if the old folder
    /// (`replaced`) expected a continuous backup. Otherwise it expects a backup file.
    pub(crate) fn expect_backup(folder: &Path, kind: BackupKind, replaced: &Path) -> io::Result<()> {
        // Ignore read errors, because the replaced folder may be missing or damaged.
        let old = fs::read(replaced.join(Self::FILE)).unwrap_or_default();
        let old: Self = serde_json::from_slice(&old).unwrap_or_default();
        let is_continuous = kind == BackupKind::Continuous || old.continuous_us.is_some();
        let times = Self {
            continuous_us: Self::MISSING.filter(|_| is_continuous),
            file_us: Self::MISSING.filter(|_| !is_continuous),
        };
        OsFiles.replace(&folder.join(Self::FILE), &serde_json::to_vec(&times)?)
    }
}
