//! Reads the records of all topics that match a pattern, in log order. This is also the order of their Lamport times.
//!
//! The cursor asks the index for new log entries with matching records. It keeps no list of topics, so it also finds
//! topics that are created later.

use std::collections::VecDeque;

use wiber_protocol::pattern::Pattern;
use wiber_state::{Committed, MatchedEntry, State, Topic};

use super::PAGE_RECORDS;
use crate::{
    applied::patterns::{PatternWatch, Scope},
    platform::pauses::yield_if_slice_used,
    read::{
        fetch::{FetchError, LogPlace},
        render::{Lines, PAGE_BYTES, Page, Renderer},
    },
    replica::Replica,
};

/// Maximum number of log entries that one index lookup returns. A lookup is slow, so one lookup serves several pages.
const MAX_LOOKUP_ENTRIES: usize = 256;
/// Maximum number of matching topics that one index lookup returns. This many take about 100 KiB. The limit can be
/// exceeded if a single log entry has more topics.
const MAX_LOOKUP_TOPICS: usize = 4_096;
/// Maximum number of log entries that are read from disk for one page.
const MAX_DISK_ENTRIES: usize = 32;

/// The position of a subscription to a pattern.
pub(in crate::read) struct PatternCursor {
    pattern: Pattern,
    place: LogPlace,
    /// The log entries that the last lookup found and that are not delivered yet.
    found: VecDeque<MatchedEntry>,
    /// The log index where the next lookup starts.
    found_up_to: u64,
    /// Whether the last lookup reached the end of the log.
    is_end: bool,
    /// `(address of the first delivered record, address of the last, number delivered)`, for estimating the backlog.
    progress: Option<(u64, u64, u64)>,
    /// How many records of the log entry at `place` were already delivered.
    delivered: usize,
    /// The value of `place` at the last check for deleted records.
    checked_place: LogPlace,
    /// The log index from which to search next for records that were deleted before the client read them. `None` if the
    /// client has not asked to be told of such deletions.
    pub(super) unchecked_index: Option<u64>,
    pub(super) watch: PatternWatch,
}

impl PatternCursor {
    pub(in crate::read) fn new(replica: &Replica, pattern: Pattern, place: LogPlace) -> Self {
        Self {
            watch: replica
                .watermarks
                .watch_patterns(vec![(Scope::Topics, pattern.to_string())]),
            pattern,
            place,
            found: VecDeque::new(),
            found_up_to: place.next_index,
            is_end: false,
            delivered: 0,
            progress: None,
            checked_place: place,
            unchecked_index: None,
        }
    }

    pub(super) fn lamport(&self) -> u64 {
        self.place.lamport
    }

    /// See [`super::Cursor::deleted_after`].
    pub(super) async fn deleted_after(&mut self, replica: &Replica) -> Option<u64> {
        let unchecked = self.unchecked_index.as_mut()?;
        let place = std::mem::replace(&mut self.checked_place, self.place);
        // Box this future, so that it does not enlarge the future of an idle subscription.
        Box::pin(replica.may_miss_deleted_records(&self.pattern, place, unchecked))
            .await
            .then_some(place.lamport)
    }

    /// Returns whether more matching records may be available.
    pub(super) fn has_more(&self) -> bool {
        !self.found.is_empty() || !self.is_end
    }

    /// Estimates how many matching records are still to be delivered.
    pub(super) fn unread_count(&self, replica: &Replica) -> u64 {
        let (state, next) = (replica.state.read(), self.place.next_index);
        match (state.matching_records(&self.pattern, next), self.progress) {
            (Some(records), _) => records.saturating_sub(self.delivered as u64),
            // Too many topics match for an exact count of the unread records. Estimate it, assuming that the rest of
            // the log has as many matching records per entry as the part already delivered.
            (None, Some((first, last, records))) => {
                state.next_index().saturating_sub(next).saturating_mul(records) / (last + 1 - first)
            }
            (None, None) => 0,
        }
    }

    pub(super) fn describe_position(&self) -> String {
        format!("{} up to entry {}", self.pattern.as_str(), self.place.next_index)
    }

