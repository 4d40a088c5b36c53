//! Reads the records of a topic: finds their log entries in the index, then decodes the records from the entries.
//!
//! Log cleaning copies still-needed records from old entries into new ones (*chunks*). Such a record is read from its
//! chunk.
//!
//! The *locators* (`index/locators.rs`) find the older records. Where they know a record's own bytes, only those are read.
//!
//! Entries in memory are read directly. Files are read on the blocking pool.

mod collector;
mod deletions;
mod last_lines;
mod matching;
mod page;
mod pattern_start;
mod places;
mod retained;
mod search;
mod seek;

use std::{io, time::Duration};

use bytes::Bytes;
use parking_lot::RwLockReadGuard;
use tokio::time::{Instant, timeout};
use wiber_protocol::{chat::message::Event, codec::DecodeError, entry::Entry};
use wiber_state::{
    Committed, Position, Query, Selection, Start, State, decode_accepted_records, decode_topic_records,
};
use wiber_storage::Log;

pub(crate) use self::collector::Needle;
use self::page::Page;
use super::live::LiveReader;
use crate::{
    platform::{pauses::yield_if_slice_used, runtime},
    replica::Replica,
};

pub(crate) use last_lines::line_of;
pub(crate) use matching::LogPlace;
pub(crate) use retained::may_have_expired;

/// Maximum number of log entries that one search in the index returns.
const MAX_SEARCH_POSITIONS: usize = 256;
/// Clients read records in pages. A page is full when its records reach this size, in bytes.
pub const PAGE_BYTES: usize = 1 << 20;
/// Maximum size of one read from the log, in bytes.
const READ_BYTES: usize = 1 << 20;
/// How long a read waits for this node to catch up from a snapshot. That means installing the snapshot, or receiving
/// the older records that the leader sends after it.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a read waits for another reader, in case that reader is loading the same entry. The wait is short, because
/// a slow client can stall the other reader.
const OTHER_READER_TIMEOUT: Duration = Duration::from_millis(3);

/// The reason why records could not be read.
#[derive(Debug, thiserror::Error)]
pub enum FetchError {
    /// The first requested record is before the topic's start, or the topic was recreated with offsets from 1.
    ///
    /// For a single topic, the offsets `start` to `end` can still be read. For a topic pattern, both are Lamport times,
    /// and the readable records begin after `start`.
    #[error("these records are deleted; {start} to {end} can be read")]
    OutOfRange { start: u64, end: u64 },
    /// The node does not have all of its records yet (see [`State::is_readable`]), or is rebuilding their locators.
    #[error(
        "this node is still receiving older records from the leader, or indexing them; try again or use another node"
    )]
    Incomplete,
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// What a read does when it finds a file damaged or missing.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnDamage {
    /// The read waits briefly for a repair or a snapshot.
    AwaitRepair,
    Fail,
}

/// Why a page is being read.
#[derive(Clone, Copy)]
enum ReadPurpose {
    Client,
    /// The records are for delivery to a consumer. The next job is often in the same log entry, so this read loads and
    /// caches whole entries, never single records.
    Delivery(OnDamage),
}

impl Replica {
    /// Returns the stored records of `topic` from `offset` on, at most `limit` records. Stops when the records reach
    /// `max_bytes`. Returns no records only if the topic has none at or after `offset`.
    pub async fn fetch(
        &self,
        topic: &str,
        offset: u64,
        limit: usize,
        max_bytes: usize,
    ) -> Result<Vec<Committed>, FetchError> {
        let query = Query {
            limit: limit as u64,
            ..Query::new(topic, Start::At(offset))
        };
        Ok(self.query(&query, max_bytes).await?.0)
    }

    /// Selects records and reads them until they reach `max_bytes`. Also returns the unread rest of the selection. Returns
    /// no records only if none were selected.
    pub(crate) async fn query(
        &self,
        query: &Query<'_>,
        max_bytes: usize,
    ) -> Result<(Vec<Committed>, Selection), FetchError> {
        self.query_for_purpose(ReadPurpose::Client, query, max_bytes)
            .await
    }

    /// Like [`Self::query`], for a delivery. `on_damage` decides whether a read of a damaged file waits for the repair.
    pub(crate) async fn query_for_delivery(
        &self,
        on_damage: OnDamage,
        query: &Query<'_>,
        max_bytes: usize,
    ) -> Result<(Vec<Committed>, Selection), FetchError> {
        self.query_for_purpose(ReadPurpose::Delivery(on_damage), query, max_bytes)
            .await
    }

