//! The clocks of a node.
//!
//! All other code reads the time through the trait [`Clock`], so that tests and simulations can use clocks of their
//! own. Only timers use the clock of `tokio` instead. [`SystemClock`] reads the clocks of the operating system.
//! [`FalseClock`] adds a known error to another clock.

mod cluster_clock;
mod false_clock;
mod lamport;
pub(crate) mod leader_clock;
mod running_time;
mod ticks;

use std::{
    sync::atomic::{AtomicI64, Ordering::SeqCst},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use wiber_time::{Now, US};

pub(crate) use self::running_time::{Elapsed, RunningTime, StartTime};
pub(crate) use self::ticks::{TICK, Ticks};
pub use self::{
    cluster_clock::{ClusterClock, FaultError, Moment},
    false_clock::FalseClock,
    lamport::Lamport,
};

/// How many times [`Clock::now`] tries to read the wall clock and the monotonic clock without a delay between the two
/// reads.
const MAX_READ_ATTEMPTS: usize = 5;
/// [`Clock::now`] tries again if reading both clocks took longer than this.
const MAX_READ_GAP_NS: i64 = US;

/// The clocks that a node reads: a wall clock and a monotonic clock.
pub trait Clock: Send + Sync {
    /// Returns the time of the machine's wall clock, in nanoseconds since the Unix epoch. The wall clock can jump in
    /// either direction.
    fn wall_ns(&self) -> i64;
    /// Returns the time of the monotonic clock, in nanoseconds since an arbitrary but fixed moment. This clock never
    /// goes back. Durations, timeouts and rates use it.
    fn monotonic_ns(&self) -> i64;
    /// Returns the time that injected faults have added to the wall clock, in nanoseconds.
    fn injected_ns(&self) -> i64 {
        0
    }

    fn wall_us(&self) -> i64 {
        self.wall_ns().div_euclid(US)
    }

    fn monotonic_us(&self) -> u64 {
        u64::try_from(self.monotonic_ns() / US).unwrap_or(0)
    }

    /// Reads both clocks at almost the same moment. If the thread was interrupted in between, tries again. Returns the
    /// fastest of up to [`MAX_READ_ATTEMPTS`] attempts.
    fn now(&self) -> Now {
        let mut best = Now {
            reading_ns: i64::MAX,
            ..Now::default()
        };
        for _ in 0..MAX_READ_ATTEMPTS {
            let before_ns = self.monotonic_ns();
            let (wall_ns, injected_ns) = (self.wall_ns(), self.injected_ns());
            let apart_ns = self.monotonic_ns() - before_ns;
            if apart_ns < best.reading_ns {
                best = Now {
                    mono_ns: before_ns + apart_ns / 2,
                    wall_ns,
                    reading_ns: apart_ns,
                    injected_ns,
                };
            }
            if best.reading_ns <= MAX_READ_GAP_NS {
                break;
            }
        }
        best
    }
}

/// The clocks of the operating system.
#[derive(Debug)]
pub struct SystemClock {
    #[cfg(target_os = "linux")]
    started_ns: i64,
    #[cfg(not(target_os = "linux"))]
    started: std::time::Instant,
}

impl SystemClock {
    #[allow(
        clippy::disallowed_methods,
        reason = "the only place where this crate reads the system clock"
    )]
    pub fn new() -> Self {
        Self {
            #[cfg(target_os = "linux")]
            started_ns: raw_ns(),
            #[cfg(not(target_os = "linux"))]
            started: std::time::Instant::now(),
        }
    }
}

impl Default for SystemClock {
    fn default() -> Self {
        Self::new()
    }
}

impl Clock for SystemClock {
    #[allow(
        clippy::disallowed_methods,
        reason = "the only place where this crate reads the system clock"
    )]
    fn wall_ns(&self) -> i64 {
        match SystemTime::now().duration_since(UNIX_EPOCH) {
            Ok(since) => nanos(since),
            Err(before) => -nanos(before.duration()),
        }
    }

    /// Reads `CLOCK_MONOTONIC_RAW`. The usual monotonic clock is sped up or slowed down by time services such as NTP,
    /// and that would distort this node's measurements of other clocks.
    #[cfg(target_os = "linux")]
    fn monotonic_ns(&self) -> i64 {
        raw_ns() - self.started_ns
    }

    #[cfg(not(target_os = "linux"))]
    fn monotonic_ns(&self) -> i64 {
        nanos(self.started.elapsed())
    }
}

#[cfg(target_os = "linux")]
fn raw_ns() -> i64 {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::MonotonicRaw);
    now.tv_sec * wiber_time::SECOND + now.tv_nsec
}

fn nanos(span: Duration) -> i64 {
    i64::try_from(span.as_nanos()).unwrap_or(i64::MAX)
}

/// A clock that advances only when a test advances it.
#[derive(Debug, Default)]
pub struct ManualClock {
    wall_ns: AtomicI64,
    monotonic_ns: AtomicI64,
}

impl ManualClock {
    pub fn new(wall_us: i64) -> Self {
        Self {
            wall_ns: AtomicI64::new(wall_us * US),
            monotonic_ns: AtomicI64::new(0),
        }
    }

    /// Advances the wall clock and the monotonic clock.
    pub fn advance_us(&self, us: u64) {
        let ns = i64::try_from(us).unwrap_or(i64::MAX).saturating_mul(US);
        self.monotonic_ns.fetch_add(ns, SeqCst);
        self.wall_ns.fetch_add(ns, SeqCst);
    }

    /// Sets the wall clock, as an operator or a time service does. The monotonic clock does not change.
    pub fn set_wall_us(&self, us: i64) {
        self.wall_ns.store(us * US, SeqCst);
    }
}

impl Clock for ManualClock {
    fn wall_ns(&self) -> i64 {
        self.wall_ns.load(SeqCst)
    }

    fn monotonic_ns(&self) -> i64 {
        self.monotonic_ns.load(SeqCst)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_jump_of_the_wall_clock_does_not_change_durations() {
        let clock = ManualClock::new(1_000);
        clock.advance_us(5);
        clock.set_wall_us(-7);
        clock.advance_us(2);
        assert_eq!((clock.wall_us(), clock.monotonic_us()), (-5, 7));
    }

    #[test]
    fn the_system_clock_is_after_2020_and_never_goes_back() {
        let clock = SystemClock::new();
        assert!(clock.wall_us() > 1_577_836_800_000_000);
        let first = clock.monotonic_us();
        assert!(clock.monotonic_us() >= first);
    }
}
