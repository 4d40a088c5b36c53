//! Reads one page of a topic from the first node that can answer.

use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use tokio::time::{Instant, sleep, timeout};
use wiber_protocol::line::{
    Command, Consistency, LineError, MAX_READ_BYTES, MAX_READ_RECORDS, OriginLine, ReadCommand, ReadSelect,
    ReadStart, RecordLine, Reply,
};

use crate::{
    Client, DetailedPage, Inner, Meter, Need, Room,
    connection_error::ConnectionError,
    dialer::ClusterId,
    link::Answer,
    reasons::{Reason, Reasons},
    refusal::explained,
};

/// See [`Need::Page`].
const SMALL_PAGE_BYTES: usize = 1 << 20;
/// The longest wait for a [`Meter`]'s room. The gateway may need 8 s to take it from clients that do not read.
const ROOM_TIMEOUT: Duration = Duration::from_secs(15);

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

    /// Returns whether a higher limit of bytes could add records to `page`.
    fn may_have_more_than(&self, page: &DetailedPage) -> bool {
        let has_older = self.from == ReadFrom::Last && page.first_offset() > page.log_start_offset.max(1);
        (1..self.limit.min(MAX_READ_RECORDS)).contains(&(page.records.len() as u64))
            && (has_older || page.next_offset <= page.high_watermark)
    }

    fn command(&self) -> Result<Bytes, LineError> {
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
    pub records: Vec<RecordLine>,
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
    /// Returns the offset at which the topic's newest `count` records start. If the topic has fewer records, this is
    /// the offset of its oldest record. Gaps count as records; [`crate::ReadAll::first_offset`] skips them.
    pub fn first_of_last(&self, count: u64) -> u64 {
        let first = (self.high_watermark + 1).saturating_sub(count);
        first.max(self.log_start_offset).max(1)
    }
}

/// Why a read failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The request is invalid, for example because of the topic's name, or access was denied. Also ends a
    /// [`crate::ReadAll`] after a [`crate::Restart`].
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
        self.read_page_detailed(read).await.map(Into::into)
    }

    /// Like [`Client::read_page`], with the keys of the records.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn read_page_detailed(&self, read: &Read) -> Result<DetailedPage, ReadError> {
        match &self.meter {
            Some(meter) if read.limit > 0 => Box::pin(self.read_within(&**meter, read)).await,
            _ => self.inner.read_page(read).await,
        }
    }

    /// Reads a page when `meter` has room for it. Most pages are much smaller than they may be, so a read waits for the
    /// room of a large page only after a small one has proved too small.
    async fn read_within(&self, meter: &dyn Meter, read: &Read) -> Result<DetailedPage, ReadError> {
        if read.max_bytes <= SMALL_PAGE_BYTES || read.limit == 1 {
            let _room = await_room(meter, Need::Page).await?;
            return self.inner.read_page(read).await;
        }
        let large = Need::LargePage(read.max_bytes.min(MAX_READ_BYTES));
        let _room = if let Some(room) = meter.room(large).now_or_never() {
            room
        } else {
            let room = await_room(meter, Need::Page).await?;
            let page = self
                .inner
                .read_page(&read.clone().max_bytes(SMALL_PAGE_BYTES))
                .await?;
            if !read.may_have_more_than(&page) {
                return Ok(page);
            }
            drop((page, room));
            await_room(meter, large).await?
        };
        self.inner.read_page(read).await
    }

    /// Returns the log index at which the topic's offsets began at 1, or `None` for an unknown topic. A saved offset has lost its
    /// meaning if this is above the [`RecordLine::log_index`] of its record. A node that is too old to tell gives 0.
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

async fn await_room(meter: &dyn Meter, need: Need) -> Result<Room, ReadError> {
    let reason = "other reads and slow clients use up the memory for pages; try again later";
    timeout(ROOM_TIMEOUT, meter.room(need))
        .await
        .map_err(|_| ReadError::Unavailable(reason.to_owned()))
}

/// The outcome of one node's answer: a complete read, a reason to ask the next node, or an error that ends the read.
pub(crate) type Judged<T> = Result<Result<T, Reason>, ReadError>;

/// The node that has answered a read.
pub(crate) struct Source {
    node: usize,
    pub(crate) cluster: Option<ClusterId>,
}

impl Inner {
    pub(crate) async fn read_page(&self, read: &Read) -> Result<DetailedPage, ReadError> {
        Ok(self.read_with_source(read).await?.0)
    }

    /// Asks the node that has answered a read for the origin of `topic`. Returns `None` if the node is too old to tell.
    pub(crate) async fn origin_at(
        &self,
        source: &Source,
        topic: &str,
    ) -> Result<Option<OriginLine>, ReadError> {
        if source.cluster.is_none() {
            return Ok(None);
        }
        let mut command = Vec::new();
        Command::Origin { topic }.write(&mut command)?;
        let longest = self.options.attempt_timeout;
        let reason = match self
            .ask_node(source.node, &command.into(), Consistency::Local, longest)
            .await
        {
            Ok(answer) if answer.cluster != source.cluster => {
                Reason::Said(ConnectionError::ClusterReplaced.to_string())
            }
            Ok(answer) => match OriginLine::parse(&answer.reply) {
                None if answer.reply != "ERR unknown" => Reason::said(&answer.reply),
                origin => return Ok(origin),
            },
            Err(reason) => reason,
        };
        Err(ReadError::Unavailable(
            self.named(source.node, &reason.to_string()),
        ))
    }

