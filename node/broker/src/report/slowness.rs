//! Warns if the timeouts do not suit the cluster. The setting `network` in `cluster.yaml` selects the timeouts. There
//! is a warning if the disk or the other nodes are too slow for them, or if other nodes use a different setting.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use wiber_protocol::{config::NetworkKind, membership::Member};
use wiber_storage::LogStats;

use crate::{
    replica::{Replica, leader::Leader},
    timings::Timings,
};

/// How often the node checks whether it must log a new warning.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The disk is reported as slow only if at least this many flushes were measured.
const MIN_FLUSHES: u64 = 8;

/// A warning that a measured duration is too long for this node's configured timings.
pub struct TimingWarning {
    /// The text of the warning. It contains no numbers, so that it stays the same while the measurements change.
    pub warning: String,
    /// The detail that the log line adds to `warning`: the measured value, or the consequence.
    measured: String,
}

impl TimingWarning {
    fn slow(what: &str, measured: String, timings: &Timings) -> Self {
        let for_what = match timings.network {
            NetworkKind::Lan => "for `network: lan`; set `network: wan` in cluster.yaml on every machine",
            NetworkKind::Wan => "even for `network: wan`",
        };
        Self {
            warning: format!("{what} too slow {for_what}"),
            measured,
        }
    }
}

fn network_setting_name(network: NetworkKind) -> &'static str {
    match network {
        NetworkKind::Lan => "lan",
        NetworkKind::Wan => "wan",
    }
}

/// Returns a warning if other nodes have a different `network` setting, and so different timeouts.
fn network_mismatch_warning(replica: &Replica) -> Option<TimingWarning> {
    let own = replica.timings.network;
    let mut members: Vec<Member> = replica
        .raft
        .state(|state| state.members().map(|(_, member)| member.clone()).collect());
    members.sort_by(|a, b| a.name.cmp(&b.name));
    let other = members.iter().filter_map(|member| {
        let connected = replica.links.get(member)?.connected()?;
        let network = connected.hello.network?;
        (network != own).then_some((member.name.as_str(), network))
    });
    let (names, networks): (Vec<&str>, Vec<NetworkKind>) = other.unzip();
    Some(TimingWarning {
        warning: format!(
            "this node was started with `network: {}`, but {} with `network: {}`; stop all nodes and use the same word in \
             every cluster.yaml",
            network_setting_name(own),
            names.join(" and "),
            network_setting_name(*networks.first()?),
        ),
        measured: "they wait for each other for different times".to_owned(),
    })
}

/// Returns a warning for each problem with this node's timeouts: its flushes are too slow, a voter answers too slowly,
/// or other nodes have a different `network` setting.
pub fn timing_warnings(replica: &Replica, flushes: &LogStats) -> Vec<TimingWarning> {
    let timings = replica.timings;
    let mut found: Vec<TimingWarning> = network_mismatch_warning(replica).into_iter().collect();
    let flush = Duration::from_micros(flushes.fsync_p50_us);
    if flushes.fsync_count >= MIN_FLUSHES && timings.is_flush_too_slow(flush) {
        let measured = format!("half of its flushes take {} ms or more", flush.as_millis());
        found.push(TimingWarning::slow("this node's disk is", measured, timings));
    }
    // Skip the check of round-trip times on a follower. A follower sends no heartbeats, so its measurements are
    // outdated.
    if matches!(replica.followed_leader(), Leader::Other { .. }) {
        return found;
    }
    // Check only voters. A learner answers slowly while it copies the log, and no publish waits for a learner.
    let voters: Vec<Member> = replica.raft.state(|state| {
        let others = state.voters().filter(|id| *id != replica.own);
        others.filter_map(|id| state.member(id).cloned()).collect()
    });
    for member in voters {
        let link = replica.links.get(&member);
        let Some(round_trip) = link.and_then(|link| link.lower_quartile_rtt()) else {
            continue;
        };
        if timings.is_peer_too_far(round_trip) {
            let measured = format!("most of them take {} ms or more", round_trip.as_millis());
            found.push(TimingWarning::slow(
                &format!("the answers of {} are", member.name),
                measured,
                timings,
            ));
        }
    }
    found
}

/// Logs each warning once. Never returns.
pub async fn run(replica: Arc<Replica>) {
    let mut logged = BTreeSet::new();
    loop {
        replica.await_period(CHECK_INTERVAL).await;
        for TimingWarning { warning, measured } in timing_warnings(&replica, &replica.log.log().stats()) {
            if logged.insert(warning.clone()) {
                tracing::warn!(target: "node", "{warning} ({measured})");
            }
        }
    }
}
