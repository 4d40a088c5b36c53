//! Edits and reactions: who may make and read them, and that they leave with their message.

use serde_json::{Value, json};
use wiber_testkit::{TIMEOUT, wait_for};

use super::{
    rig::{Outcome, Rig, User},
    rooms::{ROOM, add, first_row, next_news},
};
use crate::http::send_request;

fn join(rig: &Rig, name: &str) -> User {
    add(rig, name, &json!({}));
    rig.user(name, &json!({"calls": ["edit", "react", "delete"]}))
}

fn edit(user: &mut User, offset: u64, text: &str) -> Outcome {
    let asked = json!({"channel": ROOM, "offset": offset, "id": text, "data": text});
    Ok(user.call("edit", &asked)?["offset"].take())
}

fn react(user: &mut User, offset: u64, key: &str, on: bool) -> Outcome {
    let id = format!("{offset}-{key}-{on}");
    let asked = json!({"channel": ROOM, "offset": offset, "id": id, "key": key, "on": on});
    Ok(user.call("react", &asked)?["offset"].take())
}

fn page(user: &mut User, mut asked: Value) -> Value {
    asked["channel"] = ROOM.into();
    user.call("messages", &asked).unwrap()
}

fn offsets(list: &Value) -> Vec<u64> {
    let all = list.as_array().into_iter().flatten();
    all.map(|each| each["offset"].as_u64().unwrap()).collect()
}

fn history(user: &mut User) -> Vec<u64> {
    offsets(&user.call("history", &json!({"channel": ROOM})).unwrap()["publications"])
}

/// Returns the offset of the first record that a device recovers after `offset`.
fn first_recovered(rig: &Rig, name: &str, offset: u64) -> Value {
    let mut device = rig.user(name, &json!({}));
    let epoch = page(&mut device, json!({}))["epoch"].take();
    let saved = json!({"channel": ROOM, "recover": true, "offset": offset, "epoch": epoch});
    assert_eq!(device.ask("subscribe", &saved).unwrap()["recovered"], true);
    device.next_push()["pub"]["offset"].take()
}

#[test]
fn a_message_shows_its_edit_and_its_reactions_and_each_change_is_an_event() {
    let rig = Rig::new(&[]);
    let [mut ada, mut bob] = ["ada", "bob"].map(|name| join(&rig, name));
    ada.send(ROOM, "m", "first").unwrap();
    bob.subscribe(ROOM).unwrap();
    assert_eq!(edit(&mut ada, 1, "second"), Ok(2.into()));
    assert_eq!(react(&mut ada, 1, "+", true), Ok(3.into()));
    let events = [(); 2].map(|()| {
        let event = bob.next_push()["pub"].take();
        json!([
            event["tags"]["event"],
            event["tags"]["target"],
            event["tags"]["quiet"],
            event["data"]
        ])
    });
    assert_eq!(
        events,
        [
            json!(["edited", "1", "true", "second"]),
            json!(["reacted", "1", "true", {"key": "+", "on": true}])
        ]
    );
    assert_eq!(react(&mut bob, 1, "+", false), Ok(Value::Null));

    let shown = page(&mut bob, json!({}))["messages"][0].take();
    assert_eq!(
        shown,
        json!({"offset": 1, "id": "m", "user": "ada", "time": shown["time"], "data": "second",
            "edited": shown["edited"].as_i64().unwrap(), "reactions": [{"key": "+", "count": 1, "mine": false}]})
    );
    let row = first_row(&mut bob);
    assert_eq!(
        json!([
            row["last"]["data"],
            row["last"]["offset"],
            row["unread"],
            row["read"]
        ]),
        json!(["second", 1, 1, 0])
    );
    assert_eq!(first_row(&mut ada)["read"], 1);
}

