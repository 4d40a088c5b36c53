//! Takes the bases (full backups) of a continuous backup, and deletes old files in between.

use std::{
    collections::BTreeMap,
    sync::atomic::Ordering::Relaxed,
    time::{Duration, Instant},
};

use anyhow::{Context as _, anyhow, bail, ensure};
use bytes::Bytes;
use parking_lot::Mutex;
use wiber_folder::backup::Reader;

use super::{
    PAUSE,
    catalog::{Catalog, Moment, Parts},
    claim::{self, Changed, WouldMixBackups},
    follow::Follower,
    nodes,
    prune::Pruner,
    read::Concatenated,
    s3::WRITE_PAUSE,
    time_text,
    troubles::{PermanentError, RecurringErrorReporter},
};
use crate::output::{print, warn};

const PART_BYTES: usize = 16 << 20;
/// The pause between failed attempts to take a base (a full backup) doubles up to this limit. The pause matters because
/// each attempt makes a node read its whole log.
const LONGEST_PAUSE: Duration = Duration::from_mins(1);
/// Replaces `LONGEST_PAUSE` while a full backup is urgently needed, because new log entries cannot be restored without
/// one.
const LONGEST_URGENT_PAUSE: Duration = Duration::from_secs(8);
/// How long a new full backup waits for the backed-up log to reach the full backup's last entry.
const PIECES_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_REQUEST_ATTEMPTS: u32 = 8;

