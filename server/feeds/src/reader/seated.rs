//! A reader of a feed, the subscription that several readers share. It gets recent records from the feed. Any records
//! that the feed lacks, it reads from the log, page by page.

use std::{
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use futures_util::FutureExt as _;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use wiber_client::{Holding, SubscriptionEvent};
#[cfg(feature = "mutants")]
use wiber_state::mutant::{self, Mutant};

use super::{
    failures::Failures,
    paging::{self, Page, PageResult},
    wanted::{ReaderSpec, Sharing},
};
use crate::{
    SubscribedFeed,
    event::Event,
    feed::{EndReason, FeedCursor, NextStep, message_of},
};

/// A reader that is more than this many records behind gets a lag notice, at most once per `LAG_INTERVAL`. Nodes send
/// their lag notices by the same rule.
const LAG_RECORDS: u64 = 4_096;
const LAG_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct FeedReader {
    pub seat: FeedCursor,
    subscribed: Arc<SubscribedFeed>,
    /// The task that loads the next page. It is a separate task so that the load finishes even if nobody polls this
    /// reader. A stalled load would keep holding its read permit and memory reservation.
    loading: Option<AbortOnDropHandle<PageResult>>,
    page: Option<Box<Page>>,
    /// The page knows of the deletions whose notices lie below this position.
    page_end: u64,
    lag_told_at: Option<Instant>,
    failed_pages: Failures,
}

impl FeedReader {
    pub(super) fn new(
        subscribed: Arc<SubscribedFeed>,
        wanted: &ReaderSpec,
        position: u64,
        floor: u64,
    ) -> Self {
        Self {
            seat: FeedCursor::new(subscribed.feed.clone(), position, floor, wanted.key.clone()),
            subscribed,
            loading: None,
            page: None,
            page_end: 0,
            lag_told_at: None,
            failed_pages: Failures::default(),
        }
    }

    /// Returns the next event, or the reason why the reader must stop using the shared subscription (the feed).
    pub(super) fn poll_next(
        &mut self,
        wanted: &ReaderSpec,
        context: &mut Context<'_>,
    ) -> Poll<Result<Event, EndReason>> {
        loop {
            if let Some(record) = self.page.as_mut().and_then(|page| page.records.next()) {
                if wanted.sharing == Sharing::Topic
                    && self.seat.may_be_deleted(message_of(&record), self.page_end)
                {
                    (self.page, self.seat.position) = (None, record.offset);
                    continue;
                }
                self.page.take_if(|page| page.records.len() == 0);
                return Poll::Ready(Ok(Event::Record(record)));
            }
            let event = if let Some(loading) = &mut self.loading {
                let Poll::Ready(paged) = loading.poll_unpin(context) else {
                    if self.failed_pages.poll_stale(context).is_ready() {
                        self.seat.is_connected = false;
                        return Poll::Ready(Ok(Event::stale()));
                    }
                    return self.seat.poll_stale(context.waker()).map(|()| Ok(Event::stale()));
                };
                self.loading = None;
                self.handle_page(paged.unwrap_or_else(|error| PageResult::Failed(error.to_string())))
            } else {
                let turn = ready!(self.seat.poll_next_step(context.waker()));
                self.handle_step(wanted, turn)?
            };
            if let Some(event) = event {
                return Poll::Ready(Ok(event));
            }
        }
    }

    fn handle_step(&mut self, wanted: &ReaderSpec, turn: NextStep) -> Result<Option<Event>, EndReason> {
        let position = self.seat.position;
        Ok(Some(match turn {
            NextStep::Record(record, behind) => {
                if let Some(lagging) = self.lag_notice(behind) {
                    return Ok(Some(lagging));
                }
                if record.bytes > paging::SMALL_PAGE_BYTES && wanted.connection.is_scarce(Holding::Queued) {
                    self.load(
                        self.seat.required_end(),
                        paging::load_large_record(
                            wanted.connection.clone(),
                            Arc::downgrade(&record),
                            position,
                        ),
                    );
                    return Ok(None);
                }
                self.seat.position += 1;
                Event::Record(record)
            }
            #[cfg(feature = "mutants")]
            NextStep::Behind(until) if mutant::is_broken(Mutant::RejoinSkipsRecords) => {
                self.seat.position = until;
                return Ok(None);
            }
            NextStep::Behind(until) if wanted.sharing == Sharing::Topic => {
                let known_end = self.seat.required_end();
                self.load(
                    known_end,
                    paging::read(
                        wanted.clone(),
                        self.subscribed.feed.clone(),
                        position..until,
                        known_end,
                    ),
                );
                return Ok(None);
            }
            NextStep::Behind(_) => return Err(EndReason::Dissolved),
            NextStep::Deleted => SubscriptionEvent::Skipped {
                from: Some(position - 1),
                to: position - 1,
            }
            .into(),
            NextStep::Stale => Event::stale(),
            NextStep::Ended(ending) => return Err(ending),
            NextStep::Connected(node) if wanted.sharing == Sharing::Topics => {
                SubscriptionEvent::ConnectedAfter {
                    node: node.to_string(),
                    logical_time: position - 1,
                }
                .into()
            }
            NextStep::Connected(node) => SubscriptionEvent::Connected {
                node: node.to_string(),
                next_offset: position,
            }
            .into(),
            NextStep::Disconnected(reason) => SubscriptionEvent::Disconnected {
                reason: reason.to_string(),
            }
            .into(),
        }))
    }

    fn load(&mut self, known_end: u64, loading: impl Future<Output = PageResult> + Send + 'static) {
        self.failed_pages.begin_attempt();
        self.page_end = known_end;
        self.loading = Some(AbortOnDropHandle::new(tokio::spawn(loading)));
    }

    fn handle_page(&mut self, paged: PageResult) -> Option<Event> {
        if !matches!(paged, PageResult::Failed(_)) {
            self.failed_pages.clear();
        }
        let event = match paged {
            PageResult::Records(page) => {
                let behind = page.behind;
                self.seat.position = page.next;
                self.page = Some(page).filter(|page| page.records.len() > 0);
                return self.lag_notice(behind);
            }
            PageResult::Deleted(to) => {
                let from = Some(std::mem::replace(&mut self.seat.position, to));
                SubscriptionEvent::Skipped { from, to }.into()
            }
            PageResult::Failed(reason) => self.failed_pages.add(reason),
            PageResult::Obsolete => return None,
        };
        self.seat.is_connected = false;
        Some(event)
    }

    fn lag_notice(&mut self, records: u64) -> Option<Event> {
        let is_due = records > LAG_RECORDS && self.lag_told_at.is_none_or(|at| at.elapsed() >= LAG_INTERVAL);
        is_due.then(|| {
            self.lag_told_at = Some(Instant::now());
            SubscriptionEvent::Lagging { records }.into()
        })
    }
}
