//! Tests that the server functions give the same answers as their REST routes. Also runs the example script from the
//! manual.

use std::process::Command;

use serde_json::json;

use crate::{
    home::{TestGateway, real_node},
    http::send_request,
    tools,
    topics::call,
};

const MANUAL: &str = include_str!("../../../docs/reference/http.md");
const JAVA_ACCEPT_HEADER: [(&str, &str); 1] =
    [("accept", "text/html, image/gif, image/jpeg, *; q=.2, */*; q=.2")];

#[test]
fn the_script_of_the_manual_outlives_its_leader() {
    if !tools::is_installed("python3") {
        return;
    }
    let mut home = TestGateway::without_gateway(3);
    home.use_real_nodes();
    home.start_gateway();
    let script = MANUAL
        .split("```")
        .find_map(|block| block.strip_prefix("python\n"))
        .unwrap();
    let script = format!("import signal; signal.alarm(120)\n{script}");
    let output = Command::new("python3")
        .args(["-c", &script.replace("8080", &home.port.to_string())])
        .env("no_proxy", "*")
        .output()
        .unwrap();
    assert_eq!(output.stdout, b"1 one tea\n", "{output:?}");
    assert_eq!(
        home.get("/cluster/nodes")
            .text()
            .matches(r#""running":true"#)
            .count(),
        2
    );
}

#[test]
fn every_route_has_a_function_in_the_manual_that_refuses_unknown_keys() {
    let home = TestGateway::new(1);
    let document = home.get("/api/openapi.json").json();
    let mut count = 0;
    for (path, methods) in document["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            let is_wanted = matches!(
                operation["tags"][0].as_str(),
                Some("Messages" | "Topics" | "Consumer groups" | "Cluster")
            );
            let is_download =
                path.ends_with("/file") || path.ends_with("/export") || path == "/api/recording";
            if !is_wanted
                || is_download
                || operation["operationId"]
                    .as_str()
                    .unwrap()
                    .starts_with("get_job_with_id_")
                || ["/api/fn/", "/api/events/", "/cluster/start"]
                    .iter()
                    .any(|start| path.starts_with(start))
            {
                continue;
            }
            let name = match operation["operationId"].as_str().unwrap() {
                "publish" => "publish_record",
                name => name,
            };
            let function = format!("/api/fn/{name}");
            let described = &document["paths"][&function]["post"];
            assert_eq!(
                described["description"],
                format!("Does what `{} {path}` does.", method.to_uppercase())
            );
            assert_eq!(described["responses"]["200"], operation["responses"]["200"]);
            let answer = send_request(
                home.port,
                "POST",
                &function,
                &JAVA_ACCEPT_HEADER,
                r#"{"simulate":true}"#,
            );
            assert!(
                answer.error_detail(422).starts_with("Unknown key `simulate`"),
                "{name}"
            );
            count += 1;
        }
    }
    assert!(count > 35, "{count}");
}

#[test]
fn a_function_answers_byte_for_byte_as_its_route() {
    let home = real_node("");
    let message =
        json!({"topic": "a/%?", "key": "k k", "id": "m", "data": "/wA=", "headers": {"X-Kind": "ü"}});
    assert_eq!(
        call(
            &home,
            "POST /api/fn/publish_record",
            &format!("\u{feff}{message}"),
            200
        )["offset"],
        1
    );
    let record = call(&home, "GET a%2F%25%3F/keys/k%20k", "", 200);
    for (key, value) in message.as_object().unwrap() {
        assert_eq!(&record[key], value);
    }
    for (name, mut arguments, method, rest, body, status) in [
        ("read_value", json!({"key": "k k"}), "GET", "/keys/k%20k", "", 200),
        ("read_value", json!({"key": "x"}), "GET", "/keys/x", "", 404),
        (
            "read_records",
            json!({"since": 1.5, "last": null}),
            "GET",
            "/records?since=1.5",
            "",
            200,
        ),
        (
            "read_table",
            json!({"limit": 0}),
            "GET",
            "/table?limit=0",
            "",
            422,
        ),
        (
            "publish_record",
            json!({"expect": 0}),
            "POST",
            "/records?expect=0",
            "",
            409,
        ),
        (
            "publish_record",
            json!({"id": "d", "delay_ms": 600_000, "text": "x"}),
            "POST",
            "/records?id=d&delay_ms=600000",
            "x",
            200,
        ),
        (
            "set_topic",
            json!({"max_records": 1, "discard": "new", "id": "s"}),
            "PATCH",
            "?id=s",
            r#"{"max_records":1,"discard":"new"}"#,
            200,
        ),
        ("publish_record", json!({}), "POST", "/records", "", 507),
        (
            "purge_topic",
            json!({"key": null}),
            "POST",
            "/purge",
            r#"{"key":null}"#,
            422,
        ),
    ] {
        arguments["topic"] = message["topic"].clone();
        let function = send_request(
            home.port,
            "POST",
            &format!("/api/fn/{name}"),
            &JAVA_ACCEPT_HEADER,
            arguments.to_string(),
        );
        let route = send_request(
            home.port,
            method,
            &format!("/api/topics/a%2F%25%3F{rest}"),
            &[],
            body,
        );
        assert_eq!(
            (function.status, route.status, function.text()),
            (status, status, route.text()),
            "{name}"
        );
    }
}

#[test]
fn wrong_arguments_are_named() {
    let home = TestGateway::new(1);
    for (path, body, expected) in [
        ("delete_topic", "", "`topic` is missing"),
        ("get_topic", r#"{"topic":""}"#, "`topic` must be a name"),
        ("get_topic", r#"{"topic":"a","topic":"b"}"#, "given twice"),
        ("get_topic", "topic=a", "Expected a JSON object"),
        ("purge_topic?before=2", r#"{"topic":"a"}"#, "takes no query"),
        (
            "read_records",
            r#"{"topic":"a","from":"1"}"#,
            "`from` must be a whole number",
        ),
        (
            "publish_record",
            r#"{"topic":"a","text":"","data":""}"#,
            "exclude each other",
        ),
        ("stop_cluster", r#"{"node":"n1"}"#, "act_on_node"),
        ("history", "convo=t", "`count`"),
    ] {
        let answer = send_request(
            home.port,
            "POST",
            &format!("/api/fn/{path}"),
            &JAVA_ACCEPT_HEADER,
            body,
        );
        assert!(
            answer.status == 422 && answer.text().contains(expected),
            "{path}: {}",
            answer.text()
        );
    }
}
