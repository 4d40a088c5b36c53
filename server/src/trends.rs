//! Keeps an hour of rates and lags, from the leader's status. That names the topics that were written last, and the groups with
//! the most lag.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use wiber_api::{console::Trend, words::real};
use wiber_protocol::status::{NodeStatus, Role};

use crate::cluster::Cluster;

const STEP_MS: u64 = 5_000;
const STEPS: u64 = 720;

/// A topic and a group. Without a group, it stands for the topic's rate, and without both for that of the cluster.
type Name = (String, String);

#[derive(Clone, Default)]
pub(crate) struct Trends(Arc<Mutex<Samples>>);

/// Its size is bounded by [`STEPS`] times the names in one status.
#[derive(Default)]
struct Samples {
    step: u64,
    /// The step and the value of each sample. For a rate, the value counts messages.
    series: BTreeMap<Name, VecDeque<(u64, u64)>>,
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
                let nodes = cluster.view().nodes;
                let mut statuses = nodes
                    .iter()
                    .filter(|node| node.live && !node.deposed && !is_late)
                    .filter_map(|node| node.status.as_ref());
                samples.lock().add(
                    statuses
                        .find(|status| status.role == Role::Leader)
                        .into_iter()
                        .flat_map(values),
                );
            }
        }));
        trends
    }

    pub(crate) fn of(&self, name: &Name) -> Trend {
        self.0.lock().trend(name)
    }
}

fn values(status: &NodeStatus) -> impl Iterator<Item = (Name, u64)> {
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
        .chain([(Name::default(), status.record_count)])
}

impl Samples {
    fn add(&mut self, values: impl IntoIterator<Item = (Name, u64)>) {
        self.step += 1;
        for (name, value) in values {
            self.series.entry(name).or_default().push_back((self.step, value));
        }
        self.series.retain(|_, samples| {
            samples.pop_front_if(|(step, _)| *step + STEPS <= self.step);
            !samples.is_empty()
        });
    }

    fn trend(&self, name: &Name) -> Trend {
        let samples: BTreeMap<u64, u64> = self.series.get(name).into_iter().flatten().copied().collect();
        let value = |step: u64| {
            let value = *samples.get(&step)?;
            Some(if name.1.is_empty() {
                real(value.checked_sub(*samples.get(&(step - 1))?)?) * 1_000.0 / real(STEP_MS)
            } else {
                real(value)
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
        let (mut samples, name) = (Samples::default(), Name::default());
        for count in [Some(0), Some(50), None, Some(500), Some(505), Some(3)] {
            samples.add(count.map(|count| (name.clone(), count)));
        }
        assert_eq!(
            samples.trend(&name).values,
            [Some(10.0), None, None, Some(1.0), None]
        );
        (0..STEPS).for_each(|_| samples.add([]));
        assert!(samples.series.is_empty());
    }
}
