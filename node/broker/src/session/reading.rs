//! Reads the records of a topic page by page, so that a long answer is never in memory as a whole.

mod newest;

use std::sync::Arc;

use wiber_protocol::line::{Consistency, ReadCommand, ReadSelect, ReadStart, add_access_index};
use wiber_state::{Filter, Query, Selection, Start};

use super::{AccessError, Session};
use crate::{
    budget::output::Account,
    platform::pauses::yield_if_slice_used,
    read::{
        fetch::{FetchError, PAGE_BYTES},
        render::WriteRecord,
        start::StartError,
    },
    replica::Replica,
    rights::Forbidden,
};

/// Why a read or a subscription has failed.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error(transparent)]
    Access(#[from] AccessError),
    #[error(transparent)]
    Fetch(#[from] FetchError),
    /// The client wants to continue after this Lamport time, but this node has not applied the records up to that time
    /// yet.
    #[error("{}", StartError::Behind(*.0))]
    Behind(u64),
}

impl From<Forbidden> for ReadError {
    fn from(error: Forbidden) -> Self {
        Self::Access(error.into())
    }
}

impl From<StartError> for ReadError {
    fn from(error: StartError) -> Self {
        match error {
            StartError::Fetch(error) => Self::Fetch(error),
            StartError::Behind(lamport) => Self::Behind(lamport),
        }
    }
}

/// The offsets that are reported at the end of a read. `high_watermark` and `log_start_offset` describe the topic as it
/// was when the read selected its first record. The client's next read should start at `next_offset`.
#[derive(Clone, Copy)]
pub struct ReadEnd {
    pub high_watermark: u64,
    pub log_start_offset: u64,
    pub next_offset: u64,
}

impl From<&Selection> for ReadEnd {
    fn from(unread: &Selection) -> Self {
        Self {
            high_watermark: unread.high_watermark,
            log_start_offset: unread.log_start_offset,
            next_offset: unread.next_offset(),
        }
    }
}

/// A read in progress. It has already passed the rights check. Its pages count towards the output budget.
pub struct Reading<'a> {
    session: Session,
    /// The key that the read is limited to.
    key: Option<&'a str>,
    replica: Arc<Replica>,
    account: Arc<Account>,
    write: WriteRecord,
    query: Query<'a>,
    left_bytes: usize,
    unread: Selection,
    /// The topic's offsets as they were when this read wrote out its first record. `None` until then.
    shown: Option<ReadEnd>,
    /// Used when reading a topic's last records, which are collected backwards. Holds the unsent pages, and the offsets
    /// to report at the end.
    newest: Option<(newest::Pages, ReadEnd)>,
}

impl Session {
    /// Begins a read. `write` formats each record as a line. The read stops before the lines exceed `read.max_bytes`,
    /// but it always includes the first record.
    pub async fn read<'a>(
        &self,
        read: &'a ReadCommand<'_>,
        write: WriteRecord,
        account: Arc<Account>,
    ) -> Result<Reading<'a>, ReadError> {
        let topic = read.topic;
        let (filter, key) = match &read.select {
            ReadSelect::All => (Filter::All, None),
            ReadSelect::Value(key) => (Filter::Value(key), Some(key.as_str())),
            ReadSelect::Versions(key) => (Filter::Key(key), Some(key.as_str())),
            ReadSelect::Table => (Filter::Table { tombstones: false }, None),
            ReadSelect::TableFrom => (Filter::Table { tombstones: true }, None),
        };
        let replica = self.replica_to_read(topic, key, read.consistency).await?;
        let mut query = Query {
            limit: read.limit,
            filter,
            end: read.before.unwrap_or(u64::MAX),
            ..Query::new(topic, Start::AtLeast(1))
        };
        let mut newest = None;
        match read.start {
            _ if matches!(read.select, ReadSelect::Value(_) | ReadSelect::Table) => {}
            ReadStart::Last(count) => {
                query.limit = count;
                newest =
                    Some(newest::read_newest_pages(&replica, &account, query, read.max_bytes, write).await?);
                self.check_keys(topic, key)?;
            }
            ReadStart::Since(us) => {
                query.start = Start::AtLeast(replica.first_offset_since(topic, us).await?);
            }
            ReadStart::From(offset) => query.start = Start::At(offset),
        }
        let is_value = matches!(read.select, ReadSelect::Value(_));
        if let Some(id) = key.filter(|_| is_value || matches!(read.start, ReadStart::Last(1..)))
            && let Some(result) = Box::pin(replica.result_as_record(topic, id))
                .await?
                .filter(|result| !(is_value && result.record.extras().ends_key))
        {
            let end = ReadEnd {
                high_watermark: result.offset - 1,
                log_start_offset: replica.state.read().topics.log_start_offset(topic),
                next_offset: result.offset,
            };
            let mut line = Vec::new();
            write(&result, &mut line);
            let charge = account.charge(line.capacity());
            newest.take_if(|_| query.limit == 1);
            let (pages, end) = newest.get_or_insert((newest::Pages::new(), end));
            pages.push_back((line, charge));
            // Move `next_offset` past the job result that was just added to the page. The Rust library refuses a page
            // that has a record at or above `next_offset`.
            end.next_offset = result.offset + 1;
        }
        Ok(Reading {
            key,
            left_bytes: read.max_bytes,
            newest,
            ..Reading::new(self, replica, account, write, query)
        })
    }

    /// Begins a local read of the last `count` records, however large they are.
    pub async fn history<'a>(
        &self,
        topic: &'a str,
        count: u64,
        write: WriteRecord,
        account: Arc<Account>,
    ) -> Result<Reading<'a>, ReadError> {
        self.rights.check_read(topic)?;
        self.await_start().await;
        let replica = self.replica_to_read(topic, None, Consistency::Local).await?;
        let query = Query {
            limit: count,
            ..Query::new(topic, newest::start_of_last(&replica, topic, count).await)
        };
        Ok(Reading::new(self, replica, account, write, query))
    }

    async fn replica_to_read(
        &self,
        topic: &str,
        key: Option<&str>,
        consistency: Consistency,
    ) -> Result<Arc<Replica>, AccessError> {
        self.rights.check_read(topic)?;
        let replica = self
            .replica_at_consistency(consistency, |written| written == topic)
            .await?;
        self.check_keys(topic, key)?;
        Ok(replica)
    }

    /// Waits until this node has applied enough of the log for a read with the given `consistency`, and returns the
    /// replica. `is_read` selects the topics that will be read.
    pub(super) async fn replica_at_consistency(
        &self,
        consistency: Consistency,
        is_read: impl Fn(&str) -> bool,
    ) -> Result<Arc<Replica>, AccessError> {
        Ok(match consistency {
            Consistency::Strong => self.strong_replica().await?,
            Consistency::Local => {
                let replica = self.local_replica().await?;
                replica.await_caught_up().await;
                let own = &self.memory.own_writes;
                own.await_messages(&replica, is_read).await;
                replica
            }
        })
    }
}

