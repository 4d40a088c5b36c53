//! The replicated state: the result of applying all log entries in order. It is the same on every node, because
//! applying an entry uses no clock and no random numbers.
//!
//! The records stay in the log. The state has only an index of them (`index_segment.rs`).

mod admission;
mod ages;
mod checkpoint;
mod chunks;
mod command;
mod committed;
mod compat;
mod consumers;
mod dedup;
mod delayed;
mod delta;
mod extent;
mod filter;
mod find;
mod forgotten;
mod index_segment;
mod jobs;
mod journal;
mod listing;
mod matching;
pub mod mutant;
mod old_groups;
mod places;
mod recent;
mod records;
mod selection;
mod snapshot;
mod streams;
mod survey;
mod sweeps;
mod table;
#[cfg(test)]
mod tests;
mod topic;
mod topic_changes;
mod topics;
mod upkeep;
mod weight;

use std::{collections::VecDeque, sync::Arc};

use crate::mutant::Mutant;
use wiber_protocol::{
    codec::DecodeError,
    entry::{Cut, Entry, EntryKind},
    ids::LogId,
    membership::Membership,
    record::Batch,
    rpc::PublishOutcome,
    upkeep::{ClusterLimits, Upkeep},
};

pub use ages::{Age, Ages};
pub use checkpoint::Checkpoint;
pub use chunks::{ChunkPlace, Chunks};
pub use command::Command;
pub use committed::{Committed, Outline, Piece, Pieces, expand, expand_each};
pub use compat::format_refusal;
pub use consumers::{
    AdvisoryKind, Consumer, Consumers, Delivery, DueLetter, Failure, Grant, Holder, Key, Kind, MAX_CONSUMERS,
    MAX_MEMBERS, Plan, Selector, Wanted, dead_letter_topic,
};
pub use dedup::{DedupWindow, Remembered, WindowLimits};
pub use delayed::{Delayed, Due, Waiting};
pub use delta::Delta;
pub use extent::{RunRange, SegmentMeta};
pub use filter::Filter;
pub use find::Found;
pub use forgotten::Forgotten;
pub use index_segment::{EntryNote, Position, SealedSegment, StateLimits, Tables};
pub use jobs::Job;
pub use listing::Rate;
pub use matching::{MAX_CANDIDATES, Matched, Matching};
pub use old_groups::{GROUP_WINDOW, GroupState, Groups, MAX_GROUPS, Offsets};
pub use places::{EntryAt, NoteAt, SegmentTables};
pub use selection::{Query, Selection, Start, selection_steps};
pub use snapshot::Snapshot;
pub use streams::{
    Advisory, LeaderAction, LeaderTask, LeaderTaskName, LeaderTasks, MAX_STREAM_SUBJECTS, News, Stream,
    Streams,
};
pub use survey::{Survey, Usage};
pub use sweeps::Sweeps;
pub use table::{Row, Table, Versions};
pub use topic::{SegmentRange, Topic};
pub use topics::{DELETED_TOPIC_MS, Topics, Totals};

use delta::Sum;
use index_segment::GrowingSegment;
use journal::Journaled;
use topic::Since;

/// An index segment is also sealed after this many changes, so that sealing takes only milliseconds. See
/// [`State::is_segment_full`].
const CHANGES_PER_SEGMENT: usize = 32_768;

/// The decoded payload of a log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A blank entry, which a new leader appends.
    Nothing,
    Records(Batch),
    Membership(Membership),
    Cut(Cut),
    Upkeep(Upkeep),
}

impl Change {
    pub fn decode(entry: &Entry) -> Result<Self, DecodeError> {
        Ok(match entry.kind {
            EntryKind::Blank => Self::Nothing,
            EntryKind::Records => Self::Records(Batch::decode(entry.payload())?),
            EntryKind::Membership => Self::Membership(Membership::decode(entry.payload())?),
            EntryKind::Upkeep => Self::Upkeep(Upkeep::decode(entry.payload())?),
            EntryKind::Cut => Self::Cut(Cut::decode(entry.payload())?),
        })
    }
}

