//! The three charts for one job name. They have marks for times of day and for deploys.

use wiber_api::{
    slowdown::Slowdown,
    sort::sort_by_key,
    words::{as_float, compact},
};
use wiber_protocol::job::{Bucket, Durations, FIGURE_SERIES, Figures, NameFigures, VersionMark};

use super::texts::{mean_duration_text, minute};
use crate::{
    markup::{Markup, markup},
    ui::{
        chart::{Line, Unit, chart},
        clock::Clock,
        parts::{NONE, text_if},
        sheet::bdi,
    },
};

/// The label of a version needs this much of the plot's width, in percent.
const LABEL_WIDTH: f64 = 23.0;

/// The time span of a chart, as an index into [`FIGURE_SERIES`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Span(usize);

impl Span {
    pub(super) const DAY: Self = Self(2);
    pub(super) const ALL: [Self; 3] = [Self(0), Self(1), Self::DAY];

    pub(super) fn name(self) -> &'static str {
        ["10 minutes", "hour", "day"][self.0]
    }

    /// Returns the shortest time span that still contains all attempts of the last day.
    pub(super) fn shortest_fitting(figures: &Figures) -> Self {
        let shows_all = |span: &Self| {
            let mut names = figures.queues.iter().flat_map(|queue| &queue.names);
            names.all(|name| span.total(name) == Self::DAY.total(name))
        };
        Self::ALL.into_iter().find(shows_all).unwrap_or(Self::DAY)
    }

    pub(super) fn total(self, name: &NameFigures) -> Bucket {
        let mut total = Bucket::default();
        for bucket in &name.series[self.0] {
            total.merge(bucket);
        }
        total
    }

    fn step_ms(self) -> i64 {
        FIGURE_SERIES[self.0].0.cast_signed()
    }

    /// Returns all buckets of the time span, including empty buckets.
    fn buckets(self, name: &NameFigures, now_ms: i64) -> Vec<Bucket> {
        let (series, step_ms) = (&name.series[self.0], self.step_ms());
        let newest_ms = now_ms - (now_ms - series.last().map_or(0, |last| last.at_ms)).rem_euclid(step_ms);
        let bucket = |age: u64| {
            let at_ms = newest_ms - age.cast_signed() * step_ms;
            let mut bucket = series
                .iter()
                .find(|of| of.at_ms == at_ms)
                .copied()
                .unwrap_or_default();
            bucket.at_ms = at_ms;
            bucket
        };
        (0..FIGURE_SERIES[self.0].1).rev().map(bucket).collect()
    }

    /// Returns a bucket's rate. The newest bucket has none until half of its period has passed, because it is still
    /// filling.
    fn rate(self, bucket: &Bucket, count: u64, per_ms: f64, now_ms: i64) -> Option<f64> {
        let passed_ms = self.step_ms().min(now_ms - bucket.at_ms);
        (passed_ms * 2 >= self.step_ms()).then(|| as_float(count) * per_ms / as_float(passed_ms))
    }

    /// Returns the place of a time on an axis that begins at `start_ms`, in percent.
    fn x_percent(self, start_ms: i64, at_ms: i64) -> f64 {
        100.0 * as_float(at_ms - start_ms) / as_float(self.step_ms()) / as_float(FIGURE_SERIES[self.0].1)
    }

    /// Draws marks on the time axis for round times of day and for deploys. If two labels would overlap, the newer one
    /// is kept. The exception is the deploy at `blamed_ms`, whose label always wins.
    fn time_and_deploy_marks(
        self,
        start_ms: i64,
        marks: &[VersionMark],
        blamed_ms: Option<i64>,
        clock: Clock,
    ) -> Markup {
        let mut all = Markup::default();
        let tick_ms = [180_000, 900_000, 21_600_000][self.0];
        let first_ms = start_ms - (start_ms + i64::from(clock.offset_min) * 60_000).rem_euclid(tick_ms);
        for at_ms in (1..5).map(|tick| first_ms + tick * tick_ms) {
            let left = self.x_percent(start_ms, at_ms);
            if left < 80.0 {
                all.push(&markup!(r#"<span class="chart-tick" style="left:{left:.1}%">{}</span>"#, minute(clock, at_ms); left));
            }
        }
        let mut deploys: Vec<_> = marks
            .iter()
            .filter(|mark| mark.previous.is_some() && mark.at_ms >= start_ms)
            .collect();
        sort_by_key(&mut deploys, |mark| (Some(mark.at_ms) != blamed_ms, -mark.at_ms));
        let mut labelled = Vec::<f64>::new();
        for mark in deploys {
            let left = self.x_percent(start_ms, mark.at_ms).min(100.0);
            let has_room = labelled.iter().all(|other| (other - left).abs() >= LABEL_WIDTH);
            labelled.extend(has_room.then_some(left));
            let label = bdi(&text_if(has_room, &mark.version));
            all.push(
                &markup!(r#"<span class="chart-deploy" style="--at:{left:.1}%">{label}</span>"#; left, label),
            );
        }
        all
    }

    pub(super) fn charts(
        self,
        name: &NameFigures,
        marks: &[VersionMark],
        slowdown: Option<&Slowdown>,
        clock: Clock,
    ) -> Markup {
        let (buckets, total) = (self.buckets(name, clock.now_ms), self.total(name));
        let landmarks =
            self.time_and_deploy_marks(buckets[0].at_ms, marks, slowdown.map(|of| of.since_ms), clock);
        let draw = |lines: &[Line<'_>], unit, slowdown: Option<&Slowdown>| {
            let left = slowdown.map(|of| self.x_percent(buckets[0].at_ms, of.since_ms).max(0.0));
            let shade =
                left.map(|left| markup!(r#"<span class="chart-slow" style="left:{left:.1}%"></span>"#; left));
            let overlay = markup!(r#"<div class="chart-overlay">{}{landmarks}</div>"#, shade.unwrap_or_default(); landmarks);
            chart(lines, unit, FIGURE_SERIES[self.0].0, &overlay)
        };
        let most = buckets.iter().map(|of| of.done.max(of.failed)).fold(0, u64::max);
        let mut units = [("s", 1e3), ("min", 6e4)].into_iter();
        let (unit, per_ms) = units
            .find(|unit| as_float(most) * unit.1 >= as_float(self.step_ms()))
            .unwrap_or(("h", 3.6e6));
        let rate = |of, count| self.rate(of, count, per_ms, clock.now_ms);
        let done: Vec<_> = buckets.iter().map(|of| rate(of, of.done)).collect();
        let failed: Vec<_> = buckets
            .iter()
            .map(|of| rate(of, of.failed).filter(|_| total.failed > 0))
            .collect();
        let rates = [
            Line {
                class: "committed",
                values: &done,
                caption: ("done", compact(total.done)),
            },
            Line {
                class: if total.failed > 0 { "alarm" } else { "qq" },
                values: &failed,
                caption: ("failed attempts", compact(total.failed)),
            },
        ];
        let times = |title, part: fn(&Bucket) -> Durations, slowdown| {
            let values: Vec<_> = buckets
                .iter()
                .map(|of| part(of).mean_ms().map(as_float))
                .collect();
            let newest = buckets.iter().rev().find_map(|of| part(of).mean_ms());
            let [newest, longest] = [newest, newest.and(Some(part(&total).max_ms))]
                .map(|ms| ms.map_or(NONE.to_owned(), mean_duration_text));
            let lines = [
                Line {
                    class: "",
                    values: &values,
                    caption: (title, newest),
                },
                Line {
                    class: "qq",
                    values: &[],
                    caption: ("longest", longest),
                },
            ];
            draw(&lines, Unit::Ms, slowdown)
        };
        let charts = [
            times("latest runs", |of| of.ran, slowdown),
            times("latest waits", |of| of.waited, None),
            draw(&rates, Unit::Per(unit), None),
        ];
        charts.iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_time_has_rate_zero_and_a_filling_bucket_is_no_drop() {
        let mut name = NameFigures::default();
        for (at_ms, done) in [(970_000, 10), (990_000, 6)] {
            let mut bucket = Bucket::default();
            (bucket.at_ms, bucket.done) = (at_ms, done);
            name.series[0].push(bucket);
        }
        let newest = |now_ms| -> Vec<_> {
            let buckets = Span(0).buckets(&name, now_ms);
            buckets[57..]
                .iter()
                .map(|of| Span(0).rate(of, of.done, 1e3, now_ms))
                .collect()
        };
        assert_eq!(newest(996_000), [Some(1.0), Some(0.0), Some(1.0)]);
        assert_eq!(newest(1_001_000), [Some(0.0), Some(0.6), None]);
    }
}
