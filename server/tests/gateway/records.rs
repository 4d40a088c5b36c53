//! Tests publishing and reading records over HTTP, including every error answer.

use serde_json::{Value, json};
use wiber_testkit::{TIMEOUT, wait_for};

use crate::{
    ellipsis::assert_matches_pattern,
    home::{TestGateway, real_node, without_majority},
    http::{Answer, send_request},
};

fn publish(home: &TestGateway, path: &str, lines: &[(&str, &str)], body: impl AsRef<[u8]>) -> Answer {
    send_request(home.port, "POST", path, lines, body)
}

#[test]
fn a_message_may_contain_any_bytes() {
    let home = real_node("");
    let bodies: [&[u8]; 5] = [
        b"",
        b"two\nlines\r\n",
        b" \\n PUB x y ",
        "\u{fc}n\u{ef}code".as_bytes(),
        &[0, 0xff, 0xfe, b'\n', 0x80],
    ];
    for (body, offset) in bodies.iter().zip(1..) {
        let path = format!("/api/topics/raw/records?id=m{offset}");
        let stored = publish(&home, &path, &[("content-type", "application/json")], body);
        assert_matches_pattern(
            stored.text(),
            &format!(r#"{{"id":"m{offset}","offset":{offset},"logical_time":…,"duplicate":false}}"#),
        );
    }
    let page = home.get("/api/topics/raw/records?from=1").json();
    let records = page["records"].as_array().unwrap();
    assert_eq!(records.len(), bodies.len());
    for (record, body) in records.iter().zip(bodies) {
        let text = String::from_utf8_lossy(body);
        assert_eq!(record["text"], text.as_ref());
    }
    assert_eq!(records[4]["data"], "AP/+CoA=", "base64 of what is not UTF-8");
    assert!(records[..4].iter().all(|record| record.get("data").is_none()));
}

#[test]
fn a_page_has_its_offsets_and_the_offset_of_the_next_page() {
    let home = real_node("");
    for number in 1..=60 {
        publish(&home, "/api/topics/t/records", &[], number.to_string());
    }
    let read = |query: &str| home.get(&format!("/api/topics/t/records{query}")).json();
    let offsets = |page: &Value| -> Vec<u64> {
        let records = page["records"].as_array().unwrap();
        records
            .iter()
            .map(|record| record["offset"].as_u64().unwrap())
            .collect()
    };
    assert_matches_pattern(
        home.get("/api/topics/t/records?from=3&limit=1").text(),
        concat!(
            r#"{"records":[{"topic":"t","id":"…","offset":3,"ts":…,"corrected_ts":…,"logical_time":…,"clock_type":"logical","#,
            r#""node":"n1","log_index":…,"text":"3"}],"high_watermark":60,"log_start_offset":1,"next_offset":4,"#,
            r#""consistency":"strong"}"#
        ),
    );
    assert_eq!(
        offsets(&read("")),
        (11..=60).collect::<Vec<_>>(),
        "the last fifty"
    );
    assert_eq!(offsets(&read("?last=2")), [59, 60]);
    assert_eq!(offsets(&read("?last=9&limit=1")), [60]);
    assert_eq!(offsets(&read("?from=58")), [58, 59, 60]);
    assert_eq!(offsets(&read("?from=1&bytes=1")), [1]);
    let time = read("?from=59")["records"][0]["corrected_ts"].as_f64().unwrap();
    assert_eq!(offsets(&read(&format!("?since={time:.6}"))), [59, 60]);
    assert_eq!(offsets(&read(&format!("?since={:.6}", time + 1e-6))), [60]);
    for (query, next_offset) in [("?from=3&limit=0", 3), ("?limit=0", 61), ("?last=0", 61)] {
        let empty = read(query);
        assert_eq!(
            (offsets(&empty), &empty["next_offset"]),
            (vec![], &json!(next_offset)),
            "{query}"
        );
    }
    let beyond = read("?from=61");
    assert_eq!((offsets(&beyond), &beyond["next_offset"]), (vec![], &json!(61)));
    let none = home.get("/api/topics/nothing/records").json();
    assert_eq!(
        (&none["high_watermark"], &none["next_offset"]),
        (&json!(0), &json!(1))
    );
    for query in [
        "?from=1&last=1",
        "?from=x",
        "?from=-1",
        "?since=yesterday",
        "?consistency=some",
        "?form=1",
        "?from=1&from=2",
    ] {
        home.get(&format!("/api/topics/t/records{query}"))
            .error_detail(422);
    }
}

#[test]
fn message_headers_may_contain_any_characters() {
    let home = real_node("");
    let lines = [
        ("Wiber-Header-Type", "text/plain; charset=utf-8"),
        ("wiber-header-%58-Note", "%C3%BCber 100%25%0A"),
        ("x-other", "no header of the message"),
    ];
    publish(&home, "/api/topics/t/records", &lines, "hi");
    let page = home.get("/api/topics/t/records").json();
    assert_eq!(
        page["records"][0]["headers"],
        json!({"type": "text/plain; charset=utf-8", "X-note": "\u{fc}ber 100%\n"})
    );
    let many: Vec<_> = (0..33).map(|number| format!("wiber-header-h{number}")).collect();
    let many: Vec<_> = many.iter().map(|name| (name.as_str(), "x")).collect();
    for wrong in [
        &[("wiber-header-note", "\u{fc}")][..],
        &[("wiber-header-note", "100%")],
        &[("wiber-header-note", "%FF")],
        &[("wiber-header-a+b", "x")],
        &[("wiber-header-", "x")],
        &[("wiber-header-a", "1"), ("wiber-header-A", "2")],
        &many,
    ] {
        publish(&home, "/api/topics/t/records", wrong, "hi").error_detail(422);
    }
    assert_eq!(home.get("/api/topics/t/records").json()["high_watermark"], 1);
}

#[test]
fn a_topic_name_may_contain_any_character() {
    let home = real_node("");
    let names = [
        ("a%2Fb", "a/b"),
        ("a:b", "a:b"),
        ("a%3Ab", "a:b"),
        ("100%25", "100%"),
        ("a%252Fb", "a%2Fb"),
        ("a.%3E", "a.>"),
        ("a.*", "a.*"),
        ("%C3%BC", "\u{fc}"),
        ("a%3Fb%23c", "a?b#c"),
        ("a+b", "a+b"),
    ];
    for (number, (path, name)) in names.into_iter().enumerate() {
        let id = format!("m{number}");
        let stored = publish(&home, &format!("/api/topics/{path}/records?id={id}"), &[], "hi");
        assert_eq!(stored.status, 200, "{name}: {}", stored.text());
        let page = home.get(&format!("/api/topics/{path}/records?last=1")).json();
        assert_eq!(
            (&page["records"][0]["topic"], &page["records"][0]["id"]),
            (&json!(name), &json!(id))
        );
    }
    for path in ["two%20words", "%0A", "%FF", &"x".repeat(250)] {
        publish(&home, &format!("/api/topics/{path}/records"), &[], "hi").error_detail(422);
        home.get(&format!("/api/topics/{path}/records")).error_detail(422);
    }
    for query in ["id=M%FCller", "key=M%FCller"] {
        publish(&home, &format!("/api/topics/t/records?{query}"), &[], "hi").error_detail(422);
    }
}

#[test]
fn an_id_is_stored_once_and_only_after_the_expected_offset() {
    let home = real_node("");
    let path = "/api/topics/t/records?id=m1&expect=0";
    publish(&home, path, &[], "hi");
    assert_eq!(
        publish(&home, path, &[], "hi").text(),
        r#"{"id":"m1","offset":1,"logical_time":null,"duplicate":true}"#,
        "a duplicate is recognised before `expect` is checked"
    );
    let conflict = publish(&home, path, &[], "other").error_detail(409);
    assert!(conflict.contains("id_conflict m1"), "{conflict}");
    publish(&home, path, &[("wiber-header-a", "b")], "hi").error_detail(409);
    let (why, more) =
        publish(&home, "/api/topics/t/records?expect=0", &[], "new").error_detail_and_fields(409);
    assert_eq!(more, json!({"end": 1}), "{why}");
    assert_eq!(
        publish(&home, "/api/topics/t/records?expect=1", &[], "new").json()["offset"],
        2
    );
    for query in ["?id=two%20words", "?id=", "?expect=-1", "?expect=x", "?ids=x"] {
        publish(&home, &format!("/api/topics/t/records{query}"), &[], "x").error_detail(422);
    }
}

#[test]
fn the_largest_message_is_accepted_and_a_larger_one_is_not() {
    let home = real_node("");
    let mut body = vec![0; 1 << 20];
    assert_eq!(
        publish(&home, "/api/topics/t/records", &[], &body).json()["offset"],
        1
    );
    body.push(0);
    let (_, more) = publish(&home, "/api/topics/t/records", &[], &body).error_detail_and_fields(413);
    assert_eq!(more, json!({"max_bytes": 1 << 20}));
}

#[test]
fn a_failed_publish_is_answered_with_the_reason_and_the_id() {
    let home = TestGateway::new(1);
    let path = "/api/topics/t/records";
    let stopped = publish(&home, path, &[], "hi").error_detail(503);
    assert_eq!(stopped, "No node of the cluster is running.");
    assert_eq!(home.get(path).error_detail(503), stopped);
    home.post("/cluster/start", "");
    let refused = publish(&home, path, &[], "hi").error_detail(503);
    assert!(refused.starts_with("Not published:"), "{refused}");

    home.set_fake_behaviour("n1", "unheard");
    let (why, more) = publish(&home, &format!("{path}?id=m7"), &[], "hi").error_detail_and_fields(504);
    assert!(
        why.starts_with("It is unknown whether") && why.contains("m7"),
        "{why}"
    );
    assert_eq!(more, json!({"unknown": true, "id": "m7"}));
}

#[test]
fn the_id_of_an_unknown_outcome_is_valid_for_a_retry() {
    let home = real_node("");
    let (_, more) = home
        .post_to_frozen_node("/api/topics/t/records", "hi")
        .error_detail_and_fields(504);
    let id = more["id"].as_str().unwrap();
    let again = home.post(&format!("/api/topics/t/records?id={id}"), "hi").json();
    assert_eq!(
        json!([again["id"], again["offset"], again["duplicate"]]),
        json!([id, 1, true])
    );
}

#[test]
fn the_limit_of_topics_is_named() {
    let home = real_node("limits: {max_topics: 1}\n");
    home.post("/api/topics/a/records", "hi");
    let (_, more) = home
        .post("/api/topics/b/records", "hi")
        .error_detail_and_fields(507);
    assert_eq!(more, json!({"max": 1}));
}

/// One node is stopped, and the other node has no majority. The error must mention the missing majority first, because
/// that is the more useful explanation.
#[test]
fn without_a_majority_the_error_names_the_reason_of_the_running_node() {
    let home = TestGateway::new(2);
    home.post("/api/nodes/n1/start", "");

    let path = "/api/topics/t/records";
    assert_eq!(
        publish(&home, path, &[], "hi").error_detail(503),
        "Not published: no node could take the message: n1: no leader is known; n2: cannot be reached."
    );
    assert_eq!(
        home.get(path).error_detail(503),
        "Not read: no node could answer the read: n1: no majority answers; n2: cannot be reached."
    );
}

#[test]
fn a_pattern_is_rejected_unless_a_topic_has_that_name() {
    let home = real_node("");
    publish(&home, "/api/topics/orders.eu/records", &[], "hi");
    for pattern in ["orders.*", "orders.%3E", "*"] {
        let why = home
            .get(&format!("/api/topics/{pattern}/records"))
            .error_detail(422);
        assert!(
            why.starts_with("This path reads one topic, not a pattern")
                && why.contains("/live/records/{pattern}?start=true"),
            "{why}"
        );
    }
    publish(&home, "/api/topics/orders.*/records", &[], "of an odd name");
    let page = home.get("/api/topics/orders.*/records").json();
    assert_eq!(page["records"][0]["text"], "of an odd name");
    let none = home.get("/api/topics/none/records").json();
    assert_eq!(none["records"], json!([]));
}

#[test]
fn a_strong_read_fails_without_a_majority_and_a_local_read_does_not() {
    let home = without_majority();
    let why = home.get("/api/topics/t/records").error_detail(503);
    assert!(
        why.starts_with("Not read: no node could answer the read: n1: "),
        "{why}"
    );
    let local = home.get("/api/topics/t/records?consistency=local").json();
    assert_eq!(
        (&local["consistency"], &local["records"][0]["text"]),
        (&json!("local"), &json!("hi"))
    );
}

#[test]
fn deleted_offsets_are_answered_with_410_and_the_readable_range() {
    let home = real_node("");
    for _ in 0..5 {
        publish(&home, "/api/topics/t/records", &[], "hi");
    }
    home.post("/api/topics/t/purge", r#"{"before":3}"#);
    let (_, more) = home
        .get("/api/topics/t/records?from=1")
        .error_detail_and_fields(410);
    assert_eq!(more, json!({"start": 3, "end": 5}));
    assert_eq!(
        home.get("/api/topics/t/records?from=3").json()["log_start_offset"],
        3
    );
}

#[test]
fn a_request_returns_the_reply_or_fails_after_its_timeout() {
    let home = real_node("");
    let replied = std::thread::scope(|scope| {
        let asked = scope.spawn(|| home.post("/api/topics/prices/request?timeout_ms=15000", "apples"));
        let request = wait_for("the request", TIMEOUT, || {
            let page = home.get("/api/topics/prices/records").json();
            page["records"].get(0).cloned()
        });
        assert_eq!(request["text"], "apples");
        let inbox = request["headers"]["reply-to"].as_str().unwrap();
        let id = request["headers"]["correlation-id"].as_str().unwrap();
        let path = format!("/api/topics/{inbox}/records");
        publish(&home, &path, &[("wiber-header-correlation-id", id)], "3 euros");
        asked.join().unwrap()
    });
    assert_eq!(
        (replied.status, &replied.json()["text"]),
        (200, &json!("3 euros"))
    );
    // Retry, because on a busy machine the node may not store the request within the timeout.
    wait_for("a request without a reply", TIMEOUT, || {
        let late = home.post("/api/topics/prices/request?timeout_ms=100", "pears");
        (late.status == 504 && late.text().contains("No reply")).then_some(())
    });
    for query in ["?timeout_ms=0", "?timeout_ms=60001", "?timeout_ms=x"] {
        home.post(&format!("/api/topics/prices/request{query}"), "x")
            .error_detail(422);
    }
    let lines = [("wiber-header-a", "b")];
    publish(&home, "/api/topics/prices/request", &lines, "x").error_detail(422);
}
