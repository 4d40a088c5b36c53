//! Decides how much of the log to clean. The log can only be deleted from its start, so this module chooses a prefix of
//! the log. Cleaning a prefix frees its dead bytes. The cost is copying its live bytes and writing one snapshot.

use wiber_state::LogUsage;

/// Cleaning copies at most this many live bytes for each dead byte that it frees. So a prefix of the log is worth
/// cleaning once a third of its bytes are dead.
const COPIES_PER_DEAD_BYTE: u64 = 2;
/// Like `COPIES_PER_DEAD_BYTE`, for a disk that is nearly full.
const EMERGENCY_COPIES_PER_DEAD_BYTE: u64 = 100;
/// A round of cleaning covers at least this many times the snapshot's size, if that much of the log is worth cleaning.
/// Every round ends by writing a snapshot, so smaller rounds would cost too much.
const ROUND_PER_SNAPSHOT: u64 = 4;

/// The next step of cleaning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Plan {
    /// Delete the log up to this index. That prefix has no live records, so nothing needs to be copied.
    Cut(u64),
    /// Copy the live records up to this entry.
    Copy(u64),
}

/// Returns the next step, or `None` if no prefix is worth cleaning. `segments` has the last log index and the usage of each
/// sealed segment, oldest first.
pub(crate) fn decide(segments: &[(u64, LogUsage)], snapshot_bytes: u64) -> Option<Plan> {
    let dead = &segments[..segments
        .iter()
        .take_while(|(_, usage)| usage.live_bytes == 0)
        .count()];
    if let Some((last_index, _)) = dead.last()
        && dead.iter().map(|(_, usage)| usage.dead_bytes).sum::<u64>() * COPIES_PER_DEAD_BYTE
            >= snapshot_bytes
    {
        return Some(Plan::Cut(*last_index));
    }
    let (mut benefit, mut cost) = (0, snapshot_bytes);
    let gains = segments.iter().enumerate().filter_map(|(at, (_, usage))| {
        benefit += usage.dead_bytes * COPIES_PER_DEAD_BYTE;
        cost += usage.live_bytes;
        Some((benefit.checked_sub(cost)?, at))
    });
    let (_, best) = gains.max()?;
    first_round(&segments[..=best], snapshot_bytes)
}

/// Returns how many live bytes a prefix can have that the next plan might choose, or `None` if there is no such prefix.
/// `dead_bytes` is an estimate for the whole log.
pub(crate) fn max_useful_live_bytes(dead_bytes: u64, snapshot_bytes: u64, is_forced: bool) -> Option<u64> {
    /// The estimate may be too low by this factor.
    const MARGIN: u64 = 2;
    let worthwhile = (MARGIN * COPIES_PER_DEAD_BYTE * dead_bytes).checked_sub(snapshot_bytes);
    worthwhile.max(is_forced.then_some(ROUND_PER_SNAPSHOT * snapshot_bytes))
}

/// Returns whether a part of the log with this `usage` is worth cleaning when a disk is nearly full. The part must have
/// at least `least_bytes` dead bytes.
pub(crate) fn is_worth_emergency_cleaning(usage: LogUsage, least_bytes: u64) -> bool {
    usage.dead_bytes >= least_bytes.max(usage.live_bytes / EMERGENCY_COPIES_PER_DEAD_BYTE)
}

/// Chooses what to clean on a nearly full disk: the shortest prefix of the log that `is_worth` accepts. Returns the
/// prefix's last index. `files` lists `(first index, size)` of each log file.
///
/// `purged_bytes` is the space that deleted entries still occupy in the first file. A prefix that ends inside a file
/// would leave such waste behind again. So this space counts as freed only if the prefix ends at a file boundary or
/// covers all segments.
pub(crate) fn plan_emergency_cleaning(
    segments: &[(u64, LogUsage)],
    files: &[(u64, u64)],
    purged_bytes: u64,
    is_worth: impl Fn(LogUsage) -> bool,
) -> Option<u64> {
    let (newest, _) = segments.last()?;
    let (mut live_bytes, mut dead_bytes) = (0, 0);
    let end = segments.iter().find(|(last, usage)| {
        live_bytes += usage.live_bytes;
        dead_bytes += usage.dead_bytes;
        let ends_file = files
            .binary_search_by_key(&(last + 1), |(first, _)| *first)
            .is_ok();
        let freed_bytes = if ends_file || last == newest {
            purged_bytes
        } else {
            0
        };
        let gain = LogUsage {
            live_bytes,
            dead_bytes: dead_bytes + freed_bytes,
        };
        is_worth(gain)
    });
    Some(end?.0)
}

