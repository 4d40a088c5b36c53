//! The totals and the timers of all topics, kept up to date with each change of a topic.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use wiber_protocol::{job_op::NOTES_TOPIC, status::STATUS_TOPICS};

use super::is_hidden;
use crate::{
    ConversationIndex, Invariant, RowTable, Topic, chat::people::Places, mutant, sorted::reindex,
    weight::weight,
};

/// Sums over all topics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// The stored records.
    pub records: u64,
    /// The stored records with a key or a time to live.
    pub tracked_records: u64,
    /// How many of `tracked_records` count towards the cluster's limit on such records. See [`crate::Row::is_light`].
    pub limited_records: u64,
    /// The estimated number of unfinished jobs in the topics with `retention: done`.
    pub open_jobs: u64,
    /// The number of job results that are stored in `results.<queue>` topics, rather than with their jobs.
    pub results: u64,
    /// The rows of people in conversations.
    pub participants: u64,
    /// The topics that are not [compact](Topic::is_compact), including deleted ones.
    pub old_topics: u64,
    pub(crate) weight: u64,
    pub(crate) encoded_bytes: u64,
}

/// One topic's contribution to the [`Summary`]: its share of the totals, and its sort keys in the sorted sets.
#[derive(Clone, Copy, Default)]
pub(super) struct SummaryRow {
    pub totals: Totals,
    due_ms: Option<u64>,
    aged_ms: Option<u64>,
    deleted_ms: Option<u64>,
    done_ms: Option<u64>,
    result_ms: Option<u64>,
    retention_index: Option<u64>,
    merged: Option<Deleter>,
    may_have_orphans: bool,
    /// The index of the last log entry that wrote to the topic. `None` for a deleted or hidden topic.
    written: Option<Reverse<u64>>,
    listed: Places,
}

/// What would delete a topic's old records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Deleter {
    OwnLimits,
    ClusterRetention,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Summary {
    pub totals: Totals,
    /// An estimate of the weight of all records that were deleted since this summary was built.
    pub deleted_weight: u64,
    /// The topics with records that the cluster's retention can delete, by [`Topic::retention_index`].
    pub retained: BTreeSet<(u64, Arc<str>)>,
    /// The topics whose oldest span is merged, although something could delete a part of it.
    pub merged: BTreeSet<(Deleter, Arc<str>)>,
    /// The topics that [may have orphans](Topic::may_have_orphans).
    pub orphaned: BTreeSet<((), Arc<str>)>,
    /// The topics whose records expire, by the time of the next expiry.
    pub due: BTreeSet<(u64, Arc<str>)>,
    /// The topics whose records expire by cluster time, sorted by their next expiry.
    ///
    /// To compare these times with those in `due`, first subtract the cluster's total downtime. `due` uses the
    /// replicated clock, which stops while the cluster is down. Cluster time keeps running.
    pub aged: BTreeSet<(u64, Arc<str>)>,
    /// The topics that keep the records of finished jobs for a while, sorted by when the next such record is due for
    /// deletion.
    pub done: BTreeSet<(u64, Arc<str>)>,
    /// The `results.<queue>` topics that hold job results, sorted by when their oldest result was stored.
    pub results: BTreeSet<(u64, Arc<str>)>,
    /// The deleted topics, by the time of the deletion.
    pub deleted: BTreeSet<(u64, Arc<str>)>,
    /// The most recently written topics. The set holds more than `/status` shows, so that enough remain when some are
    /// deleted.
    pub latest: BTreeSet<(Reverse<u64>, Arc<str>)>,
    pub people: ConversationIndex,
}

impl Totals {
    pub(super) fn replace_share(&mut self, old: Self, new: Self) {
        let sum = |of: fn(Self) -> u64| of(*self) + of(new) - of(old);
        *self = Self {
            records: sum(|totals| totals.records),
            tracked_records: sum(|totals| totals.tracked_records),
            limited_records: sum(|totals| totals.limited_records),
            open_jobs: sum(|totals| totals.open_jobs),
            results: sum(|totals| totals.results),
            participants: sum(|totals| totals.participants),
            old_topics: sum(|totals| totals.old_topics),
            weight: sum(|totals| totals.weight),
            encoded_bytes: sum(|totals| totals.encoded_bytes),
        };
    }
}

