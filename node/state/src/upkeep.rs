//! Applies the leader's decisions about retention and cleaning.

use std::sync::Arc;

use wiber_protocol::{
    ids::LogId,
    upkeep::{Chunk, Policy, SpanSplit, Upkeep},
};

use crate::{
    Chunks, Index, Invariant, RetentionSteps, Topics, mutant, sweeps::work_per_entry, weight::weight,
};

/// Tracks a change that one log entry makes to many topics. The topics are changed in steps, and the state's lock is
/// released between steps. The next entry is not applied until all topics are done.
#[derive(Clone, Debug, Default)]
pub(crate) struct TopicPass {
    /// Retention has deleted the records up to this entry.
    expired: Option<u64>,
    /// The log is deleted up to this entry.
    cut: Option<u64>,
    /// The name of the next topic that must forget the locations up to `cut`.
    next: Arc<str>,
}

/// The progress of retention and cleaning.
#[derive(Clone, Debug, Default)]
pub struct UpkeepState {
    /// All log entries up to this one are deleted.
    pub cut: Option<LogId>,
    /// The index of the most recent log entry that commanded the deletion of old entries. `None` in log format 1, which
    /// deletes old entries without first copying records out of them.
    pub cut_entry: Option<u64>,
    /// The index of the last [`Upkeep::Erase`], unless it was cancelled.
    pub erase_index: Option<u64>,
    /// The size of all chunks that cleaning has written since the log began.
    pub copied_bytes: u64,
    /// The cluster's `retention` and `limits.max_message`, as set by the last [`Upkeep::Policy`] entry.
    pub policy: Policy,
    /// The setting `limits.max_ended_jobs`, from the last [`Upkeep::MaxEndedJobs`] entry.
    pub max_ended_jobs: Option<u64>,
    /// The topics that were deleted up to this time are forgotten early. Set by the last [`Upkeep::ForgetDeleted`].
    pub forget_until_ms: Option<u64>,
    /// The last log entry that forgot a deleted topic early, from log format 8 on.
    pub forgot_early_index: Option<u64>,
    pub chunks: Chunks,
    pub ages: RetentionSteps,
    /// The unfinished work of the current entry, see [`crate::State::begin_entry`].
    pub(crate) walk: Option<TopicPass>,
}

impl UpkeepState {
    /// Returns the log index of the last [`Upkeep::Erase`] while that erasure is unfinished. It is finished once log
    /// cleaning has deleted the log up to that index.
    pub fn unfinished_erase_index(&self) -> Option<u64> {
        self.erase_index
            .filter(|index| self.cut.is_none_or(|cut| cut.index < *index))
    }

    /// Applies a step of retention or cleaning.
    pub(crate) fn apply(
        &mut self,
        step: &Upkeep,
        log_index: u64,
        entry_bytes: u64,
        topics: &mut Topics,
        index: &mut Index,
    ) {
        match step {
            Upkeep::Expire { last_index } => _ = self.expire(*last_index),
            Upkeep::Policy(policy) => self.policy = *policy,
            Upkeep::MaxEndedJobs(count) => self.max_ended_jobs = Some(*count),
            Upkeep::Erase => self.erase_index = Some(log_index),
            Upkeep::CancelErase => self.erase_index = None,
            Upkeep::FreeDone => topics.waive_keep_done(),
            Upkeep::Seal => index.growing.is_ended = true,
            Upkeep::Chunk(chunk) => {
                self.copied_bytes += entry_bytes;
                index.growing.weight += weight_of(chunk, topics);
                self.add_chunk(log_index, chunk, topics);
            }
            Upkeep::Cut { last_index } => self.cut_log(*last_index, Some(log_index), index),
            Upkeep::Compact(names) => self.compact(names, topics),
            Upkeep::Split(splits) => self.split(splits, topics),
            // These steps concern other parts of the state, so `State::begin_entry` applies them.
            Upkeep::Limits(_)
            | Upkeep::Format(..)
            | Upkeep::Gap(_)
            | Upkeep::ForgetDeleted
            | Upkeep::DeleteOrphans(_) => {}
        }
    }

    fn compact(&self, names: &[Arc<str>], topics: &mut Topics) {
        for name in names {
            if topics.creates_compact && topics.get(name).is_some_and(|topic| !topic.is_compact()) {
                topics.edit(name, 0, |topic| topic.make_compact(self.policy.has_retention()));
            }
        }
    }

