//! Tests a rolling upgrade: nodes of the first release are replaced one by one while messages are published.

use std::{
    collections::BTreeMap,
    env, fs,
    path::{Path, PathBuf},
};

use crate::{
    addresses, assert_complete,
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

#[test]
#[ignore = "needs a released node: ./dev upgrade"]
fn released_and_new_nodes_carry_a_load_together() {
    let released = released();
    let mut cluster = Cluster::of(3);
    cluster.use_binary(released.clone());
    (0..3).for_each(|at| cluster.start_node(at));
    cluster.wait_for_leader();
    let publishers = Publishers::start(3, addresses(&cluster, 3), "t");
    let steps = [(0, NODE), (1, NODE), (2, NODE)];
    // One node goes back to the release in between, because operators do that, too.
    let back = (1, released.to_str().expect("a path in UTF-8"));
    for (at, binary) in [steps[0], steps[1], back, steps[1], steps[2]] {
        await_messages(&publishers, 300);
        cluster.stop(at);
        cluster.use_binary(binary);
        cluster.start_node(at);
        cluster.wait_for_leader();
        await_messages(&publishers, 300);
        // The killed node may be old or new, and so may the next leader.
        let killed = cluster.wait_for_leader();
        let is_new = cluster.status(killed).expect("a status")["members"].is_array();
        cluster.use_binary(if is_new { NODE } else { back.1 });
        cluster.kill(killed);
        cluster.wait_for_leader();
        cluster.start_node(killed);
        cluster.wait_for_leader();
    }
    let acknowledged = publishers.stop();
    assert_complete(&rows(&cluster.settled_history("t")), &acknowledged);
}

/// Returns the files of a data folder, without those that every start writes before it opens the log.
fn files(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(folder).expect("a folder") {
        let path = entry.expect("a file").path();
        if ["logs", "node.lock", "lamport", "lamport.tmp"]
            .iter()
            .any(|name| path.ends_with(name))
        {
            continue;
        }
        if path.is_dir() {
            found.extend(files(&path));
        } else {
            found.insert(path.clone(), fs::read(path).expect("a file"));
        }
    }
    found
}

#[test]
#[ignore = "needs a released node: ./dev upgrade"]
fn a_released_node_prevents_format_2_and_neither_opens_nor_joins_it() {
    let mut cluster = Cluster::of(3);
    (1..3).for_each(|at| cluster.start_node(at));
    cluster.use_binary(released());
    cluster.start_node(0);
    // n1 founds the cluster and leads first. After its restart, it follows.
    for next_binary in [released(), NODE.into()] {
        cluster.wait_for_leader();
        for at in 1..3 {
            let refusal = "ERR unavailable this request needs log format 2, but n1 runs an older version";
            cluster.await_answer(at, "TOPIC t --create", refusal);
            cluster.await_answer(at, &format!("PUB dm:a:b --id {at} x\nTOPIC t --delete"), "OK ");
        }
        cluster.stop(0);
        cluster.wait_for_leader();
        cluster.use_binary(next_binary);
        cluster.start_node(0);
    }
    cluster.await_answer(1, "TOPIC t --create", "OK topic_created t");
    assert_eq!(cluster.settled_history("dm:a:b").len(), 2);

    cluster.kill(0);
    let before = files(&cluster.node_folder(0));
    cluster.use_binary(released());
    cluster.start_node(0);
    assert!(!cluster.wait_for_exit(0).success());
    cluster.await_log_line(0, "format version 2");
    assert!(files(&cluster.node_folder(0)) == before, "the folder has changed");

    fs::remove_dir_all(cluster.node_folder(0)).expect("a folder");
    cluster.start_node(0);
    cluster.await_log_line(0, "this cluster uses log format 2");
}

#[test]
#[ignore = "needs a released node: ./dev upgrade"]
fn a_released_node_opens_a_cut_log_that_uses_nothing_new() {
    let mut cluster = Cluster::of(1);
    cluster.configure("retention: { max_bytes: 1MiB }\n");
    cluster.start();
    for id in 0..75 {
        cluster.await_answer(0, &format!("PUB t --id {id} {}", "x".repeat(1_000_000)), "OK ");
    }
    wait_for("retention cuts the log", TIMEOUT, || {
        (cluster.status(0)?["first_log_index"] != 0).then_some(())
    });
    let before = cluster.settled_history("t");
    cluster.stop(0);
    cluster.use_binary(released());
    cluster.start();
    assert!(cluster.settled_history("t") == before, "the records have changed");
}
