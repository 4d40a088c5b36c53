//! Makes backups of a running node. A full backup is a stream of bytes. A continuous backup extends it with *pieces*,
//! which hold the later log entries.

use std::{io, sync::Arc, time::Duration};

use async_stream::try_stream;
use bytes::Bytes;
use futures_util::Stream;
use wiber_folder::backup::{Encoder, FULL_PIECE_BYTES, Piece, arrival_time_us};
use wiber_protocol::{entry::Entry, ids::ClusterId};

use crate::{platform::runtime, replica::Replica};

/// Maximum number of backups that a node makes at the same time.
const MAX_BACKUPS: usize = 2;
/// How long a backup waits for a majority to confirm the read index.
const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a request for a backup piece waits for this node to catch up with the leader. The time is short, so that
/// the backup tool can soon ask another node instead.
const PIECE_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The total size of the log entries in one part of the backup stream, in bytes. Only one part is in memory at a time.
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
    #[error("this node has deleted log entry {0}")]
    Deleted(u64),
    #[error("the cluster's log differs from the backup's at entry {0}")]
    OtherHistory(u64),
    #[error("this node is in another cluster")]
    OtherCluster,
    #[error(transparent)]
    Unconfirmed(#[from] crate::read::ReadIndexError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// A guard for one running backup. [`Replica::backups`] counts the backup until the guard is dropped.
struct RunningBackup(Arc<Replica>);

impl RunningBackup {
    fn begin(replica: Arc<Replica>) -> Option<Self> {
        let begun = replica.backups.running.send_if_modified(|running| {
            let is_free = *running < MAX_BACKUPS;
            *running += usize::from(is_free);
            is_free
        });
        begun.then(|| Self(replica))
    }
}

impl Drop for RunningBackup {
    fn drop(&mut self) {
        self.0.backups.running.send_modify(|running| *running -= 1);
    }
}

/// Starts a backup that contains every write acknowledged before the call. Returns an error if no majority confirms
/// that this node has all of those writes.
///
/// The stream fails if the node can no longer read an entry, for example because retention has deleted it.
pub(crate) async fn stream_backup(
    replica: Arc<Replica>,
    cluster_id: ClusterId,
) -> Result<impl Stream<Item = io::Result<Bytes>> + Send + use<>, BackupError> {
    let running = RunningBackup::begin(replica).ok_or(BackupError::Busy)?;
    let replica = running.0.clone();
    let deadline = tokio::time::Instant::now() + READ_INDEX_TIMEOUT;
    if replica.disk_hangs() {
        return Err(io::Error::other(crate::rpc::link::DISK_HANGS_REFUSAL).into());
    }
    while let Err(error) = replica.await_read_index().await {
        if tokio::time::Instant::now() >= deadline {
            return Err(error.into());
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    // The backup needs all log entries after the snapshot. The guard `running` keeps them from being deleted meanwhile.
    let prepared = runtime::blocking(move || begin(&replica, cluster_id)).await;
    let ((first, last), mut encoder, begin) = prepared.flatten()?;
    Ok(try_stream! {
        let running = running;
        yield begin;
        let mut next = first;
        while next <= last {
            let entries = running.0.log.read_awaiting_repair(next, last + 1, PART_BYTES).await?;
            if entries.first().is_none_or(|entry| entry.index != next) {
                let reason = format!("log entry {next} was deleted during the backup");
                tracing::warn!(target: "storage", "a backup failed: {reason}");
                Err(io::Error::new(io::ErrorKind::NotFound, reason))?;
            }
            next += entries.len() as u64;
            yield encoder.encode_entries(entries.iter().map(|entry| &entry.bytes));
        }
        yield encoder.end();
    })
}

/// Starts a backup. Returns `((first log index, last log index), encoder, first bytes including the snapshot)`. Blocks
/// on the disk.
fn begin(replica: &Replica, cluster_id: ClusterId) -> io::Result<((u64, u64), Encoder, Bytes)> {
    let (checkpoint, bytes) = replica.index.snapshot_file()?.unwrap_or_default();
    let first = checkpoint.applied.map_or(0, |cut| cut.index + 1);
    // Read the snapshot first, and only then choose the backup's last index. A snapshot depends on the entries into
    // which log cleaning has copied old records, so the backup must not end before them.
    let (last, made_at_us) = (
        replica.applied_index(),
        replica.cluster_clock.moment().corrected_us,
    );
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

/// Returns a backup piece that holds the committed entries after the index `after`. If `checksum` is given, fails
/// unless the entry at `after` has that checksum.
pub(crate) async fn read_backup_piece(
    replica: &Replica,
    cluster_id: ClusterId,
    after: u64,
    checksum: Option<u32>,
) -> Result<Bytes, BackupError> {
    if let Some(reason) = replica.out_of_service() {
        return Err(io::Error::other(reason).into());
    }
    let confirmed = match tokio::time::timeout(PIECE_TIMEOUT, replica.await_read_index()).await {
        Ok(confirmed) => confirmed.map(drop).map_err(BackupError::from),
        Err(_) => Err(io::Error::other("this node has not caught up with the leader").into()),
    };
    let (last, now_us) = (
        replica.applied_index(),
        replica.cluster_clock.moment().corrected_us,
    );
    // If there are new entries, send them even if no majority has confirmed that this node is up to date. They are
    // applied, and therefore committed. Only the answer "nothing new" needs that confirmation.
    let is_confirmed = confirmed.is_ok();
    if last <= after {
        confirmed?;
    }
    if last < after {
        return Err(BackupError::OtherHistory(last + 1));
    }
    let first_kept = || replica.log.log().purged().map_or(0, |(_, index)| index + 1);
    let read = async |first: u64, end: u64, max_bytes: usize| {
        let read = replica.log.read_awaiting_repair(first, end, max_bytes).await;
        if first < first_kept() {
            return Err(BackupError::Deleted(first));
        }
        let entries = read?.into_iter().map(|stored| Entry::decode_stored(stored.bytes));
        Ok(entries.collect::<Result<Vec<_>, _>>().map_err(io::Error::other)?)
    };
    let previous = match read(after, after + 1, 1).await {
        Err(BackupError::Deleted(_)) => checksum,
        entries => entries?.first().map(Entry::checksum),
    };
    if checksum.is_some() && previous != checksum {
        return Err(BackupError::OtherHistory(after));
    }
    let (mut entries, mut bytes, mut next) = (Vec::new(), 0, after + 1);
    while next <= last && bytes < FULL_PIECE_BYTES {
        let more = read(next, last + 1, PART_BYTES).await?;
        if more.first().is_none_or(|entry| entry.log_id.index != next) {
            return Err(BackupError::Deleted(next));
        }
        bytes += more.iter().map(|entry| entry.bytes().len()).sum::<usize>();
        next += more.len() as u64;
        entries.extend(more);
    }
    let encode = move || {
        let is_current = is_confirmed && next > last;
        let piece = Piece {
            cluster_id,
            time_us: if is_current {
                now_us
            } else {
                entries
                    .iter()
                    .rev()
                    .find_map(arrival_time_us)
                    .unwrap_or(0)
                    .min(now_us)
            },
            first_index: after + 1,
            previous,
            entries,
        };
        piece.encode()
    };
    Ok(runtime::blocking(encode).await?)
}
