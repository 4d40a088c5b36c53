//! Tests, with a real node, the routes that address a queue's jobs by job id.

use serde_json::{Value, json};
use wiber_testkit::{TIMEOUT, wait_for};

use crate::{
    home::{TestGateway, real_node},
    http::send_request,
    reach::bearer,
    socket::Socket,
    topics::call,
};

#[track_caller]
fn post(home: &TestGateway, path: &str, body: &Value, status: u16) -> Value {
    call(
        home,
        &format!("POST /api/queues/q/jobs{path}"),
        &body.to_string(),
        status,
    )
}

#[track_caller]
fn get(home: &TestGateway, path: &str, status: u16) -> Value {
    call(home, &format!("GET /api/queues/q/jobs{path}"), "", status)
}

/// Pulls a job as `worker`, and answers it.
fn attempt(home: &TestGateway, worker: Option<&str>, verb: &str, mut answer: Value) {
    let pull = json!({"wait_ms": 20_000, "worker": worker}).to_string();
    answer["receipt"] =
        call(home, "POST /api/groups/q/workers/pull", &pull, 200)["records"][0]["receipt"].take();
    call(
        home,
        &format!("POST /api/groups/q/workers/{verb}"),
        &answer.to_string(),
        200,
    );
}

/// Returns the value of `key` in each object of a list.
fn pluck(list: &Value, key: &str) -> Value {
    list.as_array()
        .unwrap()
        .iter()
        .map(|item| item[key].clone())
        .collect()
}

#[test]
fn a_unique_name_finds_and_cancels_a_started_job_with_its_successor() {
    let home = real_node("");
    let add = |id: &str, unique: &str| {
        post(
            &home,
            "",
            &json!({"id": id, "unique": unique, "on_duplicate": "replace"}),
            200,
        )
    };
    let found = |query: &str| pluck(&get(&home, &format!("?unique=r-1{query}"), 200)["jobs"], "id");
    for (id, verb, answer) in [
        ("done", "ack", json!({})),
        ("dead", "reject", json!({})),
        ("started", "nack", json!({"delay_ms": 3_600_000})),
    ] {
        add(id, "r-1");
        attempt(&home, None, verb, answer);
        get(
            &home,
            &format!("/{id}?wait_ms={}", if verb == "nack" { 0 } else { 25_000 }),
            200,
        );
    }
    add("next", "r-1");
    add("other", "r-10");
    assert_eq!(found(""), json!(["next", "started"]));
    let page = get(&home, "?unique=r-1&limit=1", 200);
    assert_eq!(
        found(&format!("&next={}", page["next"].as_str().unwrap())),
        json!(["started"])
    );
    for (state, id) in [
        ("done", "done"),
        ("dead", "dead"),
        ("retrying", "started"),
        ("delayed", "next"),
    ] {
        assert_eq!(found(&format!("&state={state}")), json!([id]));
    }
    post(&home, "/cancel", &json!({"unique": ""}), 422);
    assert_eq!(post(&home, "/cancel", &json!({"unique": "r-1"}), 200)["count"], 2);
    assert_eq!(found(""), json!([]));
    assert_eq!(
        post(&home, "/other/cancel", &json!({"kill": true}), 200)["count"],
        1
    );
    assert_eq!(get(&home, "/other", 200)["kill_requested"], true);
}

#[test]
fn a_wait_begins_before_its_queue_and_gets_the_whole_record() {
    let (home, error) = (real_node(""), "trace\n".repeat(1_000));
    let job = std::thread::scope(|scope| {
        let waiting = scope.spawn(|| get(&home, "/j?wait_ms=25000", 200));
        assert_eq!(get(&home, "/j?wait_ms=100", 404)["code"], "no_queue");
        post(
            &home,
            "",
            &json!({"id": "j", "name": "n", "key": "k", "text": "hi"}),
            200,
        );
        assert_eq!(get(&home, "/j?wait_ms=10", 200)["state"], "waiting");
        attempt(
            &home,
            Some("first one"),
            "nack",
            json!({"error": error, "error_kind": "Bad", "delay_ms": 0}),
        );
        attempt(
            &home,
            Some("second"),
            "nack",
            json!({"error": "short", "delay_ms": 0}),
        );
        attempt(&home, None, "ack", json!({"result": "HI"}));
        waiting.join().unwrap()
    });
    assert_eq!(
        ["state", "name", "key", "text", "result"].map(|key| &job[key]),
        ["done", "n", "k", "hi", "HI"]
    );
    assert_eq!(
        pluck(&job["attempts"], "worker"),
        json!(["first one", "second", "pull"])
    );
    assert_eq!(pluck(&job["attempts"], "error"), json!([error, "short", null]));
    assert_eq!(job["attempts"][0]["error_kind"], "Bad");
    assert_eq!(call(&home, "GET q/result/j", "", 200)["text"], "HI");
    assert_eq!(get(&home, "/other?wait_ms=10", 404)["code"], "no_job");
}

