//! Tests a rolling upgrade: nodes of a release are replaced one by one while messages are published.

mod from_format_1;
mod members;

use std::{env, path::PathBuf};

use self::members::Members;
use crate::{
    cluster::{addresses, assert_complete},
    released::format_2,
    support::{NODE, TIMEOUT, cluster::Cluster, publisher::Publishers, rows::rows, wait_for},
};

fn released() -> PathBuf {
    env::var_os("WIBER_RELEASED_NODE")
        .expect("WIBER_RELEASED_NODE names a released node")
        .into()
}

/// Waits until the publishers have published `more` further messages.
#[track_caller]
fn await_messages(publishers: &Publishers, more: usize) {
    let end = publishers.acknowledged() + more;
    wait_for("more messages", TIMEOUT, || {
        (publishers.acknowledged() >= end).then_some(())
    });
}

/// Replaces the three released nodes of a cluster one by one under load, and kills the leader after each step. Then
/// switches the log format.
fn upgrade_under_load(cluster: &mut Cluster) {
    let (old, new) = (released(), PathBuf::from(NODE));
    let mut binaries = [&old; 3];
    let publishers = Publishers::start(3, addresses(cluster, 3), "t");
    let members = Members::start(&addresses(cluster, 3));
    // One node goes back to the release in between, because operators do that, too.
    for (at, binary) in [(0, &new), (1, &new), (1, &old), (1, &new), (2, &new)] {
        await_messages(&publishers, 300);
        cluster.stop(at);
        binaries[at] = binary;
        cluster.use_binary(binary);
        cluster.start_node(at);
        cluster.wait_for_leader();
        await_messages(&publishers, 300);
        members.await_progress();
        // The killed node may be old or new, and so may the next leader.
        let killed = cluster.wait_for_leader();
        cluster.use_binary(binaries[killed]);
        cluster.kill(killed);
        cluster.wait_for_leader();
        cluster.start_node(killed);
        cluster.wait_for_leader();
    }
    members.await_progress();
    // This request needs log format 3, so it converts the groups.
    cluster.await_answer(0, "GROUP t g --set --backoff 1", "OK group_set");
    await_messages(&publishers, 300);
    let acknowledged = publishers.stop();
    let history = cluster.settled_history("t");
    assert_complete(&rows(&history), &acknowledged);
    members.finish(history.len());
    cluster.await_answer(0, "GROUP t g --delete", "OK ");
    cluster.settled_history("t");
}

#[test]
#[ignore = "needs a released node: ./dev upgrade"]
fn released_and_new_nodes_carry_a_load_together() {
    let mut cluster = Cluster::of(3);
    cluster.use_binary(released());
    cluster.start();
    upgrade_under_load(&mut cluster);
}

#[test]
#[ignore = "needs a released node: ./dev upgrade"]
fn from_format_2_keys_streams_and_pending_deliveries_survive_the_upgrade() {
    let mut cluster = Cluster::open_released_with(format_2::ARCHIVE, &released());
    upgrade_under_load(&mut cluster);
    format_2::check(&cluster);
}
