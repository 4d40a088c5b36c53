//! Tests the routes for rooms, blocks and deleting with a real node. The examples of the manual cover the plain cases.

use serde_json::{Value, json};

use crate::{
    home::{TestGateway, real_node},
    socket::Socket,
    topics::call,
};

#[track_caller]
fn post(home: &TestGateway, path: &str, body: &Value) -> Value {
    call(home, &format!("POST /api/{path}"), &body.to_string(), 200)
}

#[track_caller]
fn say(home: &TestGateway, from: &str, room: &str, text: &str) {
    post(
        home,
        "conversations/messages",
        &json!({"from": from, "room": room, "text": text}),
    );
}

#[test]
fn any_name_joins_writes_is_listed_and_leaves() {
    let home = real_node("");
    let (room, base) = ("a/b.c%", "/api/rooms/a%2Fb.c%25/participants");
    call(&home, &format!("PUT {base}/x%2Fy.z%20w"), "", 200);
    let added = post(
        &home,
        "fn/add_participant",
        &json!({"room": room, "user": "..", "allow": ["sub", "hst"]}),
    );
    assert_eq!(added["allow"], json!(["sub", "hst"]));
    let first = call(&home, &format!("GET {base}?limit=1"), "", 200);
    assert_eq!([&first["count"], &first["next_after"]], [&json!(2), &json!("..")]);
    let second = call(&home, &format!("GET {base}?after=.."), "", 200);
    assert_eq!(second["participants"][0]["user"], "x/y.z w");

    let mut list = Socket::open(home.port, "/live/conversations?person=..");
    say(&home, "x/y.z w", room, "hello");
    let row = list.json_where(|frame| frame["payload"]["conversations"][0]["unread"] == 1)["payload"]["conversations"][0].take();
    assert!(
        row["room"] == true && row["participants"] == 2 && row["last"]["text"] == "hello",
        "{row}"
    );
    assert_eq!(
        post(
            &home,
            "conversations/read",
            &json!({"person": "..", "topic": room})
        )["read"],
        1
    );
    list.json_where(|frame| frame["payload"]["conversations"][0]["unread"] == 0);

    for changed in [true, false] {
        assert_eq!(
            call(&home, &format!("DELETE {base}/%2E%2E"), "", 200)["changed"],
            changed
        );
    }
    list.json_where(|frame| frame["payload"]["conversations"] == json!([]));
}

#[test]
fn refusals_have_their_status_and_code() {
    let home = real_node("limits: {max_topics: 4}\n");
    call(&home, "PUT /api/rooms/r/participants/ada", "", 200);
    call(
        &home,
        "PUT /api/rooms/r/participants/muted",
        r#"{"allow":["sub"]}"#,
        200,
    );
    call(&home, "PUT /api/users/ada/blocks/max", "", 200);
    call(&home, "PUT /api/queues/q", "", 200);
    call(&home, "POST plain/records", "hello", 200);
    call(&home, "PUT dm:ada:law", r#"{"deny_delete":true}"#, 200);
    call(&home, "POST dm:ada:law/records", "hello", 200);
    let send = "POST /api/conversations/messages";
    for (request, body, status, code) in [
        (
            send,
            r#"{"from":"max","to":"ada","text":"t"}"#,
            403,
            "not_permitted",
        ),
        (
            send,
            r#"{"from":"max","room":"r","text":"t"}"#,
            403,
            "not_permitted",
        ),
        (
            send,
            r#"{"from":"muted","room":"r","text":"t"}"#,
            403,
            "not_permitted",
        ),
        (
            send,
            r#"{"from":"ada","room":"plain","text":"t"}"#,
            404,
            "not_a_room",
        ),
        (
            send,
            r#"{"from":"ada","room":"r","to":"max","text":"t"}"#,
            422,
            "invalid",
        ),
        (send, r#"{"from":"ada","text":"t"}"#, 422, "invalid"),
        (
            "POST /api/fn/publish",
            "convo=r&sender=max&message=t&in_room=true",
            403,
            "forbidden",
        ),
        (
            "POST /api/conversations/read",
            r#"{"person":"max","topic":"r"}"#,
            422,
            "invalid",
        ),
        ("GET /api/rooms/plain/participants", "", 404, "not_a_room"),
        ("DELETE /api/rooms/plain/participants/ada", "", 404, "not_a_room"),
        ("PUT /api/rooms/q/participants/ada", "", 409, "cannot_be_room"),
        ("PUT /api/rooms/fifth/participants/ada", "", 409, "not_stored"),
        ("PUT /api/rooms/dm:a:b/participants/a", "", 422, "invalid"),
        (
            "PUT /api/rooms/r/participants/max",
            r#"{"allow":["all"]}"#,
            422,
            "invalid",
        ),
        (
            "PUT /api/rooms/r/participants/max?history=all",
            "",
            422,
            "invalid",
        ),
        ("DELETE r/records/1", "", 404, "no_such_message"),
        ("DELETE plain/records/1", "", 404, "no_such_message"),
        ("DELETE dm:ada:law/records/1", "", 409, "delete_denied"),
        ("DELETE r/records/last", "", 422, "invalid"),
    ] {
        assert_eq!(
            call(&home, request, body, status)["code"],
            code,
            "{request} {body}"
        );
    }
    let rooms = call(&home, "GET /api/rooms", "", 200)["rooms"].take();
    assert_eq!(
        rooms,
        json!([{"room": "r", "participants": 2, "high_watermark": 0}])
    );
}

#[test]
fn a_deleted_message_is_in_no_answer_and_open_sockets_get_its_notice() {
    let home = real_node("");
    for user in ["ada", "bob"] {
        call(&home, &format!("PUT /api/rooms/r/participants/{user}"), "", 200);
    }
    // This socket keeps the messages in the gateway's memory.
    let mut open = Socket::open(home.port, "/live/topic/r?from=1");
    open.json_where(|frame| frame["event"] == "connected");
    for (from, text) in [("bob", "kept"), ("bob", "swordfish"), ("ada", "swordfish")] {
        say(&home, from, "r", text);
    }
    open.json_where(|frame| frame["payload"]["offset"] == 3);
    for changed in [true, false] {
        assert_eq!(
            post(&home, "fn/delete_message", &json!({"topic": "r", "offset": 2}))["changed"],
            changed
        );
    }
    assert_eq!(
        open.json_where(|frame| frame["event"] == "message")["payload"]["deletes"],
        2
    );
    let erased = post(&home, "users/erase", &json!({"user": "ada", "rooms": true}));
    assert_eq!(
        erased,
        json!({"erased": 0, "rooms": 1, "blocks": 0, "messages": 1})
    );
    open.json_where(|frame| frame["payload"]["deletes"] == 3);

    for path in [
        "/api/conversations?person=bob",
        "/api/conversations/messages?topic=r",
        "/api/topics/r/records?from=1",
        "/api/topics/r/search",
        "/api/topics/r/export",
        "/api/history/r",
        "/messages?as=bob&room=r",
    ] {
        let answer = home.get(path);
        assert!(
            answer.text().contains("kept") && !answer.text().contains("swordfish"),
            "{path}: {}",
            answer.text()
        );
    }
    assert_eq!(
        call(&home, "GET r/search?q=swordfish", "", 200)["records"],
        json!([])
    );
    assert!(home.get("/api/trace/message?topic=r&offset=2").json()["message"].is_null());
    let mut late = Socket::open(home.port, "/live/topic/r?from=1");
    let offsets =
        [(); 3].map(|()| late.json_where(|frame| frame["event"] == "message")["payload"]["offset"].take());
    assert_eq!(offsets, [1, 4, 5]);
}
