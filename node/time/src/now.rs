//! A reading of this machine's clocks. The caller supplies it, because this crate reads no clock.

use crate::MS;

/// The wall clock counts as set by somebody if it drifts from the monotonic clock by more than a tolerance. The
/// tolerance is this value plus a tenth of the elapsed time.
const CLOCK_STEP_THRESHOLD_NS: i64 = MS;

/// A reading of both clocks of this machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    pub mono_ns: i64,
    pub wall_ns: i64,
    /// An upper bound on how much time passed between reading one clock and reading the other.
    pub reading_ns: i64,
    /// The offset that fault injection added to the wall clock.
    pub injected_ns: i64,
}

impl Now {
    pub fn wall_ahead_ns(&self) -> i64 {
        self.wall_ns.saturating_sub(self.mono_ns)
    }

    /// Returns whether the wall clock and the monotonic clock have advanced by about the same amount since `before`.
    /// Tolerates the small adjustments of a time service such as NTP.
    pub fn is_in_step_with(&self, before: &Self) -> bool {
        let moved_ns = self.wall_ahead_ns().saturating_sub(before.wall_ahead_ns());
        let passed_ns = self.mono_ns.saturating_sub(before.mono_ns).max(0);
        let read_ns = self.reading_ns.saturating_add(before.reading_ns);
        moved_ns.saturating_abs() <= (CLOCK_STEP_THRESHOLD_NS + passed_ns / 10).saturating_add(read_ns)
    }
}
