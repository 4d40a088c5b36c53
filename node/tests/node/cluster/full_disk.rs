//! Tests that deleting records frees full disks. Each node has a small tmpfs in a mount namespace of its own.

use std::{fs, os::unix::fs::PermissionsExt as _};

use crate::support::{NODE, TIMEOUT, cluster::Cluster, wait_for};

/// Starts a node on each disk. The nodes have NATS ports.
pub(crate) fn start_on_disks(disks_mib: &[u32]) -> Cluster {
    let mut cluster = Cluster::of(disks_mib.len());
    cluster.open_nats_ports();
    fs::create_dir(cluster.data_root()).expect("a folder");
    for (at, mib) in disks_mib.iter().enumerate() {
        // The sixth argument of a node is its data root.
        let inside = format!(r#"mount -t tmpfs -o size={mib}m tmpfs "$6" && exec "$0" "$@" >&2"#);
        let path = cluster.path(&format!("start-{at}"));
        fs::write(
            &path,
            format!("#!/bin/sh\nexec unshare -rm sh -c '{inside}' '{NODE}' \"$@\"\n"),
        )
        .expect("a file");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).expect("a file");
        cluster.use_binary(path);
        cluster.start_node(at);
    }
    cluster
}

/// Fills the disks with the topic `big`, sends `command`, and checks that all nodes take messages again.
fn check_freed_by(command: &str, disks_mib: &[u32]) {
    let cluster = start_on_disks(disks_mib);
    let text = "x".repeat(500_000);
    cluster.await_answer(0, &format!("PUB kept --id 1 {text}"), "OK ");
    wait_for("a majority of the disks is full", 2 * TIMEOUT, || {
        let mut conn = cluster.conn(0);
        conn.send(format!("PUB big {text}\n").repeat(4));
        let refused = (0..4).filter(|_| conn.line().contains("disk is full")).count();
        let is_full = |at: &usize| {
            cluster
                .status(*at)
                .is_some_and(|status| status["storage"]["is_full"] == true)
        };
        (refused > 0 && (0..disks_mib.len()).filter(is_full).count() * 2 > disks_mib.len()).then_some(())
    });
    cluster.await_answer(0, command, "OK topic_");
    cluster.await_answer(0, &format!("PUB kept --id 2 {text}"), "OK ");
    for at in cluster.running() {
        wait_for("the disk has space again", TIMEOUT, || {
            (cluster.status(at)?["storage"]["is_full"] == false).then_some(())
        });
    }
    assert_eq!(cluster.settled_history("kept").len(), 2);
}

#[test]
#[ignore = "needs mount namespaces: cargo test --test node full_disks -- --ignored"]
fn deleting_the_big_topic_frees_full_disks() {
    check_freed_by("TOPIC big --delete", &[120, 120, 120]);
    // The leader has space, and appends records that its followers refuse.
    check_freed_by("TOPIC big --purge", &[200, 120, 122]);
    check_freed_by("TOPIC big --set --max-age 3000", &[120]);
}
