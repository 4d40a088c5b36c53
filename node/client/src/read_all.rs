//! Reads any number of records of one topic, one page at a time, so that memory stays bounded.

mod newest;

use std::{ops::RangeInclusive, vec};

use wiber_protocol::line::{Consistency, ReadSelect, RecordDetails};

use crate::{Client, Read, ReadError, ReadFrom, ReadPage, origin::Origin};

/// An iterator over the records of a read, made by [`Client::read_all`]. It holds one page in memory.
#[derive(Debug)]
pub struct ReadAll {
    client: Client,
    read: Read,
    /// The last offset to read: normally the topic's newest offset when the read began. `None` before the first page.
    ///
    /// When reading the topic's table (the newest record of each key), this is raised to the newest offset after each
    /// page. After an empty page it is 0, which ends the read.
    end: Option<u64>,
    /// The topic's oldest and newest offset when the read began.
    kept: Option<RangeInclusive<u64>>,
    /// The first page, if the search for the start offset has already read it. Keeping it saves a second request.
    first_page: Option<ReadPage>,
    /// Tombstones up to this offset are left out, because their keys were deleted before the read of the table began.
    ended_before: u64,
    page: vec::IntoIter<RecordDetails>,
    /// The cluster and the topic that the earlier pages came from. `None` before the first page.
    origin: Option<Origin>,
}

impl Client {
    /// Reads up to [`Read::limit`] records, page by page. Normally, records published after the start of the read are
    /// not included.
    ///
    /// If the topic has gaps, or records are deleted during the read, the last page can contain newer records in place
    /// of the missing records. After a [`crate::Restart`], the read fails with [`ReadError::Rejected`], because its
    /// offsets no longer refer to the same records.
    ///
    /// ```no_run
    /// # async fn example(client: &wiber_client::Client) -> Result<(), wiber_client::ReadError> {
    /// use wiber_client::{Read, ReadFrom};
    ///
    /// let mut records = client.read_all(Read::new("lobby", ReadFrom::Last).limit(1_000_000));
    /// while let Some(record) = records.next().await? {
    ///     println!("{} {}", record.offset, record.text);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn read_all(&self, read: Read) -> ReadAll {
        ReadAll {
            client: self.clone(),
            read,
            end: None,
            kept: None,
            first_page: None,
            ended_before: 0,
            page: Vec::new().into_iter(),
            origin: None,
        }
    }
}

