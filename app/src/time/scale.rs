//! The scale of the clock figure, which shows each clock's offset to the left or right of zero. The scale fits the
//! clocks that agree. A clock that is far off is drawn at the edge, with an arrow and its offset.

use wiber_api::words::NBSP;

/// The scale widens by at most this factor to include clocks that disagree. Clocks that still do not fit are drawn at
/// the edge.
const MAX_WIDENING: f64 = 4.0;
/// Minimum offset at the outermost tick, in milliseconds.
const MIN_REACH_MS: f64 = 0.001;
/// The scale reaches this many times as far as the largest clock offset shown, so that no bar touches the outermost
/// tick.
const MARGIN_FACTOR: f64 = 1.15;
/// The scale shrinks only when the clocks use less than this fraction of it. That keeps the scale from changing too
/// often.
const MIN_USED_FRACTION: f64 = 0.3;
pub const TICKS: usize = 5;
/// The distance from the middle of the figure to the outermost tick, in percent of the width.
const HALF_WIDTH: f64 = 42.0;

/// One clock's largest possible offset, and whether the clock agrees with the majority.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Extent {
    /// The largest distance from zero that the clock's offset can have, given its error bound.
    pub reach_ms: f64,
    /// Whether the clock agrees with the majority.
    pub agrees: bool,
}

/// A linear scale with zero in the middle.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Scale {
    /// The clock offset at the outermost tick, in milliseconds.
    reach_ms: f64,
}

impl Default for Scale {
    fn default() -> Self {
        Self {
            reach_ms: MIN_REACH_MS,
        }
    }
}

impl Scale {
    /// Returns `before`, the previous scale, if it still fits the clocks. Otherwise returns a new scale.
    pub fn fitting_extents(extents: &[Extent], before: Option<Self>) -> Self {
        let needed = needed_ms(extents);
        match before {
            Some(before) if needed <= before.reach_ms && needed > before.reach_ms * MIN_USED_FRACTION => {
                before
            }
            _ => Self {
                reach_ms: round_up(needed),
            },
        }
    }

    /// Returns the position of an offset, in percent of the width. An offset that is too large for the figure is placed
    /// at the edge.
    pub fn x(self, ms: f64) -> f64 {
        (50.0 + HALF_WIDTH * ms / self.reach_ms).clamp(0.0, 100.0)
    }

    /// Returns true if the scale reaches far enough to show the clock offset.
    pub fn can_show(self, ms: f64) -> bool {
        ms.abs() <= self.reach_ms * 50.0 / HALF_WIDTH
    }

    /// Returns the clock offsets at the left and the right edge of the figure.
    pub fn ends_ms(self) -> (f64, f64) {
        let end = self.reach_ms * 50.0 / HALF_WIDTH;
        (-end, end)
    }

    /// Returns the position of each tick in percent, and its label. The middle tick is zero.
    pub fn ticks(self) -> [(f64, String); TICKS] {
        let (unit, scale) = match self.reach_ms {
            ..1.0 => ("µs", 1_000.0),
            ..1_000.0 => ("ms", 1.0),
            _ => ("s", 0.001),
        };
        [-1.0, -0.5, 0.0, 0.5, 1.0].map(|part| {
            let ms = part * self.reach_ms;
            // One decimal is enough, because every tick is a multiple of half a power of ten.
            let size = ms.abs() * scale;
            let size = if (size - size.round()).abs() > 0.01 {
                format!("{size:.1}")
            } else {
                format!("{size:.0}")
            };
            let sign = match part {
                ..0.0 => "−",
                0.0 => "",
                _ => "+",
            };
            (self.x(ms), format!("{sign}{size}{NBSP}{unit}"))
        })
    }
}

