//! Tests the description of the HTTP API against the running gateway, and the codes of errors.

use std::{fs, process::Command};

use crate::{home::TestGateway, http::send_request, monitoring::cluster_with_traffic, tools};

/// The operations that start or end nodes, or wait for a new member.
const DISRUPTIVE_OPERATIONS: &str = "(start|stop)_cluster|_node$|node_action|_member";

/// Patches the OpenAPI document to allow fractions in millisecond durations. The real document tells clients to send
/// whole numbers, but the gateway also accepts fractions. Without the patch, the test would report that as a violation.
fn allow_fractions(value: &mut serde_json::Value, is_duration: bool) {
    match value {
        serde_json::Value::String(kind) if is_duration && kind == "integer" => "number".clone_into(kind),
        serde_json::Value::Array(items) => items
            .iter_mut()
            .for_each(|item| allow_fractions(item, is_duration)),
        serde_json::Value::Object(fields) => {
            let name = fields.get("name").and_then(|name| name.as_str());
            let is_duration = is_duration || name.is_some_and(|name| name.ends_with("_ms"));
            if is_duration
                && let Some(least) = fields.get("minimum").and_then(serde_json::Value::as_f64)
                && least > 0.0
            {
                fields.remove("minimum");
                fields.insert("exclusiveMinimum".to_owned(), (least - 1.0).into());
            }
            for (key, field) in fields {
                allow_fractions(field, is_duration || key.ends_with("_ms"));
            }
        }
        _ => {}
    }
}

/// Runs Schemathesis against the gateway. `selection` is the command-line option that includes or excludes the
/// [`DISRUPTIVE_OPERATIONS`].
fn schemathesis(home: &TestGateway, selection: &str) {
    fs::write(home.path("schemathesis.toml"), include_str!("schemathesis.toml")).unwrap();
    let mut document = home.get("/api/openapi.json").json();
    allow_fractions(&mut document, false);
    fs::write(home.path("openapi.json"), document.to_string()).unwrap();
    tools::assert_succeeds(
        Command::new("schemathesis")
            .current_dir(home.path(""))
            .args([
                "run",
                "openapi.json",
                &format!("--url=http://127.0.0.1:{}", home.port),
            ])
            .args([selection, DISRUPTIVE_OPERATIONS])
            .args([
                "--checks=all",
                "--phases=examples,coverage,fuzzing",
                "--seed=1",
                "--max-examples=5",
            ])
            .args([
                "--suppress-health-check=all",
                "--request-timeout=60",
                "--max-redirects=0",
                "--no-shrink",
            ]),
    );
}

#[test]
fn schemathesis_finds_no_server_error_and_no_breach() {
    if tools::is_installed("schemathesis") {
        // Use a single node, so that a busy machine cannot cause a change of leader.
        schemathesis(&cluster_with_traffic(1), "--exclude-operation-id-regex");
        // Use a fake node, because a real node waits 15 seconds for each unknown new member.
        let home = TestGateway::new(1);
        home.post("/cluster/start", "");
        schemathesis(&home, "--include-operation-id-regex");
    }
}

#[test]
fn the_reference_shows_every_operation_and_has_no_dead_links() {
    let home = TestGateway::new(1);
    let (document, answer) = (home.get("/api/openapi.json").json(), home.get("/api/docs"));
    let page = answer.text();
    let anchors: Vec<_> = (page.split(" id='").skip(1))
        .filter_map(|rest| rest.split('\'').next())
        .collect();
    let is_anchor = |id: &str| anchors.iter().filter(|anchor| **anchor == id).count() == 1;
    for (path, methods) in document["paths"].as_object().unwrap() {
        for operation in methods.as_object().unwrap().values() {
            assert!(is_anchor(operation["operationId"].as_str().unwrap()), "{path}");
            assert_ne!(operation["summary"], "", "{path}");
            let statuses = operation["responses"].as_object().unwrap();
            assert!(statuses.keys().any(|status| status.as_str() < "400"), "{path}");
            for parameter in operation["parameters"].as_array().unwrap() {
                assert!(parameter["description"].is_string(), "{path}: {parameter}");
            }
        }
    }
    for link in page.split("href='#").skip(1) {
        let id = link.split('\'').next().unwrap();
        assert!(is_anchor(id), "{id}");
    }
    assert!(page.contains("wiber-header-&lt;key&gt;"));
    let policy = answer.header("content-security-policy").unwrap();
    let nonce = page.split("nonce=\"").nth(1).unwrap().split('"').next().unwrap();
    assert!(policy.contains(nonce) && !policy.contains("unsafe"), "{policy}");
}

