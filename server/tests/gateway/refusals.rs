//! Tests the error answers to requests with invalid parameters.

use crate::home::{TestGateway, real_node};

#[test]
fn an_error_names_the_parameter_and_the_accepted_values() {
    let home = TestGateway::new(1);
    home.post("/cluster/start", "");
    let number = "must be a whole number of at least 0, not";
    for (path, expected) in [
        ("topics/t/records?from=x", format!("`from` {number} `x`.")),
        ("topics/t/records?last=-1", format!("`last` {number} `-1`.")),
        ("topics/t/records?limit=", format!("`limit` {number} ``.")),
        ("topics/t/records?bytes=1.5", format!("`bytes` {number} `1.5`.")),
        (
            "topics/t/records?since=yesterday",
            "`since` must be a time in Unix seconds, such as 1795378200.123456, not `yesterday`.".to_owned(),
        ),
        (
            "topics/t/records?consistency=some",
            "`consistency` must be `strong` or `local`, not `some`.".to_owned(),
        ),
        (
            "topics/t/records?form=1",
            "Unknown parameter `form`: expected `last`, `before`, `from`, `since`, `key`, `limit`, `bytes` or `consistency`."
                .to_owned(),
        ),
        (
            "topics/t/records?from=1&from=2",
            "`from` is given twice.".to_owned(),
        ),
        (
            "topics/t/records?from=1&last=2",
            "`last`, `from` and `since` exclude each other.".to_owned(),
        ),
        (
            "topics?limit=0",
            "`limit` must be a whole number of at least 1, not `0`.".to_owned(),
        ),
        (
            "topics?after=two%20words",
            "`after`: a topic has 1 to 249 bytes and no white space or control characters.".to_owned(),
        ),
        (
            "groups?pattern=%3E.a",
            "`pattern`: in a topic pattern, > must be the last part; it matches one or more parts."
                .to_owned(),
        ),
        (
            "topics?pattern=--all",
            "a pattern must not begin with --".to_owned(),
        ),
        ("history/t?count=many", format!("`count` {number} `many`.")),
        (
            "topics/%FF/records",
            "The %-encoded bytes in the path are not valid UTF-8.".to_owned(),
        ),
    ] {
        assert_eq!(home.get(&format!("/api/{path}")).error_detail(422), expected, "{path}");
    }
}

#[test]
fn an_error_in_a_body_names_the_key_and_the_accepted_values() {
    let home = TestGateway::new(1);
    home.post("/cluster/start", "");
    let number = "must be a whole number of at least 0, not";
    for (path, body, expected) in [
        (
            "topics/t/records?expect=x",
            "hi",
            format!("`expect` {number} `x`."),
        ),
        (
            "topics/t/records?id=two%20words",
            "hi",
            "`id`: an id has 1 to 256 bytes and no white space or control characters.".to_owned(),
        ),
        (
            "topics/t/request?timeout_ms=0",
            "hi",
            "`timeout_ms` must be a whole number from 1 to 60000, not `0`.".to_owned(),
        ),
        (
            "groups/t/g/ack",
            "{}",
            "`offset` is missing: it must be a whole number of at least 0. Or give `receipt`.".to_owned(),
        ),
        (
            "groups/t/g/ack",
            r#"{"offset":"1"}"#,
            format!("`offset` {number} the string `1`."),
        ),
        (
            "groups/t/g/ack",
            r#"{"offset":3,"to":9}"#,
            "Unknown key `to`: expected `receipt`, `result`, `result_base64`, `result_type`, `messages`, `offset` or `through`.".to_owned(),
        ),
        (
            "groups/t/g/ack",
            r#"{"offset":3,"through":1}"#,
            "`through` must not be before the first offset".to_owned(),
        ),
        (
            "groups/t/g/seek",
            "3",
            "Expected a JSON object with `next_offset` and `since`.".to_owned(),
        ),
    ] {
        assert_eq!(
            home.post(&format!("/api/{path}"), body).error_detail(422),
            expected,
            "{path}"
        );
    }
    let why = home.get("/live/records/t?max_in_flight=x").error_detail(422);
    assert_eq!(why, format!("`max_in_flight` {number} `x`."));
    let why = home.post("/dm/talk", r#"{"message":7}"#).error_detail(422);
    assert_eq!(why, "`message` must be a string, not `7`.");
}

#[test]
fn unknown_parameters_are_rejected_except_on_the_older_paths() {
    let home = real_node("");
    for path in ["/api/cluster", "/live/cluster"] {
        let why = home.get(&format!("{path}?form=1")).error_detail(422);
        assert_eq!(
            why, "Unknown parameter `form`: no parameter is allowed here.",
            "{path}"
        );
    }
    let why = home.post("/api/nodes/n1/kill?dry_run=1", "").error_detail(422);
    assert_eq!(why, "Unknown parameter `dry_run`: no parameter is allowed here.");
    assert_eq!(home.get("/cluster/nodes?form=1").json()[0]["running"], true);
    assert_eq!(home.get("/dm/t/history?form=1").text(), "[]");
    for (path, known) in [
        ("/api/history/t", "count"),
        ("/live/topic/t", "from`, `cluster` or `log_index"),
        ("/api/groups", "pattern"),
    ] {
        let why = home.get(&format!("{path}?form=1")).error_detail(422);
        assert_eq!(
            why,
            format!("Unknown parameter `form`: expected `{known}`."),
            "{path}"
        );
    }
}

#[test]
fn an_order_out_of_range_is_answered_with_the_range() {
    let home = TestGateway::new(1);
    home.post("/cluster/start", "");
    for wrong in ["x", "0", "60001"] {
        let why = home
            .get(&format!("/live/records/t?order={wrong}"))
            .error_detail(422);
        assert_eq!(
            why,
            format!("`order` must be a whole number from 1 to 60000, not `{wrong}`.")
        );
    }
}
