//! Values on the Cluster page that depend on all nodes. They are computed once for the page, not once for each row.

use leptos::prelude::*;
use wiber_api::{node_state::ClusterSummary, view::newest_members};
use wiber_protocol::status::MemberList;

use super::{
    figure::axis::{Axis, STEP_ENTRIES, signed},
    headline::{gateway_lost_headline, headline},
    trouble::{slow_disks, wrong_clocks},
};
use crate::{
    live::{Connection, Live},
    reactive::memo,
    ui::headline::Headline,
};

/// Signals with the values that are computed from all nodes.
#[derive(Clone, Copy)]
pub struct ClusterSignals {
    pub summary: Memo<ClusterSummary>,
    /// The members of the cluster; empty before a cluster has formed.
    pub members: Memo<MemberList>,
    /// The scale that all log figures share; `None` while no node has a log.
    pub axis: Memo<Option<Axis>>,
    pub headline: Memo<Headline>,
    /// Names of the nodes whose clocks disagree with the majority of clocks.
    pub outvoted: Memo<Vec<String>>,
    /// Names of the nodes whose disks are much slower than the fastest one.
    pub slow_disks: Memo<Vec<String>>,
    /// True if the bars in the log figures should jump instead of sliding, because the logs grow too fast for an
    /// animation.
    pub moves_too_fast: Memo<bool>,
}

/// If the bars move again within this time, in milliseconds, they jump instead of sliding.
const MIN_ANIMATED_INTERVAL_MS: i64 = 1_000;

/// Returns true if the bars should jump instead of sliding. They jump if they last moved (at `since_ms`) less than
/// `MIN_ANIMATED_INTERVAL_MS` ago, or if the last log index changed by more than `STEP_ENTRIES`.
fn is_too_fast(last_before: i64, since_ms: i64, last: i64, now_ms: i64) -> bool {
    now_ms - since_ms < MIN_ANIMATED_INTERVAL_MS || (last - last_before).abs() > STEP_ENTRIES
}

impl ClusterSignals {
    pub fn from_live(live: Live) -> Self {
        // Copy the nodes once, and compute all values below from that copy.
        let nodes = memo(move || live.nodes());
        let summary = memo(move || ClusterSummary::of_nodes(&nodes.read()));
        let axis = memo(move || Axis::from_nodes(&nodes.read()));
        // The last log index, when it last changed, and whether the bars jumped then.
        let moved = Memo::new(move |before: Option<&(i64, i64, bool)>| {
            let last = axis.with(|axis| axis.as_ref().map_or(0, |axis| signed(axis.last)));
            let now_ms = live.last_frame_at_untracked();
            match before {
                Some(same) if same.0 == last => *same,
                Some((last_before, since_ms, _)) => {
                    (last, now_ms, is_too_fast(*last_before, *since_ms, last, now_ms))
                }
                None => (last, now_ms, false),
            }
        });
        Self {
            summary,
            members: memo(move || newest_members(nodes.read().iter()).unwrap_or_default()),
            axis,
            outvoted: memo(move || wrong_clocks(&nodes.read())),
            slow_disks: memo(move || slow_disks(&nodes.read())),
            moves_too_fast: memo(move || moved.with(|moved| moved.2)),
            headline: memo(move || {
                if live.connection() == Connection::Lost {
                    summary.with(gateway_lost_headline)
                } else {
                    headline(&nodes.read(), live.records_per_s())
                }
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_single_steps_at_least_a_second_apart_are_animated() {
        assert!(!is_too_fast(239, 0, 249, 2_000));
        assert!(is_too_fast(239, 0, 249, 400));
        assert!(is_too_fast(239, 0, 539, 60_000));
    }
}
