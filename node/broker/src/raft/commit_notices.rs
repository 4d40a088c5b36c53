//! Decides whether a commit notice waits for the next append. Does no I/O and reads no clock.
//!
//! After each commit, the engine sends every follower a *notice*: an append without entries that carries the new commit
//! index. Appends with entries carry that index, too. When they follow each other closely, the notices double the
//! number of RPCs and add little information. So a notice is delayed briefly, and dropped if an append follows.
//!
//! Sometimes no append can follow until the notice arrives, for example if a subscriber on the follower answers each
//! message. Then the delay only adds latency. This module detects that case, and delays notices less and less often.
//!
//! A follower without [readers](crate::replica::readers) has no use for a prompt notice. While appends are frequent, its
//! notices wait much longer, so that nearly all of them are dropped.

use std::time::Duration;

use tokio::time::Instant;

/// The longest time for which a commit notice (an empty append with the new commit index) is delayed. The timer may add
/// another millisecond.
const MAX_WAIT: Duration = Duration::from_millis(1);
/// Replaces [`MAX_WAIT`] for a follower without readers.
const MAX_WAIT_WITHOUT_READERS: Duration = Duration::from_millis(50);
/// Appends count as frequent if the last [`RECENT_APPENDS`] were sent within this time.
const RECENT: Duration = Duration::from_millis(500);
const RECENT_APPENDS: usize = 4;
/// A commit notice is needless if an append follows it closely. After this many needless notices in a row, notices are
/// delayed.
///
/// If a period of delaying saves fewer than `SHORTEST_STREAK` notices, the threshold doubles, up to [`LONGEST_STREAK`].
const SHORTEST_STREAK: u32 = 4;
const LONGEST_STREAK: u32 = 1_024;

/// The recent history of one follower's commit notices.
pub(super) struct CommitNotices {
    /// The creation time of the first commit notice since the last append.
    first_at: Option<Instant>,
    /// How many commit notices in a row were followed by an append within [`MAX_WAIT`].
    streak: u32,
    needed_streak: u32,
    /// The send times of the last appends that had entries, oldest first.
    appended_at: [Option<Instant>; RECENT_APPENDS],
}

impl CommitNotices {
    pub(super) fn new() -> Self {
        Self {
            first_at: None,
            streak: 0,
            needed_streak: SHORTEST_STREAK,
            appended_at: [None; RECENT_APPENDS],
        }
    }

    /// Registers a new notice. Returns the deadline for sending it, or `None` if it must be sent now.
    pub(super) fn register_notice(&mut self, now: Instant, has_readers: bool) -> Option<Instant> {
        let first_at = *self.first_at.get_or_insert(now);
        if !has_readers && self.appended_at[0].is_some_and(|at| now - at < RECENT) {
            return Some(first_at + MAX_WAIT_WITHOUT_READERS);
        }
        (self.streak >= self.needed_streak).then_some(first_at + MAX_WAIT)
    }

    /// Records that an append with entries was sent, which makes a delayed commit notice unnecessary.
    pub(super) fn register_append(&mut self, now: Instant) {
        self.appended_at.rotate_left(1);
        self.appended_at[RECENT_APPENDS - 1] = Some(now);
        match self.first_at.take() {
            Some(at) if now - at < MAX_WAIT => self.streak = self.streak.saturating_add(1),
            Some(_) => self.end_streak(),
            None => {}
        }
    }

    /// Ends the streak of commit notices that were each closely followed by an append.
    ///
    /// If notices were being delayed, also sets how long the next streak must be to delay them again: twice as long if
    /// the delays saved only a few notices, and otherwise the minimum.
    pub(super) fn end_streak(&mut self) {
        if let Some(replaced) = std::mem::take(&mut self.streak).checked_sub(self.needed_streak) {
            self.needed_streak = if replaced < SHORTEST_STREAK {
                LONGEST_STREAK.min(2 * self.needed_streak)
            } else {
                SHORTEST_STREAK
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates 10,000 commit notices and returns how many were delayed. An append comes `gap` after each notice is
    /// created. If `needs_notice` is set, it comes `gap` after the notice is sent instead.
    fn count_delayed_notices(gap: Duration, needs_notice: bool) -> usize {
        let (mut notices, mut now) = (CommitNotices::new(), Instant::now());
        let round = |_: &u32| {
            let until = notices.register_notice(now, true);
            if let Some(until) = until.filter(|_| needs_notice) {
                now = until;
                notices.end_streak();
            }
            now += gap;
            notices.register_append(now);
            until.is_some()
        };
        (0..10_000).filter(round).count()
    }

    #[test]
    fn notices_wait_only_between_appends_that_follow_each_other_closely() {
        assert_eq!(count_delayed_notices(Duration::from_micros(200), false), 9_996);
        assert_eq!(count_delayed_notices(Duration::from_millis(3), false), 0);
    }

    #[test]
    fn notices_for_a_follower_without_readers_wait_only_while_appends_are_frequent() {
        let wait_after_appends = |gap: Duration, has_readers: bool| {
            let mut notices = CommitNotices::new();
            let mut now = Instant::now();
            for _ in 0..10 {
                now += gap;
                notices.register_append(now);
            }
            notices.register_notice(now, has_readers).map(|until| until - now)
        };
        let short_gap = Duration::from_millis(20);
        assert_eq!(
            wait_after_appends(short_gap, false),
            Some(MAX_WAIT_WITHOUT_READERS)
        );
        assert_eq!(wait_after_appends(short_gap, true), None);
        assert_eq!(wait_after_appends(Duration::from_millis(300), false), None);
    }

    #[test]
    fn notices_rarely_wait_if_the_next_append_depends_on_them() {
        assert!((1..20).contains(&count_delayed_notices(Duration::from_micros(200), true)));
    }
}
