//! Tests clusters whose nodes have new addresses, and copies of data folders.

use std::{fs, path::Path, process::Command};

use serde_json::Value;

use crate::{
    cluster::{addresses, assert_complete},
    support::{NODE, TIMEOUT, cluster::Cluster, node_id, publisher::Publishers, rows::parse_rows, wait_for},
};

/// Returns the ids of the messages in `topic`, which all nodes must have.
#[track_caller]
fn message_ids(cluster: &Cluster, topic: &str) -> Vec<String> {
    let rows = parse_rows(&cluster.settled_history(topic));
    rows.into_iter().map(|row| row.id).collect()
}

#[track_caller]
fn copy_folder(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("-a").args([from, to]).status();
    assert!(copied.expect("the program `cp`").success());
}

#[track_caller]
fn wait_for_stored_port(cluster: &Cluster, at: usize) {
    wait_for("the membership has the new port", TIMEOUT, || {
        let status = cluster.status(cluster.leader()?)?;
        let members = status["members"].as_array()?;
        let moved = members
            .iter()
            .find(|member| member["id"] == node_id(at).as_str())?;
        (moved["port"] == cluster.port(at)).then_some(())
    });
}

#[test]
fn a_stopped_cluster_starts_on_new_ports() {
    let mut cluster = Cluster::start(3);
    cluster.publish_until_acknowledged("t", "before");
    cluster.kill_all();
    (0..3).for_each(|at| cluster.move_node(at));
    (0..3).for_each(|at| cluster.start_node(at));
    cluster.publish_until_acknowledged("t", "after");
    assert_eq!(message_ids(&cluster, "t"), ["before", "after"]);
    (0..3).for_each(|at| wait_for_stored_port(&cluster, at));
    // `cluster.yaml` has the new addresses, so there is nothing to correct.
    for at in 0..3 {
        let status = cluster.status(at).expect("a status");
        let warnings = status["warnings"].to_string();
        assert!(!warnings.contains("cluster.yaml said"), "{warnings}");
    }
}

#[test]
fn running_nodes_find_a_node_that_has_moved() {
    let mut cluster = Cluster::start(3);
    let publishers = Publishers::start(3, addresses(&cluster, 3), "t");
    for round in 0..2 {
        let moved = cluster.wait_for_leader();
        cluster.kill(moved);
        cluster.move_node(moved);
        cluster.start_node(moved);
        cluster.wait_for_leader();
        wait_for_stored_port(&cluster, moved);
        let (id, port) = (node_id(moved), cluster.port(moved));
        let notice = format!("{id} is at 127.0.0.1:{port}, but cluster.yaml said");
        // Check this only in the first round. In later rounds, a node can be back at the address that `cluster.yaml`
        // lists, and then there is no warning.
        if round == 0 {
            wait_for("the others report the old address in their file", TIMEOUT, || {
                let warns = |at| Some(cluster.status(at)?["warnings"].to_string().contains(&notice));
                (0..3).all(|at| warns(at) == Some(at != moved)).then_some(())
            });
        }
        // The moved node must vote, because it is needed for a majority now.
        let other = (0..3).find(|at| *at != moved).expect("three nodes");
        cluster.kill(other);
        cluster.wait_for_leader();
        cluster.publish_until_acknowledged("u", &format!("round-{round}"));
        cluster.start_node(other);
    }
    let acknowledged = publishers.stop();
    assert_complete(&parse_rows(&cluster.settled_history("t")), &acknowledged);
}

#[test]
fn a_copied_cluster_works_alone_and_never_reaches_the_original() {
    let mut original = Cluster::start(3);
    original.publish_until_acknowledged("t", "shared");
    original.kill_all();
    let mut copied = Cluster::with_nodes(3);
    copy_folder(&original.data_root(), &copied.data_root());
    (0..3).for_each(|at| copied.start_node(at));
    copied.publish_until_acknowledged("t", "copy");
    (0..3).for_each(|at| original.start_node(at));
    original.publish_until_acknowledged("t", "original");
    assert_eq!(message_ids(&copied, "t"), ["shared", "copy"]);
    assert_eq!(message_ids(&original, "t"), ["shared", "original"]);
}

