//! Takes the bases of a continuous backup, and deletes the files that are no longer needed.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use parking_lot::Mutex;
use wiber_folder::backup::Reader;

use super::{
    PAUSE,
    catalog::{Catalog, Moment, Parts},
    claim::Mixing,
    follow::{Follower, Progress, Troubles},
    nodes,
    read::{self, Concatenated},
    store::Lasting,
    time_text,
};
use crate::output::print;

const PART_BYTES: usize = 16 << 20;
/// A restore reads the pieces behind one base. So there is a new base after this time, and when the pieces are larger than
/// both the base and [`FEW_BYTES`].
const BASE_PERIOD: Duration = Duration::from_hours(24);
const FEW_BYTES: u64 = 256 << 20;
/// After repeated failures, the pause before the next base grows to this time. Each attempt makes a node read its whole log.
const LONGEST_PAUSE: Duration = Duration::from_mins(1);
const ATTEMPTS: u32 = 8;

fn micros(time: Duration) -> i64 {
    time.as_micros().try_into().unwrap_or(i64::MAX)
}

impl Progress {
    fn needs_base(&self, keep: Duration) -> bool {
        let newest = self
            .catalog
            .bases
            .last_key_value()
            .filter(|_| self.is_restorable());
        let Some(((base, size), (at, _))) = newest.zip(self.position) else {
            return true;
        };
        let later = self
            .catalog
            .pieces
            .iter()
            .rev()
            .take_while(|piece| piece.end.index > base.index);
        let is_old = at.time_us - base.time_us > micros(keep.min(BASE_PERIOD));
        at.index > base.index
            && (is_old || later.map(|piece| piece.bytes).sum::<u64>() > FEW_BYTES.max(*size))
    }
}

impl Follower<'_> {
    /// Runs until the claim ends. Unless the backup `has_begun`, an error that will not pass ends it.
    pub(super) fn keep_bases(&self, mut has_begun: bool) -> anyhow::Result<()> {
        let (mut troubles, mut pause) = (Troubles::default(), PAUSE);
        loop {
            let needs_base = self.progress.lock().needs_base(self.keep);
            // Deleting comes first, because the place may be full.
            let deleted = self.delete_outdated();
            let result = if needs_base { self.take_base() } else { Ok(()) }.and(deleted);
            match &result {
                _ if self.has_ended.load(Relaxed) => return Ok(()),
                Err(error) if error.is::<Mixing>() || (error.is::<Lasting>() && !has_begun) => return result,
                Err(_) => pause = LONGEST_PAUSE.min(2 * pause),
                Ok(()) => (pause, has_begun) = (PAUSE, true),
            }
            troubles.note(&result, "bases are taken and deleted again");
            // Without a base, nothing new can be restored.
            let is_restorable = self.progress.lock().is_restorable();
            if !self.pause(if is_restorable {
                pause
            } else {
                pause.min(8 * PAUSE)
            }) {
                return Ok(());
            }
        }
    }

    fn take_base(&self) -> anyhow::Result<()> {
        let mut download = self.runtime.block_on(nodes::Download::begin(self.nodes))?;
        let unstored = Mutex::new(Vec::new());
        let next = || {
            ensure!(!self.has_ended.load(Relaxed), "the backup ends");
            let part = self.runtime.block_on(download.next())?;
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
        let (key, mut bytes) = (|part| Catalog::base_key(self.cluster_id, base, part), 0);
        loop {
            let entry = reader.next_entry().context("cannot take a base")?;
            if unstored.lock().len() >= PART_BYTES || entry.is_none() {
                let all = Bytes::from(std::mem::take(&mut *unstored.lock()));
                for part in all.chunks(2 * PART_BYTES) {
                    parts.checksums.push(crc32c::crc32c(part));
                    self.put(&key(Some(parts.checksums.len())), &all.slice_ref(part))?;
                }
                bytes += all.len() as u64;
            }
            let Some(entry) = entry else { break };
            parts.last_checksum = Some(entry.checksum());
        }
        self.put(&key(None), &serde_json::to_vec(&parts)?.into())?;
        {
            let catalog = &mut self.progress.lock().catalog;
            catalog.bases.insert(base, bytes);
            let folder = key(Some(0));
            let folder = folder.trim_end_matches('0');
            catalog.leftovers.retain(|key| !key.starts_with(folder));
        }
        let time = time_text(base.time_us);
        print(&format!(
            "stored a base of {time}, up to log entry {} ({bytes} bytes)\n",
            base.index
        ))
        .map(drop)
    }

    /// Lets the pieces begin behind a new base, if they cannot go on. Returns whether the base follows a gap.
    fn begin_base(&self, base: Moment, is_own: bool) -> anyhow::Result<bool> {
        let mut progress = self.progress.lock();
        if !is_own {
            bail!(Mixing(format!(
                "the nodes are in another cluster now; use another place than {}",
                self.store
            )));
        }
        if progress.position.is_none() {
            if let Some(end) = progress.catalog.end().filter(|end| end.index > base.index) {
                bail!(Mixing(format!(
                    "the cluster's log ends before the backup's entry {}; use another place than {}",
                    end.index, self.store
                )));
            }
            (progress.position, progress.unbroken_from) = (Some((base, None)), base.index);
        }
        Ok(!progress.is_restorable())
    }

    /// Stores a file of a base, which is a leftover until the base is complete.
    fn put(&self, key: &str, bytes: &Bytes) -> anyhow::Result<()> {
        self.progress.lock().catalog.leftovers.push(key.to_owned());
        for attempt in 1.. {
            match self.store.put(key, bytes) {
                Err(error) if attempt < ATTEMPTS && !error.is::<Lasting>() && self.pause(attempt * PAUSE) => {
                }
                result => return result,
            }
        }
        Ok(())
    }

    fn delete_outdated(&self) -> anyhow::Result<()> {
        let ((bases, pieces), leftovers) = {
            let progress = self.progress.lock();
            // The newest moment counts as now. So nothing expires while the backup fails, or because of a wrong clock here.
            let newest = progress.position.filter(|_| progress.is_restorable());
            let since_us = newest.map(|(at, _)| at.time_us.saturating_sub(micros(self.keep)));
            let outdated = since_us.map(|since_us| progress.catalog.outdated(since_us));
            (outdated.unwrap_or_default(), progress.catalog.leftovers.clone())
        };
        // Backwards, so that no list of parts outlasts its parts.
        for key in leftovers
            .iter()
            .rev()
            .take_while(|_| !self.has_ended.load(Relaxed))
        {
            self.store.delete(key)?;
            self.progress.lock().catalog.leftovers.pop();
        }
        for base in bases {
            // The parts behind a damaged list are found at the next start.
            let count =
                read::parts_of(self.store, self.cluster_id, base).map_or(0, |parts| parts.checksums.len());
            self.store
                .delete(&Catalog::base_key(self.cluster_id, base, None))?;
            let parts = (1..=count).map(|part| Catalog::base_key(self.cluster_id, base, Some(part)));
            let catalog = &mut self.progress.lock().catalog;
            catalog.bases.remove(&base);
            catalog.leftovers.extend(parts);
        }
        // A base that is due must not wait for a day's pieces.
        for piece in pieces
            .into_iter()
            .take(1_000)
            .take_while(|_| !self.has_ended.load(Relaxed))
        {
            self.store.delete(&Catalog::piece_key(self.cluster_id, piece))?;
            self.progress.lock().catalog.pieces.remove(&piece);
        }
        Ok(())
    }
}