    async fn query_for_purpose(
        &self,
        purpose: ReadPurpose,
        query: &Query<'_>,
        max_bytes: usize,
    ) -> Result<(Vec<Committed>, Selection), FetchError> {
        loop {
            let selection = self.select(query).await?;
            let (records, unread) = self.read_page(query.topic, selection, max_bytes, purpose).await?;
            if !records.is_empty() || unread.is_empty() {
                return Ok((records, unread));
            }
        }
    }

    /// Returns whether a record is an edit or a reaction whose message is gone. No read may return it.
    pub(crate) fn is_orphan(&self, stored: &Committed) -> bool {
        Event::of(&stored.record).is_some() && self.state.read().is_orphan(&stored.record)
    }

    pub(crate) async fn select(&self, query: &Query<'_>) -> Result<Selection, FetchError> {
        let state = self.await_complete_state().await?;
        state.select(query).ok_or_else(|| FetchError::OutOfRange {
            start: state.topics.log_start_offset(query.topic),
            end: state.topics.high_watermark(query.topic),
        })
    }

    /// Reads up to about `max_bytes` of the records in `selection`. Returns the records and the unread rest of the
    /// selection.
    ///
    /// Stops early at a record that was removed from the log meanwhile. The caller must then select again.
    pub(crate) async fn read_selected(
        &self,
        topic: &str,
        selection: Selection,
        max_bytes: usize,
    ) -> Result<(Vec<Committed>, Selection), FetchError> {
        self.read_page(topic, selection, max_bytes, ReadPurpose::Client)
            .await
    }

    async fn read_page(
        &self,
        topic: &str,
        selection: Selection,
        max_bytes: usize,
        purpose: ReadPurpose,
    ) -> Result<(Vec<Committed>, Selection), FetchError> {
        if selection.is_empty() {
            yield_if_slice_used().await;
            return Ok((Vec::new(), selection));
        }
        let (index, on_damage) = match purpose {
            ReadPurpose::Client => (Some(self.index.clone()), OnDamage::AwaitRepair),
            ReadPurpose::Delivery(on_damage) => (None, on_damage),
        };
        let mut page = Page::new(topic, selection, max_bytes, self.outlines.clone());
        page.index = index;
        let page = self.fill_page(topic, page, on_damage).await?;
        Ok((page.records, page.unread))
    }

    async fn fill_page(&self, topic: &str, mut page: Page, on_damage: OnDamage) -> Result<Page, FetchError> {
        // Let other tasks run before each page. Reading a page from memory never yields, so a read of many pages would
        // otherwise occupy the thread. The yield also lets the node answer a client's acknowledgement before it sends
        // that client the next record.
        tokio::task::yield_now().await;
        let (mut turn, mut has_waited) = (None, false);
        let mut deadline = None;
        while !page.is_full() {
            let (source, first_index) = {
                let state = self.await_complete_state().await?;
                (page.source(&state), state.index.first_index())
            };
            let Some(source) = source else { break };
            let (next, mut read) = (page.unread.next_offset(), Ok(()));
            if let Some(source) = page.add_from_memory(self.log.log(), source)? {
                if !has_waited && page.expects_nearby_reads(&source) {
                    let turns = self.outlines.read_semaphore(&page.unread);
                    turn = turns.try_acquire().ok();
                    if turn.is_none() {
                        turn = Box::pin(timeout(OTHER_READER_TIMEOUT, turns.acquire()))
                            .await
                            .ok()
                            .and_then(Result::ok);
                        has_waited = true;
                        continue;
                    }
                }
                let reader = self.live_reader();
                let cold = runtime::blocking(move || (page.add_from_disk(&reader, source), page));
                (read, page) = cold.await?;
            }
            drop(turn.take());
            let searched = page.unlocated.take();
            if page.unread.next_offset() == next {
                // The record may have been deleted and cut since it was selected.
                if !page.is_next_stored(&self.state.read()) {
                    break;
                }
                if let Some(searched) = searched {
                    let deadline = *deadline.get_or_insert_with(|| Instant::now() + SNAPSHOT_TIMEOUT);
                    if Box::pin(self.await_other_locators(searched, deadline)).await {
                        continue;
                    }
                    return Err(FetchError::Incomplete);
                }
                let text = || {
                    format!("offset {next} of {topic} is missing from the log, although it was not deleted")
                };
                read = read.and_then(|()| Err(io::Error::new(io::ErrorKind::NotFound, text())));
            }
            match read {
                Err(error) if on_damage == OnDamage::Fail && !self.may_be_cut(first_index, &error) => {
                    return Err(error.into());
                }
                read => self.none_if_cut(first_index, read).await?,
            };
            yield_if_slice_used().await;
        }
        Ok(page)
    }

