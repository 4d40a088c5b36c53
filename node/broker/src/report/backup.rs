//! Makes a backup of a running node's replica, as a stream of bytes.

use std::{io, sync::Arc, time::Duration};

use async_stream::try_stream;
use bytes::Bytes;
use futures_util::Stream;
use wiber_folder::backup::Encoder;
use wiber_protocol::ids::ClusterId;

use crate::{platform::runtime, replica::Replica};

/// Maximum number of backups that a node makes at the same time.
const MAX_BACKUPS: usize = 2;
/// The node must get the read index from a majority within this time.
const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The size of the log entries in one part of the stream, in bytes. Only one part is in memory at a time.
const PART_BYTES: usize = 1 << 20;

/// Why a backup does not begin.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error(transparent)]
    Forbidden(#[from] crate::rights::Forbidden),
    #[error("this node is not in a cluster yet")]
    NoCluster,
    #[error("this node already makes {MAX_BACKUPS} backups; try again later")]
    Busy,
    #[error(transparent)]
    Unconfirmed(#[from] crate::read::ReadIndexError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Counts a backup in [`Replica::backups`] until it is dropped.
struct Running(Arc<Replica>);

impl Running {
    fn begin(replica: Arc<Replica>) -> Option<Self> {
        let begun = replica.backups.send_if_modified(|running| {
            let is_free = *running < MAX_BACKUPS;
            *running += usize::from(is_free);
            is_free
        });
        begun.then(|| Self(replica))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.0.backups.send_modify(|running| *running -= 1);
    }
}

/// Begins a backup that contains everything that was acknowledged before the call. Returns an error if no majority
/// confirms that this node has all of it.
///
/// The stream fails if the node can no longer read an entry, for example because retention has deleted it.
pub(crate) async fn send(
    replica: Arc<Replica>,
    cluster_id: ClusterId,
    made_at_us: i64,
) -> Result<impl Stream<Item = io::Result<Bytes>> + Send + use<>, BackupError> {
    let running = Running::begin(replica).ok_or(BackupError::Busy)?;
    let replica = running.0.clone();
    let deadline = tokio::time::Instant::now() + READ_INDEX_TIMEOUT;
    if replica.disk_hangs() {
        return Err(io::Error::other(crate::rpc::link::DISK_HANGS).into());
    }
    while let Err(error) = replica.await_read_index().await {
        if tokio::time::Instant::now() >= deadline {
            return Err(error.into());
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    // The log has all entries after the snapshot. It keeps them, because `running` counts.
    let prepared = runtime::blocking(move || begin(&replica, cluster_id, made_at_us)).await;
    let ((first, last), mut encoder, begin) = prepared.flatten()?;
    Ok(try_stream! {
        let running = running;
        yield begin;
        let mut next = first;
        while next <= last {
            let entries = running.0.log.repaired(next, last + 1, PART_BYTES).await?;
            if entries.first().is_none_or(|entry| entry.index != next) {
                let reason = format!("log entry {next} was deleted during the backup");
                tracing::warn!(target: "storage", "a backup failed: {reason}");
                Err(io::Error::new(io::ErrorKind::NotFound, reason))?;
            }
            next += entries.len() as u64;
            yield encoder.entries(entries.iter().map(|entry| &entry.bytes));
        }
        yield encoder.end();
    })
}

/// Returns the first and the last log index of the backup, and its beginning with the snapshot. Blocks.
fn begin(
    replica: &Replica,
    cluster_id: ClusterId,
    made_at_us: i64,
) -> io::Result<((u64, u64), Encoder, Bytes)> {
    let (checkpoint, bytes) = replica.index.snapshot_file()?.unwrap_or_default();
    let first = checkpoint.applied.map_or(0, |cut| cut.index + 1);
    // The end is chosen after the snapshot, so that the backup contains the copies of the records before the cut.
    let last = replica.applied_index();
    if checkpoint.cut_entry > Some(last) {
        return Err(io::Error::other(
            "this node is still copying records from the leader; try again later",
        ));
    }
    let (encoder, begin) = Encoder::begin(
        cluster_id,
        made_at_us,
        (first, last),
        &bytes,
        replica.log.log().version(),
    )?;
    Ok(((first, last), encoder, begin))
}