    /// Returns the next records and moves the cursor past them. Returns no records at the end of the log.
    pub(super) async fn records(&mut self, replica: &Replica) -> Result<Vec<Committed>, FetchError> {
        loop {
            let mut records = self.refill_found_entries(replica).await?;
            if self.found.is_empty() {
                return Ok(records);
            }
            records = self.read_found(replica).await?;
            if !records.is_empty() {
                return Ok(records);
            }
        }
    }

    /// Returns the next lines and moves the cursor past them. Returns `None` at the end of the log.
    pub(super) async fn page(
        &mut self,
        replica: &Replica,
        renderer: &Renderer,
    ) -> Result<Option<Page>, FetchError> {
        let page = loop {
            let records = self.refill_found_entries(replica).await?;
            if self.found.is_empty() {
                break Page::from_records(&records, renderer);
            }
            let page = match self.page_from_memory(replica, renderer)? {
                None => Page::from_records(&self.read_found(replica).await?, renderer),
                hot => hot,
            };
            if page.is_some() {
                break page;
            }
        };
        Ok(page.map(|page| Page {
            is_full: page.is_full || self.has_more(),
            ..page
        }))
    }

    /// If `self.found` is empty, refills it with the next matching log entries.
    ///
    /// Some records bypass `found`: those that log cleaning has copied, and those that are not indexed. This returns
    /// them, and moves the cursor past them.
    ///
    /// If both the result and `found` are empty, the cursor is at the end of the log.
    async fn refill_found_entries(&mut self, replica: &Replica) -> Result<Vec<Committed>, FetchError> {
        yield_if_slice_used().await;
        if !self.found.is_empty() {
            return Ok(Vec::new());
        }
        // Read `applied` before `first_match`, or the jump below could skip a matching entry. The watch learns of a
        // match before `applied` advances, so in this order `first_match` covers every entry up to `applied`.
        let applied = *replica.watermarks.watch_applied().borrow();
        let first_match = self.watch.take_first_match();
        if std::mem::take(&mut self.is_end) {
            // The cursor was waiting at the end of the log. Jump over the new entries that do not match the pattern. If
            // retention has already deleted them, looking them up would wrongly report lost records.
            let is_checked = self.checked_place.next_index == self.place.next_index;
            self.place.next_index = self.place.next_index.max(first_match.min(applied + 1));
            if is_checked {
                self.checked_place = self.place;
            }
        }
        let matches = replica
            .find_matches(&self.pattern, &mut self.place, MAX_LOOKUP_ENTRIES)
            .await?;
        self.is_end = matches.is_end;
        self.found_up_to = matches.next;
        self.found = matches.entries.into();
        let Some(first) = self.found.front() else {
            let mut page = PageRecords::default();
            self.is_end &= self.add_until_full(&mut page, matches.records);
            return Ok(page.records);
        };
        let mut places = first.topics.len();
        let others = self.found.iter().skip(1).take_while(|matched| {
            places += matched.topics.len();
            places <= MAX_LOOKUP_TOPICS
        });
        let kept = 1 + others.count();
        if let Some(beyond) = self.found.get(kept) {
            self.found_up_to = beyond.note.log_index;
            self.is_end = false;
            self.found.truncate(kept);
        }
        Ok(Vec::new())
    }

    /// Builds a page from the next entries of `found` without reading the disk. Stops at the first entry that is not in
    /// memory. Returns `None` if the page would be empty.
    fn page_from_memory(
        &mut self,
        replica: &Replica,
        renderer: &Renderer,
    ) -> Result<Option<Page>, FetchError> {
        let mut page = Page::default();
        while !page.is_full
            && let Some(matched) = self.found.front()
            && let Some(lines) = renderer.lines(matched.note.log_index, self.pattern.as_str(), || {
                replica.matches_in_memory(matched)
            })?
        {
            let state = replica.state.read();
            if self.place.is_checked(&state) {
                self.add_lines(&mut page, &lines, &state);
            } else {
                self.discard_found_entries();
            }
        }
        Ok((page.count > 0).then_some(page))
    }

