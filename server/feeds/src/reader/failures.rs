//! Makes a reader stale when its own requests keep failing. A feed's connection has its own proof.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use tokio::time::{Instant, Sleep, sleep_until};
use wiber_client::SubscriptionEvent;

use crate::event::{Event, Notice};

/// A reader whose request has failed is stale this long after its first attempt.
const PATIENCE: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Failures {
    /// Since when the reader has been trying without success.
    since: Option<Instant>,
    /// Runs from a failure until the reader is stale, because the next request may fail too late.
    timer: Option<Pin<Box<Sleep>>>,
}

impl Failures {
    pub(super) fn begin_attempt(&mut self) -> Instant {
        *self.since.get_or_insert_with(Instant::now)
    }

    /// Notes a failure, and returns the notice for it.
    pub(super) fn add(&mut self, reason: String) -> Event {
        let stale_at = self.begin_attempt() + PATIENCE;
        let is_stale = Instant::now() >= stale_at;
        self.timer = (!is_stale).then(|| Box::pin(sleep_until(stale_at)));
        Event::Notice(Box::new(Notice {
            event: SubscriptionEvent::Disconnected { reason },
            restart: None,
            is_stale,
        }))
    }

    /// Waits until the reader becomes stale between two failures.
    pub(super) fn poll_stale(&mut self, context: &mut Context<'_>) -> Poll<()> {
        ready!((self.timer.as_mut()).map_or(Poll::Pending, |timer| timer.as_mut().poll(context)));
        self.timer = None;
        Poll::Ready(())
    }

    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }
}