/// The result of applying one log entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Applied {
    /// The outcome of each record of the batch, in order. Empty for entries without records.
    pub outcomes: Vec<PublishOutcome>,
    /// The topics that were changed by a request, lost expired records, or have a consumer that may have more to deliver.
    pub trimmed: Vec<Arc<str>>,
    /// The messages that consumers of streams have chosen to deliver.
    pub deliveries: Vec<Delivery>,
    /// The tokens of the members that have new records, or whose membership has ended.
    pub woken: Vec<u64>,
    pub news: Vec<News>,
}

/// An index segment that no longer grows. After its file is written, only its metadata stays in memory.
#[derive(Clone, Debug)]
struct IndexSegment {
    meta: SegmentMeta,
    /// The complete segment, or `None` once its file is written.
    unsaved: Option<Arc<SealedSegment>>,
}

/// The replicated state after the log entry `applied`.
#[derive(Clone, Debug, Default)]
pub struct State {
    /// The last applied log entry.
    pub applied: Option<LogId>,
    /// The current membership and the log entry that set it.
    pub membership: (Option<LogId>, Membership),
    /// All log entries up to this one are deleted.
    pub cut: Option<LogId>,
    /// The index of the entry that decided the cut. `None` for a cut in log format 1, which needed no copies.
    pub cut_entry: Option<u64>,
    /// The cluster's limits, once the log has format 2.
    format_2: Option<ClusterLimits>,
    is_format_3: bool,
    /// The index of the last [`Upkeep::Erase`].
    pub erase_index: Option<u64>,
    /// The size of all chunks that cleaning has written since the log began.
    pub copied_bytes: u64,
    /// The Lamport time of the newest record.
    pub lamport: u64,
    /// The replicated clock in milliseconds. It never goes back.
    pub clock_ms: u64,
    /// The number of records stored since the log began.
    pub record_count: u64,
    pub dedup: DedupWindow,
    pub topics: Topics,
    /// The consumer groups before log format 3.
    pub groups: Groups,
    pub consumers: Consumers,
    /// The topics whose consumers the current entry has changed.
    touched_topics: Vec<Arc<str>>,
    pub streams: Streams,
    pub leader_tasks: LeaderTasks,
    long_ids: streams::LongIds,
    news: Vec<News>,
    pub delayed: Delayed,
    pub chunks: Chunks,
    pub ages: Ages,
    sweeps: Sweeps,
    ended_sweeps: sweeps::Ended,
    /// The work that is left for the requests of the current entry.
    work: topic::Work,
    /// The rest of the current entry, see [`Self::begin`].
    walk: Option<upkeep::Walk>,
    garbage: Vec<Table>,
    pub limits: StateLimits,
    growing: GrowingSegment,
    /// The sealed segments, oldest first.
    segments: VecDeque<IndexSegment>,
    /// The changes to the index files that are not written yet, in order.
    jobs: VecDeque<Job>,
}

