//! Tests how a node handles damage to the files that it needs to start, except log segments. One of these files is the
//! snapshot that replaces the deleted start of the log. The tests create it with `wiber clean`.

use std::{fs, path::Path, time::Duration};

use wiber_testkit::wait_for;

use crate::cluster::Cluster;

fn flip_bit(path: &Path) {
    let mut bytes = fs::read(path).expect("a file to damage");
    bytes[9] ^= 4;
    fs::write(path, bytes).expect("a writable file");
}

fn await_repairs(cluster: &Cluster, at: usize, count: usize) {
    wait_for("the node has counted its repairs", Duration::from_mins(1), || {
        (cluster.status(at)?["storage"]["repairs"] == count).then_some(())
    });
}

fn cluster_with_cut_log(nodes: usize) -> Cluster {
    let cluster = Cluster::start(nodes);
    cluster.ok("pub people --key ada kept");
    cluster.ok("clean --timeout 1m");
    cluster
}

#[test]
fn a_single_node_writes_its_lost_files_again_from_memory() {
    let mut cluster = cluster_with_cut_log(1);
    let folder = cluster.node_folder(0);
    let (flipped, truncated) = (["origin.json"], ["identity.json", "log/committed", "log/deleted"]);
    // Delete `log/start` instead of flipping a bit in it. The node's disk check rewrites that file anyway, so it would
    // overwrite a flipped bit without counting a repair.
    let deleted = ["index/cut", "log/vote", "log/start", "lamport"];
    for name in flipped {
        flip_bit(&folder.join(name));
    }
    for name in truncated {
        fs::write(folder.join(name), "").expect("a writable file");
    }
    for name in deleted {
        fs::remove_file(folder.join(name)).expect("a file to delete");
    }
    await_repairs(&cluster, 0, flipped.len() + truncated.len() + deleted.len());
    cluster.kill(0);
    flip_bit(&folder.join("identity.json"));
    flip_bit(&folder.join("lamport"));
    cluster.start_node(0);
    cluster.ok("status --wait 1m");
    assert_eq!(cluster.ok("history people -f %o:%s"), "1:kept");
}

#[test]
fn two_nodes_copy_their_snapshots_from_the_third_at_the_start() {
    let mut cluster = cluster_with_cut_log(3);
    cluster.kill_all();
    flip_bit(&cluster.node_folder(0).join("index/cut"));
    fs::remove_dir_all(cluster.node_folder(1).join("index")).expect("a folder to delete");
    (0..3).for_each(|at| cluster.start_node(at));
    (0..2).for_each(|at| await_repairs(&cluster, at, 1));
    cluster.kill(2);
    cluster.wait_for_leader();
    assert_eq!(cluster.ok("history people -f %o:%s"), "1:kept");
}

#[test]
fn a_node_takes_a_snapshot_from_beyond_the_end_of_its_log() {
    let mut cluster = cluster_with_cut_log(3);
    let away = cluster.wait_for_leader();
    cluster.kill(away);
    cluster.wait_for_leader();
    cluster.ok("pub people --key bob later");
    // The command times out waiting for the stopped node, but the other nodes still cut (truncate) their logs.
    cluster.run(&["clean", "--timeout", "1s"]);
    let cut = |at| fs::read(cluster.node_folder(at).join("index/cut")).ok();
    wait_for("the others have a later cut", Duration::from_mins(1), || {
        cluster
            .running()
            .iter()
            .all(|at| cut(*at) != cut(away))
            .then_some(())
    });
    flip_bit(&cluster.node_folder(away).join("index/cut"));
    cluster.start_node(away);
    await_repairs(&cluster, away, 1);
    cluster.ok("clean --timeout 1m");
    assert_eq!(cluster.ok("history people -f %o:%s"), "1:kept2:later");
}
