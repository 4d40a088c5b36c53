//! Decides whether read markers wait for the next message, to share its commit. Does no I/O and reads no clock.
//!
//! Most of a commit's cost is fixed, and every message in a chat is followed by a read. Nobody notices a read receipt
//! that comes a few milliseconds later. Waiting is useless in a quiet cluster, and harmful if the next message itself
//! waits for the marker. So markers wait only while messages are frequent, and less and less often after waits in vain.

use std::time::Duration;

use tokio::time::Instant;

const MAX_WAIT: Duration = Duration::from_millis(50);
/// Markers wait only if two other batches have come within this time.
const RECENT: Duration = Duration::from_millis(500);
/// A batch with this many markers is committed without a wait.
const ENOUGH_MARKERS: usize = 8;
/// Each further wait in vain makes four times as many batches go without a wait, up to this power of four.
const MAX_MISSES: u32 = 4;

/// What a batch contains.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Contents {
    /// This many read markers, and nothing else.
    Markers(usize),
    Other,
}

#[derive(Default)]
pub(super) struct MarkerWaits {
    /// When the last two batches with other records were made, oldest first.
    others_at: [Option<Instant>; 2],
    /// Set while a batch waits.
    until: Option<Instant>,
    /// How many waits in a row have timed out.
    misses: u32,
    /// How many of the next batches of markers go without a wait.
    skips: u32,
}

impl Contents {
    fn is_worth_a_commit(self) -> bool {
        !matches!(self, Self::Markers(1..ENOUGH_MARKERS))
    }
}

impl MarkerWaits {
    /// Returns until when a batch waits for further records, or `None` if it is committed now.
    pub(super) fn deadline(&mut self, batch: Contents, now: Instant) -> Option<Instant> {
        let may_wait = self.skips == 0 && self.others_at[0].is_some_and(|at| now - at < RECENT);
        (may_wait && !batch.is_worth_a_commit()).then(|| *self.until.get_or_insert(now + MAX_WAIT))
    }

    /// Notes that a batch is complete.
    pub(super) fn end(&mut self, batch: Contents, now: Instant) {
        if batch == Contents::Other {
            self.others_at = [self.others_at[1], Some(now)];
        }
        match (self.until.take(), batch.is_worth_a_commit()) {
            (Some(_), true) => self.misses = 0,
            (Some(_), false) => {
                self.skips = 4_u32.pow(self.misses) - 1;
                self.misses = MAX_MISSES.min(self.misses + 1);
            }
            (None, false) => self.skips = self.skips.saturating_sub(1),
            (None, true) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many of 1,000 markers wait. A message comes every `gap`, and is read at once.
    fn count_waits(gap: Duration, are_in_vain: bool) -> usize {
        let (mut waits, mut now) = (MarkerWaits::default(), Instant::now());
        let round = |_: &u32| {
            now += gap;
            waits.end(Contents::Other, now);
            let has_waited = waits.deadline(Contents::Markers(1), now).is_some();
            let is_shared = has_waited && !are_in_vain;
            waits.end(
                if is_shared {
                    Contents::Other
                } else {
                    Contents::Markers(1)
                },
                now,
            );
            has_waited
        };
        (0..1_000).filter(round).count()
    }

    #[test]
    fn markers_wait_only_while_messages_are_frequent_and_do_not_depend_on_them() {
        assert_eq!(count_waits(Duration::from_millis(20), false), 999);
        assert_eq!(count_waits(Duration::from_secs(1), false), 0);
        assert_eq!(count_waits(Duration::from_millis(1), true), 8);
    }
}
