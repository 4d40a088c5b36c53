//! Stores each node's flush times, publish times and rates for each second, and decides which disks are slow. The
//! values are computed as differences between a node's successive reports. Does no I/O and reads no clock.

use std::collections::{BTreeMap, VecDeque};

use wiber_api::activity::{ActivityReport, NodeActivity, SECONDS_KEPT};
use wiber_protocol::status::{Activity, DurationSum, NodeStatus};

/// An operation's current duration is the median of this many per-second means, so one outlier does not change it.
const CURRENT_SECONDS: usize = 3;
/// An operation's current duration ignores per-second means that are more than this many seconds older than the newest
/// one.
const CURRENT_SPAN_S: i64 = 5;
/// There is no current duration if the newest operation is older than this.
const CURRENT_MAX_AGE_S: i64 = 30;
/// A disk is slow if its flushes take at least this long, and also at least [`SLOW_FACTOR`] times as long as the
/// fastest disk's flushes.
const SLOW_FLUSH_US: u32 = 20_000;
const SLOW_FACTOR: u32 = 5;
/// The threshold to use instead of [`SLOW_FLUSH_US`] until a node has [`CURRENT_SECONDS`] seconds of flush
/// measurements.
const EARLY_SLOW_FLUSH_US: u32 = 40_000;
/// A disk whose flushes keep taking this long is slow, whatever the other disks do.
const ABSOLUTE_SLOW_FLUSH_US: u32 = 100_000;

/// The recent activity of all nodes, by their position in the view.
#[derive(Default)]
pub(crate) struct History(BTreeMap<usize, Node>);

#[derive(Default)]
struct Node {
    id: String,
    /// The uptime and the counters in the previous report of the current event stream.
    previous: Option<(u64, Activity)>,
    /// At most [`SECONDS_KEPT`] complete seconds plus the current second, oldest first.
    seconds: VecDeque<SecondOfActivity>,
}

/// The work that a node reported during one second.
#[derive(Default)]
struct SecondOfActivity {
    unix_s: i64,
    /// The time that these reports cover.
    covered_ms: u64,
    work: Activity,
}

impl History {
    pub(crate) fn record_status(&mut self, node: usize, status: &NodeStatus, at_ms: i64) {
        let Some(now) = status.activity else {
            return self.remove(node);
        };
        let node = self.0.entry(node).or_default();
        node.id.clone_from(&status.id);
        let Some((uptime_ms, before)) = node.previous.replace((status.uptime_ms, now)) else {
            return;
        };
        let unix_s = at_ms / 1_000;
        let running = node.seconds.pop_back_if(|second| second.unix_s == unix_s);
        let mut second = running.unwrap_or(SecondOfActivity {
            unix_s,
            ..SecondOfActivity::default()
        });
        second.covered_ms += status.uptime_ms.saturating_sub(uptime_ms);
        add_difference(&mut second.work.flushes, before.flushes, now.flushes);
        add_difference(&mut second.work.publishes, before.publishes, now.publishes);
        second.work.delivered += now.delivered.saturating_sub(before.delivered);
        second.work.clients = now.clients;
        if node.seconds.len() > usize::from(SECONDS_KEPT) {
            node.seconds.pop_front();
        }
        node.seconds.push_back(second);
    }

    /// Forgets the node's previous counters. The next report could come from a restarted process, whose counters are
    /// not comparable.
    pub(crate) fn on_disconnect(&mut self, node: usize) {
        self.0.entry(node).and_modify(|node| node.previous = None);
    }

    pub(crate) fn remove(&mut self, node: usize) {
        self.0.remove(&node);
    }

    /// Returns the current flush time of a node if its disk is slow.
    pub(crate) fn slow_flush_us(&self, node: usize, at_ms: i64) -> Option<u32> {
        let current = |node: &Node| node.current_us(|work| work.flushes, at_ms / 1_000);
        let (own, seconds) = current(self.0.get(&node)?)?;
        let (fastest, _) = self.0.values().filter_map(current).min()?;
        let stands_out = own / SLOW_FACTOR >= fastest;
        let is_slow = if seconds < CURRENT_SECONDS {
            stands_out && own >= EARLY_SLOW_FLUSH_US
        } else {
            (stands_out && own >= SLOW_FLUSH_US) || own >= ABSOLUTE_SLOW_FLUSH_US
        };
        is_slow.then_some(own)
    }

    pub(crate) fn report(&self, at_ms: i64) -> ActivityReport {
        let now_s = at_ms / 1_000;
        let nodes = self.0.values().map(|node| NodeActivity {
            id: node.id.clone(),
            current_flush_us: node.current_us(|work| work.flushes, now_s).map(|(us, _)| us),
            current_publish_us: node.current_us(|work| work.publishes, now_s).map(|(us, _)| us),
            flush_us: node.series(now_s, |second| mean_us(second.work.flushes)),
            publish_us: node.series(now_s, |second| mean_us(second.work.publishes)),
            flushes_per_s: node.series(now_s, |second| second.rate(second.work.flushes.count)),
            publishes_per_s: node.series(now_s, |second| second.rate(second.work.publishes.count)),
            delivered_per_s: node.series(now_s, |second| second.rate(second.work.delivered)),
            clients: node.series(now_s, |second| second.work.clients.try_into().ok()),
        });
        ActivityReport {
            until_ms: now_s * 1_000,
            nodes: nodes.collect(),
        }
    }
}

