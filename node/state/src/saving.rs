//! Saves the state as sealed index segments, checkpoints and snapshots, and restores the state from them.

use std::{collections::BTreeSet, ops::Bound, sync::Arc};

use bytes::BytesMut;
use wiber_protocol::{codec::DecodeError, ids::LogId, upkeep::HISTORY_FORMAT};

use crate::{
    Checkpoint, Chunks, Consumers, DedupWindow, DelayedIndex, Delta, ForgottenIds, Index, LeaderTasks,
    MessageIds, RememberedId, RetentionStep, Revocations, Rooms, Schedules, SealedSegment, SegmentContents,
    SegmentMeta, Snapshot, State, StateLimits, Sweeps, Topic, Topics, UpkeepState,
    delta::{DeltaSum, SumPurpose},
    index::GrowingSegment,
    jobs::Jobs,
    journal::Changes,
    mutant::{self, Mutant},
    now::Format,
    topic::EncodingBaseline,
    topics::saving::put_topic,
};

/// An index segment is closed (sealed) after this many changes at the latest, so that closing it takes only
/// milliseconds.
const CHANGES_PER_SEGMENT: usize = 32_768;
/// Bytes reserved for the small parts of a snapshot, such as the checksum.
const SLACK_BYTES: usize = 64;

impl State {
    /// Restores the state from a snapshot and the saved index.
    ///
    /// `segments` is the saved index, oldest segment first. It must cover every entry from the start of the retained
    /// log up to the snapshot's last entry.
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
        let mut sum = DeltaSum::new(SumPurpose::State);
        deltas.into_iter().try_for_each(|delta| sum.add(delta))?;
        Self::from_delta_sum(limits, checkpoint, ids, sum, segments, &|_, _| true)
    }

    /// Builds the state. It lacks the idle topics for which `is_needed` returns false (`topics/omitted.rs`).
    pub(crate) fn from_delta_sum(
        limits: StateLimits,
        checkpoint: Checkpoint,
        ids: Vec<RememberedId>,
        mut sum: DeltaSum,
        segments: impl IntoIterator<Item = SegmentMeta>,
        is_needed: &dyn Fn(&str, &Topic) -> bool,
    ) -> Result<Self, DecodeError> {
        sum.cut = checkpoint.cut.map(|cut| cut.index);
        let format = checkpoint
            .format
            .map_or_else(Format::default, |(number, limits)| Format { number, limits });
        // Only log format 2 saves the consumers in the checkpoint. In other formats, this list is empty.
        sum.consumers.replay(checkpoint.consumers);
        let consumed: BTreeSet<_> = sum.consumers.keys().map(|key| key.topic.clone()).collect();
        let mut topics = Topics::load(
            || sum.next_topic(),
            |name, topic| {
                is_needed(name, topic) || consumed.contains(name) || checkpoint.streams.get(name).is_some()
            },
        )?;
        topics.notes_causes = format.at_least(4);
        topics.creates_compact = format.at_least(HISTORY_FORMAT);
        // Log format 1 did not always save `uncleaned`, so derive it: it is the first entry that retention has not
        // deleted.
        let uncleaned = if format.at_least(2) {
            checkpoint.uncleaned
        } else {
            sum.ages.expired_index().map_or(0, |index| index + 1)
        };
        let mut window = DedupWindow::new(limits.window);
        window.producers = checkpoint.producers;
        let mut streams = checkpoint.streams;
        streams.tasks = LeaderTasks::new(sum.leader_tasks);
        let consumers = Consumers::new(sum.consumers);
        consumers.index_lanes(&mut topics);
        let mut state = Self {
            applied: checkpoint.applied,
            membership: checkpoint.membership,
            format,
            lamport: checkpoint.lamport,
            clock_ms: checkpoint.clock_ms,
            record_count: checkpoint.record_count,
            limits,
            topics,
            delayed: DelayedIndex::new(sum.delayed),
            schedules: Schedules::new(sum.schedules),
            ids: MessageIds::new(window, sum.long_ids),
            revocations: checkpoint.revocations,
            restores: checkpoint.restores,
            consumers,
            groups: checkpoint.groups,
            jobs: Jobs::new(sum.jobs),
            streams,
            sweeps: checkpoint.sweeps.unwrap_or_default(),
            upkeep: UpkeepState {
                cut: checkpoint.cut,
                cut_entry: checkpoint.cut_entry,
                erase_index: checkpoint.erase_index,
                copied_bytes: checkpoint.copied_bytes,
                policy: checkpoint.policy,
                max_ended_jobs: checkpoint.max_ended_jobs,
                forget_until_ms: checkpoint.forget_until_ms,
                forgot_early_index: checkpoint.forgot_early_index,
                chunks: Chunks::new(uncleaned, sum.chunks),
                ages: sum.ages,
                walk: None,
            },
            rooms: Rooms::new(sum.rooms),
            app_queues: sum.app_queues,
            moved_markers: Vec::new(),
            room_events: Vec::new(),
            label_events: Vec::new(),
            index: Index::new(
                segments.into_iter(),
                checkpoint.applied.map_or(0, |at| at.index + 1),
            ),
        };
        state.add_ids(ids);
        state.debug_check(0);
        Ok(state)
    }

    /// Fills the dedup window of a state that was just loaded. `ids` are oldest first.
    pub fn add_ids(&mut self, ids: Vec<RememberedId>) {
        self.ids.window.reserve(ids.len());
        for id in ids {
            self.ids.window.put(id);
        }
        self.ids.window.expire(self.clock_ms);
    }

    pub fn is_segment_full(&self) -> bool {
        let (topics, delayed) = (self.topics.changed_count(), self.delayed.by_name.changed_count());
        let changes = if self.format.at_least(3) {
            // Weight each kind of change by the time that it takes to save.
            topics * 4
                + (delayed + self.consumers.changed_count() + self.streams.tasks.by_name.changed_count()) * 2
                + self.ids.sealing_cost()
                + self.jobs.sealing_cost()
                + self.schedules.by_name.changed_count() * 2
                + (self.rooms.changed_count() + self.app_queues.changed_count()) * 2
                + self.index.growing.rows / 2
        } else {
            topics + delayed
        };
        self.index.growing.is_full(self.limits)
            || changes >= CHANGES_PER_SEGMENT
            || self.upkeep.erase_index >= Some(self.index.growing.first_index)
    }

    /// Seals the growing segment, which ends with the log entry `last`, and begins a new one.
    pub(crate) fn seal(&mut self, last: LogId) {
        let grown = std::mem::replace(
            &mut self.index.growing,
            GrowingSegment::starting_at(last.index + 1),
        );
        let since = EncodingBaseline {
            segment: grown.first_index,
            uncleaned: grown.uncleaned,
        };
        // In log format 1, every record of a segment uses the time of sealing as its storage time.
        let rounded_ms = (!self.is_format_2()).then_some(self.clock_ms);
        let topics = self.topics.seal(since, rounded_ms);
        let (ids, long_ids) = self.ids.seal();
        let age = (grown.retained_bytes > 0).then_some(RetentionStep {
            last_index: last.index,
            bytes: grown.retained_bytes,
            clock_ms: self.clock_ms,
            lamport: self.lamport,
        });
        self.upkeep.ages.kept.extend(age);
        let segment = Arc::new(SealedSegment {
            meta: SegmentMeta {
                first_index: grown.first_index,
                last,
                bytes: grown.bytes,
                weight: grown.weight,
                clock_ms: self.clock_ms,
            },
            delta: Delta {
                expired: self.upkeep.ages.expired_index(),
                ages: age.into_iter().collect(),
                chunks: self.upkeep.chunks.by_last_index.take_changes(),
                jobs: self.jobs.take_changes(),
                rooms: self.rooms.take_changes(),
                app_queues: self.app_queues.take_changes(),
                delayed: self.delayed.by_name.take_changes(),
                schedules: self.schedules.by_name.take_changes(),
                leader_tasks: self.streams.tasks.by_name.take_changes(),
                long_ids,
                consumers: match self.consumers.take_changes() {
                    changes if self.format.at_least(3) => changes,
                    _ => Changes::default(),
                },
                topics: topics.changes,
            },
            contents: SegmentContents {
                tables: grown.tables(topics.runs.into_iter()),
                topics: topics.listed.into(),
            },
            ids,
            bytes_after_checkpoint: self.bytes_after_checkpoint(),
            after: self.checkpoint(),
        });
        self.index.push(segment);
    }

    /// Returns a checkpoint, which is a copy of the state's small parts, such as the applied position and the
    /// membership.
    pub fn checkpoint(&self) -> Checkpoint {
        Checkpoint {
            applied: self.applied,
            membership: self.membership.clone(),
            cut: self.upkeep.cut,
            lamport: self.lamport,
            clock_ms: self.clock_ms,
            record_count: self.record_count,
            cut_entry: self.upkeep.cut_entry,
            erase_index: self.upkeep.erase_index,
            format: self
                .is_format_2()
                .then_some((self.format.number, self.format.limits)),
            uncleaned: self.upkeep.chunks.uncleaned,
            copied_bytes: self.upkeep.copied_bytes,
            policy: self.upkeep.policy,
            max_ended_jobs: self.upkeep.max_ended_jobs,
            forget_until_ms: self.upkeep.forget_until_ms,
            forgot_early_index: (self.upkeep.forgot_early_index)
                .filter(|_| !mutant::is_broken(Mutant::ForgettingNotInCheckpoint)),
            producers: if mutant::is_broken(Mutant::ForgottenNotInCheckpoint) {
                ForgottenIds::default()
            } else {
                self.ids.window.producers.clone()
            },
            revocations: if mutant::is_broken(Mutant::RevocationsNotInCheckpoint) {
                Revocations::default()
            } else {
                self.revocations.clone()
            },
            groups: self.groups.clone(),
            restores: self.restores.clone(),
            streams: self.streams.without_tasks(),
            consumers: if self.format.at_least(3) {
                Vec::new()
            } else {
                self.consumers.all_as_changes()
            },
            sweeps: self.format.at_least(3).then(|| {
                if mutant::is_broken(Mutant::SweepsNotInCheckpoint) {
                    Sweeps::default()
                } else {
                    self.sweeps.copy_for_checkpoint()
                }
            }),
        }
    }

    /// Returns a high estimate of how many bytes the topics, chunks and delayed records take in a snapshot.
    pub fn delta_bytes(&self) -> u64 {
        let rows = self.upkeep.chunks.by_last_index.len() + self.upkeep.ages.kept.len();
        self.topics.totals().encoded_bytes
            + self.jobs.encoded_bytes()
            + self.rooms.encoded_bytes()
            + self.app_queues.encoded_bytes()
            + self.delayed.encoded_bytes
            + self.schedules.bytes as u64
            + self.streams.tasks.encoded_bytes
            + self.ids.long.by_age.len() as u64 * 36
            + rows as u64 * 24
            + if self.format.at_least(3) {
                self.consumers.encoded_bytes()
            } else {
                0
            }
    }

    /// Returns the disk space to reserve for a snapshot of this state.
    pub fn snapshot_bytes(&self) -> u64 {
        self.checkpoint().encode().len() as u64 + self.bytes_after_checkpoint()
    }

    /// Like [`Self::snapshot_bytes`], but without the checkpoint, which can take long to encode.
    pub fn bytes_after_checkpoint(&self) -> u64 {
        (self.ids.window.len() * RememberedId::BYTES + SLACK_BYTES) as u64 + self.delta_bytes()
    }

    /// Returns a snapshot of the current state, for tests. A real node builds snapshots from its index files, and only
    /// when it cuts the log.
    pub fn snapshot(&self) -> Snapshot {
        let mut topics = BytesMut::new();
        for (name, topic) in self.topics.all_starting_at(Bound::Unbounded) {
            put_topic(&mut topics, name, Some(topic), EncodingBaseline::START);
        }
        let whole = Delta {
            expired: self.upkeep.ages.expired_index(),
            ages: self.upkeep.ages.steps_for_snapshot(),
            chunks: self.upkeep.chunks.by_last_index.all_as_changes(),
            jobs: self.jobs.saved().all_as_changes(),
            rooms: self.rooms.saved().all_as_changes(),
            app_queues: self.app_queues.all_as_changes(),
            delayed: self.delayed.by_name.all_as_changes(),
            schedules: self.schedules.by_name.all_as_changes(),
            leader_tasks: self.streams.tasks.by_name.all_as_changes(),
            long_ids: self.ids.long.by_age.all_as_changes(),
            consumers: if self.format.at_least(3) {
                self.consumers.all_as_changes()
            } else {
                Vec::new()
            },
            topics: topics.freeze(),
        };
        Snapshot {
            checkpoint: self.checkpoint(),
            ids: self.ids.window.newest(usize::MAX).collect(),
            deltas: vec![whole],
        }
    }
}
