//! Visits the stored records of a topic. A gap costs one step, however long it is.

use std::iter::{from_fn, successors};

use super::Topic;
use crate::state::selection::{Filter, Stored};

impl Topic {
    /// Returns the stored records from `offset` on.
    pub(in crate::state) fn stored_from(&self, offset: u64) -> impl Iterator<Item = Stored> {
        let untracked = move |first: u64, end| Stored {
            offsets: first.max(offset)..end,
            address: None,
        };
        let whole = Some(untracked(self.log_start_offset, self.high_watermark + 1))
            .filter(|whole| !self.has_gaps() && !whole.offsets.is_empty());
        let parts = self.has_gaps().then(|| {
            let mut spans = self.spans_from(offset).peekable();
            let mut rows = self
                .table()
                .into_iter()
                .flat_map(move |table| table.starting_at(offset))
                .peekable();
            from_fn(move || {
                match spans.next_if(|span| rows.peek().is_none_or(|row| span.first < row.offset)) {
                    Some(span) => Some(untracked(span.first, span.end())),
                    None => rows.next().map(Stored::from),
                }
            })
        });
        whole.into_iter().chain(parts.into_iter().flatten())
    }

    /// Goes back from the offset `before` over `count` records, or over `count` records of the filter's key. Returns the
    /// topic's start if there are fewer.
    pub fn offset_back(&self, before: u64, count: u64, filter: Filter<'_>) -> u64 {
        let before = before.min(self.high_watermark + 1);
        let steps = usize::try_from(count).unwrap_or(usize::MAX);
        let found = match filter {
            Filter::Key(key) => self
                .table()
                .and_then(|table| table.versions_in(key, 0..before).chain([before]).nth_back(steps)),
            _ if self.has_gaps() => {
                successors(Some(before), |offset| self.previous_stored(*offset)).nth(steps)
            }
            _ => before.checked_sub(count),
        };
        found.unwrap_or(0).max(self.log_start_offset)
    }
}
