//! Tests that every kind of socket is told when its gateway is not current, or when the cluster was rewound. The
//! simulation checks the bound of 15 s.

use std::{
    process::Command,
    time::{Duration, Instant},
};

use serde_json::{Value, json};
use wiber_testkit::{TIMEOUT, wait_for};

use super::rig::{CONVERSATION_TOPIC, PATH, Rig, User};
use crate::{
    home::TestGateway,
    http::send_request,
    socket::{Socket, upgrade},
};

fn await_health(rig: &Rig) {
    wait_for("a healthy port", TIMEOUT, || {
        (send_request(rig.port, "GET", "/healthz", &[], "").status == 200).then_some(())
    });
}

fn open(rig: &Rig, path: &str, first_event: &str) -> Socket {
    let mut socket = Socket::open(rig.home.port, path);
    socket.json_where(|frame| frame["event"] == first_event);
    socket
}

#[test]
fn every_kind_of_socket_is_told_when_its_node_has_lost_the_majority() {
    let rig = Rig::from_home(TestGateway::without_gateway(2), 4_096, &[]);
    let (mut subscriber, mut idler) = (rig.user("ada", &json!({})), rig.user("bob", &json!({})));
    subscriber.subscribe(CONVERSATION_TOPIC).unwrap();
    let mut sockets = [
        ("/live/records/t", "connected"),
        ("/live/records/t.*", "connected"),
        ("/live/records/t?order=100", "connected"),
        ("/live/topic/t", "connected"),
        ("/live/conversations?person=ada", "page"),
    ]
    .map(|(path, event)| (open(&rig, path, event), event));
    let mut simple = open(&rig, "/ws/t", "connected");

    rig.backend_request("POST", "/api/nodes/n2/kill", "");
    assert_eq!(
        (subscriber.socket.close_code(), idler.socket.close_code()),
        (3004, 3004)
    );
    assert_eq!(upgrade(rig.port, PATH, &[]).0, 503);
    assert_eq!(simple.json()["event"], "broker_closed");
    for (socket, _) in &mut sockets {
        socket.json_where(|frame| {
            frame["detail"]
                .as_str()
                .is_some_and(|text| text.contains("cannot confirm"))
        });
    }

    let (mut late, opened_at) = (Socket::open(rig.home.port, "/live/records/u.*"), Instant::now());
    late.json_where(|frame| frame["event"] == "disconnected");
    assert!(opened_at.elapsed() < Duration::from_secs(8));

    rig.backend_request("POST", "/api/nodes/n2/start", "");
    await_health(&rig);
    for (socket, event) in &mut sockets {
        socket.json_where(|frame| frame["event"] == *event);
    }
    rig.user("ada", &json!({}))
        .send(CONVERSATION_TOPIC, "1", "back")
        .unwrap();
}

/// Copies a folder beside the stopped node, and starts the node again.
fn copy_while_stopped(rig: &Rig, from: &str, to: &str) {
    rig.backend_request("POST", "/api/nodes/n1/stop", "");
    let [from, to] = [from, to].map(|name| rig.home.node_folder(name));
    if to.exists() {
        std::fs::remove_dir_all(&to).expect("the folder can be removed");
    }
    let copied = Command::new("cp").arg("-a").args([from, to]).status();
    assert!(copied.expect("cp runs").success());
    rig.backend_request("POST", "/api/nodes/n1/start", "");
    await_health(rig);
}

fn recover(user: &mut User, offset: u64, epoch: &Value) -> Value {
    let request = json!({"channel": CONVERSATION_TOPIC, "recover": true, "offset": offset, "epoch": epoch});
    user.ask("subscribe", &request).expect("a subscription")
}

#[test]
fn clients_learn_that_they_have_not_recovered_after_the_folders_are_put_back() {
    let rig = Rig::new(&[]);
    rig.publish(CONVERSATION_TOPIC, "early");
    copy_while_stopped(&rig, "n1", "copy");
    let mut ada = rig.user("ada", &json!({}));
    let epoch = ada.subscribe(CONVERSATION_TOPIC).unwrap()["epoch"].take();
    let path = format!("/live/records/{CONVERSATION_TOPIC}");
    let mut records = Socket::open(rig.home.port, &path);
    let first = records.json_where(|frame| frame["event"] == "connected");
    let remove =
        |user: &str| rig.backend_request("POST", "/api/users/remove", &json!({"user": user}).to_string());
    remove("eve");
    remove("max");
    rig.publish(CONVERSATION_TOPIC, "undone");
    assert_eq!(ada.next_push()["pub"]["data"], "undone");

    copy_while_stopped(&rig, "copy", "n1");
    rig.logged("older data folders were put back");
    let skipped = records.json_where(|frame| frame["event"] == "skipped");
    assert_eq!((&skipped["to"], skipped["detail"].is_string()), (&json!(1), true));
    let mut bob = rig.user("bob", &json!({}));
    bob.subscribe("#bob").unwrap();
    rig.publish(CONVERSATION_TOPIC, "other");
    let texts =
        [0, 1].map(|_| records.json_where(|frame| frame["event"] == "record")["payload"]["text"].take());
    assert_eq!(texts, ["early", "other"]);

    // The offset 2 exists again, and the epoch is the same.
    let (cluster, log_index) = (first["cluster"].as_str().unwrap(), &first["log_index"]);
    let resumed = format!("{path}?from=3&cluster={cluster}&log_index={log_index}");
    assert_eq!(Socket::open(rig.home.port, &resumed).json(), skipped);
    let mut ada = rig.user("ada", &json!({}));
    assert_ne!(recover(&mut ada, 2, &epoch)["recovered"], true);
    rig.publish(CONVERSATION_TOPIC, "new");
    assert_eq!(ada.next_push()["pub"]["data"], "new");
    assert!(
        rig.unauthenticated_socket()
            .connect(&super::rig::token("eve", &json!({"iat": 1})))
            .is_ok()
    );
    remove("bob");
    assert_eq!(bob.socket.close_code(), 3503);
}
