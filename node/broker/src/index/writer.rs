//! The task that writes the index files, so that applying log entries does not wait for the disk.

use std::{
    io,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use parking_lot::RwLock;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;
use wiber_folder::atomic_file::is_disk_full;
use wiber_protocol::ids::LogId;
use wiber_state::{IndexFileJob, State};

use super::{Index, is_lost_snapshot};
use crate::platform::runtime;

/// The pause between two attempts to write an index file while the disk is full.
const DISK_FULL_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Writes the index files, one [`IndexFileJob`] at a time.
pub(crate) struct IndexWriter {
    pub state: Arc<RwLock<State>>,
    pub index: Arc<Index>,
    /// Notified when the state has queued a new write for the index writer.
    pub work: Arc<Notify>,
    /// Notified when a job is done or the disk is full. The node then checks whether it can resume applying log
    /// entries.
    pub done: Arc<Notify>,
    /// The log index of the newest flushed entry.
    pub flushed: watch::Receiver<Option<u64>>,
    /// The last log entry that the snapshot on disk covers. It is safe to delete the log up to this entry.
    pub cut: watch::Sender<Option<LogId>>,
}

impl IndexWriter {
    /// Runs until `stop` is cancelled. Returns an error if a file cannot be written for any reason other than a full
    /// disk.
    pub(crate) async fn run(mut self, stop: CancellationToken) -> io::Result<()> {
        let reserving = maintain_reservation(self.index.clone());
        tokio::pin!(reserving);
        loop {
            tokio::select! {
                biased;
                () = stop.cancelled() => return Ok(()),
                result = &mut reserving => return result,
                result = self.do_next_job() => result?,
            }
        }
    }

    /// Runs the first job in the queue, or waits for a job if the queue is empty. On a full disk, the job stays in the
    /// queue.
    async fn do_next_job(&mut self) -> io::Result<()> {
        let job = self.state.read().index.jobs().1.cloned();
        let Some(job) = job else {
            self.resume_writes();
            self.work.notified().await;
            return Ok(());
        };
        if let Some(last) = job.needed_entry() {
            let reached = self
                .flushed
                .wait_for(|flushed| flushed.is_some_and(|at| at >= last));
            if reached.await.is_err() {
                // Wait forever: the log writer has stopped, so the entries that this job needs will never be on disk.
                return std::future::pending().await;
            }
        }
        let mut written = self.write(job.clone()).await;
        if matches!(job, IndexFileJob::Cut { .. }) && written.as_ref().is_err_and(is_disk_full) {
            let _loan = self.index.borrow_from_reserve(None).await;
            written = self.write(job.clone()).await;
        }
        match written {
            Ok(()) => self.finish_job(&job),
            Err(error) if is_disk_full(&error) => {
                if !self.index.is_disk_full.swap(true, Relaxed) {
                    tracing::warn!(target: "storage", "disk full: index writes paused, unsaved segments stay in memory until disk space is free: {error}");
                    self.done.notify_waiters();
                }
                // Pause before the retry. End the pause early if the next job is now to cut the log, because that frees
                // disk space.
                let has_new_cut = async {
                    while matches!(job, IndexFileJob::Cut { .. })
                        || !matches!(self.state.read().index.jobs().1, Some(IndexFileJob::Cut { .. }))
                    {
                        self.work.notified().await;
                    }
                };
                drop(tokio::time::timeout(DISK_FULL_RETRY_INTERVAL, has_new_cut).await);
            }
            // Retry later: the damaged snapshot or log entry must first be copied from another node. Log nothing here,
            // because the repair already reports the wait.
            Err(error) if is_lost_snapshot(&error) || wiber_storage::is_damage(&error) => {
                tokio::time::sleep(DISK_FULL_RETRY_INTERVAL).await;
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn finish_job(&self, job: &IndexFileJob) {
        if let IndexFileJob::Cut { at, .. } = job {
            self.cut.send_replace(Some(*at));
        }
        self.state.write().index.job_done(job);
        // Only a saved segment proves that the disk has free space again. A `Cut` proves nothing, because it writes
        // into reserved space.
        if matches!(job, IndexFileJob::Save(_)) {
            self.resume_writes();
        }
        self.done.notify_waiters();
    }

    fn resume_writes(&self) {
        if self.index.is_disk_full.swap(false, Relaxed) {
            tracing::info!(target: "storage", "disk no longer full: index writes resumed");
        }
    }

    async fn write(&self, job: IndexFileJob) -> io::Result<()> {
        let index = self.index.clone();
        let write = move || match &job {
            // Do not save a segment on a full disk. The log needs the space that cleaning frees, to refill its reserve,
            // and the segment would use that space up.
            IndexFileJob::Save(segment) if !index.log().has_disk_space() => {
                index.record_checkpoint_size(segment);
                Err(io::ErrorKind::StorageFull.into())
            }
            IndexFileJob::Save(segment) => index.save(segment),
            IndexFileJob::Cut {
                at,
                cut_entry,
                unsaved,
            } => index.cut_at(*at, *cut_entry, unsaved),
        };
        runtime::blocking(write).await?
    }
}

/// Reserves disk space whenever [`Index::request_snapshot_space`] asks for more. Runs until an error occurs.
async fn maintain_reservation(index: Arc<Index>) -> io::Result<()> {
    let mut expected_bytes = index.expected_bytes.subscribe();
    expected_bytes.mark_changed();
    while expected_bytes.changed().await.is_ok() {
        // Do not try to reserve more while the disk is full. The log needs any freed space first, to refill its own
        // reserve. Also, a failed attempt would briefly release the space already reserved here.
        while !index.log().has_disk_space() {
            tokio::time::sleep(DISK_FULL_RETRY_INTERVAL).await;
        }
        let reserving = index.clone();
        match runtime::blocking(move || reserving.reserve_expected()).await? {
            Err(error) if is_disk_full(&error) => {
                tokio::time::sleep(DISK_FULL_RETRY_INTERVAL).await;
                expected_bytes.mark_changed();
            }
            reserved => reserved?,
        }
    }
    Ok(())
}
