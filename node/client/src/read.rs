//! The request for one page of a topic, and its result.

mod asking;
mod metered;
mod queues;

use bytes::Bytes;
use wiber_protocol::{
    command::Command,
    line::{
        Consistency, LineError, MAX_READ_BYTES, MAX_READ_RECORDS, ReadCommand, ReadSelect, ReadStart,
        RecordDetails,
    },
};

pub(crate) use self::asking::ReadVerdict;
use crate::Client;

/// The position at which a read starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadFrom {
    /// Reads the newest records, as many as [`Read::limit`] allows.
    Last,
    /// Starts at this offset. The first record of a topic has offset 1.
    Offset(u64),
    /// Starts at the first record at or after this cluster time, in microseconds since the Unix epoch.
    Since(i64),
}

/// A request for records of one topic.
///
/// ```no_run
/// # async fn example(client: &wiber_client::Client) -> Result<(), wiber_client::ReadError> {
/// use wiber_client::{Consistency, Read, ReadFrom};
///
/// let mut read = Read::new("lobby", ReadFrom::Offset(1))
///     .limit(100)
///     .consistency(Consistency::Local);
/// let page = client.read_page(&read).await?;
/// // The next page:
/// read = read.from(ReadFrom::Offset(page.next_offset));
/// # let _ = read;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Read {
    pub(crate) topic: String,
    pub(crate) from: ReadFrom,
    pub(crate) select: ReadSelect,
    pub(crate) limit: u64,
    max_bytes: usize,
    pub(crate) before: Option<u64>,
    pub(crate) consistency: Consistency,
}

impl Read {
    /// Creates a strongly consistent read without a limit on the number of records.
    pub fn new(topic: impl Into<String>, from: ReadFrom) -> Self {
        Self {
            topic: topic.into(),
            from,
            select: ReadSelect::All,
            limit: u64::MAX,
            max_bytes: MAX_READ_BYTES,
            before: None,
            consistency: Consistency::Strong,
        }
    }

    /// Sets the position at which the read starts.
    #[must_use]
    pub fn from(mut self, from: ReadFrom) -> Self {
        if self.select == ReadSelect::Table {
            self.select = ReadSelect::TableFrom;
        }
        self.from = from;
        self
    }

    /// Sets the maximum number of records. A page never has more than [`MAX_READ_RECORDS`].
    #[must_use]
    pub fn limit(mut self, records: u64) -> Self {
        self.limit = records;
        self
    }

    /// Makes a read of [`ReadFrom::Last`] return the newest records below `offset`. Use it to page backwards. It works
    /// only for a read of a single page. The limit counts records, not offsets, so gaps between the offsets do not
    /// shorten the page.
    #[must_use]
    pub fn before(mut self, offset: u64) -> Self {
        self.before = Some(offset);
        self
    }

    /// Sets the maximum size of a page in bytes, as encoded in the protocol. A page that is not empty has at least one
    /// record, even if this record alone is larger than `bytes`. Values above [`MAX_READ_BYTES`] are reduced to
    /// [`MAX_READ_BYTES`].
    #[must_use]
    pub fn max_bytes(mut self, bytes: usize) -> Self {
        self.max_bytes = bytes;
        self
    }

    /// Sets the consistency. The default is [`Consistency::Strong`].
    #[must_use]
    pub fn consistency(mut self, consistency: Consistency) -> Self {
        self.consistency = consistency;
        self
    }

    fn encode(&self) -> Result<Bytes, LineError> {
        let limit = self.limit.min(MAX_READ_RECORDS);
        let (start, limit) = match self.from {
            ReadFrom::Last => (ReadStart::Last(limit), MAX_READ_RECORDS),
            ReadFrom::Offset(offset) => (ReadStart::From(offset), limit),
            ReadFrom::Since(us) => (ReadStart::Since(us), limit),
        };
        let mut line = Vec::new();
        let command = Command::Read(ReadCommand {
            select: self.select.clone(),
            limit,
            max_bytes: self.max_bytes.min(MAX_READ_BYTES),
            consistency: self.consistency,
            before: self.before,
            ..ReadCommand::new(&self.topic, start)
        });
        command.write(&mut line)?;
        Ok(line.into())
    }
}

