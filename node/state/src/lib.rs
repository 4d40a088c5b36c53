//! The replicated state: the result of applying all log entries in order. It is the same on every node, because
//! applying an entry uses no clock and no random numbers.
//!
//! The records stay in the log. The state has only an index of them (`index.rs`).
//!
//! [`State`] consists of parts. Each part owns its fields, and receives the data of other parts only as method
//! parameters. Only four modules access the whole state: `apply.rs` changes it, `read.rs` runs queries that span
//! several parts, `saving.rs` saves and restores it, and `export.rs` exports topics from it.

mod ages;
mod apply;
mod chat;
mod checkpoint;
mod chunks;
mod command;
mod committed;
mod compat;
mod consumers;
mod delayed;
mod delta;
mod export;
mod extent;
mod filter;
mod ids;
mod index;
mod invariant;
mod jobs;
mod journal;
pub mod mutant;
mod now;
mod old_groups;
mod overlaps;
mod paged;
mod read;
mod restores;
mod revocations;
mod saved;
mod saving;
mod schedules;
mod shift;
mod snapshot;
mod sorted;
mod streams;
mod sweeps;
mod table;
#[cfg(test)]
mod tests;
mod topic;
mod topics;
mod trims;
mod upkeep;
mod weight;

use std::sync::Arc;

use wiber_protocol::{
    chat::{labels::LabelEvent, people::News, rooms::RoomEvent},
    codec::DecodeError,
    entry::{Cut, Entry, EntryKind},
    ids::LogId,
    job_op::NOTES_TOPIC,
    membership::Membership,
    record::Batch,
    rpc::PublishOutcome,
    upkeep::{HISTORY_FORMAT, Upkeep},
};

pub use ages::{RetentionStep, RetentionSteps};
pub use apply::{HEADER_PURGE_JOBS, MAX_WILDCARD_KEYS, fingerprint};
pub use chat::{
    app_queues::AppQueues,
    people::ConversationIndex,
    rooms::{ImportPhase, Rooms},
};
pub use checkpoint::Checkpoint;
pub use chunks::{ChunkPlace, Chunks};
pub use command::Command;
pub use committed::{
    Committed, Outline, Piece, Pieces, TopicDirectory, decode_accepted_records, decode_topic_records,
};
pub use compat::format_refusal;
pub use consumers::{
    AdvisoryKind, AttemptTotals, ChoiceLimits, Consumer, Consumers, Delivery, DeliveryGrant, DeliveryPlan,
    DueDeadLetter, Failure, Holder, Key, Kind, MAX_CONSUMERS, MAX_MEMBERS, ProgressFigures, Selector,
    dead_letter_topic,
};
pub use delayed::{DelayedEntry, DelayedIndex, DueTime};
pub use delta::{Delta, SumPurpose};
pub use export::{Address, Export, ExportError, ExportSummary, OmittedQueueLinks, RestoreIo};
pub use extent::{RunRange, SegmentMeta};
pub use filter::Filter;
pub use ids::{DedupWindow, ForgottenIds, MessageIds, RememberedId, WindowLimits};
pub use index::{
    EntryLookup, EntryNote, EntryNoteLookup, Index, IndexFileJob, Position, SealedSegment, SegmentContents,
    SegmentTables, StateLimits, Tables,
};
pub use invariant::{Invariant, Violation};
pub use jobs::{HISTOGRAM_BOUNDS_MS, JobWakeups, Jobs, NameTotals, StoredResult, WakeupHash};
pub use old_groups::{GROUP_WINDOW, GroupState, Groups, MAX_GROUPS, Offsets};
pub use read::{
    deletions::Trimmed,
    find::FoundEntries,
    jobs::{JobData, JobView, QueueTotals, SearchCandidate, SearchPosition, SearchStep},
    listing::Rate,
    matching::{MAX_CANDIDATES, MatchedEntry, MatchingLookup},
    selection::{Query, Selection, Start, max_selection_steps},
    survey::{LiveWeight, LogUsage, PlacedRecords, UsageSurvey},
    unread::Unread,
};
pub use restores::Restores;
pub use revocations::Revocations;
pub use saved::{Packer, SavedState, SegmentChanges};
pub use schedules::{PastRun, ScheduleOwner, ScheduleState, Schedules};
pub use snapshot::{Snapshot, SnapshotEncoder};
pub use streams::{
    Advisory, LeaderAction, LeaderTask, LeaderTaskName, LeaderTasks, MAX_STREAM_SUBJECTS, Stream, StreamCopy,
    StreamEvent, Streams,
};
pub use sweeps::Sweeps;
pub use table::{DeliveryTerms, KeyOffsets, Row, RowTable};
pub use topic::{ListedTopic, NewestEdit, OrphanRound, SegmentRange, Span, SpanSteps, Topic};
pub use topics::{DELETED_TOPIC_TTL_MS, Topics, is_hidden};
pub use upkeep::UpkeepState;

