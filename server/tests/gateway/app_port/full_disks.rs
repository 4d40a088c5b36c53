//! Tests what users get while the disks fill. Each node has a small tmpfs in a mount namespace of its own.

use std::{fs, path::Path};

use serde_json::json;
use wiber_protocol::gateway::UserOutage;
use wiber_testkit::{TIMEOUT, wait_for};

use super::{
    rig::{CONVERSATION_TOPIC, Rig},
    rooms::with_calls,
};
use crate::home::{TestGateway, write_script};

/// Users leave a fifth of each disk of 200 MiB to the backend.
const BACKEND_RESERVE_BYTES: u64 = 40 << 20;

fn rig_on_small_disks() -> Rig {
    let mut home = TestGateway::without_gateway(3);
    let node = Path::new(env!("CARGO_BIN_EXE_wiber-gateway")).with_file_name("wiber-node");
    // `$6`, the sixth argument of the node's command line, is its data root.
    let inside = r#"set -eu; mount -t tmpfs -o size=200m tmpfs "$6"; exec "$0" "$@" >&2"#;
    let script = home.path("on-disk.sh");
    write_script(
        &script,
        &format!(
            "#!/bin/sh\nexec unshare -rm sh -c '{inside}' '{}' \"$@\"\n",
            node.display()
        ),
    );
    fs::create_dir_all(home.cluster.data_root()).unwrap();
    home.cluster.use_binary(script);
    home.cluster.start();
    Rig::from_home(home, 4_096, &[])
}

/// Fills a node's disk with a file, until `free_bytes` are left. Returns the file's path.
fn fill(rig: &Rig, at: usize, free_bytes: u64) -> String {
    let cluster = &rig.home.cluster;
    let root = format!(
        "/proc/{}/root{}",
        cluster.process(at).child.id(),
        cluster.data_root().display()
    );
    let (disk, path) = (rustix::fs::statvfs(&root).unwrap(), format!("{root}/other"));
    fs::write(
        &path,
        vec![0; (disk.f_bavail * disk.f_frsize - free_bytes).try_into().unwrap()],
    )
    .unwrap();
    wait_for("the gateway knows the free space", TIMEOUT, || {
        let node = rig.home.node(&wiber_testkit::node_id(at));
        (node["status"]["storage"]["disk"]["free_bytes"].as_u64()? < BACKEND_RESERVE_BYTES).then_some(())
    });
    path
}

#[test]
#[ignore = "needs mount namespaces: cargo test --test gateway full_disks -- --ignored"]
fn users_send_while_a_majority_has_room_and_are_refused_only_for_a_while() {
    let rig = rig_on_small_disks();
    let [mut ada, mut bob, mut max] = ["ada", "bob", "max"].map(|name| rig.user(name, &with_calls()));
    rig.backend_request("PUT", "/api/rooms/group/participants/max", "{}");
    let large = "x".repeat(60_000);
    // The budget is a hundredth of the users' free space, which varies with the log's reserve. More than five messages
    // must fit, because the minimum budget already holds five.
    let stored = (0..30).position(|id| max.send("dm:ada:max", &id.to_string(), &*large) == Err(111));
    assert!(
        stored.is_some_and(|count| count > 5) && rig.refusals("bytes") == 1,
        "{stored:?}"
    );

    let mut files = vec![fill(&rig, 0, 15 << 20)];
    let offsets = 1..=10;
    for id in offsets.clone().map(|offset| offset.to_string()) {
        wait_for("a send", TIMEOUT, || ada.send(CONVERSATION_TOPIC, &id, "hi").ok());
    }
    files.push(fill(&rig, 1, 15 << 20));
    rig.await_outage(UserOutage::Disk, true);
    assert_eq!(ada.send(CONVERSATION_TOPIC, "last", "hi"), Err(100));

    wait_for("the backend has filled its reserve", TIMEOUT, || {
        let answer = rig.home.post("/api/topics/big/records", &large.repeat(15));
        answer.text().contains("disk is full").then_some(())
    });
    // A leader with a full disk hands its leadership over. The next leader accepts writes until it learns that most
    // disks are full, so the first calls may still succeed.
    let mut read = |offset| bob.call("read", &json!({"channel": CONVERSATION_TOPIC, "offset": offset}));
    assert_eq!(offsets.clone().find_map(|offset| read(offset).err()), Some(100));

    // Moderation goes on, because it may be what frees the disk.
    let changed = Ok(json!({"changed": true}));
    assert_eq!(ada.call("block", &json!({"user": "max"})), changed);
    assert_eq!(
        ada.call("delete", &json!({"channel": CONVERSATION_TOPIC, "offset": 1})),
        changed
    );
    assert_eq!(
        Ok(rig.backend_request("DELETE", "/api/rooms/group/participants/max", "")),
        changed
    );

    for file in files {
        fs::remove_file(file).unwrap();
    }
    rig.await_outage(UserOutage::Disk, false);
    wait_for("a send", TIMEOUT, || {
        ada.send(CONVERSATION_TOPIC, "last", "hi").ok()
    });
    wait_for("a read", TIMEOUT, || read(*offsets.end()).ok());
}
