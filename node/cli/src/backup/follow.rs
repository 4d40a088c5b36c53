//! `wiber backup --follow`: one thread stores the new log entries every two seconds, and another one takes bases and
//! deletes old files (`bases.rs`). Everything that a restart needs is in the place.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, bail};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use wiber_folder::backup::FULL_PIECE_BYTES;
use wiber_protocol::{config::NodeSpec, entry::Entry, ids::ClusterId, status::BackupEvent};

use super::{
    PAUSE,
    catalog::{Catalog, Listed, Moment},
    claim::{Claim, Emptied, Mixing},
    nodes::{self, Fetched},
    read,
    store::{Lasting, Store},
};
use crate::{
    end::End,
    output::{print, warn},
    runtime,
};

const ROUND: Duration = Duration::from_secs(2);
/// After a signal, the last entries may take this long.
const LAST_ROUND: Duration = Duration::from_secs(5);

/// What the threads of one claim share.
pub(super) struct Follower<'a> {
    pub store: &'a Store,
    pub nodes: &'a [NodeSpec],
    pub runtime: &'a Handle,
    pub cluster_id: ClusterId,
    pub keep: Duration,
    pub progress: Mutex<Progress>,
    pub has_ended: AtomicBool,
    reporting: Mutex<()>,
}

pub(super) struct Progress {
    pub catalog: Catalog,
    /// The last entry that is stored, or will be in the base that is being taken, and its checksum. `None` until a base has begun.
    pub position: Option<(Moment, Option<u32>)>,
    /// The entry from which the pieces have no gap. A base that ends with it or later makes them restorable.
    pub unbroken_from: u64,
}

impl Progress {
    pub(super) fn is_restorable(&self) -> bool {
        let newest = self.catalog.bases.keys().next_back();
        self.position.is_some() && newest.is_some_and(|base| base.index >= self.unbroken_from)
    }
}

/// Says each trouble once, and its end.
#[derive(Default)]
pub(super) struct Troubles(Option<String>);

impl Troubles {
    pub(super) fn note(&mut self, result: &anyhow::Result<()>, recovered: &str) {
        // The names of files differ from one attempt to the next.
        let cause = result.as_ref().err().map(|error| error.root_cause().to_string());
        match result {
            Err(error) if cause != self.0 => warn(&format!("{error:#}; trying again")),
            Ok(()) if self.0.is_some() => warn(recovered),
            _ => {}
        }
        self.0 = cause;
    }
}

pub(super) fn run(nodes: Vec<NodeSpec>, store: Store, keep: Duration) -> anyhow::Result<()> {
    let (runtime, stops) = (runtime::shared()?, Arc::new(AtomicBool::new(false)));
    let mut end = runtime
        .block_on(async { End::new() })
        .context("cannot wait for signals")?;
    let (handle, stopping, (done, mut result)) = (
        runtime.handle().clone(),
        stops.clone(),
        tokio::sync::oneshot::channel(),
    );
    thread::spawn(move || drop(done.send(follow(&nodes, &store, keep, &handle, &stopping))));
    let ended = runtime.block_on(async {
        if let Some(ended) = end.unless(&mut result).await {
            return Some(ended);
        }
        stops.store(true, Relaxed);
        // Every file is written whole or not at all, so the process can end at any moment.
        end.unless(tokio::time::timeout(LAST_ROUND, result)).await?.ok()
    });
    // The threads may still use the runtime.
    std::mem::forget(runtime);
    ended.map_or(Ok(()), |ended| ended?)
}

fn follow(
    nodes: &[NodeSpec],
    store: &Store,
    keep: Duration,
    runtime: &Handle,
    stops: &AtomicBool,
) -> anyhow::Result<()> {
    let (mut troubles, mut has_begun) = (Troubles::default(), false);
    while !stops.load(Relaxed) {
        let begun = runtime.block_on(nodes::cluster_id(nodes)).and_then(|cluster_id| {
            let (claim, catalog) = Claim::take(store, cluster_id)?;
            Ok((claim, resume(store, catalog)))
        });
        let (claim, progress) = match begun {
            Ok(begun) => begun,
            Err(error) if error.is::<Mixing>() || (error.is::<Lasting>() && !has_begun) => return Err(error),
            Err(error) => {
                troubles.note(&Err(error), "");
                thread::sleep(ROUND / 2);
                continue;
            }
        };
        let follower = Follower {
            store,
            nodes,
            runtime,
            cluster_id: progress.catalog.cluster_id,
            keep,
            progress: Mutex::new(progress),
            has_ended: AtomicBool::new(false),
            reporting: Mutex::new(()),
        };
        print(&format!(
            "backing up cluster {} to {store}\n",
            follower.cluster_id
        ))?;
        let ended = thread::scope(|scope| {
            let bases = scope.spawn(|| follower.keep_bases(has_begun));
            scope.spawn(|| follower.keep_reporting());
            let ended = follower.store_pieces(claim, || stops.load(Relaxed) || bases.is_finished());
            follower.has_ended.store(true, Relaxed);
            ended.and(bases.join().expect("taking bases does not panic"))
        });
        match ended {
            Err(error) if error.is::<Emptied>() => warn(&format!("{store} has changed; looking at it again")),
            ended => return ended,
        }
        has_begun = true;
    }
    Ok(())
}