#[test]
fn each_word_of_an_enum_is_described_as_generators_and_the_reference_need_it() {
    let home = TestGateway::new(1);
    assert!(!home.get("/api/openapi.json").text().contains(r#""const":"#));
    assert!(home.get("/api/docs").text().contains(r#"<code>"flush"</code>"#));
}

#[test]
fn only_errors_under_api_have_a_code() {
    let home = TestGateway::new(1);
    for (method, path, code) in [
        ("GET", "/api/nothing", Some("not_found")),
        ("POST", "/api/fn/nothing", Some("not_found")),
        ("PUT", "/api/topics", Some("method_not_allowed")),
        ("GET", "/api/fn/publish", Some("method_not_allowed")),
        ("GET", "/api/topics?limit=0", Some("invalid")),
        ("GET", "/api/history/a", Some("unavailable")),
        ("POST", "/api/nodes/n1/kill", Some("bad_request")),
        ("GET", "/dm/a/history", None),
        ("POST", "/cluster/node/n1/kill", None),
    ] {
        let error = send_request(home.port, method, path, &[], "").json();
        assert!(error["detail"].is_string(), "{path}");
        assert_eq!(error["code"].as_str(), code, "{path}");
    }
    let foreign = send_request(
        home.port,
        "POST",
        "/api/nodes/n1/kill",
        &[("origin", "http://other.test")],
        "",
    );
    assert_eq!(foreign.json()["code"], "forbidden");
}

#[test]
fn a_server_function_refuses_a_malformed_body_as_invalid() {
    let home = TestGateway::new(1);
    let bodies: [&[u8]; 6] = [
        b"",
        b"{",
        b"[1]",
        b"\xff\0",
        b"node=%ff&action=%0a",
        br#"{"node":1,"id":[]}"#,
    ];
    for function in ["node_action", "add_member", "remove_member", "publish", "history"] {
        for body in bodies {
            let answer = send_request(home.port, "POST", &format!("/api/fn/{function}"), &[], body);
            assert_eq!(answer.status, 422, "{function}: {}", answer.text());
            assert_eq!(answer.json()["code"], "invalid");
        }
    }
}

#[test]
fn a_server_function_ignores_no_key_of_rest_and_redirects_no_script() {
    let home = TestGateway::new(1);
    for (path, body, expected) in [
        (
            "publish",
            r#"{"convo":"t","message":"m","delay_ms":5}"#,
            "`delay_ms`",
        ),
        ("publish?id=1", r#"{"convo":"t","message":"m"}"#, "`id`"),
        ("history", "convo=t&count=1&from=7", "`from`"),
        ("history", r#"{"convo":"t"}"#, "`count`"),
    ] {
        let answer = send_request(
            home.port,
            "POST",
            &format!("/api/fn/{path}"),
            &[("accept", "text/html, */*")],
            body,
        );
        assert!(
            answer.status == 422 && answer.text().contains(expected),
            "{body}: {}",
            answer.text()
        );
    }
}

/// Released tags and operation ids must not change, because a generated client has a module for each tag and a function
/// for each id. `reach/roles.rs` tests that the described routes exist, by calling each of them.
#[test]
fn every_released_route_keeps_its_id_and_its_tag() {
    let document = TestGateway::new(1).get("/api/openapi.json").json();
    for line in include_str!("released_routes.txt").lines() {
        let [method, path, id, tag] = line.splitn(4, ' ').collect::<Vec<_>>()[..] else {
            panic!("{line}")
        };
        let operation = &document["paths"][path][method.to_lowercase()];
        assert_eq!(operation["operationId"], id, "{line}");
        assert_eq!(operation["tags"], serde_json::json!([tag]), "{line}");
        if operation["x-section"] == "Other ways" {
            let usual = operation["description"]
                .as_str()
                .unwrap()
                .split('`')
                .nth(1)
                .unwrap();
            let (method, path) = usual.split_once(' ').unwrap();
            assert!(
                document["paths"][path][method.to_lowercase()].is_object(),
                "{usual}"
            );
        }
    }
}
