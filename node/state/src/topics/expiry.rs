//! Finds and deletes what is due for deletion next: expired records, records of completed jobs, old job results and the
//! remains of deleted topics.

use std::sync::Arc;

use super::{DELETED_TOPIC_TTL_MS, Topics, summary::SummaryRow};
use crate::{RowTable, Topic};

/// Returns when a topic that was deleted at `deleted_ms` is forgotten.
fn forgetting_ms(deleted_ms: u64, forget_until_ms: Option<u64>) -> u64 {
    if Some(deleted_ms) <= forget_until_ms {
        deleted_ms
    } else {
        deleted_ms.saturating_add(DELETED_TOPIC_TTL_MS)
    }
}

impl Topics {
    /// Among the records of completed jobs, finds the one that is deleted next. Returns `(time of deletion, topic)`.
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
            .and_then(RowTable::oldest_result)
            .map(|row| row.offset)
        {
            self.edit(name, 0, |topic| topic.remove(offset));
        }
    }

    /// Makes the records of all completed jobs due for deletion now, regardless of `keep_done_ms`.
    pub(crate) fn waive_keep_done(&mut self) {
        for (_, name) in self.summary.done.clone() {
            self.edit(&name, 0, Topic::waive_keep_done);
        }
    }

    /// Returns a topic with records that will expire by cluster time.
    pub(crate) fn any_aging_by_cluster_time(&self) -> Option<&Arc<str>> {
        self.summary.aged.first().map(|(_, name)| name)
    }

    fn next_due(&self, downtime_ms: u64) -> Option<(u64, &Arc<str>)> {
        let sets = [(&self.summary.due, 0), (&self.summary.aged, downtime_ms)];
        sets.into_iter()
            .filter_map(|(set, ahead_ms)| set.first().map(|(ms, name)| (ms.saturating_sub(ahead_ms), name)))
            .min()
    }

    /// Returns when the next record expires or the next deleted topic must be forgotten, whichever is earlier. The time
    /// is by the replicated clock.
    pub(crate) fn due_ms(&self, downtime_ms: u64, forget_until_ms: Option<u64>) -> Option<u64> {
        let forgotten = self
            .summary
            .deleted
            .first()
            .map(|(ms, _)| forgetting_ms(*ms, forget_until_ms));
        forgotten
            .into_iter()
            .chain(self.next_due(downtime_ms).map(|(ms, _)| ms))
            .chain(self.next_done().map(|(ms, _)| ms))
            .min()
    }

    /// Deletes the next records that have expired by `clock_ms`. Returns `(topic, key)`. `key` is set if a NATS stream
    /// might have to publish a delete marker for the expired record's key.
    pub(crate) fn expire_next(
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

    /// Forgets the topic that was deleted longest ago, if its time has come or if more than `limit` deleted topics are
    /// remembered. Returns its name, and whether [`DELETED_TOPIC_TTL_MS`] is not over yet.
    pub(crate) fn forget_oldest_deleted(
        &mut self,
        clock_ms: u64,
        limit: u64,
        forget_until_ms: Option<u64>,
    ) -> Option<(Arc<str>, bool)> {
        let deleted = &self.summary.deleted;
        let (deleted_ms, name) = deleted.first()?;
        if clock_ms < forgetting_ms(*deleted_ms, forget_until_ms) && deleted.len() as u64 <= limit {
            return None;
        }
        let is_early = clock_ms - deleted_ms < DELETED_TOPIC_TTL_MS;
        let (name, topic) = self.by_name.remove_entry(name)?;
        self.summary.update(
            &name,
            SummaryRow::from_topic(&name, &topic),
            SummaryRow::default(),
        );
        self.changed.push(name.clone());
        Some((name, is_early))
    }
}