/// A page of records of one topic, oldest first. Replaced, purged and expired records leave gaps between the offsets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadPage {
    /// The records; empty if there are none at the requested position.
    pub records: Vec<RecordDetails>,
    /// The offset of the topic's newest record at the time of the read; 0 if the topic never had a record.
    pub high_watermark: u64,
    /// The topic's first offset that retention has not deleted.
    pub log_start_offset: u64,
    /// The consistency with which the page was read.
    pub consistency: Consistency,
    /// The offset at which the next page starts. If it is above `high_watermark`, there are no more records yet.
    pub next_offset: u64,
}

impl ReadPage {
    /// Returns the offset of the first record. For an empty page, returns the offset at which the next page starts.
    pub(crate) fn first_offset(&self) -> u64 {
        self.records
            .first()
            .map_or(self.next_offset, |record| record.offset)
    }

    /// Returns the offset where the topic's newest `count` records start, or the oldest offset if there are fewer.
    /// Deleted records count too, so fewer than `count` records may remain from there on.
    /// [`crate::ReadAll::first_offset`] counts only existing records.
    pub fn first_of_last(&self, count: u64) -> u64 {
        let first = (self.high_watermark + 1).saturating_sub(count);
        first.max(self.log_start_offset).max(1)
    }
}

/// Why a read failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The request is invalid, for example because of the topic's name, or access was denied. A [`crate::ReadAll`] also
    /// fails with this error after a [`crate::Restart`].
    #[error("{0}")]
    Rejected(String),
    /// Retention has deleted the requested offset. The offsets `start..=end` can be read.
    #[error("offsets {start} to {end} can be read")]
    OffsetOutOfRange {
        /// The oldest offset that can be read.
        start: u64,
        /// The newest offset that can be read.
        end: u64,
    },
    /// No node could answer with the requested consistency. The text has the reason of each node.
    #[error("no node could answer the read: {0}")]
    Unavailable(String),
}

impl From<LineError> for ReadError {
    fn from(error: LineError) -> Self {
        Self::Rejected(error.to_string())
    }
}

impl Client {
    /// Reads one page, which is empty if the topic is unknown. To read several pages, use [`Client::read_all`].
    ///
    /// Asks one node after the other. If none can answer, for example during an election, tries again until
    /// [`crate::ClientOptions::attempt_timeout`] has passed. Fails at once if no node can be reached. The call takes at
    /// most [`crate::ClientOptions::read_timeout`], unless the client is [metered](Self::metered).
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn read_page(&self, read: &Read) -> Result<ReadPage, ReadError> {
        match &self.meter {
            Some(meter) if read.limit > 0 => Box::pin(self.inner.read_metered(&**meter, read)).await,
            _ => self.inner.read_page(read).await,
        }
    }

    /// Returns the index of the log entry that created the topic, so that its offsets began at 1. Returns `None` for an
    /// unknown topic, and 0 if the node is too old to report the index.
    ///
    /// Use it to check a saved offset. If this index is above the [`RecordDetails::log_index`] of the saved record, the
    /// topic was created again, and the offset is no longer valid.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn created_index(
        &self,
        topic: &str,
        consistency: Consistency,
    ) -> Result<Option<u64>, ReadError> {
        let read = Read::new(topic, ReadFrom::Last).limit(0).consistency(consistency);
        let (_, source) = self.inner.read_with_source(&read).await?;
        Ok(self
            .inner
            .origin_at(&source, topic)
            .await?
            .map_or(Some(0), |line| line.created_index))
    }

    /// Like [`Client::read_page`], with the options as arguments.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn read(
        &self,
        topic: &str,
        from: ReadFrom,
        limit: u64,
        consistency: Consistency,
    ) -> Result<ReadPage, ReadError> {
        let read = Read::new(topic, from).limit(limit).consistency(consistency);
        self.read_page(&read).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_records_start_at_or_after_the_oldest_kept_offset() {
        let check = |high_watermark, log_start_offset, count, expected| {
            let page = ReadPage {
                records: Vec::new(),
                high_watermark,
                log_start_offset,
                consistency: Consistency::Strong,
                next_offset: high_watermark + 1,
            };
            assert_eq!(page.first_of_last(count), expected);
        };
        check(100, 1, 10, 91);
        check(100, 95, 10, 95);
        check(5, 1, 10, 1);
        check(0, 1, 10, 1);
        check(100, 1, 0, 101);
    }
}