impl SummaryRow {
    pub(super) fn from_topic(name: &str, topic: &Topic) -> Self {
        let (due_ms, uncounted_ms) = (topic.next_expiry_ms(), topic.uncounted_downtime_ms());
        // Do not count the hidden topic that stores the jobs' results and errors. The other hidden topic, for read
        // markers, must be counted: older versions count it, and all versions must agree on the total.
        let is_counted = name != NOTES_TOPIC;
        Self {
            totals: Totals {
                records: if is_counted { topic.records() } else { 0 },
                tracked_records: topic.table().map_or(0, RowTable::records),
                limited_records: topic.table().map_or(0, RowTable::rows_towards_limit),
                open_jobs: if is_counted { topic.estimate_open_jobs() } else { 0 },
                results: topic.table().map_or(0, RowTable::result_count),
                participants: topic.participant_count(),
                old_topics: u64::from(!topic.is_compact()),
                weight: weight(topic.records(), topic.bytes()),
                encoded_bytes: name.len() as u64 + topic.encoded_bytes(),
            },
            due_ms: due_ms.filter(|_| uncounted_ms.is_none()),
            aged_ms: due_ms
                .zip(uncounted_ms)
                .map(|(due_ms, ms)| due_ms.saturating_add_signed(ms)),
            deleted_ms: topic.deleted_ms(),
            done_ms: topic.done_due_ms(),
            result_ms: topic
                .table()
                .and_then(RowTable::oldest_result)
                .map(|row| row.clock_ms),
            retention_index: topic.retention_index(),
            merged: match topic.merged_oldest_span() {
                Some(_) if topic.settings().is_none() => Some(Deleter::ClusterRetention),
                Some(_) if topic.has_age_or_size_limit() => Some(Deleter::OwnLimits),
                _ => None,
            },
            may_have_orphans: topic.may_have_orphans(),
            listed: Places::of(name, topic),
            written: (topic.exists() && !is_hidden(name)).then_some(Reverse(topic.last_log_index)),
        }
    }
}

impl Summary {
    pub(super) fn update(&mut self, name: &Arc<str>, old: SummaryRow, new: SummaryRow) {
        self.people.update(name, old.listed, new.listed);
        self.update_sums(name, old, new);
    }

    pub(super) fn from_topics(topics: &BTreeMap<Arc<str>, Box<Topic>>) -> Self {
        let mut summary = Self {
            people: ConversationIndex::from_topics(topics),
            ..Self::default()
        };
        for (name, topic) in topics {
            summary.update_sums(name, SummaryRow::default(), SummaryRow::from_topic(name, topic));
        }
        summary
    }

    /// Updates everything but `people`.
    fn update_sums(&mut self, name: &Arc<str>, old: SummaryRow, new: SummaryRow) {
        const MAX_LATEST_TOPICS: usize = 4 * STATUS_TOPICS;
        self.totals.replace_share(old.totals, new.totals);
        reindex(&mut self.retained, name, old.retention_index, new.retention_index);
        reindex(&mut self.merged, name, old.merged, new.merged);
        reindex(
            &mut self.orphaned,
            name,
            old.may_have_orphans.then_some(()),
            new.may_have_orphans.then_some(()),
        );
        reindex(
            &mut self.due,
            name,
            old.due_ms
                .filter(|_| !mutant::is_invariant_broken(Invariant::Totals)),
            new.due_ms,
        );
        reindex(&mut self.aged, name, old.aged_ms, new.aged_ms);
        reindex(&mut self.done, name, old.done_ms, new.done_ms);
        reindex(&mut self.results, name, old.result_ms, new.result_ms);
        reindex(&mut self.deleted, name, old.deleted_ms, new.deleted_ms);
        reindex(&mut self.latest, name, old.written, new.written);
        if self.latest.len() > MAX_LATEST_TOPICS {
            self.latest.pop_last();
        }
    }

    pub(super) fn edit<T>(
        &mut self,
        name: &Arc<str>,
        topic: &mut Topic,
        change: impl FnOnce(&mut Topic) -> T,
    ) -> T {
        self.edit_from(&SummaryRow::from_topic(name, topic), name, topic, change)
    }

    /// Like [`Self::edit`]. `old` is what this summary has of the topic, which is nothing for a new one.
    pub(super) fn edit_from<T>(
        &mut self,
        old: &SummaryRow,
        name: &Arc<str>,
        topic: &mut Topic,
        change: impl FnOnce(&mut Topic) -> T,
    ) -> T {
        let (records, deleted) = (topic.records(), topic.deleted_count());
        let result = change(topic);
        let removed = topic.deleted_count().saturating_sub(deleted).min(records);
        if removed > 0 {
            self.deleted_weight += removed * (old.totals.weight / records);
        }
        self.update(name, *old, SummaryRow::from_topic(name, topic));
        result
    }
}
