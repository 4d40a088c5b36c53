//! Keeps the last hour of data for the charts.
//!
//! Rates and lags are sampled from the leader's status, so they cover only the most recently written topics and the
//! groups with the most lag. Progress is kept for the groups with the worst problems, the busiest groups, and those
//! that a user is viewing.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use wiber_api::{board::Charts, console::Trend, words::as_float};
use wiber_protocol::{
    group_report::GroupSummary,
    status::{NodeStatus, Role},
};

use crate::{cluster::Cluster, reports::fetch_report};

const STEP_MS: u64 = 5_000;
const STEPS_KEPT: u64 = 720;
/// Maximum number of chart series for rates and lags. At the limit, the least recently updated series are dropped.
const MAX_NAMES: usize = 512;
/// Maximum number of groups whose progress is kept. At the limit, a new group replaces the least recently updated one.
const MAX_CHARTED_GROUPS: usize = 256;

/// The values of [`Charts`], in the order of its fields. An unknown value is NaN.
type Figures = [f32; 5];

/// Identifies a series as `(topic, group)`. With an empty group, the series is the topic's rate. With both parts empty,
/// it is the whole cluster's rate.
type SeriesKey = (String, String);

#[derive(Clone, Default)]
pub(crate) struct Trends(Arc<Mutex<Samples>>);

/// The stored samples. Their number is bounded by [`STEPS_KEPT`] times the sum of [`MAX_NAMES`] and [`MAX_CHARTED_GROUPS`].
#[derive(Default)]
struct Samples {
    step: u64,
    /// The samples of each series, as `(number of the sampling interval, value)`. For a rate, the value is a count of
    /// messages.
    series: BTreeMap<SeriesKey, VecDeque<(u64, u64)>>,
    progress: BTreeMap<SeriesKey, VecDeque<(u64, Figures)>>,
}

impl Trends {
    pub(crate) fn start(cluster: Cluster, closing: &CancellationToken) -> Self {
        let trends = Self::default();
        let (samples, mut steps) = (
            trends.0.clone(),
            tokio::time::interval(Duration::from_millis(STEP_MS)),
        );
        tokio::spawn(closing.clone().run_until_cancelled_owned(async move {
            loop {
                let is_late = steps.tick().await.elapsed() > steps.period();
                let nodes = cluster.nodes();
                let mut statuses = nodes
                    .iter()
                    .filter(|node| node.live && !node.deposed && !is_late)
                    .filter_map(|node| node.status.as_ref());
                let leader = statuses.find(|status| status.role == Role::Leader);
                samples
                    .lock()
                    .add(leader.into_iter().flat_map(samples_from_status));
                if leader.is_some_and(|status| !status.groups.is_empty()) {
                    // If no node answers, skip this step. The charts then have a gap.
                    let busiest =
                        fetch_report::<Vec<GroupSummary>>(&cluster, "/progress", Duration::from_secs(1))
                            .await;
                    for group in busiest.into_iter().flatten().flatten() {
                        samples.lock().record_progress(&group);
                    }
                }
            }
        }));
        trends
    }

    /// Adds the progress of a group to the current step.
    pub(crate) fn record_progress(&self, group: &GroupSummary) {
        self.0.lock().record_progress(group);
    }

    pub(crate) fn charts(&self, name: &SeriesKey) -> Charts {
        let samples = self.0.lock();
        let known: BTreeMap<_, _> = samples
            .progress
            .get(name)
            .into_iter()
            .flatten()
            .copied()
            .collect();
        // End the charts at the previous step if the current step has no sample yet.
        let last = samples.step - u64::from(!known.contains_key(&samples.step) && samples.step > 0);
        let [done_per_s, failed_per_s, waited_ms, ran_ms, oldest_ms] = [0, 1, 2, 3, 4].map(|at| {
            let steps = known.keys().take(1).flat_map(|first| *first..=last);
            let value = |step| Some(f64::from(known.get(&step)?[at])).filter(|value| value.is_finite());
            steps
                .map(|step| value(step).map(|value| (value * 100.0).round() / 100.0))
                .collect()
        });
        Charts {
            step_ms: STEP_MS,
            done_per_s,
            failed_per_s,
            waited_ms,
            ran_ms,
            oldest_ms,
        }
    }

