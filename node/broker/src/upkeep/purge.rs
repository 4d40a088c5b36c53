//! Deletes the start of this node's log, once the leader has cut it.

use std::{io, sync::Arc, time::Duration};

use tokio::sync::watch;
use wiber_protocol::ids::LogId;

use crate::{history::Histories, raft::Raft};

/// Log entries that retention has deleted stay on disk at most this long for a backup that is reading them.
const MAX_BACKUP_WAIT: Duration = Duration::from_mins(10);

/// Deletes this node's log entries up to `cut`, each time that `cut` changes. `backups` is the number of backups that
/// are reading the log. Runs until the engine stops. Returns an error if the disk fails.
pub(crate) async fn run(
    raft: Raft,
    histories: Arc<Histories>,
    mut cut: watch::Receiver<Option<LogId>>,
    mut backups: watch::Receiver<usize>,
) -> io::Result<()> {
    loop {
        let target = *cut.borrow_and_update();
        if let Some(at) = target {
            let unused = backups.wait_for(|backups| *backups == 0);
            // After a timeout, the entries are deleted nevertheless, and the backup fails.
            drop(tokio::time::timeout(MAX_BACKUP_WAIT, unused).await);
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
        if cut.changed().await.is_err() {
            return Ok(());
        }
    }
}
