//! The stepped line in the figure of the clocks. Each clock gives an interval that should contain the true time. At
//! each point, the line's height is the number of intervals that contain that point.
//!
//! The true time is most likely where most intervals overlap (Marzullo, "Maintaining the time in a distributed system",
//! 1984).

use std::fmt::Write;

use super::scale::Scale;

/// One flat part of the step line, from the clock offset `from_ms` to `to_ms`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Plateau {
    pub from_ms: f64,
    pub to_ms: f64,
    /// The number of clocks whose interval contains this range.
    pub count: usize,
}

/// Returns the steps from `lo_ms` to `hi_ms`, in ascending order and without gaps. A new step begins wherever one of
/// the `intervals` starts or ends.
pub fn steps(intervals: &[(f64, f64)], lo_ms: f64, hi_ms: f64) -> Vec<Plateau> {
    let mut edges: Vec<f64> = intervals
        .iter()
        .flat_map(|(from, to)| [*from, *to])
        .filter(|edge| *edge > lo_ms && *edge < hi_ms)
        .chain([lo_ms, hi_ms])
        .collect();
    // This is an insertion sort, because there are only a few values. The standard library's sort would add a few
    // kilobytes to the wasm file.
    for place in 1..edges.len() {
        for back in (1..=place).rev() {
            if edges[back] < edges[back - 1] {
                edges.swap(back, back - 1);
            }
        }
    }
    let count = |ms: f64| {
        intervals
            .iter()
            .filter(|(from, to)| *from <= ms && ms <= *to)
            .count()
    };
    edges
        .windows(2)
        .filter(|pair| pair[1] > pair[0])
        .map(|pair| Plateau {
            from_ms: pair[0],
            to_ms: pair[1],
            count: count(f64::midpoint(pair[0], pair[1])),
        })
        .collect()
}

/// Returns the step with the highest count. If several steps have this count, returns the first of them.
pub fn highest(steps: &[Plateau]) -> Option<Plateau> {
    steps
        .iter()
        .copied()
        .reduce(|best, step| if step.count > best.count { step } else { best })
}

/// Returns the SVG path of the step line, in a box of width 100 and height `most`. A count of zero is at the bottom.
pub fn path(steps: &[Plateau], scale: Scale, most: usize) -> String {
    let mut path = String::new();
    for step in steps {
        let y = most.saturating_sub(step.count);
        let letter = if path.is_empty() { 'M' } else { 'L' };
        // Writing to a string cannot fail.
        let _ = write!(
            path,
            "{letter}{:.2} {y}H{:.2}",
            scale.x(step.from_ms),
            scale.x(step.to_ms)
        );
    }
    path
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_count_rises_and_falls_at_the_ends_of_the_intervals() {
        let steps = steps(&[(-2.0, 1.0), (-1.0, 3.0)], -5.0, 5.0);
        let counts: Vec<(f64, usize)> = steps.iter().map(|step| (step.from_ms, step.count)).collect();
        assert_eq!(counts, [(-5.0, 0), (-2.0, 1), (-1.0, 2), (1.0, 1), (3.0, 0)]);
        let best = highest(&steps).expect("there are steps");
        assert_eq!((best.from_ms, best.to_ms, best.count), (-1.0, 1.0, 2));
    }

    #[test]
    fn intervals_off_the_scale_are_not_counted() {
        let steps = steps(&[(-1.0, 1.0), (4_999.0, 5_001.0)], -2.0, 2.0);
        assert_eq!(highest(&steps).map(|step| step.count), Some(1));
        assert_eq!(steps.last().map(|step| step.to_ms), Some(2.0));
    }

    #[test]
    fn without_intervals_the_line_is_at_zero() {
        let steps = steps(&[], -1.0, 1.0);
        assert_eq!(steps.len(), 1);
        assert_eq!(path(&steps, Scale::default(), 3), "M0.00 3H100.00");
    }
}
