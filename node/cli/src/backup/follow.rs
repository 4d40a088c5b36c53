//! `wiber backup --follow`: a continuous backup. One thread stores the new log entries every two seconds. Other threads
//! take *bases*, merge pieces and delete old files (`upkeep.rs`), check the stored files (`watch.rs`, `scrubber.rs`),
//! and report to the nodes. Everything that this command needs after a restart is kept with the backup.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, anyhow, bail};
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use wiber_folder::backup::{FULL_PIECE_BYTES, Piece};
use wiber_protocol::{entry::Entry, ids::ClusterId, status::BackupEvent};
use wiber_state::Change;

use super::{
    PAUSE,
    catalog::{Catalog, ListedPiece, Moment},
    claim::{self, Changed, OccupiedByOtherCluster, WouldMixBackups, WriterClaim},
    nodes::{self, Fetched},
    progress::Progress,
    roster::Roster,
    s3::WRITE_PAUSE,
    scrub::Scrub,
    store::Store,
    troubles::{PermanentError, RecurringErrorReporter},
};
use crate::{
    end::ShutdownSignals,
    output::{print, warn},
    runtime,
};

const ROUND_INTERVAL: Duration = Duration::from_secs(2);
/// How long storing the last entries may take after a signal.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// If the only new log entries are ticks, they are backed up at most once per this period. Ticks are entries that only
/// advance the cluster's clock. An idle cluster with timers writes up to one a second. They are not urgent, because a
/// restored cluster fires the same timers without them.
const TICKS_PERIOD: Duration = Duration::from_mins(10);
const MAX_REQUEST_ATTEMPTS: u32 = 8;

/// The state that the backup's threads share while this process has the exclusive right to write to the backup store.
pub(super) struct Follower<'a> {
    pub store: &'a Store,
    pub roster: &'a Roster,
    pub runtime: &'a Handle,
    pub cluster_id: ClusterId,
    pub keep: Duration,
    pub progress: Mutex<Progress>,
    pub scrub: Mutex<Scrub>,
    pub has_ended: AtomicBool,
    reporting: Mutex<()>,
}

pub(super) fn run(roster: Roster, store: Store, keep: Duration) -> anyhow::Result<()> {
    let (runtime, stops) = (runtime::shared_runtime()?, Arc::new(AtomicBool::new(false)));
    let mut end = runtime
        .block_on(async { ShutdownSignals::new() })
        .context("cannot wait for signals")?;
    let (handle, stopping, (done, mut result)) = (
        runtime.handle().clone(),
        stops.clone(),
        tokio::sync::oneshot::channel(),
    );
    let roster = Arc::new(roster);
    let (shared, mut denial) = (roster.clone(), None);
    thread::spawn(move || drop(done.send(follow(&shared, &store, keep, &handle, &stopping))));
    let ended = runtime.block_on(async {
        tokio::select! {
            ended = end.run_until_signal(&mut result) => if ended.is_some() {
                return ended;
            },
            error = Box::pin(roster.follow()) => denial = Some(error),
        }
        stops.store(true, Relaxed);
        // Wait only a limited time for the last entries to be stored. Exiting in the middle of a write is safe, because
        // every file is written whole or not at all.
        end.run_until_signal(tokio::time::timeout(SHUTDOWN_TIMEOUT, result))
            .await?
            .ok()
    });
    // Leak the runtime instead of dropping it, because the threads may still use it.
    std::mem::forget(runtime);
    if let Some(error) = denial {
        return Err(error);
    }
    if ended.is_none() {
        warn("ending without waiting any longer; the newest changes may not be stored");
    }
    ended.map_or(Ok(()), |ended| ended?)
}

