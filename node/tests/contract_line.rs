//! Tests the line protocol: sends raw bytes to a real node and checks that the answers are as in `docs/protocol.md`.

#[path = "line/commands.rs"]
mod commands;
#[path = "line/follows.rs"]
mod follows;
#[path = "line/gaps/mod.rs"]
mod gaps;
#[path = "line/groups/mod.rs"]
mod groups;
#[path = "line/hostile.rs"]
mod hostile;
#[path = "line/orders.rs"]
mod orders;
#[path = "line/patterns.rs"]
mod patterns;
#[path = "line/publishes.rs"]
mod publishes;
#[path = "line/reads.rs"]
mod reads;
#[path = "line/subscriptions.rs"]
mod subscriptions;
mod support;
#[path = "line/topics.rs"]
mod topics;
#[path = "line/writes/mod.rs"]
mod writes;

use support::cluster::Cluster;

/// Starts a cluster of one node, which is enough for most tests of the line protocol.
fn one() -> Cluster {
    Cluster::start(1)
}
