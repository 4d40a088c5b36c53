//! A list of rows, sorted by offset. It consists of small pages, so that no change moves more than one page of rows.

use std::{collections::VecDeque, ops::Range, sync::Arc};

use wiber_protocol::stream_op::Life;

fn page_rows() -> usize {
    if crate::mutant::has_tiny_steps() { 4 } else { 256 }
}

/// A tracked record: a stored record that has a key or a time to live.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    pub offset: u64,
    /// The log entry to which the record was first written.
    pub log_index: u64,
    /// When the record was stored, by its topic's clock.
    pub clock_ms: u64,
    /// The time to live, or 0 if the record has none.
    pub ttl_ms: u64,
    /// See [`wiber_protocol::record::Record::stored_bytes`].
    pub bytes: u32,
    pub key: Option<Arc<str>>,
    pub ends_key: bool,
    pub life: Life,
}

impl Row {
    pub(super) fn expiry(&self) -> Option<(u64, u64)> {
        (self.ttl_ms > 0).then(|| (self.clock_ms.saturating_add(self.ttl_ms), self.offset))
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Rows {
    /// No page is empty.
    pages: VecDeque<VecDeque<Row>>,
    len: u64,
}

impl Rows {
    pub(super) fn len(&self) -> u64 {
        self.len
    }

    /// Adds a row whose offset is higher than all others.
    pub(super) fn push(&mut self, row: Row) {
        self.len += 1;
        match self.pages.back_mut().filter(|page| page.len() < page_rows()) {
            Some(page) => page.push_back(row),
            None => self.pages.push_back([row].into()),
        }
    }

    pub(super) fn first(&self) -> Option<&Row> {
        self.pages.front()?.front()
    }

    /// Returns the rows from `offset` on.
    pub(super) fn starting_at(&self, offset: u64) -> impl Iterator<Item = &Row> {
        let (page, at) = self.place(offset);
        self.pages.range(page..).flatten().skip(at)
    }

    /// Returns the last row below `offset`.
    pub(super) fn before(&self, offset: u64) -> Option<&Row> {
        let (page, at) = self.place(offset);
        self.pages.get(page)?.get(at.checked_sub(1)?)
    }

    pub(super) fn count(&self, offsets: Range<u64>) -> u64 {
        let ((first_page, first), (last_page, end)) = (self.place(offsets.start), self.place(offsets.end));
        let whole: usize = self.pages.range(first_page..last_page).map(VecDeque::len).sum();
        (whole + end - first) as u64
    }

    pub(super) fn iter_mut(&mut self) -> impl DoubleEndedIterator<Item = &mut Row> {
        self.pages.iter_mut().flatten()
    }

    pub(super) fn remove(&mut self, offset: u64) -> Option<Row> {
        let (number, after) = self.place(offset + 1);
        let page = self.pages.get_mut(number)?;
        let at = after.checked_sub(1).filter(|at| page[*at].offset == offset)?;
        let row = page.remove(at);
        self.len -= 1;
        if page.is_empty() {
            self.pages.remove(number);
        } else if page.len() <= page.capacity() / 2 {
            page.shrink_to_fit();
            self.join_with_previous(number);
        }
        row
    }

    /// Makes one page of two small ones, so that the number of pages follows the number of rows.
    fn join_with_previous(&mut self, number: usize) {
        if number > 0
            && self.pages[number - 1].len() + self.pages[number].len() <= page_rows() / 2
            && let Some(page) = self.pages.remove(number)
        {
            self.pages[number - 1].extend(page);
        }
    }

    /// Returns the last page that begins below `offset`, or else page 0, and the number of its rows below `offset`.
    fn place(&self, offset: u64) -> (usize, usize) {
        match self
            .pages
            .partition_point(|page| page[0].offset < offset)
            .checked_sub(1)
        {
            Some(page) => (page, self.pages[page].partition_point(|row| row.offset < offset)),
            None => (0, 0),
        }
    }
}