use now::{Format, Now};

pub use crate::topics::Totals;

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
    /// The topics to check again after this entry. A topic is listed if a request changed it, if records in it expired,
    /// or if one of its consumers may have more to deliver.
    pub trimmed: Vec<Arc<str>>,
    /// The messages that consumers of streams have chosen to deliver.
    pub deliveries: Vec<Delivery>,
    /// The tokens of the group members to wake, because they have new records or their membership has ended.
    pub woken: Vec<u64>,
    pub news: Vec<StreamEvent>,
    /// The read markers that people have moved.
    pub markers: Vec<News>,
    pub rooms: Vec<RoomEvent>,
    pub labels: Vec<LabelEvent>,
    /// The conversations and rooms that have lost records, with their newest offsets.
    pub shrunk_chats: Vec<(Arc<str>, u64)>,
    /// The topics that have become queues.
    pub queues: Vec<Arc<str>>,
}

/// The replicated state after the log entry `applied`.
#[derive(Clone, Debug, Default)]
pub struct State {
    /// The last applied log entry.
    pub applied: Option<LogId>,
    /// The current membership and the log entry that set it.
    pub membership: (Option<LogId>, Membership),
    format: Format,
    /// The Lamport time of the newest record.
    pub lamport: u64,
    /// The replicated clock in milliseconds. It never goes back.
    pub clock_ms: u64,
    /// The number of records stored since the log began.
    pub record_count: u64,
    pub limits: StateLimits,

    pub topics: Topics,
    pub delayed: DelayedIndex,
    pub ids: MessageIds,
    pub revocations: Revocations,
    pub consumers: Consumers,
    pub jobs: Jobs,
    /// The consumer groups before log format 3.
    pub groups: Groups,
    pub streams: Streams,
    pub schedules: Schedules,
    pub rooms: Rooms,
    pub app_queues: AppQueues,
    sweeps: Sweeps,
    pub restores: Restores,
    pub upkeep: UpkeepState,
    pub index: Index,
    /// These collect [`Applied::markers`] and [`Applied::rooms`] during an entry.
    moved_markers: Vec<News>,
    room_events: Vec<RoomEvent>,
    label_events: Vec<LabelEvent>,
}

impl State {
    /// Applies the next log entry. `entry_bytes` is the size of the encoded entry.
    pub fn apply(&mut self, log_id: LogId, entry_bytes: u64, change: &Change) -> Applied {
        let applied = self.begin_entry(log_id, entry_bytes, change);
        while self.has_entry_steps_left() {
            self.continue_entry();
        }
        self.finish_entry();
        applied
    }