/// The copied cluster's configuration lacks one member. The copy must not fall back to that member's address in the
/// stored membership, because the address belongs to the original cluster. If the copy reached the original, it could
/// replace the original's other members.
#[test]
fn a_copied_cluster_whose_configuration_lacks_a_member_never_reaches_the_original() {
    let mut original = Cluster::start(3);
    original.publish_until_acknowledged("t", "shared");
    original.kill_all();
    let mut copied = Cluster::with_nodes(3);
    copy_folder(&original.data_root(), &copied.data_root());
    copied.configure_nodes(2);
    original.start_node(2);
    for at in [0, 1] {
        copied.start_node(at);
    }
    copied.publish_until_acknowledged("t", "copy");
    // The copied cluster compares its addresses once a second, so give it time to do so. It must not store any new
    // address while the address of n3 is unknown.
    wait_for("the copy has run for some seconds", TIMEOUT, || {
        let uptime = copied.status(1)?["uptime_ms"].as_u64()?;
        (uptime > 2_500).then_some(())
    });
    let status = original.status(2).expect("a status");
    assert_eq!(status["leader"], Value::Null, "{status}");
    for at in [0, 1] {
        original.start_node(at);
    }
    original.publish_until_acknowledged("t", "original");
    assert_eq!(message_ids(&original, "t"), ["shared", "original"]);
}

/// The copies of n1 and n2 have new addresses, but their configuration still lists the original n3. They must refuse to
/// start. Otherwise they would take over n3, and n3 would then refuse the original n1 and n2.
#[test]
fn a_copied_cluster_that_keeps_an_address_of_the_original_does_not_start() {
    let mut cluster = Cluster::start(3);
    cluster.publish_until_acknowledged("t", "before");
    cluster.kill_all();
    let copied = cluster.path("copy");
    copy_folder(&cluster.data_root(), &copied);
    (0..2).for_each(|at| cluster.move_node(at));
    let mut command = Command::new(NODE);
    command
        .args(["--id", "n1", "--config"])
        .arg(cluster.config())
        .arg("--data-root")
        .arg(&copied);
    let output = command.output().expect("a node");
    let text = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(2), "{text}");
    assert!(text.contains("belongs to the original cluster"), "{text}");

    // Move the copy to the original's path. It must then start like a cluster whose nodes have new addresses.
    fs::rename(cluster.data_root(), cluster.path("old")).expect("the original");
    fs::rename(copied, cluster.data_root()).expect("the copy");
    (0..3).for_each(|at| cluster.start_node(at));
    cluster.publish_until_acknowledged("t", "after");
    assert_eq!(message_ids(&cluster, "t"), ["before", "after"]);
}

#[test]
fn a_node_with_a_copy_of_a_used_data_folder_stops() {
    let mut cluster = Cluster::start(3);
    cluster.publish_until_acknowledged("t", "before");
    let copied = cluster.follower();
    cluster.kill(copied);
    let folder = cluster.path("copy");
    fs::create_dir(&folder).expect("a new directory");
    copy_folder(&cluster.node_folder(copied), &folder);
    cluster.start_node(copied);
    cluster.wait_for_leader();
    let id = node_id(copied);
    // Delete `origin.json`, so that the copy cannot find the original folder. This simulates a copy on another machine.
    fs::remove_file(folder.join(&id).join("origin.json")).expect("the record of the origin");
    // The copy has a port of its own in its `cluster.yaml`.
    let config = fs::read_to_string(cluster.config()).expect("a configuration");
    cluster.move_node(copied);
    let config_of_copy = cluster.path("copy.yaml");
    fs::rename(cluster.config(), &config_of_copy).expect("a configuration");
    fs::write(cluster.config(), config).expect("a configuration");
    let output = Command::new(NODE)
        .args(["--id", &id, "--config"])
        .arg(config_of_copy)
        .arg("--data-root")
        .arg(&folder)
        .output()
        .expect("a node");
    let text = String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.status.code(), Some(1), "{text}");
    let reason = format!("this data folder is a copy: {id} already runs with the same identity");
    assert!(text.contains(&reason), "{text}");
}
