//! Checks and repairs all files that a node reads at startup, except the log's segments.
//!
//! A damaged small file, such as the vote, is rewritten from memory. An index segment is rebuilt from the log. The
//! snapshot is restored from its spare copy, or fetched from another node if both copies are damaged.

use std::{io, path::PathBuf, sync::Arc, time::Duration};

use tokio::{sync::mpsc, time::timeout};
use wiber_folder::{atomic_file::is_disk_full, repair::RepairableFiles};
use wiber_state::mutant::{self, Mutant};
use wiber_storage::FileDamage;

use super::{Repairs, cut};
use crate::{index::is_lost_snapshot, platform::runtime, replica::Replica, rpc::local_node::LocalNode};

/// The small files are checked this often even if a pass of the scrubber takes hours.
const SMALL_FILES_PERIOD: Duration = Duration::from_mins(1);
/// The pause before a failed repair is tried again.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
const MEMORY_SOURCE_NAME: &str = "this node's memory";

/// A file or group of files that the scrubber checks in one step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ScrubTarget {
    /// The small files. They store the vote, the log's start, the commit position, the node's identity and the upper
    /// bound of its Lamport clock. The files in [`FileRepairer::kept`] are checked in the same step.
    Small,
    Cut,
    FullCheckpoint,
    /// A part of the locator that begins at the entry `first_index`.
    Locator {
        first_index: u64,
        part: usize,
    },
    /// The index segment that begins at this entry.
    IndexSegment(u64),
    /// The summary of the log's segment that begins at this entry.
    Summary(u64),
}

/// The parts of the node that are needed to check and repair its files.
pub(crate) struct FileRepairer {
    pub replica: Arc<Replica>,
    pub local: Arc<LocalNode>,
    pub kept: Arc<RepairableFiles>,
    pub repairs: Arc<Repairs>,
    /// Reports a fatal error: a repair has failed because the disk cannot be written.
    pub fatal: mpsc::Sender<String>,
}

impl FileRepairer {
    /// Runs forever. Reports the index files that were repaired during reads, retries failed repairs, and checks the
    /// small files regularly.
    pub(crate) async fn run(self: Arc<Self>) {
        let index = &self.replica.index;
        loop {
            let pause = if self.repairs.files.lock().is_empty() {
                SMALL_FILES_PERIOD
            } else {
                RETRY_PAUSE
            };
            let is_due = timeout(pause, index.await_damage()).await.is_err();
            self.report_index_repairs();
            if let Some(error) = index.take_failed_repair() {
                drop(
                    self.fatal
                        .send(format!("cannot repair a damaged file: {error}"))
                        .await,
                );
            }
            let mut parts =
                std::collections::BTreeSet::from_iter(index.is_cut_lost().then_some(ScrubTarget::Cut));
            if is_due {
                parts.extend(self.repairs.files.lock().keys().chain([&ScrubTarget::Small]));
            }
            for part in parts {
                self.scrub(part).await;
            }
        }
    }

    /// Lists the parts to check: the small files, the snapshot, the full checkpoint, each saved index segment, the locators
    /// and each log segment's summary.
    pub(super) fn parts(&self) -> Vec<ScrubTarget> {
        let summaries = self
            .replica
            .log
            .log()
            .segments()
            .into_iter()
            .map(|(base, _)| ScrubTarget::Summary(base));
        let state = self.replica.state.read();
        let unsaved: Vec<u64> = state
            .index
            .unsaved_segments()
            .map(|segment| segment.meta.first_index)
            .collect();
        let saved = state
            .index
            .segments()
            .map(|meta| meta.first_index)
            .filter(|first| !unsaved.contains(first));
        let locators = self.replica.index.locators.current();
        let locator_files = locators.intact.iter().filter(|locator| locator.path.is_some());
        let locator_parts = locator_files.flat_map(|locator| {
            let first_index = locator.coverage.first_index;
            (0..locator.part_count()).map(move |part| ScrubTarget::Locator { first_index, part })
        });
        [ScrubTarget::Small, ScrubTarget::Cut, ScrubTarget::FullCheckpoint]
            .into_iter()
            .chain(locator_parts)
            .chain(saved.map(ScrubTarget::IndexSegment))
            .chain(summaries)
            .collect()
    }