/// Returns the largest clock offset that the scale must show, in milliseconds.
///
/// The scale covers every clock that agrees with the majority or, if none agrees, the smallest offset above zero. It
/// widens to include other clocks, but at most by the factor `MAX_WIDENING`.
fn needed_ms(extents: &[Extent]) -> f64 {
    let largest = |agreeing: bool| {
        extents
            .iter()
            .filter(move |extent| extent.agrees == agreeing)
            .map(|extent| extent.reach_ms)
    };
    let core = largest(true)
        .reduce(f64::max)
        .or_else(|| largest(false).filter(|reach| *reach > 0.0).reduce(f64::min))
        .unwrap_or(0.0)
        .max(MIN_REACH_MS);
    let near = largest(false).filter(|reach| *reach <= core * MAX_WIDENING);
    near.fold(core, f64::max) * MARGIN_FACTOR
}

/// Rounds up to 1, 2 or 5 times a power of ten.
fn round_up(ms: f64) -> f64 {
    let mut decade = MIN_REACH_MS;
    while decade * 10.0 < ms {
        decade *= 10.0;
    }
    let step = [1.0, 2.0, 5.0]
        .into_iter()
        .find(|step| step * decade >= ms * 0.999_999)
        .unwrap_or(10.0);
    step * decade
}

#[cfg(test)]
mod tests {
    use super::*;

    fn agreeing_extent(reach_ms: f64) -> Extent {
        Extent {
            reach_ms,
            agrees: true,
        }
    }

    fn disagreeing_extent(reach_ms: f64) -> Extent {
        Extent {
            reach_ms,
            agrees: false,
        }
    }

    #[test]
    fn microseconds_stay_readable_beside_five_seconds() {
        let scale = Scale::fitting_extents(
            &[
                agreeing_extent(0.026),
                agreeing_extent(0.019),
                disagreeing_extent(5_000.1),
            ],
            None,
        );
        assert!((scale.reach_ms - 0.05).abs() < 1e-9);
        assert!(!scale.can_show(5_000.0));
        assert!((scale.x(5_000.0) - 100.0).abs() < 1e-9);
        assert!((scale.x(-5_000.0)).abs() < 1e-9);
        assert!(scale.can_show(0.026) && scale.x(0.026) < 92.0);
    }

    #[test]
    fn a_clock_that_is_slightly_off_is_still_on_the_scale() {
        let scale = Scale::fitting_extents(&[agreeing_extent(0.4), disagreeing_extent(1.5)], None);
        assert!(scale.can_show(1.5));
        assert!((scale.x(0.0) - 50.0).abs() < 1e-9);
    }

    #[test]
    fn without_agreement_the_nearest_clock_sets_the_scale() {
        let scale = Scale::fitting_extents(
            &[
                disagreeing_extent(0.0),
                disagreeing_extent(250.1),
                disagreeing_extent(5_000.0),
            ],
            None,
        );
        assert!(scale.can_show(250.1) && !scale.can_show(5_000.0));
    }

    #[test]
    fn a_scale_that_still_fits_is_kept() {
        let before = Scale::fitting_extents(&[agreeing_extent(0.04)], None);
        assert_eq!(
            Scale::fitting_extents(&[agreeing_extent(0.02)], Some(before)),
            before
        );
        assert_ne!(
            Scale::fitting_extents(&[agreeing_extent(0.01)], Some(before)),
            before
        );
        assert_ne!(
            Scale::fitting_extents(&[agreeing_extent(0.06)], Some(before)),
            before
        );
    }

    #[test]
    fn tick_labels_are_round_numbers_in_a_fitting_unit() {
        let labels = |ms| {
            let ticks = Scale::fitting_extents(&[agreeing_extent(ms)], None).ticks();
            ticks.map(|(_, text)| text.replace(NBSP, " "))
        };
        assert_eq!(labels(0.026), ["−50 µs", "−25 µs", "0 µs", "+25 µs", "+50 µs"]);
        assert_eq!(labels(0.8), ["−1 ms", "−0.5 ms", "0 ms", "+0.5 ms", "+1 ms"]);
        assert_eq!(labels(4_000.0)[4], "+5 s");
        assert_eq!(labels(0.0)[4], "+2 µs");
    }
}
