//! Tests sending, the formats of publications, history, lists, presence and typing.

use serde_json::{Value, json};

use super::rig::{ALL_RIGHTS, CONVERSATION_TOPIC, Rig, caps};

#[test]
fn a_message_is_stored_once_for_each_user_and_id_and_names_its_true_sender() {
    let rig = Rig::new(&[]);
    let [mut ada, mut phone, mut bob] = ["ada", "ada", "bob"].map(|name| rig.user(name, &json!({})));
    assert_eq!(
        ada.send(CONVERSATION_TOPIC, "m", "hi"),
        Ok(json!({"offset": 1, "duplicate": false}))
    );
    assert_eq!(
        phone.send(CONVERSATION_TOPIC, "m", "hi"),
        Ok(json!({"offset": 1, "duplicate": true}))
    );
    assert_eq!(phone.send(CONVERSATION_TOPIC, "m", "other"), Err(107));
    ada.subscribe(CONVERSATION_TOPIC).unwrap();
    assert_eq!(bob.send(CONVERSATION_TOPIC, "m", "ada: hi").unwrap()["offset"], 2);
    let got = ada.next_push()["pub"].take();
    assert_eq!(
        [&got["data"], &got["info"]["user"], &got["tags"]["id"]],
        ["ada: hi", "bob", "m"]
    );
    let stored = rig.backend_request(
        "GET",
        &format!("/api/topics/{CONVERSATION_TOPIC}/records?from=2"),
        "",
    )["records"][0]
        .take();
    assert_eq!(
        (&stored["text"], &stored["headers"]),
        (&json!("bob: ada: hi"), &json!({"sender": "bob"}))
    );
    assert_eq!(got["tags"]["lamport"], stored["logical_time"].to_string());
    assert_eq!(
        bob.call(
            "send",
            &json!({"channel": CONVERSATION_TOPIC, "id": "h", "data": 1, "headers": {"sender": "ada"}})
        ),
        Err(107)
    );
    for (offset, unread) in [(1, 1), (99, 0)] {
        assert_eq!(
            ada.call("read", &json!({"channel": CONVERSATION_TOPIC, "offset": offset})),
            Ok(json!({"read": 2 - unread}))
        );
        let row = phone.call("conversations", &Value::Null).unwrap()["conversations"][0].take();
        assert_eq!(
            (&row["unread"], &row["last"]["user"]),
            (&json!(unread), &json!("bob"))
        );
    }
    assert_eq!(
        ["users", "sockets", "subscriptions", "messages_total"]
            .map(|name| rig.metric(&format!("app_{name}"))),
        [2, 3, 1, 2]
    );
}

#[test]
fn any_data_comes_back_unchanged_and_on_one_line() {
    let (rig, name) = (Rig::new(&[]), "Mary Ann:é");
    let mut mary = rig.user(name, &caps(&["room"], &ALL_RIGHTS));
    for channel in ["dm:Mary%20Ann%3Aé:bob", "room"] {
        mary.send(channel, "first", 0).unwrap();
        mary.subscribe(channel).unwrap();
        for data in json!([null, 42, "42", "", " a\nb ", "Mary Ann:é: hi", {"a": [true]}])
            .as_array()
            .unwrap()
        {
            mary.ask("publish", &json!({"channel": channel, "data": data}))
                .unwrap();
            let got = mary.next_push()["pub"].take();
            assert_eq!(
                (got.get("data"), got["info"]["user"].as_str()),
                (Some(data), Some(name))
            );
        }
    }
    mary.call(
        "send",
        &json!({"channel": "room", "id": "b", "data": "/wA=", "encoding": "base64"}),
    )
    .unwrap();
    rig.publish("room", "{\r\n  \"pretty\": 1\n}\n");
    rig.publish("room", "1e999");
    for expected in [
        json!(["/wA=", "base64"]),
        json!([{"pretty": 1}, null]),
        json!(["1e999", "text"]),
    ] {
        let got = mary.next_push()["pub"].take();
        assert_eq!(json!([got["data"], got["tags"]["encoding"]]), expected);
    }
}

