//! Delivers records sorted by publish time, for `SUBSCRIBE --order`. Each record is held back for a while, so that
//! records with an earlier publish time can still arrive.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};
use wiber_broker::{
    AuthorizedSubscription, Committed, ReadError,
    budget::input::OrderPermit,
    read::{
        cursor::{Cursor, NextRead},
        fetch::FetchError,
        render::PAGE_BYTES,
    },
};
use wiber_protocol::{
    ids::LogId,
    line::HandedOut,
    reorder::{Origin, Released, Reorder, ReorderLimits},
};

use super::{Subscription, lag::Lag};

/// The limits for the records that one subscription holds back. Above either limit, the earliest records are delivered
/// before their holding time is over.
const MAX_HELD_RECORDS: usize = 16_384;
const MAX_HELD_BYTES: usize = 8 << 20;
/// Approximate memory that the order buffer needs for each record in addition to the record's line, in bytes.
const OVERHEAD_BYTES: usize = 192;

/// The formatted line of a record that is held back.
struct Line {
    text: Vec<u8>,
    log_id: LogId,
}

struct OrderedDelivery<'a> {
    context: &'a Subscription,
    start: Instant,
    buffer: Buffer,
}

/// The order buffer of one subscription: the records that are held back. Their size counts toward the limit for the
/// order buffers of all subscriptions.
struct Buffer {
    lines: Reorder<Line>,
    permit: OrderPermit,
}

impl Buffer {
    fn new(hold: Duration, permit: OrderPermit) -> Self {
        let lines = Reorder::new(ReorderLimits {
            hold_us: micros(hold),
            records: MAX_HELD_RECORDS,
            bytes: MAX_HELD_BYTES,
        });
        Self { lines, permit }
    }

    fn push(&mut self, now_us: u64, origin: Origin, line: Line) {
        let bytes = line.text.len() + OVERHEAD_BYTES;
        self.lines.push(now_us, origin, bytes, line);
        self.permit.set(self.lines.bytes());
    }

    /// Removes the earliest line if its holding time is over. Also removes it early if this buffer exceeds its own
    /// limit, or if all order buffers together exceed the shared limit.
    fn pop(&mut self, now_us: u64) -> Option<Released<Line>> {
        match self.lines.pop(now_us) {
            None if self.permit.is_exceeded() => self.pop_any(),
            released => {
                self.permit.set(self.lines.bytes());
                released
            }
        }
    }

    /// Removes the earliest line, even if its holding time is not over.
    fn pop_any(&mut self) -> Option<Released<Line>> {
        let released = self.lines.pop_any();
        self.permit.set(self.lines.bytes());
        released
    }
}

impl Subscription {
    /// Like [`Subscription::run_in_log_order`], but holds each record back for up to `hold` and sorts the records by publish
    /// time.
    pub(super) async fn run_ordered(&self, mut cursor: AuthorizedSubscription, hold: Duration) -> Option<()> {
        let mut ordered = OrderedDelivery {
            context: self,
            start: Instant::now(),
            buffer: Buffer::new(hold, self.clients.node.input_budget().order_buffer_permit()),
        };
        let mut counted_in = None;
        let mut lag = Lag::new(self.clients.lag_records);
        loop {
            cursor.mark_unchanged();
            let records = match cursor.records(&self.deliveries.account).await {
                Ok(records) => records,
                Err(ReadError::Fetch(FetchError::Incomplete)) => {
                    let now_us = ordered.now_us();
                    ordered.deliver(&cursor, |buffer| buffer.pop(now_us)).await?;
                    continue;
                }
                Err(error) => {
                    ordered.deliver(&cursor, Buffer::pop_any).await?;
                    return self.end(error, &cursor.describe_position()).await;
                }
            };
            self.report_deletions(&mut cursor).await?;
            let is_at_end = records.is_empty();
            let count = records.len();
            for record in records {
                ordered.buffer_record(&record);
            }
            if !is_at_end && let Some(line) = self.lag_line(&mut lag, &cursor, count) {
                self.deliver(Some(line.into()), false).await?;
            }
            let now_us = ordered.now_us();
            ordered.deliver(&cursor, |buffer| buffer.pop(now_us)).await?;
            if is_at_end {
                ordered.wait(&mut cursor).await?;
                if matches!(cursor.next_read(), NextRead::After(_)) {
                    self.pause(&mut counted_in).await;
                }
            }
        }
    }
}

