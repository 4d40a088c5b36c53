//! The time axis of a waterfall. Work is always drawn to scale. A pause is a time when no worker holds the job. A long
//! pause is folded into a narrow band, so that a step of 5 ms is still visible beside a wait of three days.

use std::ops::Range;

use wiber_api::words::as_float;

/// A pause is drawn as a narrow band (folded) if it is longer than this, and also longer than the job's total working
/// time.
const SHORT_PAUSE_MS: i64 = 200;

#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::job) struct Scale {
    pub whole: Range<i64>,
    pub folds: Vec<Range<i64>>,
    /// A long pause is drawn shortened ("folded"). It takes the same width as this many milliseconds of work.
    fold_ms: f64,
}

impl Scale {
    /// Creates the scale. `work` must be sorted by start time, and lie within `whole`.
    pub(in crate::job) fn new(whole: Range<i64>, work: &[Range<i64>]) -> Self {
        let (mut folds, mut reached) = (Vec::new(), whole.start);
        for busy in work.iter().chain([&(whole.end..whole.end)]) {
            folds.extend(Some(reached..busy.start).filter(|pause| !pause.is_empty()));
            reached = reached.max(busy.end);
        }
        let outside = |folds: &[Range<i64>]| {
            whole.end - whole.start - folds.iter().map(|of| of.end - of.start).sum::<i64>()
        };
        let longest_ms = outside(&folds).max(SHORT_PAUSE_MS);
        folds.retain(|pause| !work.is_empty() && pause.end - pause.start > longest_ms);
        // All folds together take at most half of the width.
        let fold_ms =
            (as_float(outside(&folds).max(1)) / as_float(folds.len().max(4))).min(as_float(longest_ms));
        Self {
            whole,
            folds,
            fold_ms,
        }
    }

    fn drawn_ms(&self, at_ms: i64) -> f64 {
        let saved = self.folds.iter().map(|fold| {
            as_float(at_ms.clamp(fold.start, fold.end) - fold.start)
                * (1.0 - self.fold_ms / as_float(fold.end - fold.start))
        });
        as_float(at_ms - self.whole.start) - saved.sum::<f64>()
    }

    /// Returns the position of a time on the axis, from 0 to 100.
    pub(in crate::job) fn percent(&self, at_ms: i64) -> f64 {
        (100.0 * self.drawn_ms(at_ms) / self.drawn_ms(self.whole.end).max(0.1)).clamp(0.0, 100.0)
    }

    pub(super) fn style(&self, times: &Range<i64>) -> String {
        let (from, to) = (self.percent(times.start), self.percent(times.end));
        format!("--from:{from:.2}%;--width:{:.2}%", to - from)
    }
}
