//! The instants at which a node runs its periodic tasks.
//!
//! Waking an idle process costs more than most periodic work. So all tasks share their wake-ups. The ticks also follow
//! cluster time, so that the other nodes' heartbeats and probes arrive while this node is awake. Only their phase
//! depends on cluster time: a wrong clock can shorten a period, but never lengthens it.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

/// The interval at which an idle node wakes.
pub(crate) const TICK: Duration = Duration::from_millis(100);
/// Ticks come this long before the beats of `/events`, so that a status includes what its tick has found.
const LEAD_US: i64 = 3_000;
/// A smaller error of the phase is not corrected, because a correction can cause an extra tick.
const TOLERANCE_US: u64 = 1_000;
const SECOND_US: u64 = 1_000_000;

#[derive(Debug, Default)]
pub(crate) struct Ticks {
    /// Periods end at multiples of the uptime plus this shift, which is below a second.
    shift_us: AtomicU64,
}

impl Ticks {
    /// Returns the uptime at which the current `period` ends. A period above [`TICK`] ends at the following tick.
    pub(crate) fn period_end(&self, uptime: Duration, period: Duration) -> Duration {
        let shift = Duration::from_micros(self.shift_us.load(Relaxed));
        let end_ns = ((uptime + shift).as_nanos() + 1).next_multiple_of(period.as_nanos());
        Duration::from_nanos_u128(end_ns.next_multiple_of(period.min(TICK).as_nanos())).saturating_sub(shift)
    }

    /// Aligns the ticks with cluster time, which is `cluster_us` at `uptime`.
    pub(crate) fn align(&self, uptime: Duration, cluster_us: i64) {
        let ahead_us = cluster_us.saturating_add(LEAD_US - i64::from(uptime.subsec_micros()));
        let shift_us = ahead_us.rem_euclid(SECOND_US.cast_signed()).unsigned_abs();
        if (TOLERANCE_US..SECOND_US - TOLERANCE_US).contains(&shift_us.abs_diff(self.shift_us.load(Relaxed)))
        {
            self.shift_us.store(shift_us, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_with_different_uptimes_wake_together() {
        let ms = Duration::from_millis;
        for uptime in [0, 37, 5_999].map(ms) {
            let ticks = Ticks::default();
            ticks.align(uptime, 77_020_000);
            let ends = [50, 100, 250, 1_000].map(|period| ticks.period_end(uptime, ms(period)));
            assert_eq!(ends, [27, 77, 277, 977].map(|rest| uptime + ms(rest)));
            assert_eq!(ticks.period_end(ends[1], TICK), ends[1] + TICK);
        }
    }
}
