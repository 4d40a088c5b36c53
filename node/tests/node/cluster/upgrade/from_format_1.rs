//! Tests with a release that reads only log format 1.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use super::released_binary;
use crate::support::{NODE, cluster::Cluster};

/// Returns the files of a data folder. Skips `logs`, `node.lock` and the `lamport` files, because a node writes them at
/// every start, before it opens the log.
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
    let mut cluster = Cluster::with_nodes(3);
    (1..3).for_each(|at| cluster.start_node(at));
    cluster.use_binary(released_binary());
    cluster.start_node(0);
    // n1 founds the cluster and leads first. After its restart, it follows.
    for next_binary in [released_binary(), NODE.into()] {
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
    cluster.use_binary(released_binary());
    cluster.start_node(0);
    assert!(!cluster.wait_for_exit(0).success());
    cluster.await_log_line(0, "format version 2");
    assert!(files(&cluster.node_folder(0)) == before, "the folder has changed");

    fs::remove_dir_all(cluster.node_folder(0)).expect("a folder");
    cluster.start_node(0);
    cluster.await_log_line(0, "this cluster uses log format 2");
}
