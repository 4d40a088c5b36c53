//! Remembers which topics were recently trimmed, that is, lost their oldest records. A reader of a pattern checks this
//! list for lost records, instead of visiting every matching topic. The list is not saved, and `apply` never reads it.

use std::{collections::VecDeque, sync::Arc};

/// How many trims (deletions of a topic's oldest records) are remembered. Beyond this, the oldest is forgotten. A
/// reader that needs a forgotten trim must check all the topics that it follows instead.
const MAX_TRIMS: usize = 1_024;

#[derive(Clone, Debug, Default)]
pub(crate) struct RecentTrims {
    /// `(log index, topic)` for each log entry that deleted a topic's oldest records.
    trims: VecDeque<(u64, Arc<str>)>,
    /// The list is complete for the entries from `first_index` to just before `next_index`.
    first_index: u64,
    next_index: u64,
}

impl RecentTrims {
    pub(crate) fn begin_entry(&mut self, log_index: u64) {
        if std::mem::replace(&mut self.next_index, log_index + 1) != log_index {
            self.trims.clear();
            self.first_index = log_index;
        }
    }

    pub(crate) fn record_trim(&mut self, topic: &Arc<str>) {
        if self.trims.back().is_some_and(|(_, last)| last == topic) {
            self.trims.pop_back();
        } else if self.trims.len() == MAX_TRIMS
            && let Some((forgotten, _)) = self.trims.pop_front()
        {
            self.first_index = forgotten + 1;
        }
        self.trims
            .push_back((self.next_index.saturating_sub(1), topic.clone()));
    }

    /// Returns the topics whose oldest records were deleted by the log entries from index `from` up to `end`, the end
    /// of the log. Returns `None` if the remembered list does not cover all of these entries.
    pub(crate) fn trimmed_since(&self, from: u64, end: u64) -> Option<impl Iterator<Item = &Arc<str>>> {
        let newest = self
            .trims
            .iter()
            .rev()
            .take_while(move |(index, _)| *index >= from);
        let is_complete = from >= end || (from >= self.first_index && end == self.next_index);
        is_complete.then(|| newest.map(|(_, topic)| topic))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_that_may_lack_a_trim_is_refused() {
        let (mut trims, end) = (RecentTrims::default(), 11 + MAX_TRIMS as u64);
        assert!(trims.trimmed_since(5, 10).is_none(), "the state was loaded");
        for index in 10..end {
            trims.begin_entry(index);
            trims.record_trim(&index.to_string().into());
            assert!(trims.trimmed_since(9, index + 1).is_none());
        }
        let counts = [10, 11, end].map(|from| trims.trimmed_since(from, end).map(Iterator::count));
        assert_eq!(counts, [None, Some(MAX_TRIMS), Some(0)]);
    }
}