#[test]
fn history_has_full_pages_in_both_directions_over_gaps() {
    let rig = Rig::new(&[]);
    rig.backend_request("PUT", "/api/topics/room", r#"{"keep_per_key":1}"#);
    for key in "xaxbxcx".chars() {
        rig.backend_request("POST", &format!("/api/topics/room/records?key={key}"), "hi");
    }
    let mut ada = rig.user("ada", &caps(&["room"], &ALL_RIGHTS));
    let offsets = |page: &Value| -> Value {
        page["publications"]
            .as_array()
            .unwrap()
            .iter()
            .map(|got| got["offset"].clone())
            .collect()
    };
    for (side, offset, expected) in [
        ("before", None, json!([[6, 7], true])),
        ("before", Some(7), json!([[4, 6], true])),
        ("before", Some(2), json!([[], false])),
        ("before", Some(0), json!([[], false])),
        ("after", Some(2), json!([[4, 6], true])),
        ("after", Some(7), json!([[], false])),
    ] {
        let page = ada
            .call("history", &json!({"channel": "room", "limit": 2, side: offset}))
            .unwrap();
        assert_eq!(
            json!([offsets(&page), page["more"]]),
            expected,
            "{side} {offset:?}"
        );
    }
    for (limit, reverse, expected) in [
        (0, false, json!([])),
        (2, false, json!([2, 4])),
        (-1, true, json!([7, 6, 4, 2])),
    ] {
        let page = ada
            .ask(
                "history",
                &json!({"channel": "room", "limit": limit, "reverse": reverse}),
            )
            .unwrap();
        assert_eq!((offsets(&page), &page["offset"]), (expected, &json!(7)));
    }
    for (after, epoch) in [(2, "other"), (u64::MAX, "")] {
        assert_eq!(
            ada.call(
                "history",
                &json!({"channel": "room", "after": after, "epoch": epoch})
            ),
            Err(112)
        );
    }
    assert_eq!(
        offsets(
            &ada.call("history", &json!({"channel": CONVERSATION_TOPIC, "after": 0}))
                .unwrap()
        ),
        json!([])
    );
}

#[test]
fn presence_and_typing_reach_the_others_and_store_nothing() {
    let rig = Rig::new(&[]);
    let (mut ada, mut bob) = (
        rig.user("ada", &json!({})),
        rig.user("bob", &json!({"info": {"name": "Bob"}})),
    );
    ada.ask(
        "subscribe",
        &json!({"channel": CONVERSATION_TOPIC, "join_leave": true}),
    )
    .unwrap();
    assert_eq!(ada.next_push()["join"]["info"]["user"], "ada");
    bob.subscribe(CONVERSATION_TOPIC).unwrap();
    assert_eq!(ada.next_push()["join"]["info"]["conn_info"]["name"], "Bob");
    assert_eq!(
        ada.ask("presence_stats", &json!({"channel": CONVERSATION_TOPIC})),
        Ok(json!({"num_clients": 2, "num_users": 2}))
    );
    ada.call("typing", &json!({"channel": CONVERSATION_TOPIC}))
        .unwrap();
    let typing = bob.next_push()["pub"].take();
    assert_eq!(
        json!([typing["tags"]["event"], typing["info"]["user"], typing["offset"]]),
        json!(["typing", "ada", null])
    );
    drop(bob);
    assert_eq!(ada.next_push()["leave"]["info"]["user"], "bob");
    assert_eq!(
        rig.home.get(&format!("/api/topics/{CONVERSATION_TOPIC}")).status,
        404
    );
}

#[test]
fn a_scalar_that_is_marked_as_text_arrives_as_that_text() {
    let rig = Rig::new(&[]);
    let mut ada = rig.user("ada", &json!({"channels": ["room"]}));
    for (kind, body, expected) in [
        (
            "text/plain",
            "9400111899223197428490",
            json!("9400111899223197428490"),
        ),
        ("Text/Plain; charset=utf-8", " true", json!(" true")),
        ("text/plain", r#""Hi""#, json!(r#""Hi""#)),
        ("text/plain", " [1]", json!([1])),
        ("application/json", "42", json!(42)),
    ] {
        let headers = [("wiber-header-content-type", kind)];
        let answer =
            crate::http::send_request(rig.home.port, "POST", "/api/topics/room/records", &headers, body);
        assert_eq!(answer.status, 200);
        assert_eq!(ada.next_push()["pub"]["data"], expected);
    }
}

#[test]
fn a_publishers_header_makes_no_notice_of_a_deletion() {
    let rig = Rig::new(&[]);
    let mut ada = rig.user("ada", &json!({"channels": ["room"]}));
    let headers = [("wiber-header-wiber-deleted", "1")];
    let answer = crate::http::send_request(rig.home.port, "POST", "/api/topics/room/records", &headers, "hi");
    assert_eq!(answer.status, 200);
    let push = ada.next_push();
    assert_eq!(
        (&push["pub"]["data"], push["pub"]["tags"].get("event")),
        (&json!("hi"), None)
    );
}
