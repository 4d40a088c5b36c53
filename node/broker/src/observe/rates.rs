//! Estimates how many records and bytes per second this node applied in the last ten seconds, for each topic.
//!
//! Records are counted in windows of ten seconds. The estimate adds a share of the previous window to the current one.
//! This share shrinks from 100 % to 0 % during the current window. So a burst influences the rate for up to 20 seconds.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use parking_lot::Mutex;
use wiber_state::Rate;

use crate::clock::Clock;

/// The length of a window, in microseconds.
const WINDOW_US: u64 = 10_000_000;
/// Maximum number of topics that are counted in one time window. Topics that are first written after the limit is
/// reached show the rate 0. Busy topics are unaffected, because they are written early in each window.
const MAX_TOPICS: usize = 50_000;

/// A number of records, and the total size of their bodies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Amount {
    pub records: u64,
    pub bytes: u64,
}

/// The current publish rates of all topics.
pub(crate) struct Rates {
    clock: Arc<dyn Clock>,
    /// False while the node starts. A starting node applies old records, and counting them would inflate the rates.
    is_counting: AtomicBool,
    windows: Mutex<Windows>,
}

impl Rates {
    /// Creates rates that are all 0. Counting starts with [`Self::start_counting`].
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            clock,
            is_counting: AtomicBool::new(false),
            windows: Mutex::default(),
        }
    }

    /// Starts to count the applied records.
    pub(crate) fn start_counting(&self) {
        self.is_counting.store(true, Ordering::Relaxed);
    }

    /// Counts the records that a log entry added to each topic.
    pub(crate) fn add<'a>(&self, amounts: impl IntoIterator<Item = (&'a Arc<str>, Amount)>) {
        if !self.is_counting.load(Ordering::Relaxed) {
            return;
        }
        let now_us = self.clock.monotonic_us();
        let mut windows = self.windows.lock();
        for (topic, amount) in amounts {
            windows.add(now_us, topic, amount);
        }
    }

    /// Returns the current rate of each topic in `names`, in the same order.
    pub(crate) fn rates_of<'a>(&self, names: impl IntoIterator<Item = &'a str>) -> Vec<Rate> {
        let now_us = self.clock.monotonic_us();
        let mut windows = self.windows.lock();
        names.into_iter().map(|name| windows.rate(now_us, name)).collect()
    }
}

/// The counters of the topics that were written in the last two windows.
#[derive(Debug, Default)]
struct Windows {
    /// The number of the current window: the time divided by the length of a window.
    window: u64,
    current: HashMap<Arc<str>, Amount>,
    previous: HashMap<Arc<str>, Amount>,
}

impl Windows {
    fn advance(&mut self, now_us: u64) {
        let window = now_us / WINDOW_US;
        if window > self.window {
            let ended = std::mem::take(&mut self.current);
            let is_next = window == self.window + 1;
            self.previous = if is_next { ended } else { HashMap::new() };
            self.window = window;
        }
    }

    fn add(&mut self, now_us: u64, topic: &Arc<str>, amount: Amount) {
        self.advance(now_us);
        if let Some(sum) = self.current.get_mut(topic) {
            sum.records += amount.records;
            sum.bytes += amount.bytes;
        } else if self.current.len() < MAX_TOPICS {
            self.current.insert(topic.clone(), amount);
        }
    }

    #[expect(
        clippy::cast_precision_loss,
        reason = "the rate is displayed to people, who need no exact value"
    )]
    fn rate(&mut self, now_us: u64, topic: &str) -> Rate {
        self.advance(now_us);
        let [current, previous] =
            [&self.current, &self.previous].map(|window| window.get(topic).copied().unwrap_or_default());
        let length_s = WINDOW_US as f64 / 1e6;
        let weight = 1.0 - (now_us % WINDOW_US) as f64 / WINDOW_US as f64;
        let per_s = |current: u64, previous: u64| (current as f64 + previous as f64 * weight) / length_s;
        Rate {
            records_per_s: per_s(current.records, previous.records),
            bytes_per_s: per_s(current.bytes, previous.bytes),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rate(windows: &mut Windows, now_us: u64) -> (f64, f64) {
        let rate = windows.rate(now_us, "t");
        (rate.records_per_s, rate.bytes_per_s)
    }

    #[test]
    fn a_rate_covers_ten_seconds_and_falls_to_zero() {
        let mut windows = Windows::default();
        let amount = Amount {
            records: 10,
            bytes: 1_000,
        };
        for second in 0..10 {
            windows.add(second * 1_000_000, &"t".into(), amount);
        }
        assert_eq!(rate(&mut windows, 9_999_999), (10.0, 1_000.0));
        assert_eq!(rate(&mut windows, 10_000_000), (10.0, 1_000.0));
        assert_eq!(rate(&mut windows, 15_000_000), (5.0, 500.0));
        for second in 10..15 {
            windows.add(second * 1_000_000, &"t".into(), amount);
        }
        assert_eq!(rate(&mut windows, 15_000_000), (10.0, 1_000.0));
        assert_eq!(rate(&mut windows, 30_000_000), (0.0, 0.0));
        assert!(windows.current.is_empty() && windows.previous.is_empty());
    }
}
