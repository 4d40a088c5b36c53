//! A node's monotonic clock and wall clock, in simulated time. Both can run too fast or too slow, and the wall clock
//! can be set.

use parking_lot::Mutex;
use wiber_broker::clock::Clock;
use wiber_time::drift_offset_ns;

use crate::world::World;

/// The wall-clock time at which every simulation starts: 2025-01-01, in nanoseconds since 1970.
const EPOCH_NS: i64 = 1_735_689_600_000_000_000;

/// Returns the true time, in microseconds since 1970.
pub fn true_time_us(world: &World) -> i64 {
    (EPOCH_NS + world.now_ns()) / 1_000
}

pub struct SimClock {
    world: World,
    rate_ppb: i64,
    offset_ns: Mutex<i64>,
}

impl SimClock {
    /// Creates the clocks of one node. Both clocks run too fast by `rate_ppb` parts per billion, or too slow if
    /// `rate_ppb` is negative. The wall clock starts `skew_us` microseconds ahead of the true time, or behind it if
    /// `skew_us` is negative.
    pub fn new(world: World, skew_us: i64, rate_ppb: i64) -> Self {
        Self {
            world,
            rate_ppb,
            offset_ns: Mutex::new(skew_us * 1_000),
        }
    }

    /// Moves the wall clock forward by `by_us` microseconds, or back if `by_us` is negative. This simulates a person or
    /// a time service that sets the clock.
    pub fn jump(&self, by_us: i64) {
        *self.offset_ns.lock() += by_us * 1_000;
    }

    /// Sets the wall clock to the true time.
    pub fn reset_to_true_time(&self) {
        *self.offset_ns.lock() = -drift_offset_ns(self.world.now_ns(), self.rate_ppb);
    }
}

impl Clock for SimClock {
    fn wall_ns(&self) -> i64 {
        EPOCH_NS + self.world.now_ns() + self.injected_ns()
    }

    fn monotonic_ns(&self) -> i64 {
        let now_ns = self.world.now_ns();
        now_ns + drift_offset_ns(now_ns, self.rate_ppb)
    }

    fn injected_ns(&self) -> i64 {
        *self.offset_ns.lock() + drift_offset_ns(self.world.now_ns(), self.rate_ppb)
    }
}
