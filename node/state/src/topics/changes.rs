//! Changes topics, and records which of their records were deleted.

use std::{collections::BTreeMap, ops::Bound, sync::Arc};

use wiber_protocol::{topic_op::CONVERSATION_PREFIX, upkeep::OrphanStep};

use super::{Topics, is_hidden, summary::SummaryRow};
use crate::{
    RowTable, Topic,
    now::Now,
    topic::{DeletionCause, Purge, WorkBudget},
};

impl Topics {
    /// Changes a topic. An unknown topic is created first, with this `created_index`.
    pub(crate) fn edit<T>(
        &mut self,
        name: &Arc<str>,
        created_index: u64,
        change: impl FnOnce(&mut Topic) -> T,
    ) -> T {
        self.edit_with_cause(DeletionCause::Settings, name, created_index, change)
    }

    /// Runs `change` on a known topic. The records that it deletes count as cancelled.
    pub(crate) fn edit_as_cancellation<T>(
        &mut self,
        name: &Arc<str>,
        change: impl FnOnce(&mut Topic) -> T,
    ) -> T {
        self.edit_with_cause(DeletionCause::Purge, name, 0, change)
    }

    /// Runs `change` on a known topic, and counts the records that it deletes as consumed. Returns their offsets, but
    /// omits records that were deleted by moving the topic's start forward.
    pub(crate) fn edit_as_consumption(
        &mut self,
        name: &Arc<str>,
        change: impl FnOnce(&mut Topic),
    ) -> Vec<u64> {
        let dropped = self.edit_with_cause(DeletionCause::Consumption, name, 0, |topic| {
            change(topic);
            topic.take_dropped()
        });
        self.consumed.push((name.clone(), dropped.clone()));
        dropped
    }

    /// Applies a step of deleting a topic's orphans, which count as cancelled.
    pub(crate) fn delete_orphans(&mut self, step: &OrphanStep, log_index: u64) {
        let deleted = self.edit_as_cancellation(&step.topic, |topic| topic.delete_orphans(step, log_index));
        if !deleted.is_empty() {
            self.losses.entry(step.topic.clone()).or_default().extend(deleted);
        }
    }

    fn edit_with_cause<T>(
        &mut self,
        cause: DeletionCause,
        name: &Arc<str>,
        created_index: u64,
        change: impl FnOnce(&mut Topic) -> T,
    ) -> T {
        // Search first, because `entry` would clone the shared name for every record.
        let (topic, old) = if let Some(topic) = self.by_name.get_mut(name) {
            let old = SummaryRow::from_topic(name, topic);
            (topic, old)
        } else {
            self.omitted.note_lookup(name);
            let topic = Topic::in_form(created_index, self.creates_compact);
            (
                self.by_name.entry(name.clone()).or_insert(Box::new(topic)),
                SummaryRow::default(),
            )
        };
        if !std::mem::replace(&mut topic.is_changed, true) {
            self.changed.push(name.clone());
        }
        let (start, deleted) = (topic.log_start_offset, topic.deleted_count());
        let (result, dropped) = self.summary.edit_from(&old, name, topic, |topic| {
            let oldest = topic.oldest_of_spans();
            let result = change(topic);
            let (dropped, displaced) = (topic.take_dropped(), topic.take_displaced());
            let removed = topic.deleted_count().saturating_sub(deleted);
            if self.notes_causes && removed > 0 {
                topic.count_deletion(cause, [removed, displaced], start, !dropped.is_empty());
                topic.recheck_new_oldest(oldest);
            }
            (result, dropped)
        });
        if topic.log_start_offset > start && !is_hidden(name) {
            self.trims.record_trim(name);
        }
        let has_shrunk = topic.log_start_offset > start || !dropped.is_empty();
        if has_shrunk && cause != DeletionCause::Consumption && self.shrunk.last() != Some(name) {
            self.shrunk.push(name.clone());
        }
        if topic.log_start_offset > start
            && topic.deleted_count() > deleted
            && cause != DeletionCause::Consumption
        {
            match self.emptied.last_mut().filter(|(last, _)| last == name) {
                Some((_, offsets)) => offsets.end = offsets.end.max(topic.log_start_offset),
                None => self.emptied.push((name.clone(), start..topic.log_start_offset)),
            }
        }
        let is_reviewed = if self.notes_causes {
            cause != DeletionCause::Consumption
        } else {
            topic.settings().is_some()
        };
        if has_shrunk && is_reviewed {
            self.losses.entry(name.clone()).or_default().extend(dropped);
        }
        result
    }

