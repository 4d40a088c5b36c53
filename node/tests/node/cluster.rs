//! Tests the guarantees of a cluster of several nodes: all nodes agree on one order, no acknowledged message is lost,
//! and none is stored twice. The guarantees must hold even after crashes, restarts and lost data directories.
//!
//! The tests use raw sockets and real processes.

mod agreement;
mod clocks;
mod configuration;
mod crashes;
mod damage;
#[cfg(target_os = "linux")]
mod full_disk;
#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod hung_disk;
mod jetstream;
mod limits;
mod log_format;
#[cfg(target_os = "linux")]
mod machines;
mod members;
mod membership;
mod moves;
mod nats;
mod new_cluster;
mod open_files;
mod other_clusters;
mod panicking_entry;
mod pauses;
#[cfg(target_os = "linux")]
mod pressure;
mod quorum;
mod rates;
mod restored;
mod retention;
mod unreadable_jobs;
mod upgrade;

use std::{collections::BTreeMap, net::SocketAddr};

use crate::support::{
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