impl OrderedDelivery<'_> {
    fn now_us(&self) -> u64 {
        micros(self.start.elapsed())
    }

    fn buffer_record(&mut self, record: &Committed) {
        let origin = Origin {
            corrected_us: record.record.corrected_us,
            lamport: record.lamport,
            node: record.record.node.clone(),
        };
        let how = HandedOut {
            late: self.buffer.lines.is_late(&origin),
            ..HandedOut::default()
        };
        let mut text = Vec::new();
        record.view().write_record_with(how, &mut text);
        text.shrink_to_fit();
        let line = Line {
            log_id: record.log_id,
            text,
        };
        self.buffer.push(self.now_us(), origin, line);
    }

    /// Delivers the lines that `pop` returns, until it returns `None`.
    async fn deliver(
        &mut self,
        cursor: &Cursor,
        mut pop: impl FnMut(&mut Buffer) -> Option<Released<Line>>,
    ) -> Option<()> {
        let mut page = Vec::new();
        let mut count = 0;
        let mut next = pop(&mut self.buffer);
        while let Some(released) = next {
            page.extend_from_slice(&released.item.text);
            count += 1;
            let last: LogId = released.item.log_id;
            next = pop(&mut self.buffer);
            if next.is_none() || page.len() >= PAGE_BYTES {
                self.context
                    .deliver(Some(std::mem::take(&mut page).into()), false)
                    .await?;
                self.context
                    .count_and_trace_delivery(count, last.index, last, |event| {
                        event.detail = Some(cursor.describe_position());
                    });
                count = 0;
            }
        }
        Some(())
    }

    /// Waits until new records arrive or the holding time of a record ends.
    async fn wait(&self, cursor: &mut AuthorizedSubscription) -> Option<()> {
        let Some(due_us) = self.buffer.lines.next_due_us() else {
            return cursor.changed().await;
        };
        let due = self.start + Duration::from_micros(due_us);
        tokio::select! {
            biased;
            changed = cursor.changed() => changed,
            () = sleep_until(due) => Some(()),
        }
    }
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use wiber_broker::budget::input::OrderMemory;

    const LINE_BYTES: usize = 1_000;

    fn push(buffer: &mut Buffer, corrected_us: i64) {
        let origin = Origin {
            corrected_us,
            lamport: 1,
            node: "n1".into(),
        };
        let line = Line {
            text: vec![0; LINE_BYTES],
            log_id: LogId::default(),
        };
        buffer.push(0, origin, line);
    }

    /// The memory limit must apply to all order buffers together, not only to each buffer.
    #[test]
    fn a_buffer_releases_its_earliest_line_early_when_all_buffers_exceed_their_limit() {
        let order_memory = OrderMemory::new(3 * (LINE_BYTES + OVERHEAD_BYTES));
        let new = || Buffer::new(Duration::from_mins(1), order_memory.permit());
        let (mut first, mut second) = (new(), new());
        push(&mut first, 1);
        push(&mut first, 2);
        push(&mut second, 4);
        assert!(first.pop(0).is_none() && second.pop(0).is_none());
        push(&mut second, 3);
        let early = second.pop(0).expect("the total limit is exceeded");
        assert!(!early.late);
        assert!(second.pop(0).is_none() && first.pop(0).is_none());
        // The line with the time 2 is late, because the line with the time 3 was already delivered.
        drop(first);
        push(&mut second, 5);
        push(&mut second, 6);
        assert!(second.pop(0).is_none());
        push(&mut second, 2);
        assert!(second.pop(0).is_some_and(|released| released.late));
    }

    #[test]
    fn a_dropped_buffer_releases_its_memory() {
        let order_memory = OrderMemory::new(0);
        let mut buffer = Buffer::new(Duration::from_mins(1), order_memory.permit());
        push(&mut buffer, 1);
        let other = order_memory.permit();
        assert!(other.is_exceeded());
        drop(buffer);
        assert!(!other.is_exceeded());
    }
}