    /// Starts to apply an entry. An entry that changes every topic is applied in several steps. [`Self::apply`] runs
    /// all steps, but this function runs only the first.
    ///
    /// The caller must then call [`Self::continue_entry`] while [`Self::has_entry_steps_left`] is true, and finally
    /// [`Self::finish_entry`]. The caller can release the state's lock between these calls.
    ///
    /// # Panics
    ///
    /// If the previous entry is unfinished.
    pub fn begin_entry(&mut self, log_id: LogId, entry_bytes: u64, change: &Change) -> Applied {
        assert!(
            !self.has_entry_steps_left(),
            "entry {log_id:?} overtakes an unfinished one"
        );
        self.applied = Some(log_id);
        self.topics.trims.begin_entry(log_id.index);
        self.jobs.news = JobWakeups::default();
        if self.index.growing.is_empty() {
            self.index.growing.uncleaned = self.upkeep.chunks.uncleaned;
        }
        self.index.growing.push(log_id.index, entry_bytes, self.lamport);
        if !matches!(change, Change::Records(_)) {
            self.index.growing.retained_bytes += self.format.retained_bytes(entry_bytes, 0);
        }
        // Reset the work budget for each entry, and discard what the previous entry left unused. The unused amount is
        // not saved. If it carried over, a restarted node would have a different budget and make different decisions.
        self.sweeps.work = sweeps::work_per_entry();
        let mut applied = Applied::default();
        match change {
            Change::Nothing => {}
            Change::Records(batch) => {
                applied = self.apply_batch(log_id.index, entry_bytes, batch);
                #[cfg(feature = "mutants")]
                mutant::panic_if_asked(batch);
            }
            Change::Membership(membership) => self.membership = (Some(log_id), membership.clone()),
            // This is the old way of deleting the start of the log. Ignore it from log format 2 on, because it could
            // delete records that a topic's own retention settings must keep.
            Change::Cut(_) if self.is_format_2() => {}
            Change::Cut(cut) => {
                self.advance_clock(cut.clock_ms);
                self.upkeep.expire_and_cut(cut.last_index, &mut self.index);
            }
            Change::Upkeep(Upkeep::Limits(limits)) => self.format.raise(2, *limits),
            Change::Upkeep(Upkeep::Format(number, limits)) => {
                if !self.format.at_least(3) {
                    let groups = std::mem::take(&mut self.groups);
                    self.consumers
                        .convert_legacy_groups(&groups, self.now().into_env(&self.topics));
                }
                self.begin_closing_rooms(*number);
                self.format.raise(*number, *limits);
                self.topics.notes_causes = self.format.at_least(4);
                self.topics.creates_compact = self.format.at_least(HISTORY_FORMAT);
                self.consumers.adopt_log_format(self.now().into_env(&self.topics));
            }
            Change::Upkeep(Upkeep::Gap(ms)) => self.apply_restore_gap(*ms, &mut applied.trimmed),
            Change::Upkeep(Upkeep::ForgetDeleted) if self.format.at_least(HISTORY_FORMAT) => {
                self.upkeep.forget_until_ms = Some(self.clock_ms);
            }
            Change::Upkeep(Upkeep::DeleteOrphans(steps)) => self.delete_orphans(steps, &mut applied.trimmed),
            Change::Upkeep(step) => {
                self.upkeep
                    .apply(step, log_id.index, entry_bytes, &mut self.topics, &mut self.index);
                if self.format.at_least(4) && matches!(step, Upkeep::Erase | Upkeep::Cut { .. }) {
                    let is_erasure = matches!(step, Upkeep::Erase);
                    self.consumers.begin_erasing(is_erasure);
                    if is_erasure {
                        self.streams.erase_last_ids(&self.topics);
                        self.jobs.erasing = Some((0, jobs::Slot::Offset(0)));
                    }
                }
                if *step == Upkeep::FreeDone {
                    self.free_ended_jobs_early();
                }
            }
        }
        self.continue_entry();
        applied.shrunk_chats = self.take_shrunk_chats();
        self.note_emptied_chats();
        applied
    }

    /// Does the next step of applying the current entry.
    pub fn continue_entry(&mut self) {
        self.sync_job_cards();
        if self.upkeep.continue_topic_pass(&mut self.topics) && self.format.at_least(4) {
            for name in self.consumers.topics_with_deleted_pending(&self.topics) {
                self.streams.reviews.insert(name, 0);
            }
            self.sync_cards_after_retention();
        }
        if self.consumers.is_erasing() {
            self.consumers.continue_erasure(self.now().into_env(&self.topics));
            self.delete_or_mark_ended();
            self.consumers
                .pin_dead_letters(&mut self.topics, self.upkeep.ages.expired_index());
        } else if self.jobs.erasing.is_some() {
            self.continue_job_erasure();
        }
        if self.format.at_least(4) && self.topics.has_losses() {
            // For each topic with newly deleted records, schedule a later update of its consumers. A scheduled update
            // survives a restart, but the list of deleted records does not.
            for (name, offsets) in self.topics.take_losses() {
                self.sync_cards_after_deletion(&name, &offsets);
                self.streams.reviews.insert(name, 0);
            }
        }
        self.sync_cards_after_consumption();
        self.delete_unused_notes();
        self.jobs.figures.remove_idle(self.clock_ms);
        self.topics.consumed.clear();
        if !self.has_entry_steps_left() {
            self.debug_check(self.next_index());
        }
    }