impl State {
    /// Restores the state from a snapshot and the saved index.
    ///
    /// `segments` is the saved index, oldest segment first. It must cover every log entry from the cut up to the
    /// snapshot's last entry.
    pub fn restore(
        limits: StateLimits,
        snapshot: Snapshot,
        segments: impl IntoIterator<Item = SegmentMeta>,
    ) -> Result<Self, DecodeError> {
        let Snapshot {
            checkpoint,
            ids,
            deltas,
        } = snapshot;
        let mut sum = Sum::of(&deltas, checkpoint.cut.map(|cut| cut.index))?;
        drop(deltas);
        let is_format_3 = checkpoint.sweeps.is_some();
        let consumers = if is_format_3 {
            std::mem::take(&mut sum.consumers)
        } else {
            Journaled::replay(checkpoint.consumers.iter())
        };
        let mut state = Self {
            applied: checkpoint.applied,
            membership: checkpoint.membership,
            cut: checkpoint.cut,
            cut_entry: checkpoint.cut_entry,
            erase_index: checkpoint.erase_index,
            format_2: checkpoint.format_2,
            is_format_3,
            consumers: Consumers::new(consumers),
            sweeps: checkpoint.sweeps.unwrap_or_default(),
            copied_bytes: checkpoint.copied_bytes,
            lamport: checkpoint.lamport,
            clock_ms: checkpoint.clock_ms,
            record_count: checkpoint.record_count,
            groups: checkpoint.groups,
            streams: checkpoint.streams,
            topics: std::iter::from_fn(|| sum.next_topic().transpose()).collect::<Result<_, _>>()?,
            delayed: Delayed::new(sum.delayed),
            leader_tasks: LeaderTasks::new(sum.leader_tasks),
            long_ids: streams::LongIds::new(sum.long_ids),
            chunks: Chunks {
                uncleaned: checkpoint.uncleaned,
                by_last_index: sum.chunks,
            },
            ages: sum.ages,
            dedup: DedupWindow::new(limits.window),
            segments: segments
                .into_iter()
                .map(|meta| IndexSegment { meta, unsaved: None })
                .collect(),
            limits,
            ..Self::default()
        };
        state.complete_restored();
        state.dedup.producers = checkpoint.producers;
        for id in ids {
            state.dedup.put(id);
        }
        state.dedup.expire(state.clock_ms);
        Ok(state)
    }

    /// Applies the next log entry. `entry_bytes` is the size of the encoded entry.
    pub fn apply(&mut self, log_id: LogId, entry_bytes: u64, change: &Change) -> Applied {
        let applied = self.begin(log_id, entry_bytes, change);
        while self.is_walking() {
            self.walk_on();
        }
        self.finish();
        applied
    }

    /// Like [`Self::apply`], but an entry that changes every topic changes only the first ones. The caller must then call
    /// [`Self::walk_on`] while [`Self::is_walking`], and then [`Self::finish`]. It may release the lock in between.
    ///
    /// # Panics
    /// If the previous entry is unfinished.
    pub fn begin(&mut self, log_id: LogId, entry_bytes: u64, change: &Change) -> Applied {
        assert!(!self.is_walking(), "entry {log_id:?} overtakes an unfinished one");
        self.applied = Some(log_id);
        if self.growing.is_empty() {
            self.growing.uncleaned = self.chunks.uncleaned;
        }
        self.growing.push(log_id.index, entry_bytes, self.lamport);
        if !matches!(change, Change::Records(_)) {
            self.growing.retained_bytes += self.retained_bytes(entry_bytes, 0);
        }
        let mut applied = Applied::default();
        match change {
            Change::Nothing => {}
            Change::Records(batch) => applied = self.apply_batch(log_id.index, entry_bytes, batch),
            Change::Membership(membership) => self.membership = (Some(log_id), membership.clone()),
            Change::Cut(cut) => self.apply_cut(*cut),
            Change::Upkeep(step) => self.apply_upkeep(log_id.index, entry_bytes, step),
        }
        self.walk_on();
        applied
    }

    /// Does the next part of the current entry.
    pub fn walk_on(&mut self) {
        self.walk = self.walk.take().and_then(|walk| self.walk_some(&walk));
    }

    /// Ends the current entry: seals the growing segment if it is full.
    pub fn finish(&mut self) {
        if let Some(last) = self.applied.filter(|_| self.is_segment_full()) {
            self.seal(last);
        }
    }

    pub fn is_segment_full(&self) -> bool {
        let (topics, delayed) = (self.topics.changed(), self.delayed.by_name.changed());
        let changes = if self.is_format_3 {
            // Each part counts by the time that sealing needs for it.
            topics * 4
                + (delayed + self.consumers.changed() + self.leader_tasks.by_name.changed()) * 2
                + self.long_ids.by_age.changed() / 2
                + self.growing.rows / 2
                + self.growing.ids / 8
        } else {
            topics + delayed
        };
        self.growing.is_full(self.limits)
            || changes >= CHANGES_PER_SEGMENT
            || self.erase_index >= Some(self.growing.first_index)
    }

