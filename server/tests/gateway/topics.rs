//! Tests settings, keys, delays and batches with a real node. The examples of the manual cover the plain cases.

use std::{
    io::{BufRead as _, BufReader, Write as _},
    thread,
};

use serde_json::{Value, json};

use crate::{
    home::{TestGateway, real_node},
    http::{connect, send_request},
    socket::Socket,
};

/// Sends a request such as `PUT t`, checks the status, and returns the answer. A relative path is below `/api/topics/`.
#[track_caller]
pub(crate) fn call(home: &TestGateway, request: &str, body: &str, status: u16) -> Value {
    let (method, path) = request.split_once(' ').unwrap();
    let base = if path.starts_with('/') { "" } else { "/api/topics/" };
    let answer = send_request(home.port, method, &format!("{base}{path}"), &[], body);
    assert_eq!(answer.status, status, "{request} {body:.200}: {}", answer.text());
    answer.json()
}

#[track_caller]
pub(crate) fn batch(home: &TestGateway, messages: impl IntoIterator<Item = Value>, status: u16) -> Value {
    let body = json!({"messages": Value::from_iter(messages)});
    call(home, "POST /api/batch", &body.to_string(), status)
}

fn next_payload(socket: &mut Socket) -> Value {
    socket.json_where(|frame| frame["payload"].is_object())["payload"].take()
}

