//! Tests the HTTP routes that list topics and consumer groups and that change a group.

use serde_json::{Value, json};

use crate::{
    ellipsis::assert_matches_pattern,
    home::{TestGateway, real_node},
    http::send_request,
    socket::Socket,
};

fn names(list: &Value, key: &str) -> Vec<String> {
    let list = list.as_array().unwrap();
    list.iter()
        .map(|line| line[key].as_str().unwrap().to_owned())
        .collect()
}

#[test]
fn topics_are_listed_by_name_in_pages() {
    let home = TestGateway::new(1);
    home.get("/api/topics").error_detail(503);
    home.use_real_nodes();
    home.start_cluster();
    assert_eq!(
        home.get("/api/topics").text(),
        r#"{"topics":[],"next_after":null}"#
    );
    for topic in ["orders.us", "orders.eu", "lobby", "orders.eu.new"] {
        home.post(&format!("/api/topics/{topic}/records"), "four");
    }
    let all = home.get("/api/topics").json();
    assert_eq!(
        names(&all["topics"], "topic"),
        ["lobby", "orders.eu", "orders.eu.new", "orders.us"]
    );
    assert_matches_pattern(
        home.get("/api/topics?pattern=lobby").text(),
        concat!(
            r#"{"topics":[{"topic":"lobby","high_watermark":1,"log_start_offset":1,"bytes":4,"#,
            r#""records_per_s":…,"bytes_per_s":…,"records":1}],"next_after":null}"#
        ),
    );
    let first = home.get("/api/topics?pattern=orders.%3E&limit=2").json();
    assert_eq!(names(&first["topics"], "topic"), ["orders.eu", "orders.eu.new"]);
    assert_eq!(first["next_after"], "orders.eu.new");
    let second = home
        .get("/api/topics?pattern=orders.%3E&limit=2&after=orders.eu.new")
        .json();
    assert_eq!(names(&second["topics"], "topic"), ["orders.us"]);
    assert_eq!(second["next_after"], Value::Null);
    let part = home.get("/api/topics?pattern=orders.*").json();
    assert_eq!(names(&part["topics"], "topic"), ["orders.eu", "orders.us"]);
    for query in [
        "?pattern=%3E.a",
        "?limit=x",
        "?limit=0",
        "?after=two%20words",
        "?patern=x",
    ] {
        home.get(&format!("/api/topics{query}")).error_detail(422);
    }
}

#[test]
fn a_group_can_be_listed_acknowledged_moved_and_deleted() {
    let home = real_node("");
    for number in 1..=3 {
        home.post("/api/topics/a%2Fb/records", &number.to_string());
    }
    let path = "/api/groups/a%2Fb/bill%2Fing";
    let mut member = Socket::open(
        home.port,
        "/live/records/a%2Fb?group=bill%2Fing&start=true&max_in_flight=2",
    );
    member.json_where(|frame| frame["payload"]["offset"] == 2);

    let groups = home.get("/api/groups").json();
    let group = &groups["groups"][0];
    assert_eq!(
        (&group["topic"], &group["group"], &group["lag"], &group["members"]),
        (&json!("a/b"), &json!("bill/ing"), &json!(3), &json!(1))
    );
    assert_eq!(
        home.get("/api/groups?pattern=orders.*").text(),
        r#"{"groups":[]}"#
    );

    let acked = home.post(&format!("{path}/ack"), r#"{"offset":1,"through":2}"#);
    assert_eq!(
        acked.text(),
        r#"{"topic":"a/b","group":"bill/ing","action":"acked","offset":2}"#
    );
    assert_eq!(
        member.json()["payload"]["offset"],
        3,
        "the acknowledgement lets the next record be delivered"
    );
    let (_, more) = home
        .post(&format!("{path}/ack"), r#"{"offset":9}"#)
        .error_detail_and_fields(409);
    assert_eq!(more, json!({"offset": 9}));

    let moved = home.post(&format!("{path}/seek"), r#"{"next_offset":2}"#);
    assert_eq!(
        moved.text(),
        r#"{"topic":"a/b","group":"bill/ing","action":"moved","offset":2}"#
    );
    assert_eq!(member.json()["payload"]["offset"], 2);

    let ended = send_request(home.port, "DELETE", path, &[], "");
    assert_eq!(
        ended.text(),
        r#"{"topic":"a/b","group":"bill/ing","action":"deleted"}"#
    );
    let last = member.json_where(|frame| frame["event"] != "record");
    assert_eq!(last["event"], "ended");
    assert_eq!(member.close_code(), 1000);

    send_request(home.port, "DELETE", path, &[], "").error_detail(404);
    home.post(&format!("{path}/seek"), r#"{"next_offset":2}"#)
        .error_detail(404);
    home.post(&format!("{path}/ack"), r#"{"offset":1}"#)
        .error_detail(404);
}

/// The gateway has no parameter `dry_run`. If it ignored the parameter, a caller's dry run would change the group.
#[test]
fn a_change_with_an_unknown_parameter_is_rejected_and_not_made() {
    let home = real_node("");
    home.post("/api/topics/t/records", "1");
    let mut member = Socket::open(home.port, "/live/records/t?group=g&start=true");
    member.json_where(|frame| frame["payload"]["offset"] == 1);
    let before = home.get("/api/groups").json();
    for query in ["?dry_run=1", "?dry_run=1&dry_run=1"] {
        for (method, path, body) in [
            ("DELETE", "/api/groups/t/g", ""),
            ("POST", "/api/groups/t/g/seek", r#"{"next_offset":2}"#),
            ("POST", "/api/groups/t/g/ack", r#"{"offset":1}"#),
        ] {
            let path = format!("{path}{query}");
            let why = send_request(home.port, method, &path, &[], body).error_detail(422);
            assert_eq!(
                why, "Unknown parameter `dry_run`: no parameter is allowed here.",
                "{path}"
            );
        }
    }
    assert_eq!(home.get("/api/groups").json(), before);
}

#[test]
fn an_invalid_change_of_a_group_is_answered_with_422() {
    let home = real_node("");
    for (path, body) in [
        ("/api/groups/t/g/ack", "{}"),
        ("/api/groups/t/g/ack", r#"{"offset":"1"}"#),
        ("/api/groups/t/g/ack", r#"{"offset":3,"through":1}"#),
        ("/api/groups/t/g/ack", r#"{"offset":3,"to":9}"#),
        ("/api/groups/t/g/seek", r#"{"next_offset":-1}"#),
        ("/api/groups/t/two%20words/seek", r#"{"next_offset":1}"#),
        ("/api/groups/two%20words/g/seek", r#"{"next_offset":1}"#),
    ] {
        home.post(path, body).error_detail(422);
    }
    send_request(home.port, "DELETE", "/api/groups/t/two%20words", &[], "").error_detail(422);
    home.get("/api/groups?pattern=%3E.a").error_detail(422);
    home.get("/api/groups/t/g").error_detail(405);
}

#[test]
fn moving_a_queue_warns_of_unique_names() {
    let home = crate::home::real_node("");
    crate::socket::Socket::open(home.port, "/live/records/q?group=workers")
        .json_where(|frame| frame["event"] == "connected");
    let moved = home.post("/api/groups/q/workers/seek", r#"{"next_offset":1}"#);
    let moved = moved.text();
    assert!(moved.contains("no unique names"), "{moved}");
}