#[test]
fn a_copy_asks_for_its_result_only_if_the_original_does() {
    let home = real_node("");
    for (id, keep_ms) in [("usual", None), ("bare", Some(0))] {
        post(
            &home,
            "",
            &json!({"id": id, "text": "x", "keep_result_ms": keep_ms}),
            200,
        );
        let copy = json!({"id": id, "new_id": format!("{id}-copy")}).to_string();
        call(&home, "POST /api/queues/q/job/again", &copy, 200);
        for expected in [id.to_owned(), format!("{id}-copy")] {
            let pull = r#"{"max":1,"wait_ms":20000}"#;
            let job = call(&home, "POST /api/groups/q/workers/pull", pull, 200)["records"][0].take();
            assert_eq!(job["id"], expected);
            assert_eq!(
                job.to_string().contains("result-ttl-ms"),
                keep_ms.is_none(),
                "{job}"
            );
        }
    }
}

#[test]
fn a_socket_names_its_worker_and_sends_errors_and_results() {
    let home = real_node("");
    post(&home, "", &json!({"id": "j", "base64": "/w=="}), 200);
    let mut socket = Socket::open(
        home.port,
        "/live/records/q?group=workers&worker=w&worker_version=2&worker_host=h",
    );
    socket.json_where(|frame| frame["event"] == "record");
    socket.send(r#"{"reject":1,"error":"no","error_kind":"Bad"}"#);
    let job = get(&home, "/j?wait_ms=20000", 200);
    assert_eq!(
        ["state", "error", "error_kind", "base64"].map(|key| &job[key]),
        ["dead", "no", "Bad", "/w=="]
    );
    assert_eq!(post(&home, "/retry", &json!({"state": "dead"}), 200)["count"], 1);
    socket.json_where(|frame| frame["event"] == "record");
    socket.send(r#"{"ack":1,"result":""}"#);
    let job = get(&home, "/j?wait_ms=20000", 200);
    assert_eq!(job["result"], "");
    assert_eq!(pluck(&job["attempts"], "worker_version"), json!(["2", "2"]));
    assert_eq!(pluck(&job["attempts"], "worker_host"), json!(["h", "h"]));
}

#[test]
fn any_id_names_its_job() {
    let home = real_node("");
    for id in ["retry", "cancel", "a/cancel", "--retry", "ü%?"] {
        let path = format!(
            "/{}",
            percent_encoding::utf8_percent_encode(id, percent_encoding::NON_ALPHANUMERIC)
        );
        post(&home, "", &json!({"id": id, "delay_ms": 600_000}), 200);
        let job = get(&home, &path, 200);
        assert_eq!([&job["id"], &job["state"]], [id, "delayed"]);
        assert_eq!(
            call(
                &home,
                "POST /api/fn/get_job",
                &json!({"queue": "q", "id": id}).to_string(),
                200
            )["id"],
            id
        );
        assert_eq!(post(&home, &format!("{path}/retry"), &json!({}), 200)["count"], 1);
        assert_eq!(
            post(&home, &format!("{path}/cancel"), &json!({}), 200)["state"],
            "cancelled"
        );
    }
    assert_eq!(post(&home, "/other/cancel", &json!({}), 404)["code"], "no_job");
}

#[test]
fn a_duplicate_does_not_refuse_a_batch_but_an_unmet_expectation_does() {
    let home = real_node("");
    post(&home, "", &json!({"id": "a"}), 200);
    let position = json!([{"topic": "relay", "key": "k", "expect_key": 0}]);
    let added = post(
        &home,
        "",
        &json!({"jobs": [{"id": "a"}, {"id": "b"}, {"id": "b"}], "messages": position}),
        200,
    );
    assert_eq!(pluck(&added["jobs"], "duplicate"), json!([true, false, true]));
    let refused = post(
        &home,
        "",
        &json!({"jobs": [{"id": "c"}], "messages": position}),
        409,
    );
    assert_eq!(
        json!([refused["code"], refused["index"]]),
        json!(["key_mismatch", 1])
    );
    get(&home, "/c", 404);
}

#[test]
fn a_filter_lists_by_pages_and_cancels_only_its_jobs() {
    let home = real_node("");
    let jobs = json!([{"id": "a", "name": "x"}, {"id": "b", "key": "k"}, {"id": "c", "name": "x"}]);
    post(&home, "", &json!({"jobs": jobs}), 200);
    post(
        &home,
        "",
        &json!({"id": "d", "name": "x", "delay_ms": 600_000}),
        200,
    );
    let page = get(&home, "?name=x&limit=2", 200);
    assert_eq!(pluck(&page["jobs"], "id"), json!(["d", "c"]));
    let page = get(
        &home,
        &format!("?name=x&next={}", page["next"].as_str().unwrap()),
        200,
    );
    assert_eq!(
        json!([pluck(&page["jobs"], "id"), page["next"]]),
        json!([["a"], null])
    );
    assert_eq!(post(&home, "/cancel?name=x", &json!({}), 200)["count"], 3);
    assert_eq!(
        call(
            &home,
            "POST /api/fn/cancel_matching_jobs",
            r#"{"queue":"q","all":true}"#,
            200
        )["count"],
        1
    );
}

#[test]
fn a_bad_request_names_its_cause_and_stores_nothing() {
    let home = real_node("");
    call(&home, "PUT /api/queues/q", r#"{"order":"key"}"#, 200);
    for (path, body, cause) in [
        ("", json!({"priority": 3}), "-2 to 2"),
        ("", json!({"priority": 1}), "order"),
        ("", json!({"on_duplicate": "keep"}), "unique"),
        ("", json!({"unique": "u", "max_delay_ms": 1}), "replace"),
        ("", json!({"max_deliveries": 0}), "deliveries"),
        ("", json!({"text": "", "base64": ""}), "exclude"),
        ("", json!({"jobs": [{}], "key": "k"}), "each"),
        ("", json!({"jobs": vec![json!({}); 1_001]}), "1000"),
        ("", json!({"jobs": [{}, {"unique": ""}]}), r#""index":1"#),
        ("/cancel", json!({}), "filter"),
        ("/cancel?key=k", json!({"state": "dead"}), "either"),
        ("/cancel", json!({"all": true, "next": "x"}), "previous answer"),
    ] {
        let refusal = post(&home, path, &body, 422).to_string();
        assert!(refusal.contains(cause), "{refusal}");
    }
    assert_eq!(get(&home, "", 200)["jobs"], json!([]));
}

#[test]
fn publish_creates_no_queue_and_look_cannot_search_contents() {
    let home = real_node("");
    let ask = |role, method, query: &str, body| {
        send_request(
            home.port,
            method,
            &format!("/api/queues/q/jobs{query}"),
            &[("authorization", &bearer(&home, role))],
            body,
        )
    };
    assert_eq!(ask("publish", "POST", "", "{}").json()["code"], "no_queue");
    call(&home, "GET q", "", 404);
    for role in ["operate", "publish"] {
        assert_eq!(ask(role, "POST", "", "{}").status, 200);
    }
    attempt(&home, None, "ack", json!({"result": "secret"}));
    assert_eq!(
        pluck(&ask("look", "GET", "?state=done", "").json()["jobs"], "result"),
        json!([null])
    );
    for query in ["?find=secret", "?key=k"] {
        assert_eq!(ask("look", "GET", query, "").status, 403);
    }
}

#[test]
fn a_wait_by_topic_gets_the_result_of_each_kind_of_worker() {
    let home = real_node("");
    call(&home, "PUT /api/queues/q", "", 200);
    let message = json!({"topic": "results.q", "key": "a", "ttl_ms": 600_000, "text": "HI"});
    for (id, answer) in [
        ("a", json!({"messages": [message]})),
        ("b", json!({"result": "HI"})),
    ] {
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| call(&home, &format!("POST q/result?id={id}"), "hi", 200));
            attempt(&home, None, "ack", answer);
            assert_eq!(waiting.join().unwrap()["text"], "HI");
        });
        assert_eq!(get(&home, &format!("/{id}"), 200)["result"], "HI", "{id}");
    }
}

#[test]
fn a_job_gets_the_trace_of_its_request_unless_it_has_its_own() {
    let home = real_node("");
    let headers_of = |job: &str| {
        let trace = [
            ("traceparent", "request"),
            ("tracestate", "a=1"),
            ("tracestate", "b=2"),
        ];
        assert_eq!(
            send_request(home.port, "POST", "/api/queues/q/jobs", &trace, job).status,
            200
        );
        let headers = &call(&home, "POST /api/groups/q/workers/pull", "{}", 200)["records"][0]["headers"];
        json!([headers["traceparent"], headers["tracestate"]])
    };
    // Retry, because the gateway copies trace headers only once it knows the cluster's log format. For a new cluster,
    // the gateway learns the format only from a node's next status.
    wait_for("the trace arrives", TIMEOUT, || {
        (headers_of("{}") == json!(["request", "a=1,b=2"])).then_some(())
    });
    assert_eq!(
        headers_of(r#"{"headers":{"traceparent":"own"}}"#),
        json!(["own", null])
    );
}

#[test]
fn a_lane_and_each_counted_kind_of_error_select_their_jobs_newest_first() {
    let home = real_node("");
    let settings = r#"{"lanes":1,"backoff_ms":[3600000]}"#;
    call(&home, "PUT /api/queues/q", settings, 200);
    let long = format!("TypeError: x is null\n{}", "    at run (/a.js:1:2)\n".repeat(200));
    let answers = [
        ("nack", json!({"error": "timeout for order 1"})),
        ("reject", json!({"error": "timeout for order 2"})),
        ("nack", json!({"error": long})),
        ("reject", json!({"error": long})),
        ("reject", json!({"error": "declined", "error_kind": "CardError"})),
        ("nack", json!({})),
        ("reject", json!({})),
        ("reject", json!({"error": " "})),
        ("defer", json!({"delay_ms": 3_600_000})),
    ];
    for (at, (verb, answer)) in answers.into_iter().enumerate() {
        let key = format!("{}.{at}", if at < 2 { "a" } else { "ab" });
        post(&home, "", &json!({"id": format!("j{at}"), "key": key}), 200);
        attempt(&home, None, verb, answer);
    }
    call(&home, "PUT /api/queues/q", r#"{"ack_timeout_ms":100}"#, 200);
    post(&home, "", &json!({"id": "silent", "max_deliveries": 1}), 200);
    call(
        &home,
        "POST /api/groups/q/workers/pull",
        r#"{"wait_ms":20000}"#,
        200,
    );
    post(
        &home,
        "",
        &json!({"id": "later", "key": "a.9", "delay_ms": 3_600_000}),
        200,
    );
    let found = |query: &str| pluck(&get(&home, &format!("?{query}"), 200)["jobs"], "id");
    wait_for("five dead jobs and the silent one", TIMEOUT, || {
        found("state=dead").get(5).cloned()
    });
    assert_eq!(found("lane=a"), json!(["later", "j1", "j0"]));
    assert_eq!(found("lane=(none)"), json!(["silent"]));
    let errors = wait_for("the count of errors", TIMEOUT, || {
        Some(call(&home, "GET /api/groups/q/workers/errors", "", 200)).filter(|of| of["counted"] == 10)
    });
    for of in errors["kinds"].as_array().unwrap() {
        for state in ["retrying", "dead"] {
            let ids = found(&format!("state={state}&kind={}", of["kind"].as_str().unwrap()));
            assert_eq!(of[state], ids.as_array().unwrap().len(), "{state} {of}");
        }
    }
    // This is the hash of the error kind "timeout for order #". Gateways and nodes of different builds must compute the
    // same value.
    let timeouts = json!({"kind": "30365104dce43899", "find": "order 2"});
    assert_eq!(post(&home, "/cancel", &timeouts, 200)["count"], 1, "{errors}");
    assert_eq!(post(&home, "/cancel", &json!({"lane": "a"}), 200)["count"], 2);
}
