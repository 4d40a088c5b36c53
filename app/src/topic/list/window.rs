//! The loaded part of a topic: one range of offsets, and all messages in that range that pass the filter.
//!
//! The whole range is loaded, without holes. So if no filter is set and an offset has no message, that message was
//! deleted.

use std::{ops::Range, sync::Arc};

use wiber_api::preview::{Preview, SearchPage};

/// The window keeps at most this many messages. Loading more at one end drops messages at the other.
pub(super) const MAX_ROWS: usize = 400;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Window {
    pub(crate) rows: Vec<Arc<Preview>>,
    /// `0..0` before the first answer.
    pub(super) loaded: Range<u64>,
    /// From the topic's oldest stored offset to its newest one.
    pub(crate) stored: Range<u64>,
}

/// A line of the list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Line {
    Message(Arc<Preview>),
    Deleted(Range<u64>),
}

impl Window {
    pub(super) fn new(page: SearchPage) -> Self {
        Self {
            loaded: page.from..page.before,
            stored: page.log_start_offset..page.high_watermark + 1,
            rows: page.records.into_iter().map(Arc::new).collect(),
        }
    }

    pub(super) fn is_loaded(&self) -> bool {
        self.loaded.end > 0
    }

    /// Merges `page` into the window, replacing the rows at the offsets that the page covers. If there is a gap between
    /// the window's end and the page, the page replaces the whole window. Returns the number of offsets in that gap.
    pub(super) fn merge(&mut self, page: SearchPage) -> u64 {
        let page = Self::new(page);
        self.set_stored(page.stored.clone());
        let skipped = page.loaded.start.saturating_sub(self.loaded.end);
        if skipped > 0 {
            *self = page;
        } else if page.loaded.end >= self.loaded.start {
            let is_older = page.loaded.start < self.loaded.start;
            self.rows.splice(
                self.position(page.loaded.start)..self.position(page.loaded.end),
                page.rows,
            );
            self.loaded = self.loaded.start.min(page.loaded.start)..self.loaded.end.max(page.loaded.end);
            // Drop the page's messages that have been purged since it was read. The window may already know of that
            // purge.
            self.set_stored(page.stored);
            match self.rows.len().saturating_sub(MAX_ROWS) {
                0 => {}
                _ if is_older => self.loaded.end = self.rows.split_off(MAX_ROWS)[0].offset,
                excess => {
                    self.rows.drain(..excess);
                    self.loaded.start = self.rows[0].offset;
                }
            }
        }
        skipped
    }

    /// Stores the topic's range of offsets, and drops the messages below its start.
    pub(super) fn set_stored(&mut self, stored: Range<u64>) {
        let start = self.stored.start.max(stored.start);
        self.stored = start..self.stored.end.max(stored.end);
        self.rows.drain(..self.position(start));
        self.loaded = self.loaded.start.max(start)..self.loaded.end.max(start);
    }

    /// The number of stored offsets before the window.
    pub(super) fn older_count(&self) -> u64 {
        self.loaded.start.saturating_sub(self.stored.start)
    }

    /// The number of offsets after the window.
    pub(super) fn newer_count(&self) -> u64 {
        self.stored.end.saturating_sub(self.loaded.end)
    }

    /// Returns the offset of the last loaded message below `offset`.
    pub(crate) fn previous(&self, offset: u64) -> Option<u64> {
        Some(self.rows[self.position(offset).checked_sub(1)?].offset)
    }

    /// Returns the offset of the first loaded message at or after `offset`.
    pub(crate) fn first_from(&self, offset: u64) -> Option<u64> {
        Some(self.rows.get(self.position(offset))?.offset)
    }

    /// Returns the messages and the gaps between them. Only valid without a filter.
    pub(super) fn lines(&self) -> Vec<Line> {
        let mut lines = Vec::new();
        let mut next = if self.older_count() == 0 {
            1
        } else {
            self.loaded.start
        };
        for row in &self.rows {
            lines.extend((next < row.offset).then_some(Line::Deleted(next..row.offset)));
            lines.push(Line::Message(row.clone()));
            next = row.offset + 1;
        }
        lines.extend((next < self.loaded.end).then_some(Line::Deleted(next..self.loaded.end)));
        lines
    }

    fn position(&self, offset: u64) -> usize {
        self.rows.partition_point(|row| row.offset < offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(range: Range<u64>) -> SearchPage {
        SearchPage {
            from: range.start,
            before: range.end,
            records: range
                .map(|offset| Preview {
                    offset,
                    ..Preview::default()
                })
                .collect(),
            log_start_offset: 1,
            high_watermark: 2_000,
            consistency: wiber_protocol::line::Consistency::Strong,
        }
    }

    #[test]
    fn the_window_stays_bounded_and_has_no_holes() {
        let mut window = Window::new(page(500..800));
        for (added, skipped, kept) in [
            (800..1_000, 0, 600..1_000),
            (450..600, 0, 450..850),
            (900..910, 50, 900..910),
            (5..9, 0, 900..910),
        ] {
            assert_eq!(window.merge(page(added)), skipped);
            assert_eq!(window, Window::new(page(kept)));
        }
    }

    #[test]
    fn deleted_messages_become_gaps_and_a_late_page_does_not_restore_them() {
        let mut window = Window::new(page(4..10));
        window.set_stored(6..10);
        window.merge(page(2..7));
        window.merge(SearchPage {
            records: Vec::new(),
            ..page(7..10)
        });
        let kept = Line::Message(window.rows[0].clone());
        assert_eq!(window.lines(), [Line::Deleted(1..6), kept, Line::Deleted(7..10)]);
    }
}
