//! Counts the messages and the refusals of the last minute, second by second.

use std::{collections::VecDeque, time::Duration};

use tokio::time::Instant;

use super::{Cause, LABELS};

const MINUTE: Duration = Duration::from_mins(1);
const SECOND: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Counts {
    pub messages: u64,
    /// The sum of the messages' delays.
    pub delay_us: u64,
    pub max_delay_us: u64,
    pub refusals: [u64; LABELS.len()],
}

/// Holds the counts of each second that had a message or a refusal, oldest first.
#[derive(Default)]
pub(super) struct LastMinute(VecDeque<(Instant, Counts)>);

impl LastMinute {
    fn current(&mut self, now: Instant) -> &mut Counts {
        if self.0.back().is_none_or(|(began, _)| now >= *began + SECOND) {
            self.0.retain(|(began, _)| now < *began + MINUTE);
            self.0.push_back((now, Counts::default()));
        }
        &mut self.0.back_mut().expect("the current second is in the list").1
    }

    pub(super) fn count_message(&mut self, arrived: Instant, now: Instant) {
        let delay_us = u64::try_from((now - arrived).as_micros()).unwrap_or(u64::MAX);
        let counts = self.current(now);
        counts.messages += 1;
        counts.delay_us += delay_us;
        counts.max_delay_us = counts.max_delay_us.max(delay_us);
    }

    pub(super) fn count_refusal(&mut self, cause: Cause, now: Instant) {
        self.current(now).refusals[cause as usize] += 1;
    }

    pub(super) fn sum(&self, now: Instant) -> Counts {
        let mut sum = Counts::default();
        for (_, counts) in self.0.iter().filter(|(began, _)| now < *began + MINUTE) {
            sum.messages += counts.messages;
            sum.delay_us += counts.delay_us;
            sum.max_delay_us = sum.max_delay_us.max(counts.max_delay_us);
            for (total, count) in sum.refusals.iter_mut().zip(counts.refusals) {
                *total += count;
            }
        }
        sum
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_older_than_a_minute_neither_counts_nor_stays() {
        let start = Instant::now();
        let mut minute = LastMinute::default();
        minute.count_message(start, start + SECOND);
        minute.count_refusal(Cause::Size, start + SECOND);
        assert_eq!(minute.sum(start + MINUTE).refusals[Cause::Size as usize], 1);
        for second in 2..200 {
            let arrived = start + SECOND * second;
            minute.count_message(arrived, arrived + Duration::from_millis(2));
        }
        let sum = minute.sum(start + SECOND * 200);
        assert_eq!((sum.messages, sum.max_delay_us), (60, 2_000));
        assert_eq!(sum.refusals, [0; LABELS.len()]);
        assert_eq!(minute.0.len(), 60);
    }
}
