//! Finds the time that most clocks agree on, even if some clocks are wrong. Each clock contributes an interval for the
//! true time, and the result is the range where most intervals overlap.
//!
//! The algorithm is from Marzullo, "Maintaining the Time in a Distributed System", 1984.

use crate::Interval;

/// Returns the range where most intervals overlap, and how many overlap there. If several ranges are equally good,
/// returns the first one.
pub fn agreement(intervals: &[Interval]) -> Option<(Interval, usize)> {
    // At the same position, a start sorts before an end. So intervals that only touch also overlap.
    let mut edges: Vec<(i64, bool)> = intervals
        .iter()
        .flat_map(|interval| [(interval.lo, false), (interval.hi, true)])
        .collect();
    edges.sort_unstable();
    let (mut open, mut best) = (0, None::<(Interval, usize)>);
    for (place, &(at, is_end)) in edges.iter().enumerate() {
        if is_end {
            open -= 1;
            continue;
        }
        open += 1;
        if best.is_none_or(|(_, count)| open > count) {
            // The overlap ends where the next interval starts or ends.
            let end = edges[place + 1..].first().map_or(at, |edge| edge.0);
            best = Some((Interval::new(at, end), open));
        }
    }
    best
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn assert_agreement(intervals: &[(i64, i64)], expected: Option<(i64, i64, usize)>) {
        let intervals: Vec<_> = intervals.iter().map(|(lo, hi)| Interval::new(*lo, *hi)).collect();
        let expected = expected.map(|(lo, hi, count)| (Interval::new(lo, hi), count));
        assert_eq!(agreement(&intervals), expected);
    }

    #[test]
    fn the_published_examples_give_the_published_results() {
        assert_agreement(&[], None);
        assert_agreement(&[(3, 7)], Some((3, 7, 1)));
        assert_agreement(&[(8, 12), (11, 13), (10, 12)], Some((11, 12, 3)));
        assert_agreement(&[(8, 12), (11, 13), (14, 15)], Some((11, 12, 2)));
        assert_agreement(&[(8, 9), (8, 12), (10, 12)], Some((8, 9, 2)));
        assert_agreement(&[(0, 5), (5, 9)], Some((5, 5, 2)));
    }

    #[test]
    fn one_wrong_clock_of_three_is_outvoted() {
        assert_agreement(&[(-500, 500), (-520, 480), (4_500, 5_500)], Some((-500, 480, 2)));
    }

    proptest! {
        #[test]
        fn no_point_lies_in_more_intervals_than_the_result(edges in proptest::collection::vec((-50_i64..50, 0_i64..30), 1..9)) {
            let intervals: Vec<_> = edges.iter().map(|(lo, len)| Interval::new(*lo, lo + len)).collect();
            let (found, count) = agreement(&intervals).unwrap();
            let at = |place: i64| intervals.iter().filter(|interval| interval.contains(place)).count();
            for place in -50..=80 {
                prop_assert!(at(place) <= count);
            }
            for place in [found.lo, found.middle(), found.hi] {
                prop_assert_eq!(at(place), count);
            }
        }
    }
}
