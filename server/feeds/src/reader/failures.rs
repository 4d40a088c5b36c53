//! Makes a reader stale when its own requests keep failing. A feed's connection has its own proof.

use std::time::Duration;

use tokio::time::Instant;
use wiber_client::SubscriptionEvent;

use crate::event::{Event, Notice};

/// The last request can take another 6.5 s to fail, which stays within the bound of 15 s.
const PATIENCE: Duration = Duration::from_secs(8);

/// Since when the reader has been trying without success.
#[derive(Default)]
pub(super) struct Failures(Option<Instant>);

impl Failures {
    pub(super) fn begin_attempt(&mut self) -> Instant {
        *self.0.get_or_insert_with(Instant::now)
    }

    /// Notes a failure, and returns the notice for it.
    pub(super) fn add(&mut self, reason: String) -> Event {
        Event::Notice(Box::new(Notice {
            event: SubscriptionEvent::Disconnected { reason },
            restart: None,
            is_stale: self.begin_attempt().elapsed() >= PATIENCE,
        }))
    }

    pub(super) fn clear(&mut self) {
        self.0 = None;
    }
}
