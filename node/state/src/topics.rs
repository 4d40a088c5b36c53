//! All topics by name. Every change goes through [`Topics::edit`], which keeps the totals and the timers up to date, so
//! that unused topics cost no work.
//!
//! A *released result* is a job's result that is stored in the topic `results.<queue>`.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::Arc,
};

use bytes::{BufMut, Bytes, BytesMut};
use wiber_protocol::{
    codec::put_bytes, conversation::MARKERS_TOPIC, job_op::NOTES_TOPIC, pattern::Pattern,
    people::REMOVALS_TOPIC, settings::TopicPolicy, status::STATUS_TOPICS, topic_op::CONVERSATION_PREFIX,
};

use crate::{
    Invariant, People, Table, Topic,
    invariant::Checked,
    mutant,
    now::Now,
    sorted::reindex,
    topic::{Cause, Purge, EncodingBaseline, WorkBudget},
    weight::weight,
};

/// A deleted topic remembers its last offset for this long, in milliseconds of the replicated clock.
pub const DELETED_TOPIC_MS: u64 = 7 * 24 * 60 * 60 * 1000;

/// Returns whether a topic is one of Wiber's own, which no listing and no pattern shows.
pub fn is_hidden(topic: &str) -> bool {
    topic == NOTES_TOPIC || topic == MARKERS_TOPIC || topic == REMOVALS_TOPIC
}

/// Writes the changes to a topic. `None` stands for a deleted topic that was forgotten.
pub(super) fn put_topic(out: &mut BytesMut, name: &str, topic: Option<&Topic>, since: EncodingBaseline) {
    put_bytes(out, name.as_bytes());
    out.put_u8(u8::from(topic.is_some()));
    if let Some(topic) = topic {
        topic.put(out, since);
    }
}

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
    /// The number of job results that are stored in `results.<queue>` topics ("released" results).
    pub results: u64,
    pub(super) weight: u64,
    pub(super) encoded_bytes: u64,
}

/// What the [`Summary`] knows about one topic.
#[derive(Clone, Copy, Default)]
struct SummaryRow {
    totals: Totals,
    due_ms: Option<u64>,
    aged_ms: Option<u64>,
    deleted_ms: Option<u64>,
    done_ms: Option<u64>,
    result_ms: Option<u64>,
    /// The index of the last log entry that wrote to the topic. `None` for a deleted or hidden topic.
    written: Option<Reverse<u64>>,
}

#[derive(Clone, Debug, Default)]
struct Summary {
    totals: Totals,
    /// The topics whose records expire, by the time of the next expiry.
    due: BTreeSet<(u64, Arc<str>)>,
    /// The topics whose records expire by cluster time, sorted by their next expiry. Unlike in `due`, each time is the
    /// replicated clock plus the cluster's total downtime.
    aged: BTreeSet<(u64, Arc<str>)>,
    /// The topics that keep done records, sorted by when their next done record is due for deletion.
    done: BTreeSet<(u64, Arc<str>)>,
    /// The `results.<queue>` topics that hold job results, sorted by when their oldest result was stored.
    results: BTreeSet<(u64, Arc<str>)>,
    /// The deleted topics, by the time of the deletion.
    deleted: BTreeSet<(u64, Arc<str>)>,
    /// The most recently written topics. The set holds more than `/status` shows, so that enough remain when some are
    /// deleted.
    latest: BTreeSet<(Reverse<u64>, Arc<str>)>,
    people: People,
}

/// All topics.
#[derive(Clone, Debug, Default)]
pub struct Topics {
    /// The topics are boxed, so that unused capacity in the B-tree's nodes wastes little memory.
    by_name: BTreeMap<Arc<str>, Box<Topic>>,
    summary: Summary,
    /// The topics that changed in the growing segment.
    changed: Vec<Arc<str>>,
    /// Whether topics record why their records are deleted. True from log format 4 on.
    pub(crate) notes_causes: bool,
    /// The topics from which the current entry has deleted records. Each value lists the deleted offsets in the middle
    /// of the topic, as opposed to those at its start.
    losses: BTreeMap<Arc<str>, Vec<u64>>,
    /// Like `losses`, for records that were deleted because consumers are done with them.
    pub(crate) consumed: Vec<(Arc<str>, Vec<u64>)>,
    /// The discarded tables of purged or deleted topics, until [`Self::take_garbage`] takes them.
    garbage: Vec<Table>,
}