    /// Adds `lines` to `page`, skipping deleted records. Lines that do not fit are left for the next page. `lines` must
    /// come from the first log entry in `self.found`.
    fn add_lines(&mut self, page: &mut Page, lines: &Lines, state: &State) {
        let mut is_stored = state.stored_record_predicate(lines.log_id.index);
        let mut at = lines
            .records
            .partition_point(|record| record.lamport <= self.place.lamport);
        while at < lines.records.len() {
            if page.is_full {
                return;
            }
            let (_, fitting) = lines.text(at..lines.records.len(), PAGE_BYTES);
            let next = lines.records[at..at + fitting].iter();
            let stored = next
                .take_while(|record| {
                    let is_orphan = |event| {
                        state
                            .topics
                            .get(&record.topic)
                            .is_some_and(|topic| topic.is_orphan(event))
                    };
                    is_stored(&record.topic, record.offset) && !record.event.is_some_and(is_orphan)
                })
                .count();
            if stored == 0 {
                at += 1;
            } else {
                let added = page.add(lines, at..at + stored);
                at += added;
                self.advance_past_records(lines.log_id.index, lines.records[at - 1].lamport, added);
            }
        }
        self.advance_to_next_entry();
    }

    /// Returns the stored records of the next entries of `found`.
    async fn read_found(&mut self, replica: &Replica) -> Result<Vec<Committed>, FetchError> {
        let mut page = PageRecords::default();
        while let Some(matched) = self.found.front()
            && let Some(records) = replica.matches_in_memory(matched)?
            && self.add_undelivered_records(replica, &mut page, records)
        {}
        if page.records.is_empty() && !self.found.is_empty() {
            let cold = self.found.iter().take(MAX_DISK_ENTRIES).cloned().collect();
            let read = replica.read_matches_from_disk(cold, PAGE_BYTES).await?;
            if read.is_empty() {
                self.discard_found_entries();
            }
            for records in read {
                if !self.add_undelivered_records(replica, &mut page, records) {
                    break;
                }
            }
        }
        Ok(page.records)
    }

    /// Like [`Self::add_until_full`], but skips records that are deleted or already delivered. `records` must come from
    /// the first log entry in `self.found`.
    fn add_undelivered_records(
        &mut self,
        replica: &Replica,
        page: &mut PageRecords,
        mut records: Vec<Committed>,
    ) -> bool {
        let state = replica.state.read();
        if !self.place.is_checked(&state) {
            self.discard_found_entries();
            return false;
        }
        records.retain(|committed| {
            let holds = |topic: &Topic| topic.is_stored(committed.offset, committed.log_id.index);
            committed.lamport > self.place.lamport
                && state.topics.get(&committed.record.topic).is_some_and(holds)
                && !state.is_orphan(&committed.record)
        });
        drop(state);
        self.add_until_full(page, records)
    }

    /// Adds `records` to `page` until the page is full, and returns whether all of them fit.
    ///
    /// The rest are read again for the next page. They are not cached, because they could be deleted in the meantime.
    fn add_until_full(&mut self, page: &mut PageRecords, records: Vec<Committed>) -> bool {
        for committed in records {
            if page.records.len() >= PAGE_RECORDS || page.bytes >= PAGE_BYTES {
                return false;
            }
            self.advance_past_records(committed.log_id.index, committed.lamport, 1);
            page.bytes += committed.record.size_bytes();
            page.records.push(committed);
        }
        self.advance_to_next_entry();
        true
    }

    /// Moves the cursor past `count` records at `address`. The last one has the Lamport time `lamport`.
    fn advance_past_records(&mut self, address: u64, lamport: u64, count: usize) {
        if address != self.place.next_index {
            self.delivered = 0;
        }
        self.delivered += count;
        (self.place.next_index, self.place.lamport) = (address, lamport);
        let (first, _, records) = self.progress.unwrap_or((address, address, 0));
        self.progress = Some((first, address, records + count as u64));
    }

    /// Removes the first entry from `found`, and moves the cursor to the next entry in `found`. If `found` is then
    /// empty, moves the cursor to `found_up_to`, where the last lookup ended.
    fn advance_to_next_entry(&mut self) {
        self.found.pop_front();
        self.delivered = 0;
        self.place.next_index = self
            .found
            .front()
            .map_or(self.found_up_to, |next| next.note.log_index);
    }

    /// Discards the entries in `found`, after retention or cleaning has deleted them from the log. The next lookup
    /// either finds the copies that cleaning made, or reports that the records are lost.
    fn discard_found_entries(&mut self) {
        self.found.clear();
        self.is_end = false;
    }
}

/// The records of a page, and their total size.
#[derive(Default)]
struct PageRecords {
    records: Vec<Committed>,
    bytes: usize,
}
