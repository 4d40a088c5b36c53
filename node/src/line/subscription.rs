//! Sends the records of a topic, a pattern or a group to a client, page by page.
//!
//! A subscription waits while its client's queue of pages is full. So a client that reads slowly delays only its own
//! subscriptions.

mod lag;
mod ordered;
pub(super) mod pace;
mod sent;

use std::{sync::Arc, time::Duration};

use tokio::time::Instant;
use wiber_broker::{
    AuthorizedSubscription, FeedError, JobWaits, MemberFeed, MemberNews, OnSend, ReadError,
    delivery::MembershipEnd,
    observe::counters::increment_by,
    read::{
        cursor::{Cursor, NextRead},
        fetch::FetchError,
    },
};
use wiber_protocol::{
    event::{EventKind, TraceEvent},
    ids::LogId,
    line::{Ended, Reply},
};

use self::lag::Lag;
use super::{
    Clients,
    pages::{Delivery, Pages, RecordFormat},
    refusals::line,
};

pub use self::lag::LAG_RECORDS;
pub(super) use self::sent::Sent;

/// A subscription of a connection.
pub(super) struct Subscription {
    pub clients: Arc<Clients>,
    /// The topic or pattern, and the output format of its records.
    pub key: (String, RecordFormat),
    /// The number of this subscription on its connection. Later subscriptions have higher numbers.
    pub number: u64,
    pub deliveries: Pages,
}

impl Subscription {
    /// Delivers records until the connection is closed, the log cannot be read, or retention has deleted the next records.
    /// If `order` is set, holds each record back for that duration, to sort the records by publish time.
    pub(super) async fn run(self, cursor: AuthorizedSubscription, order: Option<Duration>, sent: Arc<Sent>) {
        // The result can be ignored: the client was told why the subscription ended, or its connection is closed.
        match order {
            None => self.run_in_log_order(cursor, &sent).await,
            // Box this large future, so that subscriptions without `--order` do not reserve memory for it.
            Some(hold) => Box::pin(self.run_ordered(cursor, hold)).await,
        };
    }

    async fn run_in_log_order(&self, mut cursor: AuthorizedSubscription, sent: &Sent) -> Option<()> {
        let renderer = match self.key.1 {
            RecordFormat::Msg => &self.clients.messages,
            RecordFormat::Record => &self.clients.records,
        };
        let mut lag = Lag::new(self.clients.lag_records);
        let (mut next_index, mut counted_in, mut is_one_of_many) = (None, None, false);
        loop {
            let is_in_table = matches!(cursor.next_read(), NextRead::Table { .. });
            if is_one_of_many {
                self.await_turn().await;
            }
            cursor.mark_unchanged();
            let announced = cursor.announced_index();
            // Box the read's future, so that it does not enlarge the future of an idle subscription.
            let page = match Box::pin(cursor.page(renderer, &self.deliveries.account)).await {
                Ok(page) => page,
                Err(ReadError::Fetch(FetchError::Incomplete)) => continue,
                Err(error) => return self.end(error, &cursor.describe_position()).await,
            };
            self.report_deletions(&mut cursor).await?;
            let Some(page) = page else {
                if is_in_table {
                    self.send_reply(Reply::Live { topic: &self.key.0 }, false).await?;
                    continue;
                }
                sent.reach(announced);
                sent.set_idle(true);
                cursor.changed().await?;
                sent.set_idle(false);
                continue;
            };
            let mut lines = page.lines;
            if !is_in_table && let Some(line) = self.lag_line(&mut lag, &cursor, page.count) {
                Arc::make_mut(&mut lines).splice(..0, line);
            }
            self.deliver(Some(lines), false).await?;
            if !is_in_table {
                // The next page may have further records of the last entry.
                sent.reach(page.last.index.saturating_sub(1));
            }
            let first_index = next_index
                .replace(page.last.index + 1)
                .filter(|_| !is_in_table)
                .unwrap_or(u64::MAX)
                .min(page.last.index);
            self.count_and_trace_delivery(page.count, first_index, page.last, |event| {
                event.detail = Some(cursor.describe_position());
                if let NextRead::Offset(next) = cursor.next_read() {
                    event.offset = Some(next - 1);
                }
            });
            is_one_of_many = !page.is_full && !is_in_table && self.pause(&mut counted_in).await;
        }
    }

    /// Delivers the jobs of a member of `group`, until the membership ends, the connection is closed or the log cannot be
    /// read. A member whose client has stopped reading gets no further jobs.
    pub(super) async fn run_member(
        self,
        group: String,
        mut feed: MemberFeed,
        address: Option<std::net::SocketAddr>,
    ) -> Option<()> {
        let (topic, group) = (&self.key.0, &group);
        let end = loop {
            match feed.next(&self.deliveries.account).await {
                Ok(MemberNews::Jobs(lines, on_send)) => {
                    // A redelivery could mean that this worker's machine is dead. Mark the machine as suspected, so
                    // that it is disconnected within seconds unless it answers. Deliveries to a dead machine would use
                    // up the jobs' attempts.
                    if let Some(address) = address.filter(|_| feed.has_redelivered()) {
                        self.clients.machines.suspect(address);
                    }
                    self.send(Some(lines.into()), false, Some(on_send)).await?;
                }
                Ok(MemberNews::Skipped(first, last)) => {
                    let skipped = Reply::Skipped {
                        topic,
                        group,
                        first,
                        last,
                    };
                    self.send_reply(skipped, false).await?;
                }
                Err(FeedError::Read(error)) => {
                    return self.close(&error, &format!("the group {group}")).await;
                }
                Err(FeedError::Ended(end)) => break end,
            }
        };
        let ended = |reason| {
            line(Reply::Ended {
                pattern: topic,
                reason,
            })
        };
        let line = match end {
            MembershipEnd::NotLeader => ended(Ended::NotLeader),
            MembershipEnd::NoSuchGroup => ended(Ended::NoSuchGroup),
            // Format the line by hand, because a new variant in the public enum `Ended` would break programs that match
            // on it. Only members that joined with `WORK` get this line.
            MembershipEnd::TimedOut => format!("ENDED {topic} timed_out\n").into_bytes(),
        };
        self.deliver(Some(line.into()), true).await
    }