impl SummaryRow {
    fn of(name: &str, topic: &Topic) -> Self {
        let (due_ms, uncounted_ms) = (topic.due_ms(), topic.uncounted_ms());
        // Unlike notes, read markers count, because versions without them count their records, too.
        let is_counted = name != NOTES_TOPIC;
        Self {
            totals: Totals {
                records: if is_counted { topic.records() } else { 0 },
                tracked_records: topic.table().map_or(0, Table::records),
                limited_records: topic.table().map_or(0, Table::limited_rows),
                open_jobs: if is_counted { topic.open_jobs() } else { 0 },
                results: topic.table().map_or(0, Table::result_count),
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
                .and_then(Table::oldest_result)
                .map(|row| row.clock_ms),
            written: (topic.exists() && !is_hidden(name)).then_some(Reverse(topic.last_log_index)),
        }
    }
}

impl Summary {
    fn update(&mut self, name: &Arc<str>, old: SummaryRow, new: SummaryRow) {
        self.people.update(name, old.written, new.written);
        self.update_sums(name, old, new);
    }

    fn of(topics: &BTreeMap<Arc<str>, Box<Topic>>) -> Self {
        let existing = topics.iter().filter(|(_, topic)| topic.exists());
        let mut summary = Self {
            people: People::of(existing.map(|(name, topic)| (name, topic.last_log_index))),
            ..Self::default()
        };
        for (name, topic) in topics {
            summary.update_sums(name, SummaryRow::default(), SummaryRow::of(name, topic));
        }
        summary
    }

    /// Updates everything but `people`.
    fn update_sums(&mut self, name: &Arc<str>, old: SummaryRow, new: SummaryRow) {
        const LATEST: usize = 4 * STATUS_TOPICS;
        let sum = |of: fn(Totals) -> u64| of(self.totals) + of(new.totals) - of(old.totals);
        self.totals = Totals {
            records: sum(|totals| totals.records),
            tracked_records: sum(|totals| totals.tracked_records),
            limited_records: sum(|totals| totals.limited_records),
            open_jobs: sum(|totals| totals.open_jobs),
            results: sum(|totals| totals.results),
            weight: sum(|totals| totals.weight),
            encoded_bytes: sum(|totals| totals.encoded_bytes),
        };
        reindex(
            &mut self.due,
            name,
            old.due_ms.filter(|_| !mutant::breaks(Invariant::Totals)),
            new.due_ms,
        );
        reindex(&mut self.aged, name, old.aged_ms, new.aged_ms);
        reindex(&mut self.done, name, old.done_ms, new.done_ms);
        reindex(&mut self.results, name, old.result_ms, new.result_ms);
        reindex(&mut self.deleted, name, old.deleted_ms, new.deleted_ms);
        reindex(&mut self.latest, name, old.written, new.written);
        if self.latest.len() > LATEST {
            self.latest.pop_last();
        }
    }

    fn edit<T>(&mut self, name: &Arc<str>, topic: &mut Topic, change: impl FnOnce(&mut Topic) -> T) -> T {
        let old = SummaryRow::of(name, topic);
        let result = change(topic);
        self.update(name, old, SummaryRow::of(name, topic));
        result
    }
}

impl Topics {
    /// Returns a topic, even a deleted one that still remembers its offsets (see [`Topic::exists`]).
    pub fn get(&self, name: &str) -> Option<&Topic> {
        self.by_name.get(name).map(Box::as_ref)
    }

    pub(super) fn table(&self, name: &str) -> Option<&Table> {
        self.get(name)?.table()
    }

    /// Returns a topic that is not deleted.
    pub fn existing(&self, name: &str) -> Option<&Topic> {
        self.get(name).filter(|topic| topic.exists())
    }

    pub fn people(&self) -> &People {
        &self.summary.people
    }

    /// Returns the number of topics that a listing shows.
    pub fn listed(&self) -> usize {
        let hidden = [MARKERS_TOPIC, REMOVALS_TOPIC].map(|name| self.existing(name));
        self.len() - hidden.iter().flatten().count()
    }

    /// Returns the number of topics that count towards the cluster's limit. To `apply`, those of the read markers and the removed users count.
    pub fn len(&self) -> usize {
        self.by_name.len() - self.summary.deleted.len() - usize::from(self.by_name.contains_key(NOTES_TOPIC))
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn totals(&self) -> Totals {
        self.summary.totals
    }

    /// Returns the existing topics, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Topic)> {
        let all = self
            .starting_at(Bound::Unbounded)
            .filter(|(_, topic)| topic.exists());
        all.map(|(name, topic)| (&**name, topic))
    }

