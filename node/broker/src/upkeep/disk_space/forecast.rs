//! Decides from the samples of the last hour whether a disk is filling, and when it will be full.
//!
//! The forecast looks at windows of the newest samples, called *stretches*, and splits each into thirds. Growth counts
//! as steady only if each third has a higher peak than the one before, so a single large file causes no warning.
//!
//! Space that log cleaning can free counts as free, so the cycles of cleaning do not affect the forecast.

use std::{collections::VecDeque, time::Duration};

pub(crate) const PERIOD: Duration = Duration::from_secs(5);
/// The forecast looks for steady growth in several windows of recent samples. These are their lengths in samples, from
/// half a minute to an hour.
const WINDOW_SAMPLE_COUNTS: [usize; 5] = [6, 24, 120, 360, 720];
/// A forecast looks ahead at most this many times as long as its samples reach back. For example, one hour of samples
/// can warn of a disk that will be full in a day.
const LOOKAHEAD_FACTOR: u64 = 24;
/// The forecast counts the disk use of other programs only over periods of at least this many samples (ten minutes).
const FOREIGN_USE_MIN_SAMPLES: usize = 120;
/// At most this many nodes are assumed to share one disk. So until it has `FOREIGN_USE_MIN_SAMPLES` samples, the
/// forecast caps the disk's fill rate at this multiple of the node's own growth.
const NODES_ON_DISK: u64 = 7;
/// A disk counts as nearly full if its free space is below both this size and a tenth of the disk. This rule applies
/// only while live records take less than half of the disk.
const LOW_BYTES: u64 = 1 << 30;

#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    /// The disk space that is still available for new messages.
    pub room_bytes: u64,
    pub live_bytes: u64,
    /// The number of records that were ever deleted.
    pub deleted: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Forecast {
    pub is_filling: bool,
    pub full_in_s: Option<u64>,
}

#[derive(Default)]
pub(crate) struct History(VecDeque<Sample>);

impl History {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds the sample `now`, and returns the updated forecast. `size_bytes` is the size of the file system.
    pub(super) fn add(&mut self, now: Sample, size_bytes: u64) -> Forecast {
        if self.0.len() == WINDOW_SAMPLE_COUNTS[WINDOW_SAMPLE_COUNTS.len() - 1] {
            self.0.pop_front();
        }
        self.0.push_back(now);
        let samples = &*self.0.make_contiguous();
        let stretches = WINDOW_SAMPLE_COUNTS.into_iter().filter_map(|len| {
            let seconds = seconds_until_full(samples, len)?;
            (seconds <= LOOKAHEAD_FACTOR * len as u64 * PERIOD.as_secs()).then_some(seconds)
        });
        let soon = stretches.min().or_else(|| seconds_left_if_mostly_used(samples));
        let is_low = now.room_bytes < now.live_bytes / 19
            || (now.live_bytes < size_bytes / 2 && now.room_bytes < LOW_BYTES.min(size_bytes / 10));
        Forecast {
            is_filling: soon.is_some() || is_low,
            full_in_s: soon.or_else(|| seconds_until_full(samples, samples.len())),
        }
    }
}

fn peak(samples: &[Sample], of: fn(&Sample) -> u64) -> u64 {
    samples.iter().map(of).max().unwrap_or(0)
}

/// Returns the seconds until the disk is full, if the last `len` samples show steady growth.
fn seconds_until_full(samples: &[Sample], len: usize) -> Option<u64> {
    let third = (len >= WINDOW_SAMPLE_COUNTS[0]).then_some(len / 3)?;
    let (earlier, stretch) = samples.split_at(samples.len().checked_sub(3 * third)?);
    let peaks = |of| [0, 1, 2].map(|part| peak(&stretch[part * third..][..third], of));
    let rise =
        |[first, middle, last]: [u64; 3]| middle.saturating_sub(first).min(last.saturating_sub(middle));
    let live = peaks(|sample| sample.live_bytes);
    // Count the growth of live records only if their size exceeds all earlier peaks. Retention deletes in steps, so
    // even a log that stays within its limit grows between two deletions. That growth must not cause a warning.
    let is_new_peak = live[1] > peak(earlier, |sample| sample.live_bytes);
    let own = if is_new_peak { rise(live) } else { 0 };
    let mut room = peaks(|sample| sample.room_bytes);
    room.reverse();
    let is_lowest = earlier.iter().all(|sample| sample.room_bytes > room[1]);
    let of_all = if len >= FOREIGN_USE_MIN_SAMPLES && is_lowest {
        rise(room)
    } else {
        rise(room).min(own * NODES_ON_DISK)
    };
    let seconds = third as u64 * PERIOD.as_secs();
    stretch
        .last()?
        .room_bytes
        .saturating_mul(seconds)
        .checked_div(own.max(of_all))
}