    /// Waits up to [`SNAPSHOT_TIMEOUT`] until this node has all of its records, and then locks the state for reading.
    pub(crate) async fn await_complete_state(&self) -> Result<RwLockReadGuard<'_, State>, FetchError> {
        loop {
            if let Some(state) = Some(self.state.read()).filter(|state| state.is_readable()) {
                return Ok(state);
            }
            if !self.await_state(State::is_readable).await {
                return Err(FetchError::Incomplete);
            }
        }
    }

    /// Runs `read` on the blocking pool. `first_index` is the oldest log entry that `read` might need. Returns
    /// `Ok(None)` if the caller should retry, see [`Self::none_if_cut`].
    pub(crate) async fn read_files<T: Send + 'static>(
        &self,
        first_index: u64,
        read: impl FnOnce(&LiveReader) -> io::Result<T> + Send + 'static,
    ) -> io::Result<Option<T>> {
        let reader = self.live_reader();
        let read = runtime::blocking(move || read(&reader)).await?;
        self.none_if_cut(first_index, read).await
    }

    /// Turns the error of `read` into `Ok(None)` if a retry can help. The caller must then look up its records again
    /// and retry.
    ///
    /// A retry can help in two cases: the entry `first_index` was deleted with the log's oldest entries, or the read
    /// hit damage that is now repaired.
    async fn none_if_cut<T>(&self, first_index: u64, read: io::Result<T>) -> io::Result<Option<T>> {
        match read {
            Err(error) if self.log.await_repair(&error).await => Ok(None),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                // The file may be missing because the oldest log entries were deleted. Wait briefly for the state to
                // confirm that: installing a snapshot replaces the files before it updates the state.
                let is_cut = self
                    .await_state(|state| state.index.first_index() > first_index)
                    .await;
                if is_cut { Ok(None) } else { Err(error) }
            }
            read => read.map(Some),
        }
    }

    fn may_be_cut(&self, first_index: u64, error: &io::Error) -> bool {
        error.kind() == io::ErrorKind::NotFound && self.state.read().index.first_index() > first_index
    }

    /// Waits up to [`SNAPSHOT_TIMEOUT`] for the state to satisfy `condition`. Returns false on a timeout.
    async fn await_state(&self, condition: impl Fn(&State) -> bool) -> bool {
        let mut applied = self.watermarks.watch_applied();
        let satisfied = applied.wait_for(|_| condition(&self.state.read()));
        // Box this rare wait, so that its timer does not enlarge the future of every subscription.
        Box::pin(timeout(SNAPSHOT_TIMEOUT, satisfied)).await.is_ok()
    }

    /// Returns the records of `topic` in the log entry at `position`, or `None` if the entry is not in memory.
    pub(crate) fn records_in_memory(
        &self,
        position: &Position,
        topic: &str,
    ) -> Result<Option<Vec<Committed>>, FetchError> {
        let Some(bytes) = entry_in_memory(self.log.log(), position.note.log_index) else {
            return Ok(None);
        };
        let entry = Entry::decode_stored(bytes).map_err(invalid_data_error)?;
        let records = match self
            .outlines
            .directory(&entry, &position.note)
            .map_err(invalid_data_error)?
        {
            Some(directory) => directory.records([(topic, position.base_offset)]),
            None => decode_topic_records(&entry, position, topic),
        };
        Ok(Some(records.map_err(invalid_data_error)?))
    }
}

/// Returns a log entry if it is in memory.
fn entry_in_memory(log: &Log, index: u64) -> Option<Bytes> {
    Some(log.read_hot(index, index + 1, READ_BYTES)?.pop()?.bytes)
}

fn invalid_data_error(error: DecodeError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
