//! Answers `READ`. The records are read page by page, so that a long answer is never in memory as a
//! whole.

pub(super) mod newest;

use wiber_broker::{
    Replica,
    platform::pauses::share_thread,
    read::{
        fetch::{FetchError, PAGE_BYTES},
        render::WriteRecord,
    },
};
use wiber_protocol::line::{Consistency, ReadJson, ReadSelect, ReadStart, Reply};
use wiber_state::{Filter, Query, Selection, Start};

use self::newest::newest_pages;
use super::{Disconnected, FLUSH_BYTES, Responder, steps::ReadStep};

/// The reason why a read ends with an error.
pub(super) enum Refusal {
    Unavailable(String),
    Forbidden(String),
    Fetch(FetchError),
}

/// The values in the last line of the answer to a `READ`.
#[derive(Clone, Copy)]
pub(super) struct ReadEnd {
    high_watermark: u64,
    log_start_offset: u64,
    next_offset: u64,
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

impl From<FetchError> for Refusal {
    fn from(error: FetchError) -> Self {
        Self::Fetch(error)
    }
}

impl Responder {
    pub(super) async fn read(&mut self, read: ReadStep) -> Result<(), Disconnected> {
        let consistency = read.consistency;
        match self.read_records(&read).await? {
            Err(refusal) => self.refuse_read(&read.topic, refusal, read.json),
            Ok(ReadEnd {
                high_watermark,
                log_start_offset,
                next_offset,
            }) if read.json => ReadJson::ReadEnd {
                high_watermark,
                log_start_offset,
                consistency,
                next_offset,
            }
            .write(&mut self.out),
            Ok(end) => Reply::ReadEnd {
                high_watermark: end.high_watermark,
                log_start_offset: end.log_start_offset,
                consistency,
                next_offset: end.next_offset,
            }
            .write(&mut self.out),
        }
        Ok(())
    }

    /// Writes the records that a `READ` requests. Returns the values for the last line of the answer, which the caller
    /// writes.
    async fn read_records(&mut self, read: &ReadStep) -> Result<Result<ReadEnd, Refusal>, Disconnected> {
        let topic = read.topic.as_str();
        let replica = match self.clients.broker.serving() {
            Ok(replica) => replica,
            Err(reason) => return Ok(Err(Refusal::Unavailable(reason.to_string()))),
        };
        match read.consistency {
            Consistency::Strong => {
                self.flush().await?;
                if let Err(error) = replica.await_read_index().await {
                    return Ok(Err(Refusal::Unavailable(error.to_string())));
                }
            }
            Consistency::Local => {
                self.await_caught_up(&replica).await?;
                self.own_writes
                    .await_messages(&replica, |written| written == topic)
                    .await;
            }
        }
        let key = match &read.select {
            ReadSelect::Value(key) | ReadSelect::Versions(key) => Some(key.as_str()),
            ReadSelect::All | ReadSelect::Table | ReadSelect::TableFrom => None,
        };
        if let Err(text) = self.check_read(topic, key) {
            return Ok(Err(Refusal::Forbidden(text)));
        }
        let write: WriteRecord = if read.json {
            |committed, out| committed.view().write_json(out)
        } else {
            |committed, out| committed.view().write_record(out)
        };
        let mut query = Query {
            limit: read.limit,
            filter: match &read.select {
                ReadSelect::All => Filter::All,
                ReadSelect::Value(key) => Filter::Value(key),
                ReadSelect::Versions(key) => Filter::Key(key),
                ReadSelect::Table => Filter::Table { tombstones: false },
                ReadSelect::TableFrom => Filter::Table { tombstones: true },
            },
            ..Query::new(topic, Start::AtLeast(1))
        };
        match read.start {
            _ if matches!(read.select, ReadSelect::Value(_) | ReadSelect::Table) => {}
            ReadStart::Last(count) => {
                query.limit = count;
                let shown = self.newest(&replica, query, read.max_bytes, write).await?;
                return Ok(shown.map_err(Refusal::Fetch));
            }
            ReadStart::Since(corrected_us) => match replica.first_since(topic, corrected_us).await {
                Ok(first) => query.start = Start::AtLeast(first),
                Err(error) => return Ok(Err(error.into())),
            },
            ReadStart::From(offset) => query.start = Start::At(offset),
        }
        let shown = self.pages(&replica, query, read.max_bytes, write).await?;
        Ok(shown.map_err(Refusal::Fetch))
    }