/// Finds the entry behind which the backup goes on. If its file is bad, the backup begins with a new base.
fn resume(store: &Store, catalog: Catalog) -> Progress {
    let (id, range) = (catalog.cluster_id, catalog.ranges().pop());
    let position = range.and_then(|range| {
        let last = range.last;
        let checksum = if let Some(piece) = catalog.pieces.iter().rfind(|piece| piece.end.index == last.index)
        {
            read::read_piece(store, id, *piece).map(|piece| piece.entries.last().map(Entry::checksum))
        } else {
            let base = catalog.bases.keys().next_back()?;
            read::parts_of(store, id, *base).map(|parts| parts.last_checksum)
        };
        let checksum = checksum.inspect_err(|error| warn(&format!("{error:#}; taking a new base")));
        Some((last, checksum.ok()?))
    });
    Progress {
        unbroken_from: range.map_or(0, |range| range.first.index),
        position,
        catalog,
    }
}

impl Follower<'_> {
    /// Sleeps, but not beyond the end of the claim. Returns false after that.
    pub(super) fn pause(&self, time: Duration) -> bool {
        let until = Instant::now() + time;
        while !self.has_ended.load(Relaxed) && Instant::now() < until {
            thread::sleep(PAUSE / 5);
        }
        !self.has_ended.load(Relaxed)
    }

    fn store_pieces(&self, mut claim: Claim, stops: impl Fn() -> bool) -> anyhow::Result<()> {
        let (mut troubles, mut node) = (Troubles::default(), 0);
        loop {
            let (began, is_last) = (Instant::now(), stops());
            let round = claim.check(self.store).and_then(|()| {
                let stored = self.store_piece(&mut node);
                let newest = {
                    let progress = self.progress.lock();
                    let position = progress.position.filter(|_| progress.is_restorable());
                    position.map(|(moment, _)| moment).or(progress.catalog.newest)
                };
                self.progress.lock().catalog.newest = newest;
                claim.beat(self.store, newest).and(stored)
            });
            let has_more = match round {
                Err(error) if error.is::<Mixing>() || error.is::<Emptied>() => return Err(error),
                Err(error) if is_last => return Err(error),
                Ok(false) if is_last => return claim.release(self.store),
                round => {
                    let has_more = round.as_ref().ok().copied();
                    troubles.note(&round.map(drop), "the backup goes on");
                    has_more
                }
            };
            let until = began + if has_more.is_some() { ROUND } else { ROUND / 2 };
            while has_more != Some(true) && Instant::now() < until && !stops() {
                thread::sleep(PAUSE / 5);
            }
        }
    }

    /// Stores the next entries from the node with this number, or else from the next one that has them. Returns whether there
    /// may be more.
    fn store_piece(&self, node: &mut usize) -> anyhow::Result<bool> {
        let Some((at, checksum)) = self.progress.lock().position else {
            return Ok(false);
        };
        let fetch = nodes::piece(self.nodes, node, self.cluster_id, (at.index, checksum));
        let (piece, bytes) = match self.runtime.block_on(fetch)? {
            Fetched::Piece(piece, bytes) => (piece, bytes),
            Fetched::Deleted => {
                warn(&format!(
                    "the cluster has deleted log entry {} before it was stored, so the moments until a new base cannot be restored",
                    at.index + 1
                ));
                self.progress.lock().position = None;
                return Ok(false);
            }
            Fetched::Foreign(reason) => {
                bail!(Mixing(format!("{reason}; use another place than {}", self.store)))
            }
        };
        let last = piece.entries.last();
        let end = Moment {
            index: last.map_or(at.index, |entry| entry.log_id.index),
            time_us: piece.time_us.max(at.time_us),
        };
        let listed = last.map(|_| Listed {
            first: piece.first_index,
            end,
            bytes: bytes.len() as u64,
        });
        if let Some(listed) = listed {
            self.store
                .put(&Catalog::piece_key(self.cluster_id, listed), &bytes)?;
        }
        let mut progress = self.progress.lock();
        progress.catalog.pieces.extend(listed);
        progress.position = Some((end, last.map_or(piece.previous, |entry| Some(entry.checksum()))));
        Ok(bytes.len() >= FULL_PIECE_BYTES)
    }

    /// Tells the nodes how far the backup is, so that they keep the later entries for it.
    pub(super) fn report(&self) {
        // An older report must not arrive last.
        let _turn = self.reporting.lock();
        let event = {
            let progress = self.progress.lock();
            let ranges = || progress.catalog.ranges().pop();
            let position = progress.position.map(|(moment, _)| moment);
            let newest = position
                .filter(|_| progress.is_restorable())
                .or_else(|| Some(ranges()?.last));
            BackupEvent::Follows {
                index: position.map(|moment| moment.index),
                time_us: newest.map(|moment| moment.time_us),
            }
        };
        // A node that does not answer now gets the next report.
        drop(
            self.runtime
                .block_on(nodes::tell(self.nodes, self.cluster_id, event)),
        );
    }

    /// Reports until the claim ends, also while the place fails.
    fn keep_reporting(&self) {
        self.report();
        while self.pause(ROUND / 2) {
            self.report();
        }
    }
}
