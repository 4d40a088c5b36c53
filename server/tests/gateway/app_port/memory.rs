//! Tests what users, the backend and the operator get while a node is short of memory.

use serde_json::json;
use wiber_protocol::gateway::UserOutage;
use wiber_testkit::{TIMEOUT, wait_for};

use super::{
    rig::{CONVERSATION_TOPIC, Rig},
    rooms::with_calls,
};
use crate::{home::TestGateway, http::send_request};

/// Restarts the third node with this `WIBER_MEMORY_LIMIT`.
fn limit_memory(rig: &mut Rig, limit: &str) {
    let cluster = &mut rig.home.cluster;
    cluster.stop(2);
    cluster.set_variable(2, "WIBER_MEMORY_LIMIT", limit);
    cluster.start_node(2);
}

#[test]
fn one_node_that_is_short_of_memory_stops_new_conversations_and_nothing_else() {
    let mut home = TestGateway::without_gateway(3);
    let node = std::path::Path::new(env!("CARGO_BIN_EXE_wiber-gateway")).with_file_name("wiber-node");
    home.cluster.use_binary(node);
    home.cluster.start();
    let mut rig = Rig::from_home(home, 4_096, &[]);
    let mut ada = rig.user("ada", &with_calls());
    wait_for("a send", TIMEOUT, || ada.send(CONVERSATION_TOPIC, "1", "hi").ok());

    limit_memory(&mut rig, "3MiB");
    rig.await_outage(UserOutage::Memory, true);
    wait_for("all nodes know of the shortage", TIMEOUT, || {
        let knows = |at| {
            rig.home
                .cluster
                .status(at)
                .is_some_and(|status| status["short_of_memory"] == json!(["n3"]))
        };
        (0..3).all(knows).then_some(())
    });
    let mut ada = rig.user("ada", &with_calls());
    wait_for("a send", TIMEOUT, || ada.send(CONVERSATION_TOPIC, "2", "hi").ok());
    assert_eq!(ada.send("dm:ada:max", "1", "hi"), Err(100));
    assert_eq!(ada.call("block", &json!({"user": "max"})), Err(100));
    assert_eq!(rig.refusals("memory"), 2);
    for (method, path, body) in [
        ("POST", "/api/topics/new/records", "hi"),
        ("PUT", "/api/topics/new", "{}"),
        ("PUT", "/api/rooms/team/participants/ada", "{}"),
        ("PUT", "/api/users/ada/blocks/max", ""),
    ] {
        let answer = send_request(rig.home.port, method, path, &[], body);
        assert_eq!(answer.status, 507, "{path}: {}", answer.text());
        assert_eq!(answer.json()["code"], "memory");
        assert!(
            answer.text().contains("memory is short on n3"),
            "{}",
            answer.text()
        );
    }
    assert!(
        rig.home
            .get("/api/attention")
            .text()
            .contains("n3 is short of memory")
    );
    let (_, metrics) = rig.home.cluster.get(2, "/metrics").unwrap();
    for sample in ["wiber_memory_short 1", "wiber_memory_allowed_bytes 2097152"] {
        assert!(metrics.lines().any(|line| line == sample), "{sample}");
    }

    limit_memory(&mut rig, "off");
    rig.await_outage(UserOutage::Memory, false);
    let mut ada = rig.user("ada", &with_calls());
    wait_for("a new conversation", TIMEOUT, || {
        ada.send("dm:ada:max", "1", "hi").ok()
    });
}
