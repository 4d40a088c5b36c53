//! Limits the total size and the age of the records that all feeds keep in memory. The oldest record is dropped first,
//! even if some readers have not received it yet.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::Instant;
use wiber_client::RecordDetails;

use super::{event::Record, feed::Feed};

/// The size limit and the age limit for the records cached by all shared subscriptions together. Beyond them, old
/// records are dropped, and readers get those from the log.
const MAX_BYTES: usize = 32 << 20;
const MAX_AGE: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct RecentRecords {
    /// The feed and the position of each record, and when the record arrived.
    arrivals: Mutex<VecDeque<(Arc<Feed>, u64, Instant)>>,
    bytes: Arc<AtomicUsize>,
}

impl RecentRecords {
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }

    pub(crate) fn add(&self, feed: &Arc<Feed>, position: u64, details: Box<RecordDetails>) {
        let now = Instant::now();
        feed.push(position, Record::new(details, Some(self.bytes.clone())));
        self.trim(now);
        self.arrivals.lock().push_back((feed.clone(), position, now));
    }

    pub(crate) fn trim(&self, now: Instant) {
        let mut arrivals = self.arrivals.lock();
        while let Some((feed, position, at)) = arrivals.front()
            && (self.bytes() > MAX_BYTES || now - *at > MAX_AGE)
        {
            feed.drop_through(*position);
            arrivals.pop_front();
        }
    }
}
