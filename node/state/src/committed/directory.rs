//! Finds the records of every topic in a log entry that has many topics.
//!
//! Each topic can have its own reader. Without the directory, every reader would scan the whole entry, and the total
//! time would grow with the square of the number of topics.

use std::{collections::BTreeMap, sync::Arc};

use wiber_protocol::{
    codec::DecodeError,
    entry::{Entry, EntryKind},
    ids::LogId,
    record::Skimmed,
};

use crate::{Committed, EntryNote, next_lamport};

/// The accepted records of a log entry, by topic. Each is decoded only when it is needed.
pub struct TopicDirectory {
    batch: Skimmed,
    log_id: LogId,
    /// For each topic, its records as `(position in the batch, Lamport time)`.
    topics: BTreeMap<Arc<str>, Vec<(usize, u64)>>,
}

impl TopicDirectory {
    /// A `TopicDirectory` is built only for a log entry with at least this many topics. With fewer, each reader scans
    /// the entry itself.
    pub const MIN_TOPICS: usize = 64;

    pub fn is_needed_for(entry: &Entry) -> bool {
        entry.kind == EntryKind::Records
            && Skimmed::count_names(entry.payload()).is_ok_and(|names| names >= Self::MIN_TOPICS)
    }

    pub fn from_entry(entry: &Entry, note: &EntryNote) -> Result<Self, DecodeError> {
        let mut topics = BTreeMap::<_, Vec<_>>::new();
        let (mut lamport, mut ordinal) = (note.lamport_before, 0);
        let batch = Skimmed::of_all_topics(entry.payload(), |received, topic, position| {
            if note.rejected.binary_search(&ordinal).is_err() {
                lamport = next_lamport(lamport, received);
                topics.entry(topic.clone()).or_default().push((position, lamport));
            }
            ordinal += 1;
        })?;
        Ok(Self {
            batch,
            log_id: entry.log_id,
            topics,
        })
    }

    /// Decodes the record of `topic` at `offset`, or returns `None` if the entry does not contain it. `base_offset` is
    /// the offset of the topic's first record in the entry.
    pub fn record(
        &self,
        topic: &str,
        base_offset: u64,
        offset: u64,
    ) -> Option<Result<Committed, DecodeError>> {
        let at = usize::try_from(offset.checked_sub(base_offset)?).ok()?;
        let &(position, lamport) = self.topics.get(topic)?.get(at)?;
        Some(self.batch.record(position).map(|record| Committed {
            record,
            offset,
            lamport,
            log_id: self.log_id,
        }))
    }

    /// Returns the records of `topics`, in the entry's order. Each item of `topics` is
    /// `(name, first offset in the entry)`.
    pub fn records<'a>(
        &self,
        topics: impl IntoIterator<Item = (&'a str, u64)>,
    ) -> Result<Vec<Committed>, DecodeError> {
        let of_topic = |(topic, base)| (base..).map_while(move |offset| self.record(topic, base, offset));
        let mut records: Vec<Committed> = topics.into_iter().flat_map(of_topic).collect::<Result<_, _>>()?;
        records.sort_by_key(|committed| committed.lamport);
        Ok(records)
    }

    /// Copies the batch out of the larger buffer that contains it, so that the larger buffer can be freed. Returns how
    /// many bytes of memory `self` then uses.
    pub fn detach_buffer(&mut self) -> usize {
        const NODE_BYTES: usize = 64;
        let places = self.topics.values();
        self.batch.detach()
            + places
                .map(|places| NODE_BYTES + places.capacity() * size_of::<(usize, u64)>())
                .sum::<usize>()
    }
}