    pub(crate) fn trend_of(&self, name: &SeriesKey) -> Trend {
        self.0.lock().trend(name)
    }
}

fn samples_from_status(status: &NodeStatus) -> impl Iterator<Item = (SeriesKey, u64)> {
    let topics = status
        .topics
        .iter()
        .map(|topic| ((topic.name.clone(), String::new()), topic.high_watermark));
    let groups = status
        .groups
        .iter()
        .map(|group| ((group.topic.clone(), group.group.clone()), group.lag));
    topics
        .chain(groups)
        .chain([(SeriesKey::default(), status.record_count)])
}

/// Removes the samples that are an hour old at `step`. Keeps only the `most` series that were updated last.
fn prune_series<T>(all: &mut BTreeMap<SeriesKey, VecDeque<(u64, T)>>, step: u64, most: usize) {
    all.retain(|_, samples| {
        samples.pop_front_if(|(old, _)| *old + STEPS_KEPT <= step);
        !samples.is_empty()
    });
    if all.len() > most {
        let mut kept = Vec::from_iter(std::mem::take(all));
        kept.sort_by_key(|(_, samples)| std::cmp::Reverse(samples.back().map(|(last, _)| *last)));
        all.extend(kept.into_iter().take(most));
    }
}

impl Samples {
    fn add(&mut self, values: impl IntoIterator<Item = (SeriesKey, u64)>) {
        self.step += 1;
        for (name, value) in values {
            self.series.entry(name).or_default().push_back((self.step, value));
        }
        prune_series(&mut self.series, self.step, MAX_NAMES);
        prune_series(&mut self.progress, self.step, MAX_CHARTED_GROUPS);
    }

    #[expect(clippy::cast_possible_truncation, reason = "figures for a chart")]
    fn record_progress(&mut self, group: &GroupSummary) {
        let Some(of) = &group.progress else { return };
        let name = (group.topic.clone(), group.group.clone());
        if self.progress.len() >= 2 * MAX_CHARTED_GROUPS {
            prune_series(&mut self.progress, self.step, MAX_CHARTED_GROUPS);
        }
        let [waited, ran] = [of.waited_ms, of.ran_ms].map(|ms| ms.map_or(f64::NAN, as_float));
        let figures = [
            of.done_per_s,
            of.failed_per_s,
            waited,
            ran,
            as_float(of.oldest_ms.unwrap_or(0)),
        ];
        let samples = self.progress.entry(name).or_default();
        samples.pop_back_if(|(step, _)| *step == self.step);
        samples.push_back((self.step, figures.map(|figure| figure as f32)));
    }

    fn trend(&self, name: &SeriesKey) -> Trend {
        let samples: BTreeMap<u64, u64> = self.series.get(name).into_iter().flatten().copied().collect();
        let value = |step: u64| {
            let value = *samples.get(&step)?;
            Some(if name.1.is_empty() {
                as_float(value.checked_sub(*samples.get(&(step - 1))?)?) * 1_000.0 / as_float(STEP_MS)
            } else {
                as_float(value)
            })
        };
        let steps = samples.keys().take(1).flat_map(|first| *first..=self.step);
        Trend {
            step_ms: STEP_MS,
            values: steps.map(value).skip_while(Option::is_none).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_needs_two_reports_in_a_row_and_is_kept_for_an_hour() {
        let (mut samples, name) = (Samples::default(), SeriesKey::default());
        for count in [Some(0), Some(50), None, Some(500), Some(505), Some(3)] {
            samples.add(count.map(|count| (name.clone(), count)));
        }
        assert_eq!(
            samples.trend(&name).values,
            [Some(10.0), None, None, Some(1.0), None]
        );
        (0..STEPS_KEPT).for_each(|_| samples.add([]));
        assert!(samples.series.is_empty());
    }

    #[test]
    fn names_that_come_and_go_displace_each_other_and_not_a_lasting_one() {
        let mut samples = Samples::default();
        for step in 0..100 {
            let passing = (0..50).map(|at| ((format!("{step}.{at}"), String::new()), 0));
            samples.add(passing.chain([(SeriesKey::default(), step)]));
        }
        assert_eq!(
            (
                samples.series.len(),
                samples.trend(&SeriesKey::default()).values.len()
            ),
            (MAX_NAMES, 99)
        );
    }
}