#[test]
fn a_change_needs_its_claim_its_message_and_room_for_its_key() {
    let rig = Rig::new(&["--app-limit", "messages=1000"]);
    let [mut ada, mut bob, mut cy] = ["ada", "bob", "cy"].map(|name| join(&rig, name));
    ada.send(ROOM, "m", "first").unwrap();
    let mut unclaimed = rig.user("ada", &json!({}));
    assert_eq!(edit(&mut unclaimed, 1, "no"), Err(103));
    assert_eq!(react(&mut unclaimed, 1, "+", true), Err(103));
    assert_eq!(edit(&mut bob, 1, "foreign"), Err(103));
    let as_ada = json!({"channel": ROOM, "offset": 1, "id": "x", "data": "forged", "user": "ada"});
    assert_eq!(bob.call("edit", &as_ada), Err(107));
    assert_eq!(edit(&mut ada, 1, "second"), Ok(2.into()));
    for offset in [0, 2, 3] {
        assert_eq!(react(&mut ada, offset, "+", true), Err(107));
    }
    assert_eq!(react(&mut ada, 1, &"k".repeat(65), true), Err(107));

    for (user, keys) in [(&mut ada, 0..20), (&mut bob, 20..40), (&mut cy, 40..50)] {
        for key in keys {
            react(user, 1, &key.to_string(), true).unwrap();
        }
        assert_eq!(react(user, 1, "more", true), Err(106));
    }
    assert!(react(&mut cy, 1, "0", true).is_ok());
    add(&rig, "cy", &json!({"allow": ["sub", "hst"]}));
    assert_eq!(react(&mut cy, 1, "1", true), Err(103));
}

#[test]
fn a_late_call_meets_nothing_in_another_history() {
    let rig = Rig::new(&[]);
    let mut ada = join(&rig, "ada");
    ada.send(ROOM, "m", "first").unwrap();
    let epoch = page(&mut ada, json!({}))["epoch"].take();
    for (method, mut asked) in [
        ("messages", json!({"around": 1})),
        ("edit", json!({"offset": 1, "id": "e", "data": "second"})),
        ("react", json!({"offset": 1, "id": "r", "key": "+"})),
        ("delete", json!({"offset": 1})),
    ] {
        asked["channel"] = ROOM.into();
        asked["epoch"] = "other-7".into();
        assert_eq!(ada.call(method, &asked), Err(112), "{method}");
        asked["epoch"] = epoch.clone();
        assert!(ada.call(method, &asked).is_ok(), "{method}");
    }
}

#[test]
fn no_call_shows_a_change_of_a_message_from_before_joining() {
    let rig = Rig::new(&[]);
    let mut ada = join(&rig, "ada");
    ada.send(ROOM, "old", "secret").unwrap();
    let mut bob = join(&rig, "bob");
    bob.subscribe(ROOM).unwrap();
    edit(&mut ada, 1, "still-secret").unwrap();
    react(&mut ada, 1, "+", true).unwrap();
    assert_eq!(first_row(&mut bob)["last"], Value::Null);
    ada.send(ROOM, "new", "hello").unwrap();

    assert_eq!(bob.next_push()["pub"]["offset"], 4);
    assert_eq!(first_recovered(&rig, "bob", 1), 4);
    assert_eq!(history(&mut bob), [4]);
    let own = bob.ask("history", &json!({"channel": ROOM, "limit": 9})).unwrap();
    assert_eq!(offsets(&own["publications"]), [4]);
    for window in [json!({}), json!({"around": 1}), json!({"after": 0})] {
        assert_eq!(offsets(&page(&mut bob, window)["messages"]), [4]);
    }
    assert_eq!(react(&mut bob, 1, "+", true), Err(107));
}

fn publish(rig: &Rig, query: &str, header: (&str, &str)) {
    let path = format!("/api/topics/{ROOM}/records{query}");
    let answer = send_request(rig.home.port, "POST", &path, &[header], "hello");
    assert_eq!(answer.status, 200, "{}", answer.text());
}

