//! Advances the replicated clock on the leader. The leader writes this clock's time into the log, so that all nodes
//! agree on the age of records.

use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use wiber_state::{
    State,
    mutant::{self, Mutant},
};

use crate::clock::Clock;

/// The leader's side of the replicated clock. The leader writes the replicated time into each batch of records, so that
/// retention can compute the age of the records.
///
/// The replicated time advances with the node's monotonic clock, so a wrong wall clock cannot make records look old.
pub(crate) struct LeaderClock {
    state: Arc<RwLock<State>>,
    clock: Arc<dyn Clock>,
    running: Mutex<TermAnchor>,
}

/// The reference point for computing replicated time during one term. The replicated clock read `base_ms` when this
/// node's monotonic clock read `since_us`.
#[derive(Clone, Copy, Default)]
struct TermAnchor {
    term: u64,
    base_ms: u64,
    since_us: u64,
}

impl LeaderClock {
    pub(crate) fn new(state: Arc<RwLock<State>>, clock: Arc<dyn Clock>) -> Self {
        Self {
            state,
            clock,
            running: Mutex::default(),
        }
    }

    /// Returns the replicated time in milliseconds, with this node as the leader of `term`. The result is never earlier
    /// than the time in the last applied log entry.
    pub(crate) fn now_ms(&self, term: u64) -> u64 {
        let applied_ms = self.state.read().clock_ms;
        let now_us = if mutant::is_broken(Mutant::AgeByWallClock) {
            self.clock.wall_us().unsigned_abs()
        } else {
            self.clock.monotonic_us()
        };
        let mut running = self.running.lock();
        let time_ms = running.base_ms + now_us.saturating_sub(running.since_us) / 1000;
        if running.term == term && time_ms >= applied_ms {
            return time_ms;
        }
        *running = TermAnchor {
            term,
            base_ms: applied_ms,
            since_us: now_us,
        };
        applied_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A monotonic clock that stands still until the test changes it. The value is the clock's time in nanoseconds.
    #[derive(Default)]
    struct ManualClock(std::sync::atomic::AtomicI64);

    impl Clock for ManualClock {
        fn wall_ns(&self) -> i64 {
            0
        }

        fn monotonic_ns(&self) -> i64 {
            self.0.load(std::sync::atomic::Ordering::Relaxed)
        }
    }

    /// Regression test: a new leader can read its clock before it has applied all older log entries. The clock must
    /// then catch up with the time in those entries. Otherwise, new records get a time in the past, and retention
    /// deletes them too early.
    #[test]
    fn the_leader_clock_continues_from_the_applied_time() {
        let state = Arc::new(RwLock::new(State::default()));
        let monotonic = Arc::new(ManualClock::default());
        let clock = LeaderClock::new(state.clone(), monotonic.clone());
        let at = |ms: i64| {
            monotonic
                .0
                .store(ms * 1_000_000, std::sync::atomic::Ordering::Relaxed);
        };
        at(7_000);
        assert_eq!(clock.now_ms(3), 0);
        at(7_100);
        assert_eq!(clock.now_ms(3), 100);
        state.write().clock_ms = 5_000;
        at(7_200);
        assert_eq!(clock.now_ms(3), 5_000);
        at(7_300);
        assert_eq!(clock.now_ms(3), 5_100);
        assert_eq!(clock.now_ms(4), 5_000);
    }
}
