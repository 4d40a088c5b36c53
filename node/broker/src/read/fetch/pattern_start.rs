//! Finds the start position for a client that reads all topics that match a pattern.

use wiber_protocol::pattern::Pattern;
use wiber_state::Topic;

use super::{Committed, FetchError, LogPlace, decode_accepted_records, invalid_data_error};
use crate::{read::live::LiveReader, replica::Replica};

impl Replica {
    /// Returns the position just before the oldest stored record whose topic matches `pattern`.
    pub(crate) async fn place_of_start(&self, pattern: &Pattern) -> Result<LogPlace, FetchError> {
        let checked = self.await_complete_state().await?.upkeep.ages.expired;
        let mut place = LogPlace {
            checked,
            ..LogPlace::default()
        };
        if let Some(age) = checked {
            let may_be_older = |topic: &Topic| {
                topic.settings().is_some() && topic.records() > 0 && topic.created_index <= age.last_index
            };
            if !self.any_topic(pattern, may_be_older).await {
                (place.next_index, place.lamport) = (age.last_index + 1, age.lamport);
            }
        }
        Ok(place)
    }

    /// Returns the position just before the log entry `log_index`. If that entry is deleted, returns the position
    /// before the oldest remaining entry.
    pub(crate) async fn place_before(&self, log_index: u64) -> Result<LogPlace, FetchError> {
        let next_index = log_index.max(self.first_retained_index());
        let lamport = self.lamport_before(next_index).await?;
        Ok(LogPlace {
            next_index,
            lamport,
            checked: None,
        })
    }

    /// Returns the start position for reading the records that are newer than the Lamport time `lamport`.
    ///
    /// # Errors
    ///
    /// Returns [`FetchError::OutOfRange`] if retention might have deleted some of these records. The error's bounds are
    /// Lamport times, not offsets.
    pub(crate) async fn place_after(&self, pattern: &Pattern, lamport: u64) -> Result<LogPlace, FetchError> {
        let mut place = LogPlace {
            lamport,
            ..LogPlace::default()
        };
        self.check_retention(pattern, &mut place).await?;
        self.with_address(place).await
    }

    /// Returns the start position for reading the records that are newer than the Lamport time `lamport`. Unlike
    /// `place_after`, does not fail if retention has deleted some of them, but starts at the oldest remaining record.
    pub(crate) async fn place_after_or_oldest(
        &self,
        pattern: &Pattern,
        lamport: u64,
    ) -> Result<LogPlace, FetchError> {
        let start = self.place_of_start(pattern).await?;
        self.with_address(LogPlace {
            lamport: lamport.max(start.lamport),
            ..start
        })
        .await
    }

    /// Sets `place.next_index` to a log index from which a read finds every record newer than `place.lamport`.
    async fn with_address(&self, mut place: LogPlace) -> Result<LogPlace, FetchError> {
        let lamport = place.lamport;
        place.next_index = self.entry_after(lamport).await?;
        // Records that are older than the log's first remaining entry exist only in chunk files, so search there.
        //
        // Look up the log's start after the call to `entry_after`, because old entries can be deleted during that call.
        if lamport < self.lamport_of_cut().await? {
            let older = self.last_in_chunks(|record| record.lamport <= lamport).await?;
            place.next_index = older.map_or(0, |older| older.log_id.index);
        }
        Ok(place)
    }

    /// Returns the start position for reading the records that were published at or after the cluster time
    /// `corrected_us`.
    ///
    /// The log is not sorted exactly by time, so a read from this position can miss a few of these records.
    ///
    /// # Errors
    ///
    /// Returns [`FetchError::OutOfRange`] if retention might have deleted some of these records. The error's bounds are
    /// Lamport times, not offsets.
    pub async fn place_since(&self, pattern: &Pattern, corrected_us: i64) -> Result<LogPlace, FetchError> {
        let is_older = |record: &Committed| record.record.arrived_us() < corrected_us;
        let older = loop {
            let first_index = self.await_complete_state().await?.index.first_index();
            match self.last_in_entries(first_index, is_older).await? {
                _ if self.first_retained_index() > first_index => {}
                None => break self.last_in_chunks(is_older).await?,
                older => break older,
            }
        };
        let mut place = LogPlace::default();
        if let Some(older) = &older {
            (place.next_index, place.lamport) = (older.log_id.index, older.lamport);
        }
        self.check_retention(pattern, &mut place).await?;
        match older {
            Some(_) => Ok(place),
            None => self.place_of_start(pattern).await,
        }
    }

    /// Returns the last record that satisfies `is_older`. Uses a binary search over the log entries from `first` on.
    async fn last_in_entries(
        &self,
        mut first: u64,
        is_older: impl Fn(&Committed) -> bool,
    ) -> Result<Option<Committed>, FetchError> {
        let (mut beyond, mut last) = (self.state.read().next_index(), None);
        while first < beyond {
            let middle = first.midpoint(beyond);
            let records = self.first_records(middle, beyond).await?;
            match records.into_iter().take_while(&is_older).last() {
                Some(older) => (first, last) = (older.log_id.index.max(middle) + 1, Some(older)),
                None => beyond = middle,
            }
        }
        Ok(last)
    }

    /// Returns the last record that satisfies `is_older`. Uses a binary search over the chunks.
    async fn last_in_chunks(
        &self,
        is_older: impl Fn(&Committed) -> bool,
    ) -> Result<Option<Committed>, FetchError> {
        let (mut first, mut beyond, mut last) = (0, self.state.read().upkeep.chunks.uncleaned, None);
        while first < beyond {
            let middle = u64::midpoint(first, beyond);
            let records = self.first_chunk_records(middle).await?;
            match records.into_iter().take_while(&is_older).last() {
                Some(older) => (first, last) = (older.log_id.index + 1, Some(older)),
                None => beyond = middle,
            }
        }
        Ok(last)
    }

    /// Finds the first chunk that has records at or after the address `from`, and returns those records.
    async fn first_chunk_records(&self, mut from: u64) -> Result<Vec<Committed>, FetchError> {
        loop {
            let (chunk, first_index) = {
                let state = self.await_complete_state().await?;
                (
                    state.upkeep.chunks.chunks_from(from).next(),
                    state.index.first_index(),
                )
            };
            let Some(chunk) = chunk else { return Ok(Vec::new()) };
            let read = self.read_files(first_index, move |reader| reader.messages_in_chunk(chunk));
            let Some(mut records) = read.await? else { continue };
            records.retain(|record| record.log_id.index >= from);
            if !records.is_empty() {
                return Ok(records);
            }
            from = chunk.last_index + 1;
        }
    }

    /// Finds the first log entry in `from..end` that has accepted records, and returns those records. Their offsets are
    /// not filled in.
    async fn first_records(&self, mut from: u64, end: u64) -> Result<Vec<Committed>, FetchError> {
        while from < end {
            let index = self.entry_with_records(from).await?;
            from = index.max(from) + 1;
            if index >= end {
                break;
            }
            let Ok(note) = self.entry_note(index).await? else {
                break;
            };
            if note.log_index != index {
                continue;
            }
            let read = move |reader: &LiveReader| {
                decode_accepted_records(&reader.entry(index)?, &note, |_| Some(0)).map_err(invalid_data_error)
            };
            if let Some(records) = self
                .read_files(index, read)
                .await?
                .filter(|records| !records.is_empty())
            {
                return Ok(records);
            }
        }
        Ok(Vec::new())
    }
}