#[test]
fn the_backend_shows_a_conversation_only_to_its_two_people() {
    let rig = Rig::new(&[]);
    rig.publish("dm:ada:bob", "ada: hi");
    let status = |user| {
        rig.home
            .get(&format!("/api/chat/messages?channel=dm:ada:bob&user={user}"))
            .status
    };
    assert_eq!(["bob", "max"].map(status), [200, 403]);
}

#[test]
fn a_call_over_http_answers_as_its_rest_route_does() {
    let rig = Rig::new(&[]);
    rig.publish("dm:ada:bob", "ada: hi");
    rig.backend_request("PUT", "/api/users/bob/blocks/max", "");
    rig.backend_request(
        "POST",
        "/api/chat/set_room",
        r#"{"room":"lunch","data":{"title":"Lunch"}}"#,
    );
    for (call, arguments, route) in [
        (
            "messages",
            r#"{"channel":"dm:ada:bob"}"#,
            "/api/chat/messages?channel=dm:ada:bob",
        ),
        ("blocks", r#"{"user":"bob"}"#, "/api/users/bob/blocks"),
        ("room", r#"{"room":"lunch"}"#, "/api/rooms/lunch"),
        ("unread_total", r#"{"user":"bob"}"#, "/api/users/bob/unread_total"),
        ("export", r#"{"user":"bob"}"#, "/api/chat/export?user=bob"),
    ] {
        let answer = rig.backend_request("POST", &format!("/api/chat/{call}"), arguments);
        assert_eq!(answer, rig.home.get(route).json(), "{call}");
    }
    assert_eq!(rig.home.get("/api/rooms/lunch").json()["data"]["title"], "Lunch");
    for (arguments, cause) in [
        ("{}", "`user`"),
        (r#"{"user":7}"#, "user: invalid type"),
        (r#"{"name":"bob"}"#, "`name`"),
    ] {
        let answer = send_request(rig.home.port, "POST", "/api/chat/blocks", &[], arguments);
        assert_eq!(answer.status, 422);
        assert!(answer.text().contains(cause), "{}", answer.text());
    }
}

#[test]
fn a_purged_reaction_cannot_be_the_first_copy_of_a_message() {
    let rig = Rig::new(&[]);
    let [mut ada, mut bob] = ["ada", "bob"].map(|name| join(&rig, name));
    bob.send(ROOM, "m", "hello").unwrap();
    react(&mut ada, 1, "+", true).unwrap();
    rig.backend_request("POST", &format!("/api/topics/{ROOM}/purge"), "{}");
    let late = json!({"channel": ROOM, "id": "late", "data": "hi", "seen": 1});
    assert_eq!(
        ada.call("send", &late),
        Ok(json!({"offset": 3, "duplicate": false}))
    );
}

/// Offset 1 leaves by `remove`. Its edit and its reaction are at 3 and 4, and those of offset 2 are at 5 and 6.
fn check_leaving(publish_query: &str, remove: impl FnOnce(&Rig)) {
    let rig = Rig::new(&[]);
    let [mut ada, mut bob, mut cy] = ["ada", "bob", "cy"].map(|name| join(&rig, name));
    rig.backend_request("PATCH", &format!("/api/topics/{ROOM}"), r#"{"keep_per_key":1}"#);
    // A subscriber keeps the records in the gateway's memory.
    cy.subscribe(ROOM).unwrap();
    publish(&rig, publish_query, ("wiber-header-sender", "ada"));
    cy.send(ROOM, "m", "stays").unwrap();
    for (author, offset) in [(&mut ada, 1), (&mut cy, 2)] {
        edit(author, offset, "edited").unwrap();
        react(&mut bob, offset, "+", true).unwrap();
    }
    bob.subscribe("#bob").unwrap();
    remove(&rig);

    while bob.next_push()["pub"]["data"]["conversation"]["unread"] != 1 {}
    assert_eq!(first_row(&mut bob)["unread"], 1);
    assert_eq!(history(&mut bob)[..3], [2, 5, 6]);
    let shown = page(&mut bob, json!({"before": 7}))["messages"].take();
    assert_eq!((offsets(&shown), &shown[0]["data"]), (vec![2], &json!("edited")));
    assert_eq!(react(&mut cy, 1, "+", true), Err(107));
    if page(&mut bob, json!({}))["offset"] == 6 {
        assert_eq!(first_recovered(&rig, "bob", 2), 5);
    }
    let stored = 3 + history(&mut bob).iter().filter(|offset| **offset > 6).count();
    wait_for("the deletion of the orphans", TIMEOUT, || {
        (rig.backend_request("GET", &format!("/api/topics/{ROOM}"), "")["records"] == stored).then_some(())
    });
}

#[test]
fn changes_leave_with_a_deleted_message() {
    check_leaving("", |rig| {
        rig.backend_request("DELETE", &format!("/api/topics/{ROOM}/records/1"), "");
        assert_eq!(first_recovered(rig, "bob", 2), 5);
    });
}

#[test]
fn changes_leave_with_an_erased_message() {
    check_leaving("", |rig| {
        rig.backend_request("POST", "/api/users/erase", r#"{"user":"ada","rooms":true}"#);
    });
}

#[test]
fn changes_leave_with_a_purged_message() {
    check_leaving("", |rig| {
        rig.backend_request("POST", &format!("/api/topics/{ROOM}/purge"), r#"{"before":2}"#);
    });
}

#[test]
fn changes_leave_with_an_expired_message() {
    check_leaving("?ttl_ms=5000", |_| {});
}

#[test]
fn changes_leave_with_a_replaced_message() {
    check_leaving("?key=k", |rig| {
        publish(rig, "?key=k", ("wiber-header-wiber-quiet", "true"));
    });
}

/// Offset 3 is the room's last record. It leaves without a notice, while the gateway still has it in memory.
fn check_recovery_passes_the_last_record(add_and_remove: impl FnOnce(&Rig, &mut User)) {
    let rig = Rig::new(&[]);
    let [mut ada, mut bob] = ["ada", "bob"].map(|name| join(&rig, name));
    ada.subscribe(ROOM).unwrap();
    ada.send(ROOM, "1", "first").unwrap();
    ada.send(ROOM, "2", "second").unwrap();
    add_and_remove(&rig, &mut ada);
    wait_for("the removal", TIMEOUT, || {
        (!history(&mut ada).contains(&3)).then_some(())
    });
    let epoch = page(&mut bob, json!({}))["epoch"].take();
    let saved = json!({"channel": ROOM, "recover": true, "offset": 2, "epoch": epoch});
    assert_eq!(bob.ask("subscribe", &saved).unwrap()["recovered"], true);
    ada.send(ROOM, "4", "later").unwrap();
    assert_eq!(bob.next_push()["pub"]["offset"], 4);
}

#[test]
fn a_recovery_passes_a_last_edit_whose_message_is_purged() {
    check_recovery_passes_the_last_record(|rig, ada| {
        edit(ada, 1, "edited").unwrap();
        while ada.pushes.len() < 3 {
            ada.receive().unwrap();
        }
        rig.backend_request("POST", &format!("/api/topics/{ROOM}/purge"), r#"{"before":2}"#);
    });
}

#[test]
fn a_recovery_passes_a_last_message_that_has_expired() {
    check_recovery_passes_the_last_record(|rig, _| {
        publish(rig, "?ttl_ms=1000", ("wiber-header-sender", "ada"));
    });
}

#[test]
fn an_erased_persons_reactions_end() {
    let rig = Rig::new(&[]);
    let [mut ada, mut max] = ["ada", "max"].map(|name| join(&rig, name));
    ada.send(ROOM, "m", "hello").unwrap();
    react(&mut ada, 1, "+", true).unwrap();
    react(&mut max, 1, "+", true).unwrap();
    ada.subscribe("#ada").unwrap();
    rig.backend_request("POST", "/api/users/erase", r#"{"user":"max","rooms":true}"#);
    next_news(&mut ada, "deleted");
    assert_eq!(
        page(&mut ada, json!({}))["messages"][0]["reactions"],
        json!([{"key": "+", "count": 1, "mine": true}])
    );
    let ended = ada
        .call("history", &json!({"channel": ROOM, "after": 2, "limit": 1}))
        .unwrap()["publications"][0]
        .take();
    assert_eq!(
        json!([ended["data"], ended["info"]]),
        json!([{"key": "+", "on": false}, null])
    );
}

#[test]
fn the_news_of_a_change_name_nobody() {
    let rig = Rig::new(&[]);
    let mut ada = join(&rig, "ada");
    ada.send(ROOM, "old", "secret").unwrap();
    let mut bob = join(&rig, "bob");
    bob.subscribe("#bob").unwrap();
    react(&mut ada, 1, "+", true).unwrap();
    assert_eq!(next_news(&mut bob, "message")["user"], Value::Null);
}

#[test]
fn a_page_of_history_ends_within_a_long_run_of_hidden_changes() {
    let rig = Rig::new(&["--app-limit", "messages=100000"]);
    let mut ada = join(&rig, "ada");
    ada.send(ROOM, "old", "secret").unwrap();
    let mut bob = join(&rig, "bob");
    ada.send(ROOM, "new", "hello").unwrap();
    for version in 0..1_010 {
        edit(&mut ada, 1, &format!("secret-{version}")).unwrap();
    }
    let newest = bob.call("history", &json!({"channel": ROOM})).unwrap();
    assert_eq!(offsets(&newest["publications"]), [13]);
    let edge = &newest["publications"][0];
    assert_eq!(
        json!([
            edge["data"],
            edge["info"],
            edge["tags"]["quiet"],
            edge["tags"]["target"],
            newest["more"]
        ]),
        json!([{}, null, "true", null, true])
    );
    assert!(!newest.to_string().contains("secret"));
    let older = bob
        .call("history", &json!({"channel": ROOM, "before": 13}))
        .unwrap();
    assert_eq!(offsets(&older["publications"]), [2]);
    let saved = json!({"channel": ROOM, "recover": true, "offset": 2, "epoch": newest["epoch"]});
    assert_ne!(bob.ask("subscribe", &saved).unwrap()["recovered"], true);
}

#[test]
fn a_person_reacts_on_many_connections_at_once() {
    let rig = Rig::new(&[]);
    join(&rig, "ada").send(ROOM, "m", "hello").unwrap();
    let port = rig.home.port;
    std::thread::scope(|scope| {
        for key in 0..20 {
            scope.spawn(move || {
                let key = key.to_string();
                let asked = json!({"channel": ROOM, "offset": 1, "id": key, "key": key, "user": "ada"});
                let answer = send_request(port, "POST", "/api/chat/react", &[], asked.to_string());
                assert_eq!(answer.status, 200, "{}", answer.text());
            });
        }
    });
    assert_eq!(
        rig.backend_request("GET", &format!("/api/topics/{ROOM}"), "")["records"],
        21
    );
}

#[test]
fn the_last_line_shows_an_edit_without_a_sender_as_its_text() {
    let rig = Rig::new(&[]);
    let mut ada = join(&rig, "ada");
    rig.publish(ROOM, "score");
    let asked = json!({"channel": ROOM, "offset": 1, "id": "e", "data": "42"});
    rig.backend_request("POST", "/api/chat/edit", &asked.to_string());
    let last = first_row(&mut ada)["last"].take();
    assert_eq!(json!([last["text"], last["data"]]), json!(["42", "42"]));
}

#[test]
fn a_wrong_argument_is_named() {
    let rig = Rig::new(&[]);
    let mut ada = join(&rig, "ada");
    for method in ["react", "read"] {
        let call = json!({"method": method, "data": {"channel": ROOM, "offset": "7"}});
        ada.socket.send(&json!({"id": 1, "rpc": call}).to_string());
        let error = ada.receive().unwrap()["error"].take();
        assert!(error["message"].as_str().unwrap().contains("offset: "), "{error}");
    }
}