fn follow(
    roster: &Roster,
    store: &Store,
    keep: Duration,
    runtime: &Handle,
    stops: &AtomicBool,
) -> anyhow::Result<()> {
    let (mut troubles, mut has_begun, mut lost) = (RecurringErrorReporter::default(), false, None);
    while !stops.load(Relaxed) {
        let begun = runtime
            .block_on(nodes::cluster_id(&roster.nodes()))
            .and_then(|cluster_id| {
                let (claim, catalog) = WriterClaim::take(store, cluster_id)?;
                roster.set_cluster(cluster_id);
                Ok((claim, Progress::resume(store, catalog, lost.take())))
            });
        let (claim, progress) = match begun {
            Ok(begun) => begun,
            Err(error) if error.is::<WouldMixBackups>() => return Err(error),
            Err(error)
                if !has_begun && (error.is::<PermanentError>() || error.is::<OccupiedByOtherCluster>()) =>
            {
                return Err(error);
            }
            Err(error) => {
                let pause = if error.is::<OccupiedByOtherCluster>() {
                    claim::beat_period(store)
                } else {
                    ROUND_INTERVAL / 2
                };
                troubles.report_result(&Err(error), "");
                let since = Instant::now();
                while since.elapsed() < pause && !stops.load(Relaxed) {
                    thread::sleep(PAUSE / 5);
                }
                continue;
            }
        };
        let follower = Follower {
            store,
            roster,
            runtime,
            cluster_id: progress.catalog.cluster_id,
            keep,
            progress: Mutex::new(progress),
            scrub: Mutex::default(),
            has_ended: AtomicBool::new(false),
            reporting: Mutex::new(()),
        };
        print(&format!(
            "backing up cluster {} to {store}\n",
            follower.cluster_id
        ))?;
        let Err(error) = follower.run_threads(claim, has_begun, stops) else {
            break;
        };
        let changed = error.downcast::<Changed>()?;
        warn(&changed.to_string());
        (has_begun, troubles) = (true, RecurringErrorReporter::default());
        if let Changed::Lost { key, .. } = changed {
            lost = Some(key);
        }
        // Pause before trying again to become the backup store's only writer. The attempt rewrites the store's head
        // file, and some servers refuse frequent writes to the same file.
        thread::sleep(ROUND_INTERVAL / 2);
    }
    Ok(())
}

/// Returns whether the entry only advances the replicated clock.
fn is_tick(entry: &Entry) -> bool {
    matches!(Change::decode(entry), Ok(Change::Records(batch)) if batch.records.is_empty())
}