    /// Runs `change` on a topic that is about to be written to. Creates the topic first if it is unknown or deleted.
    pub(crate) fn edit_or_create<T>(
        &mut self,
        name: &Arc<str>,
        now: Now,
        change: impl FnOnce(&mut Topic) -> T,
    ) -> T {
        // Log format 1 needs no `created_index`, because in that format a topic's offsets never restart. It also has no
        // topic settings, so none are assigned below.
        let is_format_2 = now.format.at_least(2);
        self.edit(name, if is_format_2 { now.log_index } else { 0 }, |topic| {
            topic.undelete();
            if is_format_2 && name.starts_with(CONVERSATION_PREFIX) {
                topic.keep_history();
            }
            change(topic)
        })
    }

    /// Returns a topic, unless its settings forbid deleting records.
    pub fn deletable(&self, name: &str) -> Option<&Topic> {
        self.get(name)
            .filter(|topic| !topic.effective_settings().deny_delete)
    }

    /// Continues a purge of the topic `name` with [`Topic::purge_some`]. Returns whether the purge is complete.
    pub(crate) fn purge_some(
        &mut self,
        name: &Arc<str>,
        purge: &mut Purge,
        work: (&mut WorkBudget, u64),
    ) -> bool {
        let mut garbage = Vec::new();
        let is_complete =
            self.edit_as_cancellation(name, |topic| topic.purge_some(purge, work, &mut garbage));
        self.garbage.append(&mut garbage);
        is_complete
    }

    pub(crate) fn delete(&mut self, name: &Arc<str>, clock_ms: u64) {
        if self.existing(name).is_some() {
            let table = self.edit_as_cancellation(name, |topic| topic.delete(clock_ms));
            self.garbage.extend(table);
        }
    }

    /// Indexes a topic's records by lane, up to the offset `end`. A lane is the set of records whose keys share their
    /// first `parts` parts. Does nothing if `parts` is 0.
    pub(crate) fn index_lanes(&mut self, name: &str, parts: u64, end: u64) {
        if let Some(table) = self
            .by_name
            .get_mut(name)
            .filter(|_| parts > 0)
            .and_then(|topic| topic.table_mut())
        {
            table.index_lanes(parts, end);
        }
    }

    /// Removes a topic's indexes of lanes (records with a common key prefix) that none of its consumers needs any more.
    pub(crate) fn drop_lanes(&mut self, name: &str, is_needed: impl Fn(u64) -> bool) {
        let table = self.by_name.get_mut(name).and_then(|topic| topic.table_mut());
        self.garbage
            .extend(table.and_then(|table| table.drop_lanes(is_needed)));
    }

    /// Removes and returns the discarded tables of purged topics. The caller must drop them outside the state's lock,
    /// because freeing millions of rows takes seconds.
    pub fn take_garbage(&mut self) -> Vec<RowTable> {
        std::mem::take(&mut self.garbage)
    }

    pub(crate) fn has_losses(&self) -> bool {
        !self.losses.is_empty()
    }

    pub(crate) fn take_losses(&mut self) -> BTreeMap<Arc<str>, Vec<u64>> {
        std::mem::take(&mut self.losses)
    }

    /// Applies the cluster's retention up to the log entry `last_index`, until `work` is used up. Returns whether it has
    /// finished. Visits only the topics that lose records.
    ///
    /// The topics are not marked as changed, because the deletion is repeated whenever a [`crate::Delta`] is loaded.
    pub(crate) fn expire_some(&mut self, last_index: u64, work: &mut WorkBudget) -> bool {
        while let Some((index, name)) = self.summary.retained.first().cloned()
            && index <= last_index
            && let Some(topic) = self.by_name.get_mut(&name)
        {
            let has_finished = work.try_spend(WorkBudget::SEARCH_COST)
                && (self.summary).edit(&name, topic, |topic| topic.expire_some(last_index, work));
            self.shrunk.push(name);
            if !has_finished {
                return false;
            }
        }
        true
    }

    /// Makes the topics from the name `first` on forget the locations up to the log entry `cut`, until `work` is used up.
    /// Returns the name at which to continue. Like [`Self::expire_some`], marks nothing as changed.
    pub(crate) fn drop_obsolete_locations(
        &mut self,
        first: &str,
        cut: u64,
        work: &mut WorkBudget,
    ) -> Option<Arc<str>> {
        if self.summary.totals.old_topics == 0 {
            return None;
        }
        let topics = self
            .by_name
            .range_mut::<str, _>((Bound::Included(first), Bound::Unbounded));
        for (name, topic) in topics {
            if !work.try_spend(WorkBudget::SEARCH_COST) {
                return Some(name.clone());
            }
            (self.summary).edit(name, topic, |topic| topic.drop_obsolete_locations(cut));
        }
        None
    }
}