impl Node {
    /// Returns how long an operation currently takes, as the median of its recent per-second means. Also returns how
    /// many means were used. `of` selects the operation.
    fn current_us(&self, of: fn(&Activity) -> DurationSum, now_s: i64) -> Option<(u32, usize)> {
        self.previous?;
        let seconds = self.seconds.iter().rev();
        let busy = seconds.filter_map(|second| Some((second.unix_s, mean_us(of(&second.work))?)));
        let (newest_s, _) = busy
            .clone()
            .next()
            .filter(|(unix_s, _)| (now_s - unix_s).abs() <= CURRENT_MAX_AGE_S)?;
        let recent = busy
            .take(CURRENT_SECONDS)
            .filter(|(unix_s, _)| newest_s - unix_s <= CURRENT_SPAN_S);
        let mut means: Vec<u32> = recent.map(|(_, us)| us).collect();
        means.sort_unstable();
        Some((means[(means.len() - 1) / 2], means.len()))
    }

    fn series(&self, now_s: i64, value: fn(&SecondOfActivity) -> Option<u32>) -> Vec<Option<u32>> {
        let mut series = vec![None; SECONDS_KEPT.into()];
        for second in &self.seconds {
            let place = usize::try_from(second.unix_s - now_s + i64::from(SECONDS_KEPT));
            if let Some(slot) = place.ok().and_then(|place| series.get_mut(place)) {
                *slot = value(second);
            }
        }
        series
    }
}

impl SecondOfActivity {
    fn rate(&self, count: u64) -> Option<u32> {
        let rounded = count.saturating_mul(1_000).saturating_add(self.covered_ms / 2);
        rounded.checked_div(self.covered_ms)?.try_into().ok()
    }
}

fn add_difference(sum: &mut DurationSum, before: DurationSum, now: DurationSum) {
    sum.count += now.count.saturating_sub(before.count);
    sum.sum_us += now.sum_us.saturating_sub(before.sum_us);
}

fn mean_us(sum: DurationSum) -> Option<u32> {
    Some(sum.sum_us.checked_div(sum.count)?.try_into().unwrap_or(u32::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates one flush a second on two nodes. Node 0 takes the durations in `flushes_ms`, and node 1 always takes 1
    /// ms. Returns the history and its end time.
    fn history_after_flushes(flushes_ms: &[u64]) -> (History, i64) {
        let (mut history, mut at_ms, mut slow_ms) = (History::default(), 0, 0);
        for (count, ms) in (0..).zip([0].iter().chain(flushes_ms)) {
            (at_ms, slow_ms) = (at_ms + 1_000, slow_ms + ms);
            for (node, sum_ms) in [slow_ms, count].into_iter().enumerate() {
                let flushes = DurationSum {
                    count,
                    sum_us: sum_ms * 1_000,
                };
                let activity = Some(Activity {
                    flushes,
                    ..Activity::default()
                });
                let status = NodeStatus {
                    uptime_ms: count * 1_000,
                    activity,
                    ..NodeStatus::default()
                };
                history.record_status(node, &status, at_ms);
            }
        }
        (history, at_ms + 1_000)
    }

    #[test]
    fn a_disk_is_slow_after_two_seconds_and_healed_after_two_more() {
        let slow = |flushes_ms: &[u64], later_ms| {
            let (history, at_ms) = history_after_flushes(flushes_ms);
            history.slow_flush_us(0, at_ms + later_ms)
        };
        assert_eq!(slow(&[1, 1, 900], 0), None);
        assert_eq!(slow(&[1, 1, 30, 30], 0), Some(30_000));
        assert_eq!(slow(&[30, 30, 30, 1, 1], 0), None);
        assert_eq!(slow(&[30], 0), None);
        assert_eq!(slow(&[200], 0), Some(200_000));
        assert_eq!(slow(&[200], 60_000), None);
    }

    #[test]
    fn a_series_ends_with_the_last_complete_second_and_is_bounded() {
        let (history, at_ms) = history_after_flushes(&[2, 7]);
        let node = &history.report(at_ms).nodes[0];
        assert!(node.flush_us.ends_with(&[None, Some(2_000), Some(7_000)]));
        assert!(node.flushes_per_s.ends_with(&[Some(1)]));
        assert_eq!(
            history_after_flushes(&[1; 999]).0.0[&0].seconds.len(),
            usize::from(SECONDS_KEPT) + 1
        );
    }
}