impl ReadAll {
    /// Returns the next record, or `None` at the end. After an error, another call continues at the same position.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn next(&mut self) -> Result<Option<RecordDetails>, ReadError> {
        loop {
            if let Some(record) = self.page.next() {
                return Ok(Some(record));
            }
            match self.next_page().await? {
                Some(records) => self.page = records.into_iter(),
                None => return Ok(None),
            }
        }
    }

    /// Returns the next page, or `None` at the end. A page has at least one record.
    ///
    /// Do not mix calls of `next_page` and [`Self::next`]. `next` loads a whole page, and `next_page` skips the rest of
    /// it.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn next_page(&mut self) -> Result<Option<Vec<RecordDetails>>, ReadError> {
        loop {
            let next = self.first_offset().await?;
            let Some(mut page) = self.page_at(next).await? else {
                return Ok(None);
            };
            page.records
                .retain(|record| !record.ends_key || record.offset > self.ended_before);
            self.read.limit = self.read.limit.saturating_sub(page.records.len() as u64);
            self.read = self.read.clone().from(ReadFrom::Offset(page.next_offset));
            if !page.records.is_empty() {
                return Ok(Some(page.records));
            }
        }
    }

    /// Returns the offset where the next page starts.
    ///
    /// For a [`ReadFrom::Last`] read with a limit of N, call it before the first page to find where the newest N
    /// records start. A subscription from that offset receives these records and all later ones.
    pub async fn first_offset(&mut self) -> Result<u64, ReadError> {
        match (self.end, self.read.from) {
            (Some(_), ReadFrom::Offset(next)) => Ok(next),
            _ => self.resolve_range().await,
        }
    }

    /// Returns the page that starts at `next`, or `None` at the end of the read.
    async fn page_at(&mut self, next: u64) -> Result<Option<ReadPage>, ReadError> {
        let end = self.end.unwrap_or(0);
        if self.first_page.is_some() || next > end || self.read.limit == 0 {
            return Ok(self.first_page.take());
        }
        let is_table = self.read.select == ReadSelect::TableFrom;
        let mut read = self.read.clone();
        if !is_table {
            read.limit = read.limit.min(end - next + 1);
        }
        let page = self.read_remaining_page(&mut read).await?;
        if page.records.is_empty() && page.next_offset <= next.max(page.log_start_offset) {
            self.end = Some(0);
            let is_deleted = page.log_start_offset > end;
            if !is_deleted && (self.read.consistency == Consistency::Strong || is_table) {
                let reason =
                    format!("offsets {next} to {end} existed when the read began, and are missing now");
                return Err(ReadError::Unavailable(reason));
            }
            // With local consistency, the read ends with this node's last record, even if other nodes have newer ones.
            return Ok(None);
        }
        if is_table {
            // Extend the read to the topic's current end. If a key got a new value during the read, that value lies
            // beyond the old end and would be missed.
            self.end = Some(end.max(page.high_watermark));
        }
        Ok(Some(page))
    }

    /// Returns the topic's oldest and newest offset when the read began, or `None` before the first page.
    ///
    /// If the topic had no records, the range is empty: `1..=0` for a new topic, or `8..=7` if retention has deleted
    /// all records up to offset 7.
    pub fn kept(&self) -> Option<RangeInclusive<u64>> {
        self.kept.clone()
    }

    /// Finds the first and the last offset to read. Saves both, and returns the first one.
    async fn resolve_range(&mut self) -> Result<u64, ReadError> {
        if self.read.before.is_some() {
            return Err(ReadError::Rejected(
                "`before` selects one page: use `read_page`".to_owned(),
            ));
        }
        let is_range = matches!(self.read.select, ReadSelect::All | ReadSelect::Versions(_));
        let limit = if is_range { 1 } else { self.read.limit };
        let page = self
            .read_remaining_page(&mut self.read.clone().limit(limit))
            .await?;
        let (start, end) = (page.log_start_offset.max(1), page.high_watermark);
        let (first, first_page) = match self.read.from {
            _ if !is_range => (page.first_offset(), Some(page)),
            ReadFrom::Last => self.find_newest(start, end).await?,
            ReadFrom::Offset(offset) => (offset.max(start), None),
            ReadFrom::Since(_) => (page.first_offset(), None),
        };
        if self.read.select == ReadSelect::Table {
            self.ended_before = end;
        }
        let is_single = matches!(self.read.select, ReadSelect::Value(_));
        self.read.from = ReadFrom::Offset(first);
        self.first_page = first_page;
        self.end = Some(if is_single { 0 } else { end });
        self.kept = Some(start..=end);
        Ok(first)
    }

    /// Reads one page. Fails if the cluster or the topic might have been replaced since the earlier pages were read.
    async fn checked_page(&mut self, read: &Read) -> Result<ReadPage, ReadError> {
        let client = &self.client.inner;
        let mut attempts = client.nodes.count();
        let (page, source, line) = loop {
            let (page, source) = client.read_with_source(read).await?;
            if self.origin.is_none() {
                break (page, source, None);
            }
            match client.origin_at(&source, &read.topic).await {
                Ok(line) => break (page, source, line),
                Err(error) if attempts <= 1 => return Err(error),
                // The node that sent the page has failed in the meantime, so read the page again.
                Err(_) => attempts -= 1,
            }
        };
        // Run the check on a copy of `self.origin`, because `detect_restart` updates it. After a restart, `self.origin`
        // must stay unchanged, so that every later call fails too.
        let mut origin = self.origin.clone().unwrap_or_default();
        if let Some((restart, _)) = origin.detect_restart(source.cluster.as_ref(), line) {
            return Err(ReadError::Rejected(format!(
                "the read cannot continue: {restart}; read again"
            )));
        }
        if let Some(last) = page.records.last() {
            origin.update_from_record(last);
        }
        self.origin = Some(origin);
        Ok(page)
    }

    /// Reads one page. If retention has deleted the requested record, moves `read` to the oldest remaining record.
    async fn read_remaining_page(&mut self, read: &mut Read) -> Result<ReadPage, ReadError> {
        loop {
            match self.checked_page(read).await {
                Err(ReadError::OffsetOutOfRange { start, .. }) if matches!(read.from, ReadFrom::Offset(offset) if offset < start) =>
                {
                    read.from = ReadFrom::Offset(start);
                }
                page => return page,
            }
        }
    }
}
