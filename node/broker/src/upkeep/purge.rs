//! Deletes the start of this node's log, once the leader has committed a cut (an entry that says up to where to
//! delete).

use std::{io, sync::Arc, time::Duration};

use tokio::{
    sync::watch,
    time::{Instant, sleep},
};
use wiber_protocol::ids::LogId;
use wiber_storage::Log;

use crate::{backups::Backups, history::Histories, raft::Raft};

/// The longest time that a running backup can delay the deletion of log entries that retention has expired.
const MAX_BACKUP_WAIT: Duration = Duration::from_mins(10);
const BACKUP_POLL_INTERVAL: Duration = Duration::from_millis(50);
const PURGE_RETRY_PERIOD: Duration = Duration::from_secs(1);

/// Deletes this node's log entries up to `cut`, each time `cut` changes. If `backups` still need those entries, first
/// waits a limited time for them, unless the disk is full. Runs until the Raft engine stops, or until the disk fails,
/// which is an error.
pub(crate) async fn run(
    raft: Raft,
    histories: Arc<Histories>,
    mut cut: watch::Receiver<Option<LogId>>,
    backups: Arc<Backups>,
    log: Log,
) -> io::Result<()> {
    loop {
        let target = *cut.borrow_and_update();
        if let Some(at) = target {
            // Wait for backups that need the entries. If the wait expires, a running backup fails, and a continuous
            // backup starts again from a new base.
            let began = Instant::now();
            while log.has_disk_space()
                && ((backups.is_running() && began.elapsed() < MAX_BACKUP_WAIT)
                    || backups.is_log_still_needed(&log, at.index, began))
            {
                sleep(BACKUP_POLL_INTERVAL).await;
            }
            histories.prepare_deletion(at.index).await?;
            match raft.purge(at).await {
                Ok(true) => {}
                Ok(false) => {
                    let index = at.index;
                    tracing::warn!(target: "storage", "the log up to entry {index} is not deleted yet, because the snapshot took too long; the next retention cut deletes it");
                }
                Err(_) => return Ok(()),
            }
        }
        tokio::select! {
            biased;
            changed = cut.changed() => if changed.is_err() {
                return Ok(());
            },
            () = keep_purging(&raft, &log, target) => return Ok(()),
        }
    }
}

/// Repeats the purge request until the log is deleted up to `target`. Returns only if the engine has stopped.
async fn keep_purging(raft: &Raft, log: &Log, target: Option<LogId>) {
    loop {
        sleep(PURGE_RETRY_PERIOD).await;
        let Some(at) = target.filter(|at| log.purged().is_none_or(|(_, index)| index < at.index)) else {
            return std::future::pending().await;
        };
        if raft.resume_purge(at).await.is_err() {
            return;
        }
    }
}