    /// Notifies the client when a job from one of its `WAIT` commands has ended. If this node can no longer watch the
    /// jobs, it closes the connection, so that the client repeats its waits on another node.
    pub(super) async fn run_waits(self, waits: Arc<JobWaits>) -> Option<()> {
        let sending = async {
            loop {
                match waits.next(&self.deliveries.account).await {
                    Ok(lines) => self.deliver(Some(lines.into()), false).await?,
                    Err(error) => return Some(error),
                }
            }
        };
        let error = tokio::select! {
            biased;
            error = waits.await_confirmation_failure() => error,
            error = sending => error?,
        };
        tracing::info!(target: "publish", "closed a connection that waits for jobs: {error}");
        self.deliver(None, true).await
    }

    /// Sends a `DELETED` line if unread records of a pattern subscription were deleted, and the client has subscribed
    /// with `--deletions`.
    async fn report_deletions(&self, cursor: &mut AuthorizedSubscription) -> Option<()> {
        let Some(after) = cursor.deleted_after().await else {
            return Some(());
        };
        // Format the line by hand, because a new variant in the public enum `Reply` would break programs that match on
        // it.
        let line = format!("DELETED {} {after}\n", self.key.0).into_bytes();
        self.deliver(Some(line.into()), false).await
    }

    /// Returns a `LAG` line if the client is too far behind. `page` is the number of records in the next page.
    fn lag_line(&self, lag: &mut Lag, cursor: &Cursor, page: usize) -> Option<Vec<u8>> {
        let now = Instant::now();
        if self.key.1 != RecordFormat::Record || !lag.is_due(now) || !cursor.has_more() {
            return None;
        }
        let behind = cursor.unread_count() + page as u64;
        lag.check(now, &self.key.0, behind)
    }

    /// Ends the subscription and tells the client the reason.
    async fn end(&self, error: ReadError, place: &str) -> Option<()> {
        let ReadError::Fetch(FetchError::OutOfRange { start, end }) = error else {
            return self.close(&error, place).await;
        };
        // The next records are deleted. Tell the client, which must then choose a new start.
        let reply = match self.key.1 {
            RecordFormat::Msg => Reply::OffsetOutOfRange { start, end },
            RecordFormat::Record => Reply::Ended {
                pattern: &self.key.0,
                reason: Ended::OffsetOutOfRange { start, end },
            },
        };
        self.send_reply(reply, true).await
    }

    /// Closes the connection. The client learns the reason when it subscribes again.
    async fn close(&self, error: &ReadError, place: &str) -> Option<()> {
        let pattern = &self.key.0;
        if let ReadError::Access(error) = error {
            tracing::info!(target: "publish", "closed a connection that is subscribed to {pattern}: {error}");
        } else {
            tracing::error!(target: "storage", "subscription ended: cannot read {pattern} at {place}: {error}");
        }
        self.deliver(None, true).await
    }

    async fn send_reply(&self, reply: Reply<'_>, last: bool) -> Option<()> {
        self.deliver(Some(line(reply).into()), last).await
    }

    async fn deliver(&self, page: Option<Arc<Vec<u8>>>, last: bool) -> Option<()> {
        self.send(page, last, None).await
    }

    /// Sends lines to the responder of the connection. Returns `None` if the connection is closed.
    async fn send(&self, page: Option<Arc<Vec<u8>>>, last: bool, on_send: Option<OnSend>) -> Option<()> {
        let delivery = Delivery {
            key: self.key.clone(),
            number: self.number,
            page,
            last,
            on_send,
        };
        self.deliveries.send(delivery).await
    }

    /// Pauses between two pages if many subscriptions are busy. Returns whether it paused.
    async fn pause(&self, counted_in: &mut Option<Instant>) -> bool {
        let pause = self
            .clients
            .pace
            .lock()
            .pause_after_page(counted_in, Instant::now());
        if let Some(pause) = pause {
            tokio::time::sleep(pause).await;
        }
        pause.is_some()
    }

    /// Lets other tasks run. The semaphore keeps busy subscriptions from filling the scheduler's queue and so delaying
    /// those tasks. See [`pace::MAX_CONCURRENT_SUBSCRIPTIONS`].
    async fn await_turn(&self) {
        let _turn = self.clients.turns.acquire().await;
        tokio::task::yield_now().await;
    }

    /// Adds `count` records to the delivery counter, and records a trace event for the log entries from `first_index`
    /// to `last`.
    fn count_and_trace_delivery(
        &self,
        count: usize,
        first_index: u64,
        last: LogId,
        fill: impl FnOnce(&mut TraceEvent),
    ) {
        increment_by(&self.clients.node.counters().delivered, count);
        self.clients.node.trace().record_entries_event(
            EventKind::Deliver,
            last.term,
            first_index..=last.index,
            |event| {
                event.topic = Some(self.key.0.clone());
                event.records = u32::try_from(count).ok();
                fill(event);
            },
        );
    }
}