#[test]
fn refusals_have_their_status_and_code_and_change_nothing() {
    let home = real_node("limits: {max_topics: 2, max_tracked_records: 1, max_delayed_records: 1}\n");
    call(
        &home,
        "PUT full",
        r#"{"max_records":1,"discard":"new","deny_delete":true}"#,
        200,
    );
    call(&home, "POST full/records", "", 200);
    call(&home, &format!("POST t/records?ttl_ms={}", u64::MAX), "", 200);
    call(&home, &format!("POST t/records?delay_ms={}", u64::MAX), "", 200);
    for (request, body, status, code) in [
        ("PUT third", "", 507, "too_many_topics"),
        ("POST third/records", "", 507, "too_many_topics"),
        ("POST t/records?key=k", "", 507, "too_many_tracked"),
        ("POST t/records?at=4102444800", "", 507, "too_many_delayed"),
        ("POST /api/fn/publish", "convo=full&message=m", 507, "topic_full"),
        ("POST /dm/full", r#"{"message":"m"}"#, 507, ""),
        ("POST /dm/third", r#"{"message":"m"}"#, 503, ""),
        ("PUT full", "", 409, "topic_exists"),
        ("DELETE full", "", 409, "delete_denied"),
        ("GET third", "", 404, "no_topic"),
        ("POST third/purge", "", 404, "no_topic"),
        ("DELETE t/delayed/other", "", 404, "not_delayed"),
    ] {
        assert_eq!(
            call(&home, request, body, status)["code"]
                .as_str()
                .unwrap_or_default(),
            code,
            "{request}"
        );
    }
    for (request, body, named) in [
        ("PATCH t", "", "one setting"),
        ("PATCH t", r#"{"max_records":0}"#, "`max_records`"),
        ("PATCH t", r#"{"deny_delete":"yes"}"#, "`deny_delete`"),
        ("POST t/purge?before=1", "", "`before`"),
        ("POST t/purge", r#"{"key":null}"#, "`key`"),
        ("POST t/records?end_key=true", "", "`key`"),
        ("POST t/records?delay_ms=1&at=1", "", "`at`"),
        ("POST t/records?delay_ms=1&expect=1", "", "`delay_ms`"),
        ("GET t/records?key=k&since=1", "", "`since`"),
        ("POST /api/batch", r#"{"messages":[]}"#, "1 to 1000"),
    ] {
        let error = call(&home, request, body, 422);
        assert!(error["detail"].as_str().unwrap().contains(named), "{error}");
    }
    assert_eq!(call(&home, "GET t", "", 200)["records"], 1);
}

#[test]
fn pages_go_backwards_over_gaps() {
    let home = real_node("");
    call(&home, "PUT t", r#"{"keep_per_key":1}"#, 200);
    // Each record with the key `k` is replaced by the next record with that key, which leaves gaps in the offsets. The
    // topic is large, so that the node needs several steps to fill a large page.
    let has_key = |offset: &u64| offset % 7 < 3;
    for first in [1, 1_001, 2_001] {
        let message = |offset| json!({"topic": "t", "key": has_key(&offset).then_some("k")});
        batch(&home, (first..first + 1_000).map(message), 200);
    }
    call(&home, "POST t/purge", r#"{"before":9}"#, 200);
    let kept: Vec<u64> = (9..=3_000)
        .filter(|offset| !has_key(offset) || *offset == 2_998)
        .collect();
    for size in [100, 1_500] {
        let mut before = u64::MAX;
        for expected in kept.rchunks(size).chain([&[][..]]) {
            let page = call(
                &home,
                &format!("GET t/records?last={size}&before={before}"),
                "",
                200,
            );
            let offsets = page["records"]
                .as_array()
                .unwrap()
                .iter()
                .map(|record| record["offset"].as_u64().unwrap());
            assert_eq!(offsets.collect::<Vec<_>>(), expected);
            before = expected.first().copied().unwrap_or(0);
        }
    }
    for other in ["from=1", "since=1", "key=k"] {
        call(&home, &format!("GET t/records?before=5&{other}"), "", 422);
    }
}

#[test]
fn a_batch_and_a_purge_can_be_repeated_with_their_ids() {
    let home = real_node("");
    let first = json!({"topic": "a", "id": "1", "data": "/wA=", "key": "x/ é", "headers": {"Kind": "raw"}});
    let second = json!({"topic": "b", "id": "2", "text": "two"});
    for (bad, status) in [
        (json!({"topic": "b", "data": "?"}), 422),
        (json!({"topic": "b", "expect": 7}), 409),
    ] {
        assert_eq!(batch(&home, [first.clone(), bad], status)["index"], 1);
    }
    for is_repeat in [false, true] {
        assert_eq!(
            batch(&home, [first.clone(), second.clone()], 200)["messages"][0]["duplicate"],
            is_repeat
        );
    }
    assert_eq!(
        batch(&home, [second, json!({"topic": "c"})], 409)["code"],
        "already_stored"
    );
    let value = call(&home, "GET a/keys/x%2F%20%C3%A9", "", 200);
    for name in ["data", "key", "headers"] {
        assert_eq!(value[name], first[name]);
    }
    for _ in 0..2 {
        assert_eq!(call(&home, "POST b/purge?id=p", "", 200)["removed"], 1);
        call(&home, "POST b/records", "later", 200);
    }
    assert_eq!(call(&home, "GET b/records?from=1", "", 410)["start"], 2);
}

#[test]
fn sockets_and_histories_cross_the_gaps_of_a_table() {
    let home = real_node("");
    call(&home, "PUT t", r#"{"keep_per_key":1}"#, 200);
    call(&home, "POST t/records?key=a", "old", 200);
    batch(
        &home,
        vec![json!({"topic": "t", "key": "b", "text": "new"}); 99],
        200,
    );
    assert_eq!(home.get("/dm/t/history?count=2").json()[0]["offset"], 1);
    let next = &call(&home, "GET t/table?limit=1", "", 200)["next_offset"];
    assert_eq!(
        call(&home, &format!("GET t/table?from={next}"), "", 200)["records"][0]["key"],
        "b"
    );

    let mut page = Socket::open(home.port, "/live/topic/t");
    assert_eq!(next_payload(&mut page)["offset"], 1);
    assert_eq!(
        page.json_where(|frame| frame["event"] != "disconnected")["next_offset"],
        100
    );
    assert_eq!(next_payload(&mut page)["offset"], 100);

    let mut table = Socket::open(home.port, "/live/records/t?table=true");
    let mut member = Socket::open(home.port, "/live/records/t?group=g&start=true");
    for key in ["a", "b"] {
        assert_eq!(next_payload(&mut table)["key"], key);
        assert_eq!(next_payload(&mut member)["key"], key);
    }
    table.json_where(|frame| frame["event"] == "live");
    call(&home, "POST t/records?key=a&end_key=true&delay_ms=1", "", 200);
    assert_eq!(next_payload(&mut table)["ends_key"], true);
}

#[test]
fn an_open_conversation_continues_after_a_purge_and_a_deletion() {
    let home = real_node("");
    let mut sockets = ["/ws/t", "/live/topic/t"].map(|path| Socket::open(home.port, path));
    for socket in &mut sockets {
        socket.json_where(|frame| frame["event"] == "connected");
    }
    for (changes, offset) in [
        (&["PUT t"][..], 1),
        (&["POST t/purge"], 2),
        (&["DELETE t"], 3),
        (&["DELETE t", "PUT t?from_one=true"], 1),
    ] {
        for change in changes {
            call(&home, change, "", 200);
        }
        assert_eq!(home.get("/dm/t/history").json(), json!([]));
        call(&home, "POST /dm/t", r#"{"message":"hi"}"#, 200);
        for socket in &mut sockets {
            assert_eq!(next_payload(socket)["offset"], offset, "{changes:?}");
        }
    }
}

#[test]
fn conversations_can_begin_beyond_ten_thousand_topics() {
    let home = real_node("");
    let node = connect(home.nodes[0].1);
    thread::scope(|scope| {
        scope.spawn(|| {
            let commands: Vec<_> = (0..10_000).map(|user| format!("PUB dm:a:{user} hi\n")).collect();
            (&node).write_all(commands.concat().as_bytes()).unwrap();
        });
        let answers = BufReader::new(&node).lines().take(10_000).map(Result::unwrap);
        assert_eq!(answers.filter(|answer| answer.starts_with("OK")).count(), 10_000);
    });
    call(&home, "POST /dm/dm:ada:grace", r#"{"message":"hello"}"#, 200);
    assert_eq!(home.get("/dm/dm:ada:grace/history").json()[0]["text"], "hello");
    assert!(call(&home, "GET dm:ada:grace", "", 200)["settings"].is_object());
}