impl Follower<'_> {
    /// Runs the backup's threads until one of them ends. `claim` is this process's exclusive right to write to the
    /// backup store.
    fn run_threads(&self, mut claim: WriterClaim, has_begun: bool, stops: &AtomicBool) -> anyhow::Result<()> {
        let end = |result: anyhow::Result<()>| {
            self.has_ended.store(true, Relaxed);
            result
        };
        thread::scope(|scope| {
            let bases = scope.spawn(|| end(self.keep_up(has_begun)));
            let watch = scope.spawn(move || end(self.watch(&mut claim)).map(|()| claim));
            scope.spawn(|| self.keep_reporting());
            scope.spawn(|| self.keep_scrubbing());
            let stored = end(self.store_pieces(|| stops.load(Relaxed)));
            let claim = watch.join().expect("watching does not panic")?;
            let extent = self.progress.lock().catalog.extent;
            let released = claim.release(self.store, extent);
            stored
                .and(bases.join().expect("taking bases does not panic"))
                .and(released)
        })
    }

    /// Sleeps for `time`. Wakes early and returns false if this process stops being the backup store's writer.
    pub(super) fn pause(&self, time: Duration) -> bool {
        let until = Instant::now() + time;
        while !self.has_ended.load(Relaxed) && Instant::now() < until {
            thread::sleep(PAUSE / 5);
        }
        !self.has_ended.load(Relaxed)
    }

    fn store_pieces(&self, stops: impl Fn() -> bool) -> anyhow::Result<()> {
        let (mut troubles, mut node, mut ticks_due) = (RecurringErrorReporter::default(), 0, Instant::now());
        while !self.has_ended.load(Relaxed) {
            let (began, is_last) = (Instant::now(), stops());
            let with_ticks = is_last || began >= ticks_due || !self.store.is_metered();
            if with_ticks {
                ticks_due = began + TICKS_PERIOD;
            }
            let round = self.store_piece(&mut node, with_ticks);
            let until = match round {
                Err(error) if is_last || error.is::<WouldMixBackups>() || error.is::<Changed>() => {
                    return Err(error);
                }
                Err(_) => Instant::now() + ROUND_INTERVAL / 2,
                Ok(false) if is_last => break,
                Ok(false) => began + ROUND_INTERVAL,
                Ok(true) => began,
            };
            troubles.report_result(&round.map(drop), "the backup goes on");
            while Instant::now() < until && !stops() && self.pause(PAUSE / 5) {}
        }
        Ok(())
    }

    /// Fetches and stores the next entries. Asks the node at index `node` first, and then the others. Returns true if
    /// more entries could be waiting.
    fn store_piece(&self, node: &mut usize, with_ticks: bool) -> anyhow::Result<bool> {
        let Some((at, checksum)) = self.progress.lock().position else {
            return Ok(false);
        };
        let Some((piece, bytes)) = self.fetch(node, at.index, checksum)? else {
            warn(&format!(
                "the cluster has deleted log entry {} before it was stored, so the moments until a new base cannot be restored",
                at.index + 1
            ));
            self.progress.lock().position = None;
            return Ok(false);
        };
        let is_full = bytes.len() >= FULL_PIECE_BYTES;
        let may_wait = !with_ticks && !is_full && self.progress.lock().has_reached_base();
        let last = piece
            .entries
            .last()
            .filter(|_| !(may_wait && piece.entries.iter().all(is_tick)));
        let end = Moment {
            index: last.map_or(at.index, |entry| entry.log_id.index),
            time_us: piece.time_us.max(at.time_us),
        };
        let listed = last.map(|_| ListedPiece {
            first: piece.first_index,
            end,
            bytes: bytes.len() as u64,
        });
        if let Some(listed) = listed {
            self.store
                .put(&Catalog::piece_key(self.cluster_id, listed), &bytes)
                .inspect_err(|_| self.progress.lock().record_failed_piece(listed))?;
        }
        let mut progress = self.progress.lock();
        progress.catalog.pieces.extend(listed);
        progress.position = Some((end, last.map_or(piece.previous, |entry| Some(entry.checksum()))));
        progress.update_extent();
        Ok(is_full)
    }

    /// Fetches the entries that follow the entry `after`, which has the `checksum`. Returns the piece and its encoding,
    /// or `None` if the cluster has deleted the next entry.
    pub(super) fn fetch(
        &self,
        node: &mut usize,
        after: u64,
        checksum: Option<u32>,
    ) -> anyhow::Result<Option<(Piece, Bytes)>> {
        let nodes = self.roster.nodes();
        let fetch = nodes::fetch_piece(&nodes, node, self.cluster_id, (after, checksum));
        match self.runtime.block_on(fetch)? {
            Fetched::Piece(piece, bytes) => Ok(Some((piece, bytes))),
            Fetched::Deleted => Ok(None),
            Fetched::OtherCluster => bail!(Changed::Cluster),
            Fetched::Foreign(reason) => bail!(WouldMixBackups(format!(
                "{reason}; use another place than {}",
                self.store
            ))),
        }
    }

    /// Retries a single request to the store, because restarting a whole base is expensive.
    ///
    /// A [`PermanentError`] is not retried, and is returned as an ordinary error. It might concern only one file, so it
    /// must not stop the continuous backup.
    pub(super) fn retry_request<T>(&self, request: impl Fn() -> anyhow::Result<T>) -> anyhow::Result<T> {
        let mut attempt = 1;
        loop {
            match request() {
                Err(error) if error.is::<PermanentError>() => {
                    return Err(anyhow!("{}", error.root_cause()).context(error.to_string()));
                }
                Err(_) if attempt < MAX_REQUEST_ATTEMPTS && self.pause(WRITE_PAUSE) => attempt += 1,
                result => return result,
            }
        }
    }

    /// Reports the backup's position to the nodes, so that they keep the log entries after it.
    pub(super) fn report(&self) {
        // Send one report at a time, so that an older report cannot arrive after a newer one.
        let _turn = self.reporting.lock();
        let event = {
            let progress = self.progress.lock();
            BackupEvent::Follows {
                index: progress.position.map(|(moment, _)| moment.index),
                time_us: progress.restorable_time_us(),
            }
        };
        // Ignore failures: a node that does not answer now gets the next report.
        drop(
            self.runtime
                .block_on(nodes::report_to_all(&self.roster.nodes(), self.cluster_id, event)),
        );
    }

    /// Keeps reporting to the nodes, even while requests to the backup store fail. Stops when this process is no longer
    /// the store's writer.
    fn keep_reporting(&self) {
        self.report();
        while self.pause(ROUND_INTERVAL / 2) {
            self.report();
        }
    }
}
