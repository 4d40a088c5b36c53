//! Decides at which beats `/events` sends a status. Does no I/O and reads no clock.
//!
//! A *beat* is a multiple of 100 ms in cluster time. The rules depend on the beat's number and on log indexes, so that
//! all nodes choose the same beats.
//!
//! | the node | sends a status |
//! |---|---|
//! | is idle | once a second |
//! | has changed, or its log has moved | at the next beat |
//! | is *busy*: for two seconds, its log has moved and nothing else has changed | twice a second, when the status's tail of the log has been replaced, and when the log stops |

use wiber_protocol::status::TAIL_ENTRIES;

pub(super) const BEAT_US: i64 = 100_000;
const BEATS_PER_S: i64 = 10;
/// An idle node reports in the middle of each second. The gateway sums reports by the second of their arrival, so
/// reports at a second's edge would leave gaps.
const IDLE_BEAT: i64 = 5;
/// A node is busy once the beats with progress outnumber those without by this count.
const BUSY_LOAD: i64 = 20;
const MAX_LOAD: i64 = 30;

/// What has happened since the previous beat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum News {
    Nothing,
    /// Only log positions have moved.
    Progress,
    Change,
}

#[derive(Debug, Default)]
pub(super) struct Pace {
    /// The last beat that was decided, and the flushed index at that beat.
    beat: i64,
    index: u64,
    /// The recent beats with progress minus those without, from 0 to [`MAX_LOAD`].
    load: i64,
    has_unsent_progress: bool,
}

fn second_of(beat: i64) -> i64 {
    (beat - IDLE_BEAT).div_euclid(BEATS_PER_S)
}

impl Pace {
    pub(super) fn is_busy(&self) -> bool {
        self.load >= BUSY_LOAD
    }

    /// Returns the next beat at which a status can be due.
    pub(super) fn next_beat(&self, now_us: i64, news: News) -> i64 {
        let mut current = now_us.div_euclid(BEAT_US);
        // A timer can fire just before its beat, because cluster time has a rate of its own.
        current += i64::from(current + 1 == self.beat);
        if news > News::Nothing || self.has_unsent_progress || second_of(current) != second_of(self.beat) {
            current + 1
        } else {
            (second_of(current) + 1) * BEATS_PER_S + IDLE_BEAT
        }
    }

    /// Returns whether a status is due at `beat`. `index` is the newest flushed index.
    pub(super) fn decide(&mut self, beat: i64, news: News, index: u64) -> bool {
        let quiet_beats = (beat - self.beat - 1).max(0);
        self.load = match news {
            News::Nothing => (self.load - quiet_beats - 1).max(0),
            News::Progress => (self.load - quiet_beats + 1).clamp(1, MAX_LOAD),
            News::Change => 0,
        };
        let stretch = |beat: i64, index: u64| (beat.div_euclid(BEATS_PER_S / 2), index / TAIL_ENTRIES as u64);
        self.has_unsent_progress = news == News::Progress
            && self.is_busy()
            && stretch(beat, index) == stretch(self.beat, self.index);
        (self.beat, self.index) = (beat, index);
        !self.has_unsent_progress
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the beats with a status among the next `count`, while the log grows by `entries` in each.
    fn sent_beats(pace: &mut Pace, count: i64, entries: u64) -> Vec<i64> {
        (pace.beat + 1..=pace.beat + count)
            .filter(|beat| pace.decide(*beat, News::Progress, pace.index + entries))
            .collect()
    }

    #[test]
    fn an_idle_node_reports_once_a_second_even_if_its_timer_is_early() {
        let mut pace = Pace::default();
        assert!(pace.decide(15, News::Nothing, 0));
        for now_us in [1_499_990, 1_501_000, 2_499_000] {
            assert_eq!(pace.next_beat(now_us, News::Nothing), 25);
        }
        assert_eq!(pace.next_beat(1_730_000, News::Progress), 18);
        assert_eq!(pace.next_beat(2_510_000, News::Nothing), 26, "a missed second");
    }

    #[test]
    fn steady_progress_is_reported_less_often_until_it_stops_or_something_changes() {
        let mut pace = Pace::default();
        assert_eq!(sent_beats(&mut pace, 20, 1).len(), 20);
        assert_eq!(sent_beats(&mut pace, 11, 1), [25, 30]);
        assert_eq!(pace.next_beat(3_101_000, News::Nothing), 32);
        assert!(pace.decide(32, News::Nothing, 31));
        assert_eq!(sent_beats(&mut pace, 3, 64), [33, 34, 35]);
        assert!(pace.decide(36, News::Change, pace.index));
        assert_eq!(sent_beats(&mut pace, 3, 1), [37, 38, 39]);
    }
}