impl Follower<'_> {
    /// Takes full backups and deletes old files, for as long as this process is the store's writer.
    ///
    /// A `PermanentError` ends the backup only during startup (`has_begun` is false). After that, it leads to a retry.
    /// `WouldMixBackups` and `Changed` are always returned.
    pub(super) fn keep_bases(&self, mut has_begun: bool) -> anyhow::Result<()> {
        let (mut troubles, mut pause, mut pruner) = (RecurringErrorReporter::default(), PAUSE, Pruner::new());
        loop {
            // Delete old files first, because the store may be full.
            pruner.due.extend(self.progress.lock().take_outdated(self.keep));
            pruner.delete_due_files(self.store);
            let (needs_base, mut files) = (self.progress.lock().needs_base(self.keep), BTreeMap::new());
            let result = if needs_base {
                self.take_base(&mut files).inspect(|()| self.check_oldest_base())
            } else {
                Ok(())
            };
            pruner.due.extend(files.into_keys().rev());
            match &result {
                _ if self.has_ended.load(Relaxed) => return Ok(()),
                Err(error)
                    if error.is::<WouldMixBackups>()
                        || error.is::<Changed>()
                        || (error.is::<PermanentError>() && !has_begun) =>
                {
                    return result;
                }
                Err(_) if self.progress.lock().restorable_position().is_none() => {
                    pause = LONGEST_URGENT_PAUSE.min(2 * pause);
                }
                Err(_) => pause = LONGEST_PAUSE.min(2 * pause),
                Ok(()) => (pause, has_begun) = (PAUSE, true),
            }
            troubles.report_result(&result, "bases are taken again");
            if !self.pause(pause) {
                return Ok(());
            }
        }
    }

    /// Takes a base (a full backup). After a failure, `files` lists every key that this attempt could have written, so
    /// that the caller can delete those files.
    fn take_base(&self, files: &mut BTreeMap<String, u64>) -> anyhow::Result<()> {
        let mut download = self
            .runtime
            .block_on(nodes::Download::begin(&self.roster.nodes()))?;
        let unstored = Mutex::new(Vec::new());
        let next = || {
            ensure!(!self.has_ended.load(Relaxed), "the backup ends");
            let part = self.runtime.block_on(download.next_chunk())?;
            unstored
                .lock()
                .extend_from_slice(part.as_deref().unwrap_or_default());
            Ok(part)
        };
        let mut reader = Reader::new(Concatenated(next, Bytes::new())).context("cannot take a base")?;
        let base = Moment {
            index: reader.header.last_index,
            time_us: reader.header.made_at_us,
        };
        let mut parts = Parts {
            follows_gap: self.begin_base(base, reader.header.cluster_id == self.cluster_id)?,
            ..Parts::default()
        };
        self.report();
        let mut bytes = 0;
        let mut put = |part, content: &Bytes| {
            let key = Catalog::base_key(self.cluster_id, base, part);
            files.insert(key.clone(), content.len() as u64);
            self.retry_request(|| self.store.put(&key, content))
        };
        loop {
            let entry = reader.next_entry().context("cannot take a base")?;
            if unstored.lock().len() >= PART_BYTES || entry.is_none() {
                let all = Bytes::from(std::mem::take(&mut *unstored.lock()));
                for part in all.chunks(2 * PART_BYTES) {
                    parts.checksums.push(crc32c::crc32c(part));
                    put(Some(parts.checksums.len()), &all.slice_ref(part))?;
                }
                bytes += all.len() as u64;
            }
            let Some(entry) = entry else { break };
            parts.last_checksum = Some(entry.checksum());
        }
        parts.follows_gap = parts.follows_gap || !self.await_pieces();
        // Check that no other backup process has taken over the store, because it would delete the files of this
        // unfinished backup. If the check fails for another reason, such as an unreadable head file, go on: `watch`
        // reports that error.
        if let Err(error) = claim::check(self.store)
            && (error.is::<WouldMixBackups>() || error.is::<Changed>())
        {
            return Err(error);
        }
        parts.bytes = Some(bytes);
        put(None, &serde_json::to_vec(&parts)?.into())?;
        // Verify this base, because older bases will be deleted once it exists.
        self.check_base(files)?;
        {
            let progress = &mut *self.progress.lock();
            progress.catalog.bases.insert(base, std::mem::take(files));
            progress
                .catalog
                .leftovers
                .extend(progress.mending.take().unwrap_or_default());
            progress.update_extent();
        }
        let time = time_text(base.time_us);
        print(&format!(
            "stored a base of {time}, up to log entry {} ({bytes} bytes)\n",
            base.index
        ))
        .map(drop)
    }

    /// Registers a new full backup, `base`. If log entries are not being backed up yet, they will be from this point
    /// on. Returns whether the backed-up log has a gap before `base`.
    fn begin_base(&self, base: Moment, is_own: bool) -> anyhow::Result<bool> {
        let mut progress = self.progress.lock();
        ensure!(is_own, Changed::Cluster);
        progress.base_index = base.index;
        if progress.position.is_none() {
            if let Some(end) = progress.catalog.end().filter(|end| end.index > base.index) {
                bail!(WouldMixBackups(format!(
                    "the cluster's log ends before the backup's entry {}; use another place than {}",
                    end.index, self.store
                )));
            }
            (progress.position, progress.unbroken_from) = (Some((base, None)), base.index);
        }
        Ok(progress.restorable_position().is_none() || progress.mending.is_some())
    }

    /// Waits until the backed-up log reaches the last entry of the new full backup. Returns false on a timeout.
    ///
    /// This prevents a gap in the log. After a crash, the backup resumes after the newest full backup, so it would
    /// never fetch earlier entries that are still missing.
    fn await_pieces(&self) -> bool {
        let (began, has_reached) = (Instant::now(), || self.progress.lock().has_reached_base());
        while !has_reached() && began.elapsed() < PIECES_TIMEOUT && self.pause(PAUSE / 5) {}
        has_reached()
    }

    /// Fails unless the store lists all of `files`.
    fn check_base(&self, files: &BTreeMap<String, u64>) -> anyhow::Result<()> {
        let mut keys: Vec<_> = files.keys().map(String::as_str).collect();
        while !keys.is_empty() {
            let sizes = self.retry_request(|| self.store.sizes(&keys))?;
            for (key, size) in keys.drain(..sizes.len()).zip(sizes) {
                size.context("something else has deleted this file, such as an expiry rule")
                    .with_context(|| format!("{}/{key}", self.store))?;
            }
        }
        Ok(())
    }

    /// Warns if a file of the oldest kept full backup is missing. The loss cannot be repaired, but the user should know
    /// if an expiry rule of the store deletes files earlier than `--keep` says.
    fn check_oldest_base(&self) {
        let oldest = {
            let bases = &self.progress.lock().catalog.bases;
            bases.values().next().filter(|_| bases.len() > 1).cloned()
        };
        if let Err(error) = self.check_base(&oldest.unwrap_or_default()) {
            warn(&format!(
                "the oldest kept moments may be lost: {error:#}; run `wiber backup --verify`"
            ));
        }
    }

    /// Retries a single request to the store, because restarting the whole full backup is expensive.
    ///
    /// A [`PermanentError`] is not retried, and is returned as an ordinary error. It might concern only one file, so it
    /// must not stop the continuous backup.
    fn retry_request<T>(&self, request: impl Fn() -> anyhow::Result<T>) -> anyhow::Result<T> {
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
}
