//! Values on the Cluster page that depend on all nodes. They are computed once for the page, not once for each row.

use leptos::prelude::*;
use wiber_api::{log_match::ReferenceLog, node_state::ClusterSummary, view::newest_members};
use wiber_protocol::status::MemberList;

use super::{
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
    /// The log with which the others are compared; `None` while no node has a log.
    pub reference: Memo<Option<ReferenceLog>>,
    pub headline: Memo<Headline>,
    /// Names of the nodes whose clocks disagree with the majority of clocks.
    pub outvoted: Memo<Vec<String>>,
    /// Names of the nodes whose disks are much slower than the fastest one.
    pub slow_disks: Memo<Vec<String>>,
    /// Whether the logs grow too fast for the figure to show each entry.
    pub is_busy: Memo<bool>,
}

/// A cluster is busy from the first of these rates, in records a second, and until it falls below the second.
const BUSY_RATES: [f64; 2] = [8.0, 3.0];

impl ClusterSignals {
    pub fn from_live(live: Live) -> Self {
        // Copy the nodes once, and compute all values below from that copy.
        let nodes = memo(move || live.nodes());
        let summary = memo(move || ClusterSummary::of_nodes(&nodes.read()));
        Self {
            summary,
            members: memo(move || newest_members(nodes.read().iter()).unwrap_or_default()),
            reference: memo(move || ReferenceLog::from_nodes(&nodes.read())),
            outvoted: memo(move || wrong_clocks(&nodes.read())),
            slow_disks: memo(move || slow_disks(&nodes.read())),
            is_busy: Memo::new(move |was| {
                live.records_per_s() >= BUSY_RATES[usize::from(was == Some(&true))]
            }),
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
