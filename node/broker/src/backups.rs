//! Tracks how old the backups are, and which log entries they still need.

use std::{io, path::PathBuf, sync::Arc, time::Duration};

use tokio::{sync::watch, time::Instant};
use wiber_folder::{atomic_file::AtomicFiles, backup::BackupTimes};
use wiber_protocol::status::{BackupAges, BackupEvent};
use wiber_storage::Log;

use crate::platform::runtime;

/// How long the node keeps log entries for a continuous backup after that backup's last report.
pub(crate) const CONTINUOUS_BACKUP_TIMEOUT: Duration = Duration::from_secs(30);
/// The minimum time between two saves of a continuous backup's progress.
const SAVE_PAUSE: Duration = Duration::from_mins(1);
/// After a continuous backup reports "restorable", ignore "not restorable" reports for this long. They could come from
/// a second backup process. Each process reports every second.
const RESTORABLE_REPORT_TTL: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(crate) struct Backups {
    /// The number of backups that are reading the whole log.
    pub(crate) running: watch::Sender<usize>,
    times: watch::Sender<BackupTimes>,
    /// The index of the last entry that a continuous backup has copied, and the time of that report.
    follower: parking_lot::Mutex<Option<(u64, Instant)>>,
    /// When a continuous backup last reported that it is restorable.
    restorable_at: parking_lot::Mutex<Option<Instant>>,
    /// When a backup's request for log entries was last audited, and who sent it. For the next `AUDIT_PERIOD`, that
    /// sender's requests are marked as routine.
    pub(crate) audited: parking_lot::Mutex<Option<(Instant, String)>>,
}

impl Backups {
    pub(crate) fn record_event(&self, event: BackupEvent) {
        if let BackupEvent::Follows { index, .. } = event {
            *self.follower.lock() = index.map(|index| (index, Instant::now()));
        }
        self.times.send_modify(|times| match event {
            BackupEvent::Stored { time_us } => times.file_us = Some(time_us),
            BackupEvent::Follows { time_us: None, .. } => {
                if self
                    .restorable_at
                    .lock()
                    .is_none_or(|at| at.elapsed() > RESTORABLE_REPORT_TTL)
                {
                    times.continuous_us = times.continuous_us.and(BackupTimes::MISSING);
                }
            }
            BackupEvent::Follows { time_us, .. } => {
                *self.restorable_at.lock() = Some(Instant::now());
                times.continuous_us = time_us;
                times.file_us.take_if(|us| Some(*us) == BackupTimes::MISSING);
            }
            BackupEvent::Ended => *times = BackupTimes::default(),
        });
    }

    /// Returns `[continuous backup, backup file]`. Each is true if that kind of backup is expected but does not exist.
    pub(crate) fn missing_kinds(&self) -> [bool; 2] {
        let times = *self.times.borrow();
        [times.continuous_us, times.file_us].map(|us| us == BackupTimes::MISSING)
    }

    /// Marks the continuous backup or the backup file as missing, as reported by the leader. A backup whose time this
    /// node already knows is not marked.
    pub(crate) fn mark_missing(&self, continuous: bool, file: bool) {
        self.times.send_modify(|times| {
            times.continuous_us = times
                .continuous_us
                .or(BackupTimes::MISSING.filter(|_| continuous));
            times.file_us = times.file_us.or(BackupTimes::MISSING.filter(|_| file));
        });
    }

    pub(crate) fn ages(&self, now_us: i64) -> Option<BackupAges> {
        let times = Some(*self.times.borrow()).filter(|times| *times != BackupTimes::default())?;
        let age_ms = |us: i64| {
            u64::try_from(now_us.saturating_sub(us) / 1_000).map_or(0, |ms| ms.min(BackupAges::MISSING_MS))
        };
        Some(BackupAges {
            continuous_ms: times.continuous_us.map(age_ms),
            file_ms: times.file_us.map(age_ms),
        })
    }

    /// Returns whether a backup is reading the whole log.
    pub(crate) fn is_running(&self) -> bool {
        *self.running.borrow() > 0
    }

    /// Returns whether deleting the log up to the index `cut` must wait, because a continuous backup is still copying
    /// those entries.
    ///
    /// The deletion waits for at most `CONTINUOUS_BACKUP_TIMEOUT`, counted from `began`. It does not wait if an entry
    /// that the backup needs is already gone.
    pub(crate) fn is_log_still_needed(&self, log: &Log, cut: u64, began: Instant) -> bool {
        let deleted = log.purged().map_or(0, |(_, index)| index);
        let needs = |(has, at): (u64, Instant)| {
            (deleted..cut).contains(&has) && at.elapsed() < CONTINUOUS_BACKUP_TIMEOUT
        };
        began.elapsed() < CONTINUOUS_BACKUP_TIMEOUT && self.follower.lock().is_some_and(needs)
    }

    /// Persists the times of the last backups: loads them from the file at `path`, and saves them when they change.
    /// This lets a node warn about stopped backups even after a restart. Runs forever.
    pub(crate) async fn persist_times(&self, files: Arc<dyn AtomicFiles>, path: PathBuf) {
        let (reading, from) = (files.clone(), path.clone());
        let read = runtime::blocking(move || -> io::Result<BackupTimes> {
            Ok(reading
                .read(&from)?
                .map(|bytes| serde_json::from_slice(&bytes))
                .transpose()?
                .unwrap_or_default())
        });
        let mut saved = read.await.flatten().unwrap_or_else(|error| {
            tracing::warn!(target: "storage", "ignoring {}, the next backup replaces it: {error}", path.display());
            BackupTimes::default()
        });
        self.times.send_modify(|times| {
            times.continuous_us = times.continuous_us.or(saved.continuous_us);
            times.file_us = times.file_us.or(saved.file_us);
        });
        let (mut changes, mut next) = (self.times.subscribe(), Instant::now());
        // Save at once if the time of the backup file changed, or if the continuous backup became missing or stopped
        // being missing. Save the ordinary progress of a continuous backup less often.
        let is_urgent = |times: &BackupTimes, saved: &BackupTimes| {
            let is_missing = |of: &BackupTimes| of.continuous_us.map(|us| Some(us) == BackupTimes::MISSING);
            times.file_us != saved.file_us || is_missing(times) != is_missing(saved)
        };
        loop {
            drop(tokio::time::timeout_at(next, changes.wait_for(|times| is_urgent(times, &saved))).await);
            let Ok(times) = changes
                .wait_for(|times| *times != saved)
                .await
                .map(|times| *times)
            else {
                return;
            };
            let (files, to) = (files.clone(), path.clone());
            let write = runtime::blocking(move || files.replace(&to, &serde_json::to_vec(&times)?));
            if let Err(error) = write.await.flatten() {
                tracing::warn!(target: "storage", "cannot save the time of the newest backup: {error}");
            }
            (saved, next) = (times, Instant::now() + SAVE_PAUSE);
        }
    }
}