    pub fn is_walking(&self) -> bool {
        self.walk.is_some()
    }

    /// Seals the growing segment, which ends with the log entry `last`, and begins a new one.
    fn seal(&mut self, last: LogId) {
        let grown = std::mem::replace(&mut self.growing, GrowingSegment::starting_at(last.index + 1));
        let since = Since {
            segment: grown.first_index,
            uncleaned: grown.uncleaned,
        };
        let (topics, runs) = self.topics.seal(since, self.segment_clock_ms());
        let age = (grown.retained_bytes > 0).then_some(Age {
            last_index: last.index,
            bytes: grown.retained_bytes,
            clock_ms: self.clock_ms,
            lamport: self.lamport,
        });
        self.ages.kept.extend(age);
        let segment = Arc::new(SealedSegment {
            meta: SegmentMeta {
                first_index: grown.first_index,
                last,
                bytes: grown.bytes,
                weight: grown.weight,
                clock_ms: self.clock_ms,
            },
            delta: Delta {
                expired: self.ages.expired_index(),
                ages: age.into_iter().collect(),
                chunks: self.chunks.by_last_index.take_changes(),
                delayed: self.delayed.by_name.take_changes(),
                leader_tasks: self.leader_tasks.by_name.take_changes(),
                long_ids: self.long_ids.by_age.take_changes(),
                consumers: Some(self.consumers.take_changes())
                    .filter(|_| self.is_format_3)
                    .unwrap_or_default(),
                topics,
            },
            tables: grown.tables(runs.into_iter()),
            ids: self.dedup.newest(grown.ids).collect(),
            bytes_after_checkpoint: self.bytes_after_checkpoint(),
            after: self.checkpoint(),
        });
        self.segments.push_back(IndexSegment {
            meta: segment.meta.clone(),
            unsaved: Some(segment.clone()),
        });
        self.jobs.push_back(Job::Save(segment));
    }

    /// Returns the sealed segments, oldest first.
    pub fn segments(&self) -> impl Iterator<Item = &SegmentMeta> + Clone {
        self.segments.iter().map(|segment| &segment.meta)
    }

    /// Returns the bytes in the growing segment that count for the cluster's `retention`.
    pub fn growing_bytes(&self) -> u64 {
        self.growing.retained_bytes
    }

    /// Returns the small parts of the state.
    pub fn checkpoint(&self) -> Checkpoint {
        Checkpoint {
            applied: self.applied,
            membership: self.membership.clone(),
            cut: self.cut,
            lamport: self.lamport,
            clock_ms: self.clock_ms,
            record_count: self.record_count,
            cut_entry: self.cut_entry,
            erase_index: self.erase_index,
            format_2: self.format_2,
            uncleaned: self.chunks.uncleaned,
            copied_bytes: self.copied_bytes,
            producers: if mutant::is_broken(Mutant::ForgottenNotInCheckpoint) {
                Forgotten::default()
            } else {
                self.dedup.producers.clone()
            },
            groups: self.groups.clone(),
            streams: self.streams.clone(),
            consumers: if self.is_format_3 {
                Vec::new()
            } else {
                self.consumers.whole()
            },
            sweeps: self.is_format_3.then(|| {
                if mutant::is_broken(Mutant::SweepsNotInCheckpoint) {
                    Sweeps::default()
                } else {
                    self.sweeps.clone()
                }
            }),
        }
    }
}

/// Returns a record's Lamport time: its `stamp`, but at least one more than `previous`, the Lamport time of the record
/// before it.
///
/// The log contains only the stamps, so readers of the log must call this function too.
pub fn next_lamport(previous: u64, stamp: u64) -> u64 {
    stamp.max(previous + 1)
}
