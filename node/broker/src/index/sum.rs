//! Adds up the saved state: a snapshot or a full checkpoint, and the index segments after it.

use std::{io, sync::Arc};

use wiber_state::{
    RememberedId, SavedState, SealedSegment, SegmentChanges, SegmentMeta, Snapshot, SumPurpose,
    mutant::{self, Mutant},
};
use wiber_storage::DiskFile;

use super::{Damage, Index, file::Header, full_checkpoint::FullCheckpoint, invalid_data_error, not_found};

/// The saved state after some index segments, without the dedup window. That can take 40 MB, and is read last.
pub(super) struct Sum {
    pub saved: SavedState,
    /// The sealed segments since the snapshot, oldest first.
    pub segments: Vec<SegmentMeta>,
    /// The first entry of the next segment.
    pub next_index: u64,
}

/// What to do about a segment's file that is missing or damaged.
#[derive(Clone, Copy)]
pub(super) enum OnDamage {
    /// The caller must hold the lock `writing`.
    Rebuild,
    Fail,
}

impl Sum {
    pub(super) fn from_snapshot(snapshot: Snapshot, purpose: SumPurpose) -> io::Result<Self> {
        let Snapshot {
            checkpoint,
            ids,
            deltas,
        } = snapshot;
        drop(ids);
        Ok(Self {
            next_index: checkpoint.applied.map_or(0, |at| at.index + 1),
            saved: SavedState::new(checkpoint, deltas, purpose).map_err(invalid_data_error)?,
            segments: Vec::new(),
        })
    }

    pub(super) fn add(&mut self, meta: SegmentMeta, changes: SegmentChanges) -> io::Result<()> {
        self.saved.add(changes).map_err(invalid_data_error)?;
        self.next_index = meta.last.index + 1;
        self.segments.push(meta);
        Ok(())
    }
}

impl Index {
    /// Begins a sum with the full checkpoint, if that lies after the snapshot and before the entry `end`.
    pub(super) fn sum_from_full_checkpoint(&self, end: u64, purpose: SumPurpose) -> io::Result<Option<Sum>> {
        let cut = self.cut_checkpoint().unwrap_or_default();
        let is_usable = |full: &FullCheckpoint| {
            full.snapshot.checkpoint.applied.is_some_and(|at| {
                Some(at) > cut.applied && at.index < end && self.log.term_of(at.index) == Some(at.term)
            })
        };
        let Some(full) = self.read_full_checkpoint().filter(is_usable) else {
            return Ok(None);
        };
        let mut sum = Sum::from_snapshot(full.snapshot, purpose)?;
        sum.saved.note_cut(&cut);
        sum.segments = full.segments;
        sum.segments.retain(|meta| Some(meta.last) > cut.applied);
        Ok(Some(sum))
    }

    /// Like [`Self::sum_before`], but needs no lock, and fails at a missing or damaged file.
    pub(super) fn sum_intact_segments(&self, end: u64) -> io::Result<Sum> {
        self.sum_before(end, &[], OnDamage::Fail)
    }

    /// Returns the saved state just before the log entry `end`, which must be the first of a segment.
    pub(super) fn sum_before(
        &self,
        end: u64,
        unsaved: &[Arc<SealedSegment>],
        on_damage: OnDamage,
    ) -> io::Result<Sum> {
        let is_covered = self.start_cost.lock().covered.is_some_and(|last| last < end);
        let full = is_covered.then(|| self.sum_from_full_checkpoint(end, SumPurpose::Snapshot));
        let mut sum = match full.transpose()?.flatten() {
            Some(sum) => sum,
            None => Sum::from_snapshot(self.snapshot_without_ids()?, SumPurpose::Snapshot)?,
        };
        let in_memory = |first| unsaved.iter().find(|segment| segment.meta.first_index == first);
        while sum.next_index < end {
            let (meta, changes) = match in_memory(sum.next_index) {
                Some(segment) => (
                    segment.meta.clone(),
                    SegmentChanges::new(segment.after.clone(), segment.delta.clone()),
                ),
                None => self.read_with(on_damage, sum.next_index, |header, file| {
                    header.changes(file, &sum.saved)
                })?,
            };
            sum.add(meta, changes)?;
        }
        if sum.next_index != end {
            return Err(not_found(format!(
                "no index segment ends right before entry {end}"
            )));
        }
        Ok(sum)
    }

    /// Returns the dedup window at the end of `segments`, which must be all segments since the snapshot.
    pub(super) fn ids_after(
        &self,
        segments: &[SegmentMeta],
        unsaved: &[Arc<SealedSegment>],
        on_damage: OnDamage,
    ) -> io::Result<Vec<RememberedId>> {
        let window = self.limits.window;
        let Some(newest) = segments.last() else {
            return self.snapshot_ids(usize::MAX);
        };
        let covered = self.start_cost.lock().covered;
        let of_segment = |meta: &SegmentMeta| match unsaved.iter().find(|segment| segment.meta == *meta) {
            _ if mutant::is_broken(Mutant::IdsEndAtFullCheckpoint) && Some(meta.last.index) <= covered => {
                Ok(Vec::new())
            }
            Some(segment) => Ok(segment.ids.clone()),
            None => self.read_with(on_damage, meta.first_index, Header::ids),
        };
        let expired =
            segments.partition_point(|meta| meta.clock_ms.saturating_add(window.age_ms) < newest.clock_ms);
        // `None` stands for the snapshot.
        let sources = (segments[expired..].iter().rev().map(Some)).chain((expired == 0).then_some(None));
        let is_kept = |id: &RememberedId| !id.is_expired(window.age_ms, newest.clock_ms);
        let mut newest_first: Vec<RememberedId> = Vec::new();
        for source in sources {
            let room = window.ids - newest_first.len();
            let ids = source.map_or_else(|| self.snapshot_ids(room), of_segment)?;
            let wanted = newest_first.len() + ids.len();
            if newest_first.capacity() < wanted && wanted > window.ids / 16 {
                // Unused capacity takes no memory, whereas growing would copy the list.
                newest_first.reserve_exact(room);
            }
            newest_first.extend(ids.into_iter().rev().take_while(is_kept).take(room));
            if newest_first.len() < wanted || wanted == window.ids {
                break;
            }
        }
        newest_first.reverse();
        Ok(newest_first)
    }

    fn read_with<T>(
        &self,
        on_damage: OnDamage,
        first: u64,
        read: impl Fn(&Header, &dyn DiskFile) -> Result<T, Damage>,
    ) -> io::Result<T> {
        match on_damage {
            OnDamage::Rebuild => self.read_or_rebuild(first, read),
            OnDamage::Fail => self.read_segment(first, read),
        }
    }
}
