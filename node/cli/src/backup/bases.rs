//! Takes the bases of a continuous backup.
//!
//! A base is thin if the stored pieces continue the cluster's log. Only the snapshot is uploaded then, and those entries
//! that no piece has. That also replaces lost pieces.

use std::{
    collections::BTreeMap,
    io::Read,
    sync::atomic::Ordering::Relaxed,
    time::{Duration, Instant},
};

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use parking_lot::Mutex;
use wiber_folder::backup::{HEADER_BYTES, Header, Piece, Reader};

use super::{
    PAUSE,
    catalog::{Base, Catalog, ListedPiece, Parts},
    claim::{self, Changed, WouldMixBackups},
    follow::Follower,
    nodes,
    stored::Concatenated,
    time_text,
};
use crate::output::{print, warn};

const PART_BYTES: usize = 16 << 20;
/// How long a new base waits for the backed-up log to reach the base's last entry.
const PIECES_TIMEOUT: Duration = Duration::from_secs(10);

impl Follower<'_> {
    /// Takes a base. After a failure, `files` lists every key that this attempt could have written, so
    /// that the caller can delete those files.
    pub(super) fn take_base(&self, files: &mut BTreeMap<String, u64>) -> anyhow::Result<()> {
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
        let base = self.begin_base(&reader.header)?;
        let mut parts = Parts {
            follows_gap: self.progress.lock().lacks_base(),
            ..Parts::default()
        };
        self.report();
        let mut bytes = 0;
        if base.pieces_from.is_some() {
            let mut start = std::mem::take(&mut *unstored.lock());
            start.truncate(HEADER_BYTES + std::mem::take(&mut reader.snapshot).len());
            self.store_parts(base, &start.into(), &mut parts, files)?;
            bytes += self.store_missing_entries(base, &mut reader)?;
        } else {
            loop {
                let entry = reader.next_entry().context("cannot take a base")?;
                if unstored.lock().len() >= PART_BYTES || entry.is_none() {
                    let all = Bytes::from(std::mem::take(&mut *unstored.lock()));
                    self.store_parts(base, &all, &mut parts, files)?;
                }
                let Some(entry) = entry else { break };
                parts.last_checksum = Some(entry.checksum());
            }
        }
        let first_index = reader.header.first_index;
        // End the download, because the node deletes no log entries while it lasts.
        drop(reader);
        drop(download);
        parts.follows_gap = parts.follows_gap || !self.await_pieces();
        // Check that no other backup process has taken over the store, because it would delete the files of this
        // unfinished backup. If the check fails for another reason, such as an unreadable head file, go on: `watch`
        // reports that error.
        if let Err(error) = claim::check(self.store)
            && (error.is::<WouldMixBackups>() || error.is::<Changed>())
        {
            return Err(error);
        }
        self.store_base_file(base, None, &serde_json::to_vec(&parts)?.into(), files)?;
        // Verify this base, because older bases will be deleted once it exists.
        self.check_base(files)?;
        self.progress
            .lock()
            .add_base(base, first_index, std::mem::take(files));
        bytes += parts.bytes.unwrap_or(0);
        let time = time_text(base.time_us);
        print(&format!(
            "stored a base of {time}, up to log entry {} ({bytes} bytes)\n",
            base.index
        ))
        .map(drop)
    }

    /// Stores `bytes` as the next parts of `base`.
    fn store_parts(
        &self,
        base: Base,
        bytes: &Bytes,
        parts: &mut Parts,
        files: &mut BTreeMap<String, u64>,
    ) -> anyhow::Result<()> {
        for part in bytes.chunks(2 * PART_BYTES) {
            parts.checksums.push(crc32c::crc32c(part));
            *parts.bytes.get_or_insert(0) += part.len() as u64;
            self.store_base_file(base, Some(parts.checksums.len()), &bytes.slice_ref(part), files)?;
        }
        Ok(())
    }

    fn store_base_file(
        &self,
        base: Base,
        part: Option<usize>,
        content: &Bytes,
        files: &mut BTreeMap<String, u64>,
    ) -> anyhow::Result<()> {
        let key = Catalog::base_key(self.cluster_id, base, part);
        files.insert(key.clone(), content.len() as u64);
        self.retry_request(|| self.store.put(&key, content))
    }

    /// Stores the entries after the cut of a thin base that none of its pieces has, and returns their size.
    fn store_missing_entries(&self, base: Base, reader: &mut Reader<impl Read>) -> anyhow::Result<u64> {
        // The newest entries are about to be stored anyway.
        self.await_pieces();
        let missing = {
            let progress = self.progress.lock();
            // The base cannot use a piece that spans its cut. So that piece must be stored by now, and all the rest of it
            // counts as missing, also where it reaches beyond the base.
            let (at, _) = progress
                .position
                .filter(|(at, _)| at.index + 1 >= base.first_needed())
                .context("cannot take a base: the pieces have not reached the cluster's cut yet")?;
            progress.catalog.missing_entries(base, base.index.max(at.index))
        };
        let mut bytes = 0;
        for gap in missing {
            let mut next = *gap.start();
            while next <= *gap.end() {
                let stored = if next == 0 {
                    self.store_first_entry(reader)?
                } else {
                    let copied = self.copy_entries(&(next..=*gap.end()))?;
                    copied.context("cannot take a base: the cluster has cut its log meanwhile")?
                };
                next = stored.end.index + 1;
                bytes += stored.bytes;
            }
        }
        Ok(bytes)
    }

    /// Stores the log's entry 0. It comes from `reader`, because a request for a piece names the entry before it.
    fn store_first_entry(&self, reader: &mut Reader<impl Read>) -> anyhow::Result<ListedPiece> {
        let entry = reader.next_entry().context("cannot take a base")?;
        self.store_copy(&Piece {
            cluster_id: self.cluster_id,
            time_us: 0,
            first_index: 0,
            previous: None,
            entries: entry.into_iter().collect(),
        })
    }

    /// Registers a new base, and decides whether it is thin. If log entries are not being backed up yet, they will be
    /// from this point on.
    fn begin_base(&self, header: &Header) -> anyhow::Result<Base> {
        let mut progress = self.progress.lock();
        ensure!(header.cluster_id == self.cluster_id, Changed::Cluster);
        let base = Base {
            index: header.last_index,
            time_us: header.made_at_us,
            pieces_from: Some(header.first_index).filter(|first| progress.trusts_pieces_from(*first)),
        };
        progress.base_index = base.index;
        if progress.position.is_none() {
            if let Some(end) = progress.catalog.end().filter(|end| end.index > base.index) {
                bail!(WouldMixBackups(format!(
                    "the cluster's log ends before the backup's entry {}; use another place than {}",
                    end.index, self.store
                )));
            }
            progress.position = Some((base.moment(), None));
            progress.has_gap = true;
        }
        Ok(base)
    }

    /// Waits until the backed-up log reaches the last entry of the new base. Returns false on a timeout.
    ///
    /// This prevents a gap in the log. After a crash, the backup resumes after the newest base, so it would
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

    /// Warns if a file of the oldest kept base is missing. The loss cannot be repaired, but the user should know
    /// if an expiry rule of the store deletes files earlier than `--keep` says.
    pub(super) fn check_oldest_base(&self) {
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
}
