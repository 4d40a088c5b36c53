//! Tests that a reconnecting client either gets all records that it has missed, or is told that some are lost.

use serde_json::{Value, json};

use super::rig::{CONVERSATION_TOPIC, Rig, User, token};
use crate::home::TestGateway;

/// Subscribes on a new socket. Returns `recovered`, `offset` and `end` of the answer.
fn recover(rig: &Rig, offset: u64, epoch: &Value) -> (Value, User) {
    let mut ada = rig.user("ada", &json!({}));
    let answer = ada
        .ask(
            "subscribe",
            &json!({"channel": CONVERSATION_TOPIC, "recover": true, "offset": offset, "epoch": epoch}),
        )
        .unwrap();
    assert!(ada.pushes.is_empty(), "a record has overtaken the answer");
    (
        json!([answer["recovered"], answer["offset"], answer["data"]["end"]]),
        ada,
    )
}

#[test]
fn a_recovery_answers_with_the_clients_offset_and_admits_each_loss() {
    let [rig, other] = [(); 2].map(|()| Rig::new(&[]));
    for _ in 0..5 {
        rig.publish(CONVERSATION_TOPIC, "hi");
        other.publish(CONVERSATION_TOPIC, "hi");
    }
    let epoch = rig.user("ada", &json!({})).subscribe(CONVERSATION_TOPIC).unwrap()["epoch"].take();
    let (answer, mut ada) = recover(&rig, 2, &epoch);
    assert_eq!(answer, json!([true, 2, 5]));
    rig.publish(CONVERSATION_TOPIC, "hi");
    assert_eq!(
        [(); 4].map(|()| ada.next_push()["pub"]["offset"].take()),
        [3, 4, 5, 6]
    );
    assert_eq!(recover(&other, 2, &epoch).0, json!([false, 5, 5]));
    rig.backend_request(
        "POST",
        &format!("/api/topics/{CONVERSATION_TOPIC}/purge"),
        r#"{"before":4}"#,
    );
    assert_eq!(recover(&rig, 3, &epoch).0, json!([true, 3, 6]));
    assert_eq!(
        rig.user("ada", &json!({})).subscribe(CONVERSATION_TOPIC).unwrap()["data"]["start"],
        4
    );
    for lost in [0, 2, 7, u64::MAX] {
        assert_eq!(recover(&rig, lost, &epoch).0, json!([false, 6, 6]));
    }
    rig.backend_request("DELETE", &format!("/api/topics/{CONVERSATION_TOPIC}"), "");
    let (answer, mut ada) = recover(&rig, 5, &epoch);
    assert_eq!(answer[0], false);
    rig.publish(CONVERSATION_TOPIC, "again");
    assert_eq!(ada.next_push()["pub"]["data"], "again");
}

#[test]
fn the_first_record_of_a_channel_comes_after_its_epoch() {
    let rig = Rig::new(&[]);
    let claim = json!({"channels": [CONVERSATION_TOPIC]});
    let (mut ada, mut bob) = (rig.user("ada", &json!({})), rig.user("bob", &claim));
    let empty = ada.subscribe(CONVERSATION_TOPIC).unwrap()["epoch"].take();
    rig.publish(CONVERSATION_TOPIC, "first");
    assert_eq!(ada.next_push()["unsubscribe"]["code"], 2500);
    let again = ada
        .ask(
            "subscribe",
            &json!({"channel": CONVERSATION_TOPIC, "recover": true, "epoch": empty}),
        )
        .unwrap();
    assert_eq!(again["recovered"], true);
    assert_eq!(bob.next_push()["subscribe"]["epoch"], again["epoch"]);
    assert_eq!(
        [ada, bob].map(|mut user| user.next_push()["pub"]["data"].take()),
        ["first"; 2]
    );
    rig.publish(CONVERSATION_TOPIC, "second");
    let (mut bob, subs) = (
        rig.unauthenticated_socket(),
        json!({"recover": true, "offset": 1, "epoch": again["epoch"]}),
    );
    let connected = bob
        .ask(
            "connect",
            &json!({"token": token("bob", &claim), "subs": {CONVERSATION_TOPIC: subs, "dm:ada:eve": subs}}),
        )
        .unwrap();
    assert_eq!(connected["subs"].as_object().unwrap().len(), 1);
    assert_eq!(bob.next_push()["pub"]["data"], "second");
}

#[test]
fn a_deletion_that_overtakes_a_slow_reader_ends_its_subscription() {
    let rig = Rig::new(&["--send-timeout", "600", "--app-limit", "reads=10000"]);
    for _ in 0..12 {
        rig.publish(CONVERSATION_TOPIC, &"x".repeat(500_000));
    }
    let mut ada = rig.user("ada", &json!({}));
    let epoch = ada
        .ask(
            "subscribe",
            &json!({"channel": CONVERSATION_TOPIC, "recover": true}),
        )
        .unwrap()["epoch"]
        .take();
    rig.backend_request(
        "POST",
        &format!("/api/topics/{CONVERSATION_TOPIC}/purge"),
        r#"{"before":12}"#,
    );
    for offset in 0..11 {
        let push = ada.next_push();
        if push["unsubscribe"]["code"] == 2500 {
            assert_eq!(recover(&rig, offset, &epoch).0, json!([false, 12, 12]));
            return;
        }
        assert_eq!(push["pub"]["offset"], offset + 1);
    }
    panic!("the gateway has read 5 MB ahead of one reader");
}

#[test]
fn without_a_majority_nothing_is_final_and_no_loss_is_reported() {
    let rig = Rig::from_home(TestGateway::without_gateway(2), 4_096, &[]);
    let mut ada = rig.user("ada", &json!({}));
    rig.backend_request("POST", "/api/nodes/n2/kill", "");
    ada.socket.send(
        &json!({"id": 1, "subscribe": {"channel": CONVERSATION_TOPIC, "recover": true, "offset": 1, "epoch": "e"}})
            .to_string(),
    );
    assert_eq!(
        rig.unauthenticated_socket().connect(&token("bob", &json!({}))),
        Err(3004)
    );
    assert_eq!(ada.answer("subscribe"), Err(100));
    assert_eq!(
        crate::http::send_request(rig.port, "GET", "/healthz", &[], "").status,
        503
    );
}