/// Shortens the cleaning round that ends at `last_index`, so that the live records to copy fit into `room_bytes`. If
/// not even one segment fits, the error is the number of missing bytes.
pub(crate) fn shorten_round_to_fit(
    segments: &[(u64, LogUsage)],
    last_index: u64,
    room_bytes: u64,
) -> Result<Plan, u64> {
    let (mut live_bytes, mut plan) = (0, None);
    for (last, usage) in segments.iter().take_while(|(last, _)| *last <= last_index) {
        live_bytes += usage.live_bytes;
        if live_bytes > room_bytes {
            break;
        }
        plan = Some(if live_bytes == 0 {
            Plan::Cut(*last)
        } else {
            Plan::Copy(*last)
        });
    }
    plan.ok_or(live_bytes.saturating_sub(room_bytes))
}

/// Like [`decide`], but ignores the cost. Plans to delete the log up to and including the segment that contains the
/// entry `index`.
pub(crate) fn plan_forced_cleaning(
    segments: &[(u64, LogUsage)],
    snapshot_bytes: u64,
    index: u64,
) -> Option<Plan> {
    let segments = segments.get(..=segments.partition_point(|(last, _)| *last < index))?;
    match segments
        .iter()
        .take_while(|(_, usage)| usage.live_bytes == 0)
        .last()
    {
        Some((last, _)) => Some(Plan::Cut(*last)),
        None => first_round(segments, snapshot_bytes),
    }
}

/// Plans the first round of copying for `prefix`. The originals stay on disk until a round ends, so a long prefix is
/// cleaned in several rounds.
fn first_round(prefix: &[(u64, LogUsage)], snapshot_bytes: u64) -> Option<Plan> {
    let mut bytes = 0;
    let end = prefix.iter().find(|(_, usage)| {
        bytes += usage.live_bytes + usage.dead_bytes;
        bytes >= snapshot_bytes * ROUND_PER_SNAPSHOT
    });
    Some(Plan::Copy(end.or(prefix.last())?.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn segments(live: &[u64]) -> Vec<(u64, LogUsage)> {
        let usage = live.iter().map(|live| LogUsage {
            live_bytes: *live,
            dead_bytes: 100 - live,
        });
        (0..).zip(usage).collect()
    }

    fn gains_at_least(bytes: u64) -> impl Fn(LogUsage) -> bool {
        move |usage| is_worth_emergency_cleaning(usage, bytes)
    }

    #[test]
    fn a_round_is_as_short_as_the_room_demands() {
        let segments = segments(&[0, 60, 60, 60]);
        assert_eq!(shorten_round_to_fit(&segments, 2, 1_000), Ok(Plan::Copy(2)));
        assert_eq!(shorten_round_to_fit(&segments, 3, 119), Ok(Plan::Copy(1)));
        assert_eq!(shorten_round_to_fit(&segments, 3, 59), Ok(Plan::Cut(0)));
        assert_eq!(shorten_round_to_fit(&segments[1..], 3, 50), Err(10));
    }

    #[test]
    fn a_full_disk_is_cleaned_for_a_hundredth() {
        let segments = segments(&[100, 100, 99, 97, 100]);
        assert_eq!(decide(&segments, 0), None);
        let files = [(0, 100), (1, 400)];
        assert_eq!(
            plan_emergency_cleaning(&segments, &files, 0, gains_at_least(1)),
            Some(3)
        );
        assert_eq!(
            plan_emergency_cleaning(&segments, &files, 0, gains_at_least(5)),
            None
        );
        assert_eq!(
            plan_emergency_cleaning(&segments, &files, 5, gains_at_least(5)),
            Some(0)
        );
    }

    #[test]
    fn the_purged_start_of_a_file_must_pay_for_all_copies_up_to_the_end_of_a_file() {
        let segments = segments(&[100; 10]);
        assert_eq!(
            plan_emergency_cleaning(&segments, &[(0, 1_000)], 5, gains_at_least(1)),
            None
        );
        assert_eq!(
            plan_emergency_cleaning(&segments, &[(0, 800), (8, 200)], 5, gains_at_least(1)),
            None
        );
        assert_eq!(
            plan_emergency_cleaning(&segments, &[(0, 300), (3, 700)], 5, gains_at_least(1)),
            Some(2)
        );
        assert_eq!(
            plan_emergency_cleaning(&segments, &[(0, 1_000)], 10, gains_at_least(1)),
            Some(9)
        );
    }

    #[test]
    fn cleaning_begins_when_it_frees_enough_for_its_cost() {
        let cases: [(&[u64], u64, Option<Plan>); 9] = [
            (&[], 0, None),
            (&[100, 100], 0, None),
            (&[70, 70], 0, None),
            (&[50, 50], 0, Some(Plan::Copy(0))),
            (&[100, 0, 100], 0, Some(Plan::Copy(0))),
            (&[0, 0, 1], 0, Some(Plan::Cut(1))),
            (&[0, 100], 500, None),
            (&[50, 50, 50, 50], 50, Some(Plan::Copy(1))),
            (&[10, 10, 100, 100], 100, Some(Plan::Copy(1))),
        ];
        for (live, snapshot_bytes, expected) in cases {
            assert_eq!(decide(&segments(live), snapshot_bytes), expected, "{live:?}");
        }
    }
}
