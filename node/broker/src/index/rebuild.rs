//! Rebuilds a missing or damaged index segment, by applying its log entries to the saved state before it.
//!
//! That second state lacks the idle topics that the entries do not name. So a chat needs little more memory for a repair.

use std::{collections::BTreeSet, io, sync::Arc};

use wiber_protocol::{
    entry::{Entry, EntryKind},
    record::Skimmed,
    upkeep::Upkeep,
};
use wiber_state::{Change, IndexFileJob, Packer, SealedSegment, State, Topic};
use wiber_storage::{Log, is_damage};

use super::{Index, invalid_data_error, is_lost_snapshot, not_found, segment_file_name, sum::OnDamage};

/// Maximum size of one read from the log, in bytes.
const READ_BYTES: usize = 1 << 20;
/// After this many replays that lacked a topic, the next one gets all topics.
const MAX_PARTIAL_REPLAYS: usize = 3;

/// The topics that a replay is expected to need.
#[derive(Default)]
struct NeededTopics {
    names: BTreeSet<Arc<str>>,
    /// Whether the entries apply the cluster's retention, which concerns all topics without settings.
    has_retention: bool,
}

impl NeededTopics {
    fn contains(&self, name: &str, topic: &Topic) -> bool {
        self.has_retention && topic.settings().is_none() || self.names.contains(name)
    }

    fn add(&mut self, entry: &Entry) -> io::Result<()> {
        if entry.kind == EntryKind::Records {
            let (batch, _) = Skimmed::with_records(entry.payload()).map_err(invalid_data_error)?;
            self.names.extend(batch.names().iter().cloned());
            return Ok(());
        }
        match Change::decode(entry).map_err(invalid_data_error)? {
            Change::Upkeep(Upkeep::Chunk(chunk)) => {
                self.names
                    .extend(chunk.records.into_iter().map(|copied| copied.record.topic));
            }
            Change::Upkeep(Upkeep::Compact(names)) => self.names.extend(names),
            Change::Upkeep(Upkeep::Split(splits)) => {
                self.has_retention = true;
                self.names.extend(splits.into_iter().map(|split| split.topic));
            }
            Change::Cut(_) | Change::Upkeep(Upkeep::Expire { .. }) => self.has_retention = true,
            _ => {}
        }
        Ok(())
    }
}

impl Index {
    /// Rebuilds the index segment that starts at the log entry `first`. If earlier segments are missing or damaged,
    /// rebuilds them first. Blocks the thread. The caller must hold the lock `writing`.
    pub(super) fn rebuild(&self, first: u64, damage: &io::Error) -> io::Result<()> {
        tracing::warn!(target: "storage", "rebuilding an index segment: {damage}");
        self.store_rebuilt(&*self.replay_segment(first, OnDamage::Rebuild)?)
    }

    /// Like [`Self::rebuild`], but takes the lock `writing` itself. An old segment needs the sum of all earlier ones, so the
    /// lock is free meanwhile, and new segments can be saved. Does nothing if the segment is cut off, or if `check`
    /// passes by then. Returns whether the segment still exists.
    pub(super) fn rebuild_beside_writes(
        &self,
        first: u64,
        check: impl Fn() -> io::Result<()>,
    ) -> io::Result<bool> {
        let _turn = self.repairing.lock();
        let cut = self.cut_checkpoint().and_then(|cut| Some(cut.applied?.index));
        if cut >= Some(first) || check().is_ok() {
            return Ok(cut < Some(first));
        }
        let replayed = self.replay_segment(first, OnDamage::Fail);
        let written = self.writing.lock();
        if written.cut >= Some(first) {
            return Ok(false);
        }
        if let Err(damage) = check() {
            self.create_dir()?;
            match replayed {
                Ok(segment) if written.cut == cut => {
                    tracing::warn!(target: "storage", "rebuilding an index segment: {damage}");
                    self.store_rebuilt(&segment)?;
                }
                Err(error) if written.cut == cut && (is_damage(&error) || is_lost_snapshot(&error)) => {
                    return Err(error);
                }
                // A cut has replaced files during the replay, or earlier files need a repair, too.
                _ => self.rebuild(first, &damage)?,
            }
        }
        Ok(true)
    }

    fn store_rebuilt(&self, segment: &SealedSegment) -> io::Result<()> {
        self.write(segment, &mut Packer::default())?;
        let path = self.dir.join(segment_file_name(segment.meta.first_index));
        self.record_repair(path, "the log");
        Ok(())
    }

    fn replay_segment(&self, first: u64, on_damage: OnDamage) -> io::Result<Arc<SealedSegment>> {
        let mut needed = self.needed_topics(first)?;
        let mut replays = 0;
        loop {
            let sum = self.sum_before(first, &[], on_damage)?;
            let is_needed =
                |name: &str, topic: &Topic| replays == MAX_PARTIAL_REPLAYS || needed.contains(name, topic);
            let state = sum.saved.into_partial_state(self.limits, &is_needed);
            let mut state = state.map_err(invalid_data_error)?;
            state.add_ids(self.ids_after(&sum.segments, &[], on_damage)?);
            if let Some(segment) = replay(&mut state, first, &self.log)? {
                return Ok(segment);
            }
            let missed = state.topics.missed_names();
            needed.names.extend(missed.into_iter().map(Arc::from));
            replays += 1;
        }
    }

    /// Collects the topics of the entries that can belong to the segment that starts at the entry `first`.
    fn needed_topics(&self, first: u64) -> io::Result<NeededTopics> {
        let next_saved = self.saved_segments()?.into_iter().find(|other| *other > first);
        let end = next_saved
            .unwrap_or(u64::MAX)
            .min(first + u64::from(self.limits.segment_entries));
        let mut needed = NeededTopics::default();
        let mut next = first;
        let mut bytes = 0;
        // The replay reports an unreadable entry, if that belongs to the segment.
        while next < end
            && bytes < self.limits.segment_bytes
            && let Ok(entries) = read_entries(&self.log, next, end)
        {
            for entry in entries {
                needed.add(&entry)?;
                next += 1;
                bytes += entry.bytes().len() as u64;
            }
        }
        Ok(needed)
    }
}

/// Reads at least the entry `first`, and none from `end` on.
fn read_entries(log: &Log, first: u64, end: u64) -> io::Result<Vec<Entry>> {
    let entries = log.read(first, end, READ_BYTES)?;
    if entries.first().is_none_or(|entry| entry.index != first) {
        let text = format!("cannot rebuild an index segment: its entry {first} is not in the log");
        return Err(not_found(text));
    }
    let decoded = entries.into_iter().map(|stored| Entry::decode(stored.bytes));
    decoded.collect::<Result<_, _>>().map_err(invalid_data_error)
}

/// Applies log entries from `first` on until they fill an index segment, and returns this segment. Returns `None` if the
/// state has lacked a topic.
fn replay(state: &mut State, first: u64, log: &Log) -> io::Result<Option<Arc<SealedSegment>>> {
    let mut next = first;
    loop {
        let entries = match read_entries(log, next, u64::MAX) {
            Err(_) if !state.topics.missed_names().is_empty() => return Ok(None),
            read => read?,
        };
        for entry in entries {
            next += 1;
            let change = Change::decode(&entry).map_err(invalid_data_error)?;
            state.apply(entry.log_id, entry.bytes().len() as u64, &change);
            if let (_, Some(IndexFileJob::Save(segment))) = state.index.jobs() {
                return Ok(state.topics.missed_names().is_empty().then(|| segment.clone()));
            }
        }
    }
}
