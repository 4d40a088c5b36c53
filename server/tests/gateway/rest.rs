//! Tests the exact answers of the older HTTP routes, and of the server functions that the web page calls. Existing
//! scripts rely on these answers.

use serde_json::{Value, json};

use crate::{
    ellipsis::assert_matches_pattern,
    home::{TestGateway, real_node, without_majority},
    http::send_request,
};

#[test]
fn the_answers_to_start_kill_and_restart_are_stable() {
    let home = TestGateway::new(3);
    let start = home.post("/cluster/start", "");
    assert_eq!(start.status, 200);
    assert_eq!(start.header("content-type"), Some("application/json"));
    assert_eq!(
        start.text(),
        r#"{"status":"ok","started":["n1","n2","n3"],"already_running":[],"errors":[]}"#
    );
    let again = home.post("/cluster/start", "");
    assert_eq!(
        again.text(),
        r#"{"status":"ok","started":[],"already_running":["n1","n2","n3"],"errors":[]}"#
    );

    let kill = home.post("/cluster/node/n2/kill", "");
    assert_eq!(
        (kill.status, kill.text()),
        (200, r#"{"status":"ok","node":"n2","action":"killed"}"#)
    );
    assert_eq!(
        home.post("/cluster/node/n2/kill", "").error_detail(400),
        "n2 is not running."
    );
    assert_eq!(
        home.post("/cluster/start", "").text(),
        r#"{"status":"ok","started":["n2"],"already_running":["n1","n3"],"errors":[]}"#
    );

    let restart = home.post("/cluster/node/n1/restart", "");
    assert_eq!(
        (restart.status, restart.text()),
        (200, r#"{"status":"ok","node":"n1","action":"restarted"}"#)
    );
    home.post("/cluster/node/n1/kill", "");
    let restart = home.post("/cluster/node/n1/restart", "");
    assert_eq!(
        restart.text(),
        r#"{"status":"ok","node":"n1","action":"started"}"#
    );

    let stop = home.post("/api/nodes/n3/stop", "");
    assert_eq!(
        (stop.status, stop.text()),
        (200, r#"{"status":"ok","node":"n3","action":"stopped"}"#)
    );
    let start = home.post("/api/nodes/n3/start", "");
    assert_eq!(
        (start.status, start.text()),
        (200, r#"{"status":"ok","node":"n3","action":"started"}"#)
    );
    assert_eq!(
        home.post("/api/nodes/n3/start", "").error_detail(400),
        "n3 is already running."
    );
}

#[test]
fn a_failed_start_reports_the_last_line_that_the_node_printed() {
    let home = TestGateway::new(2);
    home.set_fake_behaviour("n2", "refuse");
    let start = home.post("/cluster/start", "");
    assert_eq!(
        start.text(),
        r#"{"status":"partial","started":["n1"],"already_running":[],"errors":[{"node":"n2","error":"wiber-node: the reason stands in the last line"}]}"#
    );
    let restart = home.post("/cluster/node/n2/restart", "").error_detail(503);
    assert!(
        restart.contains("the reason stands in the last line"),
        "{restart}"
    );
    home.set_fake_behaviour("n1", "refuse");
    home.post("/cluster/node/n1/kill", "");
    assert_eq!(home.post("/cluster/start", "").json()["status"], "error");
}

#[test]
fn the_list_of_nodes_has_the_fields_that_scripts_use() {
    let home = TestGateway::new(2);
    home.post("/api/nodes/n1/start", "");
    let nodes = home.get("/cluster/nodes").json();
    for (node, (id, port)) in nodes.as_array().unwrap().iter().zip(&home.nodes) {
        assert_eq!(node["id"], *id);
        assert_eq!(node["host"], "127.0.0.1");
        assert_eq!(node["port"], *port);
        assert_eq!(node["running"], id == "n1");
    }
    let (id, port) = &home.nodes[1];
    let text = home.get("/cluster/nodes").text().to_owned();
    assert!(
        text.contains(&format!(
            r#"{{"id":"{id}","host":"127.0.0.1","port":{port},"running":false,"#
        )),
        "{text}"
    );
}

#[test]
fn publishing_and_reading_use_the_json_that_scripts_know() {
    let home = real_node("");
    assert_eq!(
        home.get("/dm/dm:ann:bob/history").text(),
        "[]",
        "an unknown topic"
    );

    let sent = home.post(
        "/dm/dm:ann:bob",
        r#"{"message":" hi  there ","sender":"ann","message_id":"m1"}"#,
    );
    assert_eq!(sent.status, 200);
    let again = home.post(
        "/dm/dm:ann:bob",
        r#"{"message":"hi  there","sender":"ann","message_id":"m1"}"#,
    );
    assert_eq!(again.text(), r#"{"status":"OK duplicate m1","message_id":"m1"}"#);
    let other = home.post("/dm/dm:ann:bob", r#"{"message":"other","message_id":"m1"}"#);
    assert_eq!(other.error_detail(409), "The id m1 was used for another message.");
    let unnamed = home
        .post(
            "/dm/dm:ann:bob",
            r#"{"message":"no sender, ünïcode","sender":null}"#,
        )
        .json();
    let id = unnamed["message_id"].as_str().unwrap();

    let history = home.get("/dm/dm:ann:bob/history?count=50");
    assert_eq!(history.header("wiber-consistency"), Some("strong"));
    let records = home.get("/api/topics/dm:ann:bob/records").json()["records"].take();
    let [ts, corrected_ts, time] = ["ts", "corrected_ts", "logical_time"].map(|key| &records[0][key]);
    assert_eq!(
        sent.text(),
        format!(r#"{{"status":"OK published m1 1 {time}","message_id":"m1"}}"#)
    );
    assert_eq!(
        unnamed["status"],
        format!("OK published {id} 2 {}", records[1]["logical_time"])
    );
    let first = [
        format!(r#"[{{"kind":"HISTORY","topic":"dm:ann:bob","message_id":"m1","offset":1,"timestamp":{ts},"#),
        format!(
            r#""corrected_ts":{corrected_ts},"logical_time":{time},"clock_type":"logical","text":"ann: hi  there","#
        ),
        format!(r#""display":"[{:.3}] ann: hi  there"}},…"#, ts.as_f64().unwrap()),
    ];
    assert_matches_pattern(history.text(), &first.concat());
    assert_eq!(history.json()[1]["text"], "no sender, ünïcode");
    let last = home.get("/dm/dm:ann:bob/history?count=1").json();
    assert_eq!(last.as_array().unwrap().len(), 1);
    assert_eq!(last[0]["offset"], 2);
    assert_eq!(home.get("/dm/dm:ann:bob/history?count=0").text(), "[]");
    assert_eq!(
        home.get("/dm/dm:ann:bob/history?count=99999999999")
            .json()
            .as_array()
            .unwrap()
            .len(),
        2
    );
    assert_eq!(
        home.get("/dm/dm%3Aann%3Abob/history")
            .json()
            .as_array()
            .unwrap()
            .len(),
        2
    );
    let page = home.get("/api/history/dm:ann:bob").json();
    assert_eq!(page["consistency"], "strong");
    assert_eq!(page["messages"], history.json());
}

#[test]
fn the_largest_message_is_accepted_even_if_json_escapes_every_byte() {
    let home = real_node("");
    let body = format!(r#"{{"message":"{}"}}"#, "\\\"".repeat(1 << 20));
    assert_eq!(home.post("/dm/talk", &body).status, 200);
    assert_eq!(
        home.get("/dm/talk/history").json()[0]["text"]
            .as_str()
            .unwrap()
            .len(),
        1 << 20
    );
    let body = format!(r#"{{"message":"{}"}}"#, "x".repeat((1 << 20) + 1));
    home.post("/dm/talk", &body).error_detail(422);
}

#[test]
fn a_history_without_a_majority_is_marked_as_local() {
    let home = without_majority();
    let history = home.get("/dm/t/history");
    assert_eq!(history.header("wiber-consistency"), Some("local"));
    assert_eq!(history.json()[0]["text"], "hi");
    assert_eq!(home.get("/api/history/t").json()["consistency"], "local");
}

#[test]
fn an_unavailable_cluster_is_answered_with_503_and_the_reason() {
    let home = TestGateway::new(1);
    let stopped = home.post("/dm/talk", r#"{"message":"hi"}"#).error_detail(503);
    assert_eq!(stopped, "No node of the cluster is running.");
    assert_eq!(home.get("/dm/talk/history").error_detail(503), stopped);
    home.post("/cluster/start", "");

    let refused = home.post("/dm/talk", r#"{"message":"hi"}"#).error_detail(503);
    assert!(refused.starts_with("Not published:"), "{refused}");

    home.set_fake_behaviour("n1", "unheard");
    let (unknown, more) = home
        .post("/dm/talk", r#"{"message":"hi","message_id":"m7"}"#)
        .error_detail_and_fields(503);
    assert!(
        unknown.starts_with("It is unknown whether") && unknown.contains("m7"),
        "{unknown}"
    );
    assert_eq!(more, json!({"unknown": true, "message_id": "m7"}));
}

/// Regression test: the 503 answer once contained no message id. Clients then retried with another id, and the message
/// was stored twice.
#[test]
fn a_retry_with_the_returned_id_does_not_store_a_message_twice() {
    let home = real_node("");

    let (why, more) = home
        .post_to_frozen_node("/dm/t", r#"{"message":"hi","sender":"ann"}"#)
        .error_detail_and_fields(503);
    assert!(why.starts_with("It is unknown whether"), "{why}");
    assert_eq!(more["unknown"], true);

    let id = &more["message_id"];
    let again = json!({"message": "hi", "sender": "ann", "message_id": id});
    let answer = home.post("/dm/t", &again.to_string()).json();
    assert_eq!(&answer["message_id"], id);
    let history = home.get("/dm/t/history").json();
    assert_eq!(history.as_array().unwrap().len(), 1, "{history}");
    assert_eq!(&history[0]["message_id"], id);
}

#[test]
fn an_invalid_request_is_answered_with_422() {
    let home = real_node("");
    let bodies = [
        "",
        "rubbish",
        "[]",
        r#"["hi","ada",null]"#,
        "{}",
        r#"{"message":7}"#,
        r#"{"message":null}"#,
        r#"{"message":"  "}"#,
        r#"{"message":"two\nlines"}"#,
        r#"{"message":"hi","sender":7}"#,
        r#"{"message":"hi","message_id":"two words"}"#,
    ];
    for body in bodies {
        home.post("/dm/talk", body).error_detail(422);
    }
    for path in [
        "/dm/two%20words/history",
        "/dm/talk/history?count=x",
        "/dm/talk/history?count=-1",
    ] {
        home.get(path).error_detail(422);
    }
    home.post("/dm/two%20words", r#"{"message":"hi"}"#)
        .error_detail(422);
    home.post("/dm/%FF", r#"{"message":"hi"}"#).error_detail(422);
    assert_eq!(home.get("/dm/talk/history").text(), "[]", "nothing was published");
}

#[test]
fn an_unknown_path_is_404_and_an_unsupported_method_405() {
    let home = TestGateway::new(1);
    for action in ["kill", "restart"] {
        let why = home
            .post(&format!("/cluster/node/n9/{action}"), "")
            .error_detail(404);
        assert_eq!(why, "There is no node n9; cluster.yaml names n1.");
    }
    home.post("/api/nodes/n9/start", "").error_detail(404);
    home.post("/api/nodes/n1/dance", "").error_detail(404);
    for path in ["/api/nothing", "/cluster", "/dm", "/nowhere.js"] {
        assert_eq!(home.get(path).error_detail(404), format!("Unknown path {path}."));
    }
    let wrong = home.get("/cluster/start");
    assert_eq!(wrong.header("allow"), Some("POST"));
    wrong.error_detail(405);
    send_request(home.port, "DELETE", "/cluster/nodes", &[], "").error_detail(405);
}

#[test]
fn the_pages_server_functions_answer_like_the_http_api() {
    let home = TestGateway::new(1);
    home.use_real_nodes();
    let start = home.post("/api/fn/start_cluster", "{}");
    assert_eq!(
        start.text(),
        r#"{"status":"ok","started":["n1"],"already_running":[],"errors":[]}"#
    );
    home.start_cluster();
    let call = |name: &str, body: Value| home.post(&format!("/api/fn/{name}"), &body.to_string());
    let sent = call(
        "publish",
        json!({"convo": "talk", "message": "hi", "sender": "ann", "message_id": "m1"}),
    );
    assert_matches_pattern(
        sent.text(),
        r#"{"status":"OK published m1 1 …","message_id":"m1"}"#,
    );
    let history = call("history", json!({"convo": "talk", "count": 5}));
    assert_eq!(history.text(), home.get("/api/history/talk?count=5").text());
    let conflict = call(
        "publish",
        json!({"convo": "talk", "message": "other", "message_id": "m1"}),
    );
    assert_eq!(conflict.status, 409);
    assert_eq!(
        conflict.json()["detail"],
        "The id m1 was used for another message."
    );
    let kill = call("node_action", json!({"node": "n1", "action": "kill"}));
    assert_eq!(kill.text(), r#"{"status":"ok","node":"n1","action":"killed"}"#);
    assert_eq!(
        call("node_action", json!({"node": "n9", "action": "kill"})).status,
        404
    );
}

#[test]
fn the_cluster_view_is_available_as_json() {
    let home = TestGateway::new(2);
    home.post("/cluster/start", "");
    let view = home.get("/api/cluster").json();
    assert_eq!(view["nodes"][0]["id"], "n1");
    assert_eq!(view["nodes"][0]["process"]["state"], "running");
    assert_eq!(view["nodes"][0]["status"]["role"], "leader");
    assert_eq!(view["nodes"][1]["live"], true);
}