    /// Returns the topics from this name on, including deleted ones.
    pub fn starting_at<'a>(
        &'a self,
        start: Bound<&str>,
    ) -> impl Iterator<Item = (&'a Arc<str>, &'a Topic)> + use<'a> {
        self.with_hidden(start).filter(|(name, _)| !is_hidden(name))
    }

    /// Like [`Self::starting_at`], but includes the hidden topics.
    pub(crate) fn with_hidden<'a>(
        &'a self,
        start: Bound<&str>,
    ) -> impl Iterator<Item = (&'a Arc<str>, &'a Topic)> + use<'a> {
        let topics = self.by_name.range::<str, _>((start, Bound::Unbounded));
        topics.map(|(name, topic)| (name, &**topic))
    }

    /// Returns the topics that may match the pattern, including deleted ones.
    pub fn candidates(&self, pattern: &Pattern) -> impl Iterator<Item = (&Arc<str>, &Topic)> {
        let prefix = pattern.prefix();
        self.starting_at(Bound::Included(prefix))
            .take_while(move |(name, _)| name.starts_with(prefix))
    }

    /// Returns the [`STATUS_TOPICS`] topics that were written last, the latest one first.
    pub fn latest(&self) -> impl Iterator<Item = (&str, &Topic)> {
        let names = self.summary.latest.iter().take(STATUS_TOPICS);
        names.filter_map(|(_, name)| Some((&**name, self.get(name)?)))
    }

    pub fn high_watermark(&self, name: &str) -> u64 {
        self.get(name).map_or(0, |topic| topic.high_watermark)
    }

    pub fn next_offset(&self, name: &str) -> u64 {
        self.high_watermark(name) + 1
    }

    pub fn log_start_offset(&self, name: &str) -> u64 {
        self.get(name).map_or(1, |topic| topic.log_start_offset)
    }

    /// Changes a topic. An unknown topic is created first, with this `created_index`.
    pub(super) fn edit<T>(
        &mut self,
        name: &Arc<str>,
        created_index: u64,
        change: impl FnOnce(&mut Topic) -> T,
    ) -> T {
        self.edit_for(Cause::Settings, name, created_index, change)
    }

    /// Runs `change` on a known topic. The records that it deletes count as cancelled.
    pub(super) fn cancel<T>(&mut self, name: &Arc<str>, change: impl FnOnce(&mut Topic) -> T) -> T {
        self.edit_for(Cause::Purge, name, 0, change)
    }

    /// Runs `change` on a known topic. The records that it deletes count as consumed. Returns the offsets that were
    /// deleted from the topic's middle.
    pub(super) fn consume(&mut self, name: &Arc<str>, change: impl FnOnce(&mut Topic)) -> Vec<u64> {
        let dropped = self.edit_for(Cause::Consumption, name, 0, |topic| {
            change(topic);
            topic.take_dropped()
        });
        self.consumed.push((name.clone(), dropped.clone()));
        dropped
    }

    fn edit_for<T>(
        &mut self,
        cause: Cause,
        name: &Arc<str>,
        created_index: u64,
        change: impl FnOnce(&mut Topic) -> T,
    ) -> T {
        let topic = self.by_name.entry(name.clone()).or_insert_with(|| {
            let topic = Topic::new(created_index);
            self.summary
                .update(name, SummaryRow::default(), SummaryRow::of(name, &topic));
            Box::new(topic)
        });
        if !std::mem::replace(&mut topic.is_changed, true) {
            self.changed.push(name.clone());
        }
        let (start, deleted) = (topic.log_start_offset, topic.deleted());
        let (result, dropped) = self.summary.edit(name, topic, |topic| {
            let oldest = topic.oldest_of_spans();
            let result = change(topic);
            let (dropped, displaced) = (topic.take_dropped(), topic.take_displaced());
            let removed = topic.deleted().saturating_sub(deleted);
            if self.notes_causes && removed > 0 {
                topic.note_deletion(cause, [removed, displaced], start, !dropped.is_empty());
                topic.follow_oldest(oldest);
            }
            (result, dropped)
        });
        let is_reviewed = if self.notes_causes {
            cause != Cause::Consumption
        } else {
            topic.settings().is_some()
        };
        if (topic.log_start_offset > start || !dropped.is_empty()) && is_reviewed {
            self.losses.entry(name.clone()).or_default().extend(dropped);
        }
        result
    }

    /// Runs `change` on a topic that is about to be written to. Creates the topic first if it is unknown or deleted.
    pub(super) fn open<T>(&mut self, name: &Arc<str>, now: Now, change: impl FnOnce(&mut Topic) -> T) -> T {
        // In log format 1, a topic's offsets never restart, so `created_index` is not needed. That format has no topic
        // settings either.
        let is_format_2 = now.format.at_least(2);
        self.edit(name, if is_format_2 { now.log_index } else { 0 }, |topic| {
            topic.undelete();
            // Exempt a conversation's topic from the cluster's `retention`. Giving it default settings is enough,
            // because `retention` skips every topic that has settings.
            if is_format_2 && name.starts_with(CONVERSATION_PREFIX) && topic.settings().is_none() {
                topic.configure(TopicPolicy::default());
            }
            change(topic)
        })
    }

    /// Returns a topic, unless its settings forbid deleting records.
    pub(super) fn deletable(&self, name: &str) -> Option<&Topic> {
        self.get(name).filter(|topic| !topic.bounds().deny_delete)
    }

    /// Continues a purge of the topic `name` with [`Topic::purge_some`]. Returns whether the purge is complete.
    pub(super) fn purge_some(&mut self, name: &Arc<str>, purge: &mut Purge, work: (&mut WorkBudget, u64)) -> bool {
        let mut garbage = Vec::new();
        let is_complete = self.cancel(name, |topic| topic.purge_some(purge, work, &mut garbage));
        self.garbage.append(&mut garbage);
        is_complete
    }

    pub(super) fn delete(&mut self, name: &Arc<str>, clock_ms: u64) {
        if self.existing(name).is_some() {
            let table = self.cancel(name, |topic| topic.delete(clock_ms));
            self.garbage.extend(table);
        }
    }

    /// Extends a topic's lane index up to the offset `end`. `parts` is the number of key parts in a lane's name. With 0
    /// parts, no index is needed.
    pub(super) fn index_lanes(&mut self, name: &str, parts: u64, end: u64) {
        if let Some(table) = self
            .by_name
            .get_mut(name)
            .filter(|_| parts > 0)
            .and_then(|topic| topic.table_mut())
        {
            table.index_lanes(parts, end);
        }
    }

    /// Removes the indexes of lanes that no consumer of a topic needs.
    pub(super) fn drop_lanes(&mut self, name: &str, is_needed: impl Fn(u64) -> bool) {
        let table = self.by_name.get_mut(name).and_then(|topic| topic.table_mut());
        self.garbage
            .extend(table.and_then(|table| table.drop_lanes(is_needed)));
    }

    /// Takes the discarded tables of purged topics. The caller must drop them outside the state's lock, because freeing
    /// millions of rows takes seconds.
    pub fn take_garbage(&mut self) -> Vec<Table> {
        std::mem::take(&mut self.garbage)
    }

    pub(super) fn has_losses(&self) -> bool {
        !self.losses.is_empty()
    }

    pub(super) fn take_losses(&mut self) -> BTreeMap<Arc<str>, Vec<u64>> {
        std::mem::take(&mut self.losses)
    }

    /// Returns `(due time, topic)` for the done record that is due for deletion next.
    pub fn next_done(&self) -> Option<(u64, &Arc<str>)> {
        self.summary.done.first().map(|(due_ms, name)| (*due_ms, name))
    }

    /// Returns `(time when stored, topic)` for the oldest job result in any `results.<queue>` topic.
    pub(crate) fn oldest_result(&self) -> Option<(u64, &Arc<str>)> {
        self.summary
            .results
            .first()
            .map(|(stored_ms, name)| (*stored_ms, name))
    }

    pub(crate) fn remove_oldest_result(&mut self, name: &Arc<str>) {
        if let Some(offset) = self
            .table(name)
            .and_then(Table::oldest_result)
            .map(|row| row.offset)
        {
            self.edit(name, 0, |topic| topic.remove(offset));
        }
    }

    /// Makes all done records due for deletion now, regardless of `keep_done_ms`.
    pub(super) fn hurry(&mut self) {
        for (_, name) in self.summary.done.clone() {
            self.edit(&name, 0, Topic::hurry);
        }
    }

    /// Returns a topic with records that will expire by cluster time.
    pub(super) fn any_aging(&self) -> Option<&Arc<str>> {
        self.summary.aged.first().map(|(_, name)| name)
    }

    fn next_due(&self, downtime_ms: u64) -> Option<(u64, &Arc<str>)> {
        let sets = [(&self.summary.due, 0), (&self.summary.aged, downtime_ms)];
        sets.into_iter()
            .filter_map(|(set, ahead_ms)| set.first().map(|(ms, name)| (ms.saturating_sub(ahead_ms), name)))
            .min()
    }

    /// Runs `change` on the topics from the name `first` on. Stops when `change` returns false, and returns that
    /// topic's name.
    ///
    /// The topics are not marked for saving. So use this only for a change that is made again when a [`super::Delta`]
    /// is loaded.
    pub(super) fn edit_from(
        &mut self,
        first: &str,
        mut change: impl FnMut(&mut Topic) -> bool,
    ) -> Option<Arc<str>> {
        let topics = self
            .by_name
            .range_mut::<str, _>((Bound::Included(first), Bound::Unbounded));
        for (name, topic) in topics {
            if !self.summary.edit(name, topic, &mut change) {
                return Some(name.clone());
            }
        }
        None
    }

    /// Returns the time of the replicated clock at which the next record expires or a deleted topic is forgotten.
    pub(super) fn due_ms(&self, downtime_ms: u64) -> Option<u64> {
        let forgotten = self
            .summary
            .deleted
            .first()
            .map(|(ms, _)| ms.saturating_add(DELETED_TOPIC_MS));
        forgotten
            .into_iter()
            .chain(self.next_due(downtime_ms).map(|(ms, _)| ms))
            .chain(self.next_done().map(|(ms, _)| ms))
            .min()
    }

    /// Deletes the next records that have expired by `clock_ms`. Returns `(topic, key)`. `key` is set if the expiry may
    /// call for a NATS delete marker for that key.
    pub(super) fn expire_next(
        &mut self,
        clock_ms: u64,
        downtime_ms: u64,
        in_steps: bool,
    ) -> Option<(Arc<str>, Option<Arc<str>>)> {
        let name = self
            .next_due(downtime_ms)
            .filter(|(due_ms, _)| *due_ms <= clock_ms)?
            .1
            .clone();
        let row = self.edit(&name, 0, |topic| topic.expire_next(in_steps));
        Some((name, row))
    }

    /// Forgets the topic that was deleted longest ago, and returns its name. Does so only after `DELETED_TOPIC_MS`, or
    /// if more than `limit` deleted topics are remembered.
    pub(super) fn forget_next(&mut self, clock_ms: u64, limit: u64) -> Option<Arc<str>> {
        let deleted = &self.summary.deleted;
        let (deleted_ms, name) = deleted.first()?;
        if clock_ms - deleted_ms < DELETED_TOPIC_MS && deleted.len() as u64 <= limit {
            return None;
        }
        let (name, topic) = self.by_name.remove_entry(name)?;
        self.summary
            .update(&name, SummaryRow::of(&name, &topic), SummaryRow::default());
        self.changed.push(name.clone());
        Some(name)
    }

    /// Returns the number of topics that changed in the growing segment.
    pub(super) fn changed(&self) -> usize {
        self.changed.len()
    }

    /// Seals the growing index segment. Returns `(changes, runs)`: the encoded changes of the topics, and the rows for
    /// the segment's table of runs. `rounded_ms` is set only in log format 1, where it is the replicated clock's time
    /// to pass to [`Topic::round_age`].
    pub(super) fn seal(&mut self, since: EncodingBaseline, rounded_ms: Option<u64>) -> (Bytes, Vec<(u32, u64)>) {
        let mut changed = std::mem::take(&mut self.changed);
        changed.sort_unstable();
        changed.dedup();
        let (mut out, mut rows) = (BytesMut::new(), Vec::new());
        for name in changed {
            let Some(topic) = self.by_name.get_mut(&name) else {
                put_topic(&mut out, &name, None, since);
                continue;
            };
            if let Some(clock_ms) = rounded_ms {
                topic.round_age(clock_ms);
            }
            topic.seal_runs(since.segment, &mut rows);
            put_topic(&mut out, &name, Some(topic), since);
            topic.mark_saved();
        }
        (out.freeze(), rows)
    }

    pub(super) fn check(&self) -> Checked {
        let rebuilt = Summary::of(&self.by_name);
        for (name, topic) in &self.by_name {
            topic.check(name)?;
        }
        // Do not compare `latest`. That set is bounded, so its contents depend on which topics were evicted earlier,
        // and a rebuilt set can differ.
        let [own, other] = [&self.summary, &rebuilt].map(|of| {
            (
                of.totals,
                &of.due,
                &of.aged,
                &of.done,
                &of.results,
                &of.deleted,
                &of.people,
            )
        });
        Invariant::Totals.require(own == other, &[])
    }
}

impl FromIterator<(Arc<str>, Topic)> for Topics {
    fn from_iter<I: IntoIterator<Item = (Arc<str>, Topic)>>(read: I) -> Self {
        let topics = read.into_iter().map(|(name, mut topic)| {
            topic.mark_saved();
            (name, Box::new(topic))
        });
        let by_name = topics.collect();
        Self {
            summary: Summary::of(&by_name),
            by_name,
            ..Self::default()
        }
    }
}