    /// Checks and repairs `part`. Returns the number of index bytes that were read.
    pub(super) async fn scrub(&self, part: ScrubTarget) -> u64 {
        if mutant::is_broken(Mutant::FilesNotScrubbed) {
            return 0;
        }
        let index = self.replica.index.clone();
        let scrubbed = match part {
            ScrubTarget::Small => self.scrub_small_files().await.map(|()| 0),
            ScrubTarget::Summary(base_index) => self.scrub_log_metadata(Some(base_index)).await.map(|()| 0),
            ScrubTarget::IndexSegment(first) => runtime::blocking(move || index.scrub_segment(first))
                .await
                .flatten(),
            ScrubTarget::FullCheckpoint => runtime::blocking(move || index.scrub_full_checkpoint())
                .await
                .flatten(),
            ScrubTarget::Locator { first_index, part } => {
                runtime::blocking(move || index.scrub_locator(first_index, part))
                    .await
                    .flatten()
            }
            ScrubTarget::Cut => match runtime::blocking(move || index.scrub_cut()).await.flatten() {
                Err(error) if is_lost_snapshot(&error) => {
                    let repaired = cut::repair(&self.replica, &self.repairs).await;
                    repaired.and_then(|is_repaired| if is_repaired { Ok(0) } else { Err(error) })
                }
                scrubbed => scrubbed,
            },
        };
        self.report_index_repairs();
        match scrubbed {
            Ok(bytes) => {
                self.repairs.files.lock().remove(&part);
                return bytes;
            }
            Err(error) if is_lost_snapshot(&error) => self.report_unrepaired(
                part,
                format!("{error}; waiting for a copy from another node. Without one, this node cannot start again: export the topics"),
            ),
            Err(error) if is_disk_full(&error) || wiber_storage::is_damage(&error) || error.kind() == io::ErrorKind::NotFound => {
                self.report_unrepaired(part, format!("a damaged file is not repaired yet: {error}"));
            }
            // Ignore the error if the log has failed, because the log reports that itself.
            Err(_) if self.replica.log.log().failed().is_some() => {}
            Err(error) => drop(self.fatal.send(format!("cannot repair a damaged file: {error}")).await),
        }
        0
    }

    fn report_unrepaired(&self, part: ScrubTarget, text: String) {
        let mut waiting = self.repairs.files.lock();
        if waiting.get(&part) != Some(&text) {
            tracing::error!(target: "storage", "{text}");
            waiting.insert(part, text);
        }
    }

    fn report_index_repairs(&self) {
        for (path, source) in self.replica.index.take_repairs() {
            self.repairs.report_repaired_file(&path, source);
        }
    }

    async fn scrub_small_files(&self) -> io::Result<()> {
        // Check the log's small files first, and stop on any error except a full disk. The data folder might have been
        // emptied or unmounted. Going on would then recreate only the identity file, and a node refuses to start with
        // an identity but no log.
        let in_log = match self.scrub_log_metadata(None).await {
            Err(error) if !is_disk_full(&error) => return Err(error),
            in_log => in_log,
        };
        let (local, kept) = (self.local.clone(), self.kept.clone());
        let scrub = move || {
            let own = [local.identity.repair_identity_file(), local.lamport.scrub()];
            own.into_iter()
                .filter_map(Result::transpose)
                .chain(kept.scrub())
                .collect::<Vec<_>>()
        };
        in_log.and(self.report(runtime::blocking(scrub).await?))
    }

    async fn scrub_log_metadata(&self, summary: Option<u64>) -> io::Result<()> {
        let found = self.replica.log.scrub_small_files(summary).await?;
        self.report(found.into_iter().map(|damage| match damage {
            FileDamage::Repaired(path) => Ok(path),
            FileDamage::NoSpace(path) => Err(io::Error::new(
                io::ErrorKind::StorageFull,
                format!("the disk has no space to write {} again", path.display()),
            )),
        }))
    }

    /// Reports each repaired file. Returns an error if any repair has failed.
    fn report(&self, damaged: impl IntoIterator<Item = io::Result<PathBuf>>) -> io::Result<()> {
        let mut outcome = Ok(());
        for rewritten in damaged {
            match rewritten {
                Ok(path) => self.repairs.report_repaired_file(&path, MEMORY_SOURCE_NAME),
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }
}