    /// Finishes applying the current log entry. If the newest index segment is full, closes it.
    pub fn finish_entry(&mut self) {
        if let Some(last) = self.applied.filter(|_| self.is_segment_full()) {
            self.seal(last);
        }
    }

    pub fn has_entry_steps_left(&self) -> bool {
        self.upkeep.walk.is_some() || self.consumers.is_erasing() || self.jobs.erasing.is_some()
    }

    /// Fails with the first [`Invariant`] that does not hold. It visits the whole state, so a release build does not call it.
    pub fn check(&self) -> Result<(), Violation> {
        self.topics.check()?;
        self.delayed.check()?;
        self.ids.check()?;
        self.consumers.check()?;
        let notes = self
            .topics
            .table(NOTES_TOPIC)
            .into_iter()
            .flat_map(|table| table.starting_at(0));
        self.jobs.check(notes.map(|row| row.offset))?;
        self.streams.check(&self.topics, &self.consumers)?;
        self.check_cards()?;
        self.schedules.check()?;
        self.sweeps.check()?;
        self.check_restores()?;
        self.check_markers()?;
        self.check_rooms()?;
        self.app_queues.check(&self.topics, |name| {
            self.restores.is_restoring(name) || self.sweeps.is_deleting(name)
        })?;
        // Check that no record copied by log cleaning lies in the deleted part of the log, which ends at `cut`.
        //
        // Skip this until the entry that ordered the deletion is applied, because a state loaded from a snapshot
        // has `cut` set too early.
        let is_applied = self.upkeep.cut_entry.is_some() && self.has_all_records();
        self.upkeep.chunks.check(self.upkeep.cut.filter(|_| is_applied))?;
        self.index.check(self.next_index())
    }

    /// In a build for tests, runs [`Self::check`] now and then, and panics if it fails. `turn` counts the log entries.
    ///
    /// The larger the state, the rarer the check, so the average cost per entry stays constant. A state above
    /// `MAX_CHECKED_BYTES` is never checked.
    fn debug_check(&self, turn: u64) {
        const CHECKED_BYTES_PER_ENTRY: u64 = 1 << 10;
        const MAX_CHECKED_BYTES: u64 = 64 << 10;
        // Skip this check while a mutant (a deliberate bug) is enabled. The mutant exists to test the simulation's own
        // checks, so this check must not catch the bug first.
        if mutant::SELF_CHECKS_ENABLED && !mutant::is_any_broken() && !self.topics.is_partial() {
            let bytes = self.bytes_after_checkpoint() + self.consumers.encoded_bytes();
            if bytes <= MAX_CHECKED_BYTES
                && turn.is_multiple_of(1 + bytes / CHECKED_BYTES_PER_ENTRY)
                && let Err(violation) = self.check()
            {
                panic!(
                    "the state after entry {:?} is inconsistent: {violation}",
                    self.applied
                );
            }
        }
    }

    /// Returns the log index after the last applied entry.
    pub fn next_index(&self) -> u64 {
        self.applied.map_or(0, |at| at.index + 1)
    }

    fn now(&self) -> Now {
        let (term, log_index) = self.applied.map_or((0, 0), |at| (at.term, at.index));
        Now {
            log_index,
            term,
            clock_ms: self.clock_ms,
            date_ms: self.streams.time.date_ms(term, self.clock_ms),
            format: self.format,
        }
    }
}

/// Computes a record's Lamport time as `max(stamp, previous + 1)`. `stamp` is the time stored with the record, and
/// `previous` is the Lamport time of the preceding record.
///
/// The log does not store the result, so readers of the log must call this function too.
pub fn next_lamport(previous: u64, stamp: u64) -> u64 {
    stamp.max(previous + 1)
}
