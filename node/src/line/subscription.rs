//! Sends the records of a topic or pattern to a client, page by page.
//!
//! A subscription waits while its client's queue of pages is full. So a client that reads slowly delays only its own
//! subscriptions.

mod lag;
mod ordered;
mod pattern;
mod table;
mod topic;

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use tokio::time::Instant;
use wiber_protocol::{
    event::{EventKind, TraceEvent},
    ids::LogId,
    line::{Ended, Reply},
};

pub use self::lag::LAG_RECORDS;
use self::lag::Lag;
pub(super) use self::{pattern::PatternCursor, table::TableRest, topic::TopicCursor};
use wiber_state::Committed;

use super::{
    Clients,
    lines::Lines,
    responder::{Delivery, Pages},
};
use crate::{metrics::count_many, read::fetch::FetchError, replica::Replica};

/// Limits of a page: the number of records, and the total size of their bodies or lines in bytes.
const PAGE_RECORDS: usize = 1_024;
const PAGE_BYTES: usize = 64 << 10;
/// A subscription pauses between two pages for this time multiplied by the number of subscriptions on the node. Pauses
/// shorter than [`SHORTEST_PAUSE`] are skipped.
const PAUSE_PER_CURSOR: Duration = Duration::from_micros(50);
const SHORTEST_PAUSE: Duration = Duration::from_millis(1);
const LONGEST_PAUSE: Duration = Duration::from_millis(10);

/// The output format of records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Form {
    /// `MSG` lines of nine fields, for `SUB`.
    Msg,
    /// `RECORD` lines with a JSON document, for `SUBSCRIBE`.
    Record,
}

impl Form {
    pub(super) fn write(self, committed: &Committed, out: &mut Vec<u8>) {
        match self {
            Self::Msg => committed.view().write_msg(out),
            Self::Record => committed.view().write_record(out),
        }
    }
}

/// The parts of a subscription that do not change while it runs.
pub(super) struct SubscriptionContext {
    pub replica: Arc<Replica>,
    pub clients: Arc<Clients>,
    /// The topic or pattern, and the output format of its records.
    pub key: (String, Form),
    /// The number of this subscription on its connection. Later subscriptions have higher numbers.
    pub number: u64,
    pub deliveries: Pages,
}

/// A subscription that is ready to run as a task.
pub(super) struct Subscription {
    pub context: SubscriptionContext,
    pub cursor: Cursor,
    /// How long the node may hold back a record to sort the records by publish time. `None` means log order, without a
    /// delay.
    pub order: Option<Duration>,
}

/// The position of a subscription.
pub(super) enum Cursor {
    Topic(TopicCursor),
    Pattern(PatternCursor),
}

impl Cursor {
    fn mark_unchanged(&mut self) {
        match self {
            Self::Topic(cursor) => cursor.mark_unchanged(),
            Self::Pattern(cursor) => cursor.mark_unchanged(),
        }
    }

    async fn changed(&mut self) -> Option<()> {
        match self {
            Self::Topic(cursor) => cursor.changed().await,
            Self::Pattern(cursor) => cursor.changed().await,
        }
    }

    /// Returns whether more records may be available. This check is cheap, because it does not search the index.
    fn has_more(&self, replica: &Replica) -> bool {
        match self {
            Self::Topic(cursor) => cursor.behind(replica) > 0,
            Self::Pattern(cursor) => cursor.has_more(),
        }
    }

    fn behind(&self, replica: &Replica) -> u64 {
        match self {
            Self::Topic(cursor) => cursor.behind(replica),
            Self::Pattern(cursor) => cursor.behind(replica),
        }
    }

    fn place(&self) -> String {
        match self {
            Self::Topic(cursor) => cursor.place(),
            Self::Pattern(cursor) => cursor.place(),
        }
    }

    async fn records(&mut self, context: &SubscriptionContext) -> Result<Vec<Committed>, FetchError> {
        match self {
            Self::Topic(cursor) => cursor.records(context).await,
            Self::Pattern(cursor) => cursor.records(context).await,
        }
    }

    async fn page(&mut self, context: &SubscriptionContext) -> Result<Option<Page>, FetchError> {
        match self {
            Self::Topic(cursor) => cursor.page(context).await,
            Self::Pattern(cursor) => cursor.page(context).await,
        }
    }
}

/// A page: output lines that are sent to the client together.
#[derive(Default)]
struct Page {
    lines: Vec<u8>,
    count: usize,
    last: LogId,
    /// Whether more records may be available. Then the next page follows without a pause.
    is_full: bool,
}

impl Page {
    /// Formats records. Returns `None` if there are no records.
    fn of(records: &[Committed], form: Form) -> Option<Self> {
        let last = records.last()?.log_id;
        let mut lines = Vec::new();
        for committed in records {
            form.write(committed, &mut lines);
        }
        Some(Self {
            is_full: lines.len() >= PAGE_BYTES,
            count: records.len(),
            last,
            lines,
        })
    }

    /// Adds a range of lines until the page is full. Returns the number of added lines, which is at least one.
    fn add(&mut self, lines: &Lines, range: Range<usize>) -> usize {
        let (text, count) = lines.text(range.clone(), PAGE_BYTES.saturating_sub(self.lines.len()));
        self.lines.extend_from_slice(text);
        self.count += count;
        self.last = lines.log_id;
        self.is_full = count < range.len() || self.lines.len() >= PAGE_BYTES;
        count
    }
}

