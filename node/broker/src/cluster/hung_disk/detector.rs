//! Decides whether a disk hangs. Does no I/O and reads no clock: the caller passes running time, which excludes pauses
//! of the process.

use std::{collections::BTreeMap, time::Duration};

use crate::platform::disk_calls::Call;

/// After this time without a flush, the node tests the disk with an extra flush, called a probe.
pub(super) const PROBE_AFTER: Duration = Duration::from_secs(2);
/// The timeout of a single disk call, as a multiple of the timeout of a flush. It is longer because reads and index
/// writes compete for a busy disk.
const LIMITS_PER_CALL: u32 = 2;
/// The slowest accepted throughput. A call's timeout grows by its size divided by this rate.
const SLOWEST_BYTES_PER_S: u64 = 4 << 20;

/// What a node sees of its disk at one moment.
#[derive(Default)]
pub(super) struct DiskSample {
    /// Changes with each flush of the log.
    pub last_flush: u64,
    pub has_unflushed: bool,
    /// Whether the disk is full or too many files are open. A slow flush then does not count as a hung disk, because
    /// the log's writer might just be waiting for room.
    pub is_full: bool,
    /// Whether saving the Lamport clock's upper bound (its ceiling) to disk has timed out. If so, the disk counts as
    /// hung.
    pub is_ceiling_late: bool,
    pub calls: Vec<Call>,
}

pub(super) struct HangDetector {
    /// The disk counts as hung when the log has waited this long for a flush ([`crate::timings::Timings::disk_hang`]).
    limit: Duration,
    last_flush: u64,
    flushed_at: Duration,
    /// The last time at which the log was not waiting for a flush.
    idle_at: Duration,
    /// When the probe (an extra flush that tests the disk) began, if one is still running.
    probed_at: Option<Duration>,
    /// The disk calls that have not returned yet, each with the time at which it was first seen.
    calls: BTreeMap<u64, Duration>,
    /// Whether the disk still has to prove that it has recovered. Set when it hangs, and cleared when a test flush (a
    /// probe) finishes quickly. A slow flush is not enough, or a disk that is always too slow would return to service
    /// after each flush.
    lacks_proof: bool,
    /// For how long the log has waited for a flush.
    pub stalled: Duration,
    pub hangs: bool,
}

impl HangDetector {
    pub(super) fn new(limit: Duration, now: Duration) -> Self {
        Self {
            limit,
            last_flush: 0,
            flushed_at: now,
            idle_at: now,
            probed_at: None,
            calls: BTreeMap::new(),
            lacks_proof: false,
            stalled: Duration::ZERO,
            hangs: false,
        }
    }

    /// Updates `hangs` and `stalled`. Returns true if the caller must now test the disk with an extra flush (a probe),
    /// and then call [`Self::probe_ended`].
    pub(super) fn update(&mut self, look: &DiskSample, now: Duration) -> bool {
        if std::mem::replace(&mut self.last_flush, look.last_flush) != look.last_flush {
            self.flushed_at = now;
        }
        if look.is_full || !(look.has_unflushed || self.probed_at.is_some()) {
            self.idle_at = now;
        }
        self.stalled = now.saturating_sub(self.flushed_at.max(self.idle_at));
        let first_seen = |call: &Call| (call.number, *self.calls.get(&call.number).unwrap_or(&now));
        self.calls = look.calls.iter().map(first_seen).collect();
        let is_overdue = |call: &Call| {
            let allowed =
                self.limit * LIMITS_PER_CALL + Duration::from_secs(call.bytes / SLOWEST_BYTES_PER_S);
            now >= self.calls[&call.number] + allowed
        };
        let is_stuck =
            self.stalled >= self.limit || look.is_ceiling_late || look.calls.iter().any(is_overdue);
        self.lacks_proof |= is_stuck && !self.hangs;
        self.hangs = is_stuck || (self.lacks_proof && !look.is_full);
        let must_probe =
            self.probed_at.is_none() && (self.lacks_proof || now >= self.flushed_at + PROBE_AFTER);
        if must_probe {
            self.probed_at = Some(now);
        }
        must_probe
    }

    pub(super) fn probe_ended(&mut self, now: Duration) {
        let is_quick = self
            .probed_at
            .take()
            .is_some_and(|began| now < began + self.limit / 2);
        self.lacks_proof = self.hangs && !is_quick;
        self.flushed_at = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates an idle log for a minute. A probe that begins at second `s` ends at second `ends(s)`. Returns the
    /// times, in seconds, when the verdict changes between hung and working.
    fn verdict_change_times(ends: impl Fn(u64) -> u64, look: impl Fn(u64) -> DiskSample) -> Vec<u64> {
        let mut judge = HangDetector::new(Duration::from_secs(6), Duration::ZERO);
        let (mut end, mut changes) = (None, Vec::new());
        for second in 1..60 {
            let (now, hung) = (Duration::from_secs(second), judge.hangs);
            if end.take_if(|end| *end <= second).is_some() {
                judge.probe_ended(now);
            }
            if judge.update(&look(second), now) {
                end = Some(ends(second));
            }
            changes.extend((judge.hangs != hung).then_some(second));
        }
        changes
    }

    #[test]
    fn an_idle_disk_hangs_until_a_flush_is_quick_again() {
        assert_eq!(
            verdict_change_times(|began| began.max(20), |_| DiskSample::default()),
            [8, 21]
        );
    }

    #[test]
    fn a_slow_disk_does_not_come_and_go() {
        assert_eq!(
            verdict_change_times(|began| began + 5, |_| DiskSample::default()),
            [0; 0]
        );
        assert_eq!(
            verdict_change_times(|began| began + 8, |_| DiskSample::default()),
            [8]
        );
    }

    #[test]
    fn a_writer_that_waits_for_space_does_not_hang() {
        let full = |_| DiskSample {
            is_full: true,
            has_unflushed: true,
            ..DiskSample::default()
        };
        assert_eq!(verdict_change_times(|_| 99, full), [0; 0]);
    }

    #[test]
    fn a_call_that_does_not_return_is_a_hang_although_flushes_work() {
        let until_30 = |bytes| {
            move |second| DiskSample {
                calls: Vec::from_iter((second < 30).then_some(Call { number: 7, bytes })),
                ..DiskSample::default()
            }
        };
        assert_eq!(verdict_change_times(|began| began, until_30(0)), [13, 30]);
        assert_eq!(verdict_change_times(|began| began, until_30(1 << 30)), [0; 0]);
    }
}
