//! Tests nodes with damaged files: such a node must report the damage and refuse to start, and the other nodes must
//! continue. With `--rebuild`, the damaged node must start, and must not delete any file.

use std::{
    fs,
    io::{Read as _, Seek as _, SeekFrom, Write as _},
    path::Path,
};

use crate::{
    cluster::assert_complete,
    support::{TIMEOUT, cluster::Cluster, node_id, rows::id_of, rows::rows, wait_for},
};

/// Publishes `count` small messages and returns their ids.
fn publish(cluster: &Cluster, at: usize, first: usize, count: usize) -> Vec<String> {
    let mut conn = cluster.conn(at);
    let ids = (first..first + count).map(|n| format!("m-{n}"));
    ids.inspect(|id| {
        let answer = conn.ask(&format!("PUB t --id {id} message"));
        assert!(answer.starts_with("OK "), "{answer}");
    })
    .collect()
}

fn flip_byte(path: &Path, position: u64) {
    let mut file = fs::OpenOptions::new()
        .read(true)
        .write(true)
        .open(path)
        .expect("a file to damage");
    let mut byte = [0];
    file.seek(SeekFrom::Start(position)).expect("a position");
    file.read_exact(&mut byte).expect("a byte at this position");
    file.seek(SeekFrom::Start(position)).expect("a position");
    file.write_all(&[byte[0] ^ 1]).expect("a writable file");
}

fn console(cluster: &Cluster, at: usize) -> String {
    fs::read_to_string(cluster.node_folder(at).join("logs/console.log")).unwrap_or_default()
}

#[test]
fn a_node_with_a_damaged_log_names_the_place_and_starts_only_with_rebuild() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.wait_for_leader();
    let mut acknowledged = publish(&cluster, leader, 0, 50);
    let damaged = cluster.follower();
    let old_raft_id = cluster.status(damaged).expect("a status")["raft_id"].clone();
    cluster.settled_history("t");
    cluster.kill(damaged);
    let segment = cluster.node_folder(damaged).join("log/00000000000000000000.seg");
    // The damaged byte is near the start of the log, where no unfinished write can be. So the node must report damage.
    flip_byte(&segment, 400);

    cluster.start_node(damaged);
    let status = cluster.wait_for_exit(damaged);
    assert!(!status.success(), "{status}");
    let said = console(&cluster, damaged);
    for words in [
        "00000000000000000000.seg is damaged at byte",
        "expected",
        "found",
        "--rebuild",
    ] {
        assert!(said.contains(words), "the log does not contain `{words}`: {said}");
    }
    let leader = cluster.wait_for_leader();
    acknowledged.extend(publish(&cluster, leader, 50, 50));

    cluster.start_node_with(damaged, &["--rebuild"]);
    let status = wait_for("the rebuilt node is a member again", TIMEOUT, || {
        let status = cluster.status(damaged)?;
        (status["role"] == "follower" && status["formation"]["state"] == "formed").then_some(status)
    });
    assert_ne!(status["raft_id"], old_raft_id);
    assert_complete(&rows(&cluster.settled_history("t")), &acknowledged);
    let aside: Vec<_> = fs::read_dir(cluster.data_root())
        .expect("a data root")
        .map(|entry| entry.expect("an entry").path())
        .filter(|path| path.to_string_lossy().contains(".set-aside-"))
        .collect();
    let [aside] = &aside[..] else {
        panic!("expected one directory that was set aside, found {aside:?}");
    };
    assert!(
        aside.join("log/00000000000000000000.seg").is_file(),
        "the old log was deleted"
    );
}

/// Regression: after two of three nodes were rebuilt at the same time, none of them could join.
#[test]
fn a_node_is_not_rebuilt_while_the_cluster_needs_its_data() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.wait_for_leader();
    let others: Vec<usize> = (0..3).filter(|at| *at != leader).collect();
    for at in &others {
        cluster.kill(*at);
    }
    for reason in ["the cluster needs the data of", "no other node with data answers"] {
        cluster.start_node_with(others[0], &["--rebuild"]);
        assert_eq!(cluster.wait_for_exit(others[0]).code(), Some(2));
        let said =
            fs::read_to_string(cluster.path(&format!("{}.stderr", node_id(others[0])))).expect("a file");
        assert!(said.contains(reason), "{said}");
        if cluster.running() == [leader] {
            cluster.kill(leader);
        }
    }

    cluster.start_node(leader);
    cluster.start_node(others[1]);
    cluster.wait_for_leader();
    cluster.start_node_with(others[0], &["--rebuild"]);
    cluster.settled_history("t");
}

#[test]
fn a_node_with_a_damaged_vote_refuses_to_start() {
    let mut cluster = Cluster::start(3);
    let damaged = cluster.follower();
    cluster.kill(damaged);
    for slot in [0, 4096] {
        flip_byte(&cluster.node_folder(damaged).join("log/vote"), slot + 50);
    }
    cluster.start_node(damaged);
    assert!(!cluster.wait_for_exit(damaged).success());
    let said = console(&cluster, damaged);
    assert!(said.contains("log/vote is damaged at byte"), "{said}");
    let leader = cluster.wait_for_leader();
    let answer = cluster.conn(leader).ask("PUB t the others go on");
    assert!(id_of(&answer, "published").is_some(), "{answer}");
}

#[test]
fn a_damaged_index_segment_is_rebuilt_at_the_start() {
    let mut cluster = Cluster::start_steady();
    let leader = cluster.wait_for_leader();
    // An index segment covers 64 MiB of the log, so 70 messages of almost 1 MiB fill the first segment.
    let text = "x".repeat((1 << 20) - 1_000);
    let mut conn = cluster.conn(leader);
    for n in 0..70 {
        let answer = conn.ask(&format!("PUB large --id l-{n} {text}"));
        assert!(answer.starts_with("OK "), "{answer}");
    }
    let acknowledged = publish(&cluster, leader, 0, 20);
    cluster.settled_history("t");
    let damaged = cluster.follower();
    let segment = cluster
        .node_folder(damaged)
        .join("index/00000000000000000000.part");
    wait_for("the first index segment is written", TIMEOUT, || {
        segment.is_file().then_some(())
    });
    let original = fs::read(&segment).expect("a readable file");
    cluster.kill(damaged);
    // The damaged byte is in the header of the index segment, which a node reads at every start.
    flip_byte(&segment, 40);
    fs::write(segment.with_added_extension("tmp"), "half a segment").expect("a writable file");

    cluster.start_node(damaged);
    wait_for("the index segment has its original content", TIMEOUT, || {
        (fs::read(&segment).ok()? == original).then_some(())
    });
    let said = console(&cluster, damaged);
    assert!(said.contains("rebuilding an index segment"), "{said}");
    assert!(!segment.with_added_extension("tmp").exists());
    cluster.wait_for_leader();
    assert_complete(&rows(&cluster.settled_history("t")), &acknowledged);
    let first = cluster.conn(damaged).history("large", 1_000);
    assert_eq!(first.len(), 70);
}
