//! Tests the gateway's audit lines. The requests come from the manual's table "Every route".

use serde_json::{Value, json};
use wiber_testkit::{TIMEOUT, wait_for};

use super::{bearer, roles::table, token};
use crate::{home::TestGateway, http::send_request, socket::upgrade};

fn start(format: &str) -> TestGateway {
    let mut home = TestGateway::without_gateway(1);
    home.use_real_nodes();
    let mut command = home.command();
    command.args(["--public-url", "http://wiber.example", "--log-format", format]);
    command.env("RUST_LOG", "error");
    home.launch(command);
    home
}

/// Waits for `count` lines, and returns their fields.
fn lines(home: &TestGateway, count: usize) -> Vec<Value> {
    wait_for("the audit lines", TIMEOUT, || {
        let log = home.log();
        let all = log
            .lines()
            .filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let audit = all.filter(|line| line["target"] == "audit");
        Some(audit.map(|line| line["fields"].clone()).collect::<Vec<_>>())
            .filter(|lines| lines.len() >= count)
    })
}

#[test]
fn every_request_for_operators_and_every_deletion_leaves_one_line() {
    let changes = |method: &str, path: &str, cells: &[bool]| {
        !cells[2]
            || method == "DELETE"
            || path.contains("cancel")
            || path.ends_with("declare_queue")
            || ["/api/chat/edit", "/api/fn/edit_message"].contains(&path)
            || path == "/api/queues/name"
    };
    let mut requests = table();
    requests.retain(|(method, ..)| !matches!(*method, "GET" | "WS"));
    // Use a new gateway for every 20 requests, because the audit log limits the refusals that it records for one
    // client.
    for part in requests.chunks(20) {
        let (home, mut expected) = (start("json"), Vec::new());
        let look = bearer(&home, "look");
        let mut part = part.to_vec();
        part.sort_by_key(|(method, path, cells)| changes(method, path, cells));
        for (method, path, cells) in part {
            send_request(home.port, method, &path, &[("authorization", &look)], "");
            let object = path
                .replace("message_id", "…")
                .replace("lanes/lane", "lanes/…")
                .replace("jobs/n1", "jobs/…");
            expected.extend(changes(method, &path, &cells).then(|| json!([object, "look", "refused"])));
        }
        send_request(home.port, "DELETE", "/api/topics/last", &[], "");
        expected.push(json!(["/api/topics/last", "-", "refused"]));
        let found = lines(&home, expected.len());
        let found = found
            .iter()
            .map(|line| json!([line["object"], line["role"], line["outcome"]]));
        assert_eq!(found.collect::<Vec<_>>(), expected);
    }
}

#[test]
fn a_line_names_the_client_behind_a_proxy_and_the_arguments_but_no_secret() {
    let home = start("json");
    let operate = bearer(&home, "operate");
    let head = [("authorization", &*operate), ("x-forwarded-for", "192.0.2.7")];
    let post = |path, body| send_request(home.port, "POST", path, &head, body).status;
    assert_eq!(
        post("/api/fn/node_action", r#"{"node":"n1","action":"start"}"#),
        200
    );
    wait_for("a publish", TIMEOUT, || {
        (post("/api/topics/t/records", "hello") == 200).then_some(())
    });
    assert_eq!(
        post(
            "/api/fn/put_group",
            r#"{"topic":"t","group":"g","ack_timeout_ms":700}"#
        ),
        200
    );
    assert_eq!(post("/api/fn/purge_topic", r#"{"topic":"t","key":"ada"}"#), 200);
    for timeout in [700, 800] {
        let path = format!("/live/records/t?group=g&ack_timeout={timeout}");
        assert_eq!(upgrade(home.port, &path, &head).0, 101);
    }
    let found = lines(&home, 4);
    for (line, part) in found
        .iter()
        .zip(["node=n1", "ack_timeout_ms=700", "key=…", "ack_timeout=800"])
    {
        assert!(line["details"].as_str().unwrap().contains(part), "{line}");
        assert!(line["from"].as_str().unwrap().starts_with("127.0.0.1:"), "{line}");
        assert_eq!(
            [&line["role"], &line["forwarded_for"], &line["outcome"]],
            ["operate", "192.0.2.7", "done"]
        );
    }
    assert!(!json!(found).to_string().contains(&token(&home, "operate")));
}

#[test]
fn the_line_of_a_report_lacks_its_reason() {
    let home = start("json");
    let operate = bearer(&home, "operate");
    let report = r#"{"queue":"reports","channel":"r","offset":1,"user":"ada","reason":"private"}"#;
    let head = [("authorization", &*operate)];
    send_request(home.port, "POST", "/api/chat/report", &head, report);
    assert_eq!(lines(&home, 1)[0]["details"], "queue=reports");
}

#[test]
fn the_outcome_of_a_503_is_unknown() {
    let home = start("json");
    let operate = bearer(&home, "operate");
    let head = [("authorization", &*operate)];
    assert_eq!(
        send_request(home.port, "DELETE", "/api/topics/t", &head, "").status,
        503
    );
    assert_eq!(lines(&home, 1)[0]["outcome"], "unknown");
}

#[test]
fn a_clients_text_stays_in_its_field() {
    let home = start("text");
    let body = r#"{"topic":"a\n\u001b[2J\" role=\"x"}"#;
    send_request(
        home.port,
        "POST",
        "/api/fn/delete_topic",
        &[("authorization", &bearer(&home, "operate"))],
        body,
    );
    let log = wait_for("the line", TIMEOUT, || {
        Some(home.log()).filter(|log| log.contains("audit"))
    });
    let line = log.lines().find(|line| line.contains("audit")).unwrap();
    assert!(
        line.contains("details=") && !line.contains('\x1b') && !line.contains("role=\"x"),
        "{log}"
    );
}
