//! Decides how much of the log to clean. The log can only be deleted from its start, so the choice is among prefixes.
//! The benefit of a prefix is its dead bytes. The cost is its live bytes, which are copied, and one snapshot.

use wiber_state::Usage;

/// Cleaning copies at most this many live bytes for each dead byte that it frees. So it begins when a third is dead.
const COPIES_PER_DEAD_BYTE: u64 = 2;
/// One round cleans at least this multiple of the snapshot's size, if so much is worth cleaning.
const ROUND_PER_SNAPSHOT: u64 = 4;

/// The next step of cleaning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Plan {
    /// Delete the log up to this entry. It has no live records.
    Cut(u64),
    /// Copy the live records up to this entry.
    Copy(u64),
}

/// `segments` has the last log index and the usage of each sealed segment, oldest first.
pub(crate) fn decide(segments: &[(u64, Usage)], snapshot_bytes: u64) -> Option<Plan> {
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

/// Like [`decide`], if the log up to `last_index` must go whatever that costs.
pub(crate) fn force(segments: &[(u64, Usage)], snapshot_bytes: u64, last_index: u64) -> Option<Plan> {
    let segments = &segments[..segments.partition_point(|(last, _)| *last <= last_index)];
    match segments
        .iter()
        .take_while(|(_, usage)| usage.live_bytes == 0)
        .last()
    {
        Some((last, _)) => Some(Plan::Cut(*last)),
        None => first_round(segments, snapshot_bytes),
    }
}

/// The originals stay on disk until a round ends, so a long prefix is cleaned in several rounds.
fn first_round(prefix: &[(u64, Usage)], snapshot_bytes: u64) -> Option<Plan> {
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
            let usage = live.iter().map(|live| Usage {
                live_bytes: *live,
                dead_bytes: 100 - live,
            });
            let segments: Vec<_> = (0..).zip(usage).collect();
            assert_eq!(decide(&segments, snapshot_bytes), expected, "{live:?}");
        }
    }
}
