//! Tests the line protocol: sends raw bytes to a real node and checks that the answers are as in
//! `docs/reference/protocol.md`.

#[cfg(target_os = "linux")]
mod channels;
mod commands;
mod conversations;
mod follows;
mod gaps;
mod groups;
mod hostile;
mod jobs;
mod libraries;
mod orders;
mod patterns;
mod pipelines;
mod publishes;
mod reads;
mod revocations;
mod schedules;
mod steps;
mod subscriptions;
mod topics;
mod writes;

use crate::support::cluster::Cluster;

/// Starts a cluster of one node, which is enough for most tests of the line protocol.
fn start_single_node() -> Cluster {
    Cluster::start(1)
}