    pub(crate) async fn read_with_source(&self, read: &Read) -> Result<(DetailedPage, Source), ReadError> {
        let command = read.command()?;
        let until = Instant::now() + self.options.read_timeout;
        // Retries end at this time, because an election is normally over by then.
        let again_until = until.min(Instant::now() + self.options.attempt_timeout);
        let mut backoff = self.backoff();
        // The errors of the previous round. The caller gets them after a timeout, because the last round may have been
        // cut short.
        let mut failed = None;
        loop {
            let judge = |mut answer: Answer| {
                let cluster = answer.cluster.take();
                Ok(judge(&read.topic, answer)?.map(|page| (page, cluster)))
            };
            let reasons = match self.ask_each(&command, read.consistency, until, judge).await? {
                Ok(((page, cluster), node)) => return Ok((page, Source { node, cluster })),
                Err(reasons) => reasons,
            };
            let left = again_until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(self.unavailable(&failed.unwrap_or(reasons)));
            }
            if !reasons.is_any_reached() {
                return Err(self.unavailable(&reasons));
            }
            failed = Some(reasons);
            sleep(backoff.next().min(left)).await;
        }
    }

    /// Asks each node once, in turn, until one answers. Takes at most `read_timeout`.
    pub(crate) async fn ask_in_turn<T>(
        &self,
        command: &Bytes,
        consistency: Consistency,
        judge: impl FnMut(Answer) -> Judged<T>,
    ) -> Result<T, ReadError> {
        let until = Instant::now() + self.options.read_timeout;
        let asked = self.ask_each(command, consistency, until, judge).await?;
        asked
            .map(|(found, _)| found)
            .map_err(|reasons| self.unavailable(&reasons))
    }

    fn unavailable(&self, reasons: &Reasons) -> ReadError {
        ReadError::Unavailable(self.in_words(reasons))
    }

    /// Asks each node once, in turn, until one answers. Each node gets an equal share of the remaining time, so a
    /// silent node leaves time for the others. Returns the result and the node.
    async fn ask_each<T>(
        &self,
        command: &Bytes,
        consistency: Consistency,
        until: Instant,
        mut judge: impl FnMut(Answer) -> Judged<T>,
    ) -> Result<Result<(T, usize), Reasons>, ReadError> {
        let mut reasons = Reasons::default();
        let mut node = self.preferred();
        for left in (1..=self.nodes.count()).rev() {
            let share =
                until.saturating_duration_since(Instant::now()) / u32::try_from(left).unwrap_or(u32::MAX);
            let found = match self.ask_node(node, command, consistency, share).await {
                Ok(answer) => judge(answer)?,
                Err(reason) => Err(reason),
            };
            match found {
                Ok(found) => {
                    self.prefer(node);
                    return Ok(Ok((found, node)));
                }
                Err(reason) => reasons.note(node, reason),
            }
            node = self.after(node);
        }
        match reasons.denial(self.nodes.count()) {
            Some(denial) => Err(ReadError::Rejected(denial)),
            None => Ok(Err(reasons)),
        }
    }

    async fn ask_node(
        &self,
        node: usize,
        command: &Bytes,
        consistency: Consistency,
        longest: Duration,
    ) -> Result<Answer, Reason> {
        let node = self.nodes.get(node);
        match timeout(longest, node.reads(consistency).ask(command.clone(), None)).await {
            Ok(answered) => Ok(answered?),
            Err(_) => Err(Reason::no_answer_in_time()),
        }
    }

    /// Checks that a node has every committed record, with a strong read that returns no records. `topic` can also be a
    /// pattern. Returns the reason if the node cannot confirm it.
    pub(crate) async fn has_newest(&self, node: usize, topic: &str) -> Result<(), Reason> {
        let read = Read::new(topic, ReadFrom::Last).limit(0);
        let Ok(command) = read.command() else {
            return Ok(());
        };
        let longest = self.options.attempt_timeout;
        let answer = self.ask_node(node, &command, read.consistency, longest).await?;
        // An answer that rejects the read itself says nothing about the node.
        judge(topic, answer).map_or(Ok(()), |judged| judged.map(|_| ()))
    }
}

fn judge(topic: &str, Answer { records, reply, .. }: Answer) -> Judged<DetailedPage> {
    let page = match Reply::parse(&reply) {
        Some(Reply::ReadEnd {
            high_watermark,
            log_start_offset,
            consistency,
            next_offset,
        }) => DetailedPage {
            records,
            high_watermark,
            log_start_offset,
            consistency,
            next_offset,
        },
        Some(Reply::OffsetOutOfRange { start, end }) => {
            return Err(ReadError::OffsetOutOfRange { start, end });
        }
        // The node cannot read its disk. Ask another node, which has the same records.
        Some(Reply::Refused { text }) if text.starts_with("cannot_read") => {
            return Ok(Err(Reason::said(&reply)));
        }
        Some(Reply::Refused { .. }) => return Err(ReadError::Rejected(explained(&reply))),
        _ => return Ok(Err(Reason::said(&reply))),
    };
    let offsets = page.records.iter().map(|record| record.offset);
    let is_rising = offsets.chain([page.next_offset]).is_sorted_by(|a, b| a < b);
    if !is_rising || page.records.iter().any(|record| record.topic != topic) {
        let why = "a page with records that are out of order or not of this topic";
        return Ok(Err(Reason::Said(why.to_owned())));
    }
    Ok(Ok(page))
}

impl From<DetailedPage> for ReadPage {
    fn from(page: DetailedPage) -> Self {
        Self {
            records: page.records.into_iter().map(Into::into).collect(),
            high_watermark: page.high_watermark,
            log_start_offset: page.log_start_offset,
            consistency: page.consistency,
            next_offset: page.next_offset,
        }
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
