//! Paces busy subscriptions. When many subscriptions are busy, each pauses between two pages. Meanwhile more records
//! arrive and share a page, which saves processor time. Idle subscriptions are not counted. The caller passes in the
//! current time.

use std::time::Duration;

use tokio::time::Instant;

/// At most this many busy subscriptions run before the node's other tasks get a turn. This keeps commits fast: a commit
/// passes through a dozen tasks in sequence, and each of them would otherwise wait behind all busy subscriptions.
pub(in crate::line) const MAX_CONCURRENT_SUBSCRIPTIONS: usize = 64;
const PAUSE_PER_SUBSCRIPTION: Duration = Duration::from_micros(50);
/// The shortest pause between two pages. A computed pause below this is skipped.
const SHORTEST_PAUSE: Duration = Duration::from_millis(1);
const LONGEST_PAUSE: Duration = Duration::from_millis(10);
/// The period for counting busy subscriptions. A subscription is busy if it has sent a page in the current period or
/// the previous one.
const PERIOD: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(in crate::line) struct Pace {
    began: Option<Instant>,
    /// The number of busy subscriptions in the current period, and in the one before.
    busy: [u32; 2],
}

impl Pace {
    /// Counts the subscription as busy, and returns how long it must pause before its next page. `counted_in` stores
    /// the start of the last period that counted this subscription, so that it is counted only once per period.
    pub(super) fn pause_after_page(
        &mut self,
        counted_in: &mut Option<Instant>,
        now: Instant,
    ) -> Option<Duration> {
        let age = self.began.map_or(Duration::MAX, |began| now - began);
        if age >= PERIOD {
            (self.began, self.busy) = (Some(now), [0, if age < 2 * PERIOD { self.busy[0] } else { 0 }]);
        }
        self.busy[0] += u32::from(std::mem::replace(counted_in, self.began) != self.began);
        Some(LONGEST_PAUSE.min(PAUSE_PER_SUBSCRIPTION * self.busy[0].max(self.busy[1])))
            .filter(|pause| *pause >= SHORTEST_PAUSE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_other_busy_subscriptions_cause_a_pause() {
        let (mut pace, mut own, now) = (Pace::default(), None, Instant::now());
        assert!((0..500).all(|_| pace.pause_after_page(&mut own, now).is_none()));
        for _ in 0..500 {
            pace.pause_after_page(&mut None, now);
        }
        assert_eq!(
            [1, 2].map(|periods| pace.pause_after_page(&mut own, now + periods * PERIOD)),
            [Some(LONGEST_PAUSE), None]
        );
    }
}