impl Subscription {
    /// Delivers records until the connection is closed, the log cannot be read, or retention has deleted the next
    /// records.
    pub(super) async fn run(self) {
        let cursors = self.context.clients.cursors.clone();
        cursors.fetch_add(1, Ordering::Relaxed);
        let _counted = CountedCursor(cursors);
        let Self {
            context,
            cursor,
            order,
        } = self;
        // The result can be ignored: the client was told why the subscription ended, or its connection is closed.
        match order {
            None => context.run(cursor).await,
            // The box saves memory: without it, every subscription would reserve space for this large future.
            Some(hold) => Box::pin(context.run_ordered(cursor, hold)).await,
        };
    }
}

impl SubscriptionContext {
    async fn run(&self, mut cursor: Cursor) -> Option<()> {
        if let Cursor::Topic(cursor) = &mut cursor
            && let Some(table) = cursor.table.take()
        {
            Box::pin(self.run_table(cursor, table)).await?;
        }
        let mut lag = Lag::new(self.clients.lag_records);
        let mut next_index = None;
        loop {
            // This call must come before the read, so that a record that arrives during the read wakes the
            // subscription.
            cursor.mark_unchanged();
            let room = self.deliveries.room().await;
            let page = cursor.page(self).await;
            drop(room);
            let page = match page {
                Ok(page) => page,
                Err(FetchError::Incomplete) => continue,
                Err(error) => return self.end(error, &cursor.place()).await,
            };
            let Some(page) = page else {
                cursor.changed().await?;
                if matches!(cursor, Cursor::Pattern(_)) {
                    // Every new log entry wakes a pattern subscription. The pause limits how often the subscription
                    // searches the index.
                    self.pause().await;
                }
                continue;
            };
            let mut lines = page.lines;
            if let Some(line) = self.lag_line(&mut lag, &cursor, page.count) {
                lines.splice(..0, line);
            }
            self.deliver(Some(lines), false).await?;
            let first_index = next_index
                .replace(page.last.index + 1)
                .unwrap_or(u64::MAX)
                .min(page.last.index);
            self.note(page.count, first_index, page.last, |event| {
                event.detail = Some(cursor.place());
                if let Cursor::Topic(cursor) = &cursor {
                    event.offset = Some(cursor.passed());
                }
            });
            if !page.is_full {
                self.pause().await;
            }
        }
    }

    /// Returns the lines of a log entry from the cache, or formats and caches the records that `read` returns.
    fn cached_lines(
        &self,
        log_index: u64,
        read: impl FnOnce() -> Result<Option<Vec<Committed>>, FetchError>,
    ) -> Result<Option<Arc<Lines>>, FetchError> {
        let (cache, (name, form)) = (&self.clients.lines, &self.key);
        if let Some(lines) = cache.get(log_index, *form, name) {
            return Ok(Some(lines));
        }
        let lines = read()?
            .and_then(|records| Lines::of(&records, *form))
            .map(Arc::new);
        Ok(lines.inspect(|lines| cache.put(*form, name, lines.clone())))
    }

    /// Returns a `LAG` line if the client is too far behind. `page` is the number of records in the next page.
    fn lag_line(&self, lag: &mut Lag, cursor: &Cursor, page: usize) -> Option<Vec<u8>> {
        let now = Instant::now();
        if self.key.1 != Form::Record || !lag.is_due(now) || !cursor.has_more(&self.replica) {
            return None;
        }
        let behind = cursor.behind(&self.replica) + page as u64;
        lag.check(now, &self.key.0, behind)
    }

    /// Ends the subscription and tells the client the reason.
    async fn end(&self, error: FetchError, place: &str) -> Option<()> {
        match error {
            FetchError::OutOfRange { start, end } => {
                // The next records are deleted. The client must choose a new start.
                let reply = match self.key.1 {
                    Form::Msg => Reply::OffsetOutOfRange { start, end },
                    Form::Record => Reply::Ended {
                        pattern: &self.key.0,
                        reason: Ended::OffsetOutOfRange { start, end },
                    },
                };
                let mut line = Vec::new();
                reply.write(&mut line);
                self.deliver(Some(line), true).await
            }
            FetchError::Io(_) | FetchError::Incomplete => {
                tracing::error!(target: "storage", "subscription ended: cannot read after {place}: {error}");
                self.deliver(None, true).await
            }
        }
    }

    /// Sends lines to the responder of the connection. Returns `None` if the connection is closed.
    async fn deliver(&self, page: Option<Vec<u8>>, last: bool) -> Option<()> {
        let delivery = Delivery {
            key: self.key.clone(),
            number: self.number,
            page,
            last,
            receipt: None,
        };
        self.deliveries.send(delivery).await
    }

    /// Pauses if the node has many subscriptions. Meanwhile, more records arrive and share a page, which saves CPU
    /// time.
    async fn pause(&self) {
        let cursors = u32::try_from(self.clients.cursors.load(Ordering::Relaxed)).unwrap_or(u32::MAX);
        let pause = PAUSE_PER_CURSOR.saturating_mul(cursors).min(LONGEST_PAUSE);
        if pause >= SHORTEST_PAUSE {
            tokio::time::sleep(pause).await;
        }
    }

    /// Counts and traces the delivery of `count` records. The subscription has now passed the entries from
    /// `first_index` to `last`.
    fn note(&self, count: usize, first_index: u64, last: LogId, fill: impl FnOnce(&mut TraceEvent)) {
        count_many(&self.clients.counters.delivered, count);
        self.clients
            .trace
            .entries(EventKind::Deliver, last.term, first_index..=last.index, |event| {
                event.topic = Some(self.key.0.clone());
                event.records = u32::try_from(count).ok();
                fill(event);
            });
    }
}

/// Counts one running subscription, until this value is dropped.
struct CountedCursor(Arc<AtomicUsize>);

impl Drop for CountedCursor {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