    /// Writes the records of a query, and stops before their lines exceed `max_bytes`. Always writes the first record.
    pub(super) async fn pages(
        &mut self,
        replica: &Replica,
        mut query: Query<'_>,
        max_bytes: usize,
        write: WriteRecord,
    ) -> Result<Result<ReadEnd, FetchError>, Disconnected> {
        let (mut left_bytes, mut unread, mut shown) = (max_bytes, Selection::default(), None::<ReadEnd>);
        loop {
            let page_bytes = left_bytes.min(PAGE_BYTES);
            let room = self.pages.account.room_for_answer(0).await;
            let fetched = if unread.is_empty() {
                replica.query(&query, page_bytes).await
            } else {
                replica.read_selected(query.topic, unread, page_bytes).await
            };
            let page;
            (page, unread) = match fetched {
                Ok(fetched) => fetched,
                Err(error) => return Ok(Err(error)),
            };
            // The answer describes the topic at the moment when its first record was selected, and has no later records.
            let mut end = shown.unwrap_or_else(|| ReadEnd::from(&unread));
            for committed in &page {
                share_thread().await;
                let before = self.out.len();
                write(committed, &mut self.out);
                let line_bytes = self.out.len() - before;
                if line_bytes > left_bytes && shown.is_some() {
                    self.out.truncate(before);
                    return Ok(Ok(ReadEnd {
                        next_offset: committed.offset,
                        ..end
                    }));
                }
                left_bytes = left_bytes.saturating_sub(line_bytes);
                (shown, query.end) = (Some(end), end.high_watermark + 1);
            }
            end.next_offset = unread.next_offset();
            query.continue_after(page.len(), &unread);
            if page.is_empty() {
                unread = Selection::default();
            }
            // A second selection would lack the keys that were replaced since the first one.
            let ends_table =
                matches!(query.filter, Filter::Table { .. }) && shown.is_some() && unread.is_empty();
            if ends_table || left_bytes == 0 || query.limit == 0 || end.next_offset > end.high_watermark {
                return Ok(Ok(end));
            }
            drop((page, room));
            if self.out.len() >= FLUSH_BYTES {
                self.flush().await?;
            }
        }
    }

    /// Writes the newest records of a query in order: as many as `max_bytes` allows, but at least one.
    async fn newest(
        &mut self,
        replica: &Replica,
        query: Query<'_>,
        max_bytes: usize,
        write: WriteRecord,
    ) -> Result<Result<ReadEnd, FetchError>, Disconnected> {
        let account = self.pages.account.clone();
        let (pages, end) = match newest_pages(replica, &account, query, max_bytes, write).await {
            Ok(read) => read,
            Err(error) => return Ok(Err(error)),
        };
        for (page, charge) in pages {
            self.out.extend_from_slice(&page);
            drop((page, charge));
            if self.out.len() >= FLUSH_BYTES {
                self.flush().await?;
            }
        }
        Ok(Ok(end))
    }

    pub(super) fn refuse_read(&mut self, topic: &str, refusal: Refusal, json: bool) {
        let text;
        let reply = match refusal {
            Refusal::Unavailable(reason) => {
                text = reason;
                Reply::Unavailable { reason: &text }
            }
            Refusal::Forbidden(reason) => {
                text = reason;
                Reply::Refused { text: &text }
            }
            Refusal::Fetch(FetchError::OutOfRange { start, end }) => Reply::OffsetOutOfRange { start, end },
            Refusal::Fetch(error @ FetchError::Incomplete) => {
                text = error.to_string();
                Reply::Unavailable { reason: &text }
            }
            Refusal::Fetch(FetchError::Io(error)) => {
                tracing::error!(target: "storage", "cannot read {topic}: {error}");
                text = format!("cannot_read {error}");
                Reply::Refused { text: &text }
            }
        };
        if json {
            ReadJson::error(&reply).write(&mut self.out);
        } else {
            reply.write(&mut self.out);
        }
    }
}
