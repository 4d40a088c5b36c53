//! Tests that a reconnecting client either gets all records that it has missed, or is told that some are lost.

use serde_json::{Value, json};

use super::rig::{CONVERSATION_TOPIC, Rig, User, caps, token};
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
fn the_epoch_of_an_empty_channel_holds_for_its_first_topic() {
    let rig = Rig::new(&[]);
    let claim = json!({"channels": [CONVERSATION_TOPIC]});
    let (mut ada, bob) = (rig.user("ada", &json!({})), rig.user("bob", &claim));
    let empty = ada.subscribe(CONVERSATION_TOPIC).unwrap()["epoch"].take();
    rig.publish(CONVERSATION_TOPIC, "first");
    assert_eq!(
        [ada, bob].map(|mut user| user.next_push()["pub"]["data"].take()),
        ["first"; 2]
    );
    rig.publish(CONVERSATION_TOPIC, "second");
    let (mut bob, subs) = (
        rig.unauthenticated_socket(),
        json!({"recover": true, "offset": 1, "epoch": empty}),
    );
    let connected = bob
        .ask(
            "connect",
            &json!({"token": token("bob", &claim), "subs": {CONVERSATION_TOPIC: subs, "dm:ada:eve": subs}}),
        )
        .unwrap();
    assert_eq!(connected["subs"].as_object().unwrap().len(), 1);
    assert_eq!(bob.next_push()["pub"]["data"], "second");
    let page = bob.call(
        "history",
        &json!({"channel": CONVERSATION_TOPIC, "before": 2, "epoch": empty}),
    );
    assert_eq!(page.unwrap()["publications"][0]["data"], "first");
    let of_other_cluster = json!(format!("0{}", empty.as_str().unwrap()));
    assert_eq!(recover(&rig, 1, &of_other_cluster).0, json!([false, 2, 2]));
    rig.backend_request("DELETE", &format!("/api/topics/{CONVERSATION_TOPIC}"), "");
    rig.publish(CONVERSATION_TOPIC, "of a later topic");
    assert_eq!(recover(&rig, 2, &empty).0, json!([false, 3, 3]));
}

#[test]
fn the_epoch_of_an_empty_channel_does_not_hold_after_a_forgotten_topic() {
    let home = TestGateway::without_gateway(1);
    home.cluster.append_config("limits:\n  max_topics: 4\n");
    let rig = Rig::from_home(home, 4_096, &[]);
    let empty = rig.user("ada", &json!({})).subscribe(CONVERSATION_TOPIC).unwrap()["epoch"].take();
    for topic in [CONVERSATION_TOPIC, "t", "u", "v", "w", "x", "y"] {
        rig.publish(topic, "old");
        rig.backend_request("DELETE", &format!("/api/topics/{topic}"), "");
    }
    rig.publish(CONVERSATION_TOPIC, "new");
    assert_eq!(recover(&rig, 1, &empty).0, json!([false, 1, 1]));
}

#[test]
fn recovery_needs_the_right_to_history_unless_the_flag_is_off() {
    for (flags, is_open) in [
        (&[][..], false),
        (&["--app-recovery-needs-history"], false),
        (&["--app-recovery-needs-history=false"], true),
    ] {
        let rig = Rig::new(flags);
        rig.publish("room", "earlier");
        let mut asked = json!({"channel": "room", "recover": true});
        let mut newcomer = rig.user("ada", &caps(&["room"], &["sub"]));
        let answer = newcomer.ask("subscribe", &asked).unwrap();
        assert_eq!(answer["recovered"], is_open);
        let connect = json!({"token": token("ada", &json!({"channels": ["room"]})), "subs": {"room": asked}});
        let connected = rig.unauthenticated_socket().ask("connect", &connect).unwrap();
        assert_eq!(connected["subs"]["room"]["recovered"], is_open);
        asked["epoch"] = answer["epoch"].clone();
        for (offset, allow) in [(0, &["sub", "hst"][..]), (1, &["sub"])] {
            asked["offset"] = offset.into();
            assert_eq!(
                rig.user("bob", &caps(&["room"], allow))
                    .ask("subscribe", &asked)
                    .unwrap()["recovered"],
                true
            );
        }
        rig.publish("room", "later");
        assert_eq!(
            newcomer.next_push()["pub"]["data"],
            if is_open { "earlier" } else { "later" }
        );
    }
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
            assert_eq!(
                ada.socket.close_code(),
                3010,
                "a client that does not subscribe again must reconnect"
            );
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
    wiber_testkit::wait_for("the gauge", wiber_testkit::TIMEOUT, || {
        (rig.metric(r#"app_refusing_all{cause="unavailable"}"#) == 1).then_some(())
    });
}
