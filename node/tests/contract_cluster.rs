//! Tests the guarantees of a cluster of several nodes: all nodes agree on one order, no acknowledged message is lost,
//! and none is stored twice. The guarantees must hold even after crashes, restarts and lost data directories.
//!
//! The tests use raw sockets and real processes.

#[path = "cluster/agreement.rs"]
mod agreement;
#[path = "cluster/clocks.rs"]
mod clocks;
#[path = "cluster/crashes.rs"]
mod crashes;
#[path = "cluster/damage.rs"]
mod damage;
#[cfg(target_os = "linux")]
#[path = "cluster/full_disk.rs"]
mod full_disk;
#[path = "cluster/jetstream/mod.rs"]
mod jetstream;
#[path = "cluster/log_format.rs"]
mod log_format;
#[cfg(target_os = "linux")]
#[path = "cluster/machines.rs"]
mod machines;
#[path = "cluster/members.rs"]
mod members;
#[path = "cluster/membership.rs"]
mod membership;
#[path = "cluster/moves.rs"]
mod moves;
#[path = "cluster/nats.rs"]
mod nats;
#[path = "cluster/new_cluster.rs"]
mod new_cluster;
#[path = "cluster/open_files.rs"]
mod open_files;
#[path = "cluster/other_clusters.rs"]
mod other_clusters;
#[path = "cluster/pauses.rs"]
mod pauses;
#[cfg(target_os = "linux")]
#[path = "cluster/pressure.rs"]
mod pressure;
#[path = "cluster/quorum.rs"]
mod quorum;
#[path = "cluster/restored.rs"]
mod restored;
#[path = "cluster/retention.rs"]
mod retention;
mod support;
#[path = "cluster/upgrade.rs"]
mod upgrade;

use std::{collections::BTreeMap, net::SocketAddr};

use support::{
    cluster::Cluster,
    rows::{Row, assert_gapless},
};

fn addresses(cluster: &Cluster, nodes: usize) -> Vec<SocketAddr> {
    (0..nodes).map(|at| cluster.address(at)).collect()
}

/// Checks that every acknowledged message is stored exactly once, and that the offsets have no gap.
#[track_caller]
fn assert_complete(rows: &[Row], acknowledged: &[String]) {
    assert_gapless(rows);
    let mut times: BTreeMap<&str, usize> = BTreeMap::new();
    for row in rows {
        *times.entry(row.id.as_str()).or_default() += 1;
    }
    let twice: Vec<_> = times.iter().filter(|(_, count)| **count > 1).collect();
    assert!(twice.is_empty(), "stored twice: {twice:?}");
    let lost: Vec<_> = acknowledged
        .iter()
        .filter(|id| !times.contains_key(id.as_str()))
        .collect();
    assert!(
        lost.is_empty(),
        "{} of {} acknowledged messages are lost: {lost:?}",
        lost.len(),
        acknowledged.len()
    );
}