impl<'a> Reading<'a> {
    fn new(
        session: &Session,
        replica: Arc<Replica>,
        account: Arc<Account>,
        write: WriteRecord,
        query: Query<'a>,
    ) -> Self {
        Self {
            session: session.clone(),
            key: None,
            replica,
            account,
            write,
            query,
            left_bytes: usize::MAX,
            unread: Selection::default(),
            shown: None,
            newest: None,
        }
    }

    /// Appends the next page to `out`. Returns `Some` if that was the last page.
    pub async fn write_page(&mut self, out: &mut Vec<u8>) -> Result<Option<ReadEnd>, ReadError> {
        let (start, end) = (out.len(), self.write_records(out).await);
        if let Some(access_index) = self.session.access_index(self.query.topic) {
            add_access_index(out, start, access_index);
        }
        end
    }

    async fn write_records(&mut self, out: &mut Vec<u8>) -> Result<Option<ReadEnd>, ReadError> {
        if let Some((pages, end)) = &mut self.newest {
            if let Some((page, _charge)) = pages.pop_front() {
                out.extend_from_slice(&page);
            }
            return Ok(pages.is_empty().then_some(*end));
        }
        let (query, page_bytes) = (&mut self.query, self.left_bytes.min(PAGE_BYTES));
        let _room = self.account.reserve_answer_page(0).await;
        let (page, unread) = match std::mem::take(&mut self.unread) {
            unread if unread.is_empty() => self.replica.query(query, page_bytes).await?,
            unread => {
                self.replica
                    .read_selected(query.topic, unread, page_bytes)
                    .await?
            }
        };
        // Check the rights again. During the wait, the topic might have become a stream with subjects that the user has
        // no right to read.
        self.session.check_keys(query.topic, self.key)?;
        // Report the topic's offsets as of this read's first record (`shown`). Records that were published later are
        // not part of this read.
        let mut end = self.shown.unwrap_or_else(|| ReadEnd::from(&unread));
        let shown = page.iter().filter(|committed| !self.replica.is_orphan(committed));
        let mut count = 0;
        for committed in shown {
            count += 1;
            yield_if_slice_used().await;
            let before = out.len();
            (self.write)(committed, out);
            let line_bytes = out.len() - before;
            if line_bytes > self.left_bytes && self.shown.is_some() {
                out.truncate(before);
                end.next_offset = committed.offset;
                return Ok(Some(end));
            }
            self.left_bytes = self.left_bytes.saturating_sub(line_bytes);
            (self.shown, query.end) = (Some(end), end.high_watermark + 1);
        }
        end.next_offset = unread.next_offset();
        query.continue_after(count, &unread);
        if !page.is_empty() {
            self.unread = unread;
        }
        // A `Filter::Table` read returns the newest record of each key. It selects these records only once, and ends
        // when all are sent. Selecting again for a later page would miss any key that was overwritten in the meantime.
        let ends_table =
            matches!(query.filter, Filter::Table { .. }) && self.shown.is_some() && self.unread.is_empty();
        let is_last = ends_table || self.left_bytes == 0 || query.limit == 0;
        Ok((is_last || end.next_offset > end.high_watermark).then_some(end))
    }
}
