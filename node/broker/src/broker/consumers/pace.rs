//! The replay policy `original`: delivers old messages at their original intervals. This module reads no clock.

use std::time::Duration;

use tokio::time::Instant;

/// If a message is overdue by more than this, for example because no client pulled, restart the pacing from now.
/// Otherwise, the overdue messages would be sent in a burst.
const MAX_DELAY: Duration = Duration::from_millis(50);

/// `(publish time of the last released message in microseconds, instant at which it was due)`.
#[derive(Default)]
pub(super) struct ReplayPace(Option<(i64, Instant)>);

impl ReplayPace {
    /// Returns how many of the next messages are due, given their publish times `times_us`. If no message is due,
    /// returns `Err` with the time to wait. Messages published after `until_us` are always due.
    pub(super) fn take_due(
        &mut self,
        times_us: impl Iterator<Item = i64>,
        until_us: i64,
        now: Instant,
    ) -> Result<usize, Duration> {
        let mut count = 0;
        for us in times_us {
            let (last_us, last) = *self.0.get_or_insert((us, now));
            if (last_us..=until_us).contains(&us) {
                let due = last + Duration::from_micros(us.abs_diff(last_us));
                if due > now {
                    return if count > 0 { Ok(count) } else { Err(due - now) };
                }
                self.0 = Some((us, if now - due > MAX_DELAY { now } else { due }));
            }
            count += 1;
        }
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_messages_keep_their_distances_and_new_ones_do_not_wait() {
        let (mut pace, start, seconds) = (ReplayPace::default(), Instant::now(), Duration::from_secs);
        let mut take = |times: &[i64], at| {
            pace.take_due(
                times.iter().map(|s| s * 1_000_000),
                50_000_000,
                start + seconds(at),
            )
        };
        assert_eq!(take(&[10, 10, 13], 0), Ok(2));
        assert_eq!(take(&[13, 14], 1), Err(seconds(2)));
        assert_eq!(take(&[13, 14], 20), Ok(1));
        assert_eq!(take(&[10, 14, 60, 90], 21), Ok(4));
    }
}