/// Returns the seconds until the disk is full, at the average growth rate. Returns `None` while at least a quarter of
/// the space for messages is free, or if deletions keep up with new messages.
fn seconds_left_if_mostly_used(samples: &[Sample]) -> Option<u64> {
    let (first, now) = (samples.first()?, samples.last()?);
    let older = &samples[..samples.len() / 2];
    let is_level = now.live_bytes <= peak(older, |sample| sample.live_bytes) / 100 * 101;
    let is_steady = is_level && now.deleted > older.last()?.deleted;
    if is_steady || now.room_bytes >= now.live_bytes / 3 {
        return None;
    }
    let seconds = (samples.len() as u64 - 1) * PERIOD.as_secs();
    let own = now.live_bytes.checked_sub(first.live_bytes)?;
    let growth = first
        .room_bytes
        .saturating_sub(now.room_bytes)
        .clamp(own, own * NODES_ON_DISK);
    now.room_bytes.saturating_mul(seconds).checked_div(growth)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1_000_000;

    /// Returns one forecast for each of `count` samples of a 1 TB disk. At sample `n`, `space(n)` megabytes are
    /// available to messages in total, and live messages use `live(n)` of them.
    fn forecasts(count: u64, space: impl Fn(u64) -> u64, live: impl Fn(u64) -> u64) -> Vec<Forecast> {
        let (mut history, mut deleted) = (History::default(), 0);
        let forecast = |n: u64| {
            deleted += u64::from(live(n) < live(n.saturating_sub(1)));
            let sample = Sample {
                room_bytes: (space(n) - live(n)) * MB,
                live_bytes: live(n) * MB,
                deleted,
            };
            history.add(sample, 1_000_000 * MB)
        };
        (0..count).map(forecast).collect()
    }

    fn last(forecasts: &[Forecast]) -> (bool, Option<u64>) {
        let last = forecasts.last().unwrap();
        (last.is_filling, last.full_in_s)
    }

    #[test]
    fn the_sooner_a_disk_is_full_the_shorter_is_the_growth_that_warns() {
        assert_eq!(last(&forecasts(6, |_| 10_000, |n| 100 * n)), (true, Some(475)));
        assert_eq!(last(&forecasts(6, |_| 10_000, |n| n)), (false, Some(49_975)));
        assert_eq!(last(&forecasts(720, |_| 10_000, |n| n)), (true, Some(46_405)));
        assert_eq!(
            last(&forecasts(120, |n| 20_000 - 100 * n, |_| 1)),
            (true, Some(404))
        );
    }

    #[test]
    fn the_other_nodes_on_a_disk_count_from_the_start() {
        assert_eq!(
            last(&forecasts(6, |n| 10_500 - 200 * n, |n| 100 * n)),
            (true, Some(150))
        );
    }

    #[test]
    fn a_burst_that_takes_most_of_the_space_and_a_nearly_full_disk_warn() {
        assert_eq!(
            last(&forecasts(9, |_| 10_000, |n| n.min(1) * 8_000)),
            (true, Some(10))
        );
        assert_eq!(last(&forecasts(9, |_| 900, |_| 1)), (true, None));
        assert_eq!(last(&forecasts(1, |_| 900_000, |_| 890_000)), (true, None));
    }

    #[test]
    fn retention_and_other_programs_on_a_large_disk_do_not_warn() {
        let is_calm = |forecasts: &[Forecast]| forecasts.iter().all(|forecast| !forecast.is_filling);
        for tooth in [3, 16, 64, 200] {
            let sawtooth = forecasts(900, |_| 10_000, |n| 8_500 + n % tooth * 64 / tooth);
            assert!(
                is_calm(&sawtooth[2 * usize::try_from(tooth).unwrap()..]),
                "{tooth}"
            );
        }
        assert!(is_calm(&forecasts(900, |_| 5_000, |_| 10)));
        assert!(is_calm(&forecasts(100, |n| 20_000 - 100 * n, |_| 10)));
        assert!(is_calm(&forecasts(
            900,
            |n| if n < 400 { 90_000 } else { 5_000 },
            |_| 10
        )));
    }
}