    fn split(&mut self, splits: &[SpanSplit], topics: &mut Topics) {
        for split in splits {
            let topic = topics.get(&split.topic);
            if topic.is_some_and(|topic| topic.created_index == split.created_index) {
                topics.edit(&split.topic, 0, |topic| topic.split_oldest_span(split));
            }
        }
        // Retention may already have passed some of the new spans.
        self.walk.get_or_insert_default().expired = self.ages.expired_index();
    }

    /// Applies a retention entry of log format 1, which deletes the records and their log entries in one step.
    pub(crate) fn expire_and_cut(&mut self, last_index: u64, index: &mut Index) {
        if self.expire(last_index) {
            self.cut_log(last_index, None, index);
        }
    }

    /// Starts deleting the records up to the log entry `last_index`, in all topics that have no settings of their own.
    ///
    /// Does nothing and returns false unless `last_index` is the end of an index segment.
    fn expire(&mut self, last_index: u64) -> bool {
        let is_step = self.ages.expire(last_index);
        if is_step {
            self.walk.get_or_insert_default().expired = Some(last_index);
        }
        is_step
    }

    /// Continues the current `TopicPass`, if any, by a limited amount of work. Returns true when a pass that deletes
    /// expired records has finished.
    pub(crate) fn continue_topic_pass(&mut self, topics: &mut Topics) -> bool {
        let Some(walk) = &mut self.walk else {
            return false;
        };
        let mut work = work_per_entry();
        if walk
            .expired
            .is_some_and(|last| !topics.expire_some(last, &mut work))
        {
            return false;
        }
        if let Some(cut) = walk.cut
            && let Some(next) = topics.drop_obsolete_locations(&walk.next, cut, &mut work)
        {
            walk.next = next;
            return false;
        }
        self.walk.take().is_some_and(|walk| walk.expired.is_some())
    }

    fn add_chunk(&mut self, log_index: u64, chunk: &Chunk, topics: &mut Topics) {
        let is_first_copy = chunk.first_index == self.chunks.uncleaned;
        if !self.chunks.add(chunk, log_index) || !is_first_copy {
            return;
        }
        // Tell each topic that its copied records are now read from this chunk, instead of through their index segment.
        // Skip the records that have a row in the topic's table (*tracked* records), because the address in that row
        // never changes. A compact topic leaves this to the locators.
        for copied in chunk
            .records
            .iter()
            .filter(|copied| !copied.record.extras().is_tracked())
        {
            let name = &copied.record.topic;
            if topics.get(name).is_some_and(|topic| {
                !topic.is_compact()
                    && topic.is_stored(copied.offset, copied.origin.log_index)
                    && topic
                        .table()
                        .is_none_or(|table| table.get(copied.offset).is_none())
            }) {
                topics.edit(name, 0, |topic| {
                    topic.record_chunk_copy(copied.offset, chunk.first_index);
                });
            }
        }
    }

    /// Cuts the log: deletes all entries up to and including `last_index`, which is the end of an index segment.
    fn cut_log(&mut self, last_index: u64, cut_entry: Option<u64>, index: &mut Index) {
        if !mutant::is_invariant_broken(Invariant::Chunks) {
            self.chunks.cut(last_index);
        }
        self.walk.get_or_insert_default().cut = Some(last_index);
        if let Some(last) = index.cut(last_index, cut_entry) {
            (self.cut, self.cut_entry) = (Some(last), cut_entry);
        }
    }
}

/// Estimates the size of the records in `chunk`, a batch that log cleaning has copied. The estimate must match the one
/// in `read/survey.rs`. Otherwise a chunk with no deleted records could look partly deleted, and cleaning would copy it
/// again for ever.
fn weight_of(chunk: &Chunk, topics: &Topics) -> u64 {
    let sizes = chunk.records.iter().map(|copied| {
        let topic = topics.get(&copied.record.topic);
        let in_span = topic.and_then(|topic| topic.estimated_copy_bytes(copied.offset));
        in_span.unwrap_or(copied.record.stored_bytes() as u64)
    });
    weight(chunk.records.len() as u64, sizes.sum())
}
