//! Tests queues, job states and manual actions on jobs, over HTTP and WebSockets with a real node.

use serde_json::{Value, json};
use wiber_testkit::{TIMEOUT, wait_for};

use crate::{
    home::{TestGateway, real_node},
    http::send_request,
    reach::bearer,
    socket::Socket,
    topics::{batch, call},
};

/// Starts a node with the queue `q`, and enqueues one job for each of the `keys`.
fn with_queue(keys: &[&str]) -> TestGateway {
    let home = real_node("");
    let settings = r#"{"ack_timeout_ms":600000,"backoff_ms":[600000]}"#;
    call(&home, "PUT /api/queues/q", settings, 200);
    batch(
        &home,
        keys.iter().map(|key| json!({"topic": "q", "key": key})),
        200,
    );
    home
}

#[track_caller]
fn post(home: &TestGateway, verb: &str, body: &Value, status: u16) -> Value {
    call(
        home,
        &format!("POST /api/groups/q/workers/{verb}"),
        &body.to_string(),
        status,
    )
}

#[track_caller]
fn pull(home: &TestGateway, wait_ms: u64) -> Value {
    post(home, "pull", &json!({"wait_ms": wait_ms}), 200)["records"]
        .get(0)
        .cloned()
        .unwrap_or_default()
}

fn jobs(home: &TestGateway, query: &str) -> Value {
    call(home, &format!("GET /api/groups/q/workers/jobs{query}"), "", 200)
}

#[test]
fn a_job_is_deferred_run_and_cancelled_and_every_listing_has_the_same_counts() {
    let home = with_queue(&["a", "b", "c", "c"]);
    let receipt = pull(&home, 20_000)["receipt"].take();
    for (body, cause) in [
        (json!({"receipt": receipt}), "delay_ms"),
        (json!({"receipt": receipt, "delay_ms": 1, "scope": "key"}), "lane"),
    ] {
        assert!(post(&home, "defer", &body, 422).to_string().contains(cause));
    }
    let defer = json!({"receipt": receipt, "delay_ms": 600_000, "scope": "group"});
    assert_eq!(post(&home, "defer", &defer, 200)["action"], "deferred");
    assert_eq!(pull(&home, 0), Value::Null);
    let listed = jobs(&home, "?state=retrying");
    assert!(
        listed["jobs"][0]["key"] == "a" && listed["deferred_until_ms"].is_i64(),
        "{listed}"
    );
    assert_eq!(post(&home, "run", &json!({"all": true}), 200), json!({"run": 1}));
    let job = pull(&home, 20_000);
    assert_eq!([&job["offset"], &job["delivery"]], [1, 1]);

    assert_eq!(
        post(&home, "cancel", &json!({"offsets": [1]}), 200)["cancelled"],
        1
    );
    assert_eq!(post(&home, "cancel", &json!({"key": "c"}), 200)["cancelled"], 2);
    for verb in ["extend", "ack"] {
        assert_eq!(
            post(&home, verb, &json!({"receipt": job["receipt"]}), 409)["code"],
            "cancelled"
        );
    }
    let counts =
        json!({"waiting": 1, "running": 0, "retrying": 0, "dead": 0, "done": 0, "cancelled": 3, "lost": 0});
    for (path, pointer) in [
        ("/api/queues/q", "/counts"),
        ("/api/queues", "/queues/0/counts"),
        ("/api/groups", "/groups/0/counts"),
        ("/api/topics/q/groups", "/groups/0/counts"),
        ("/api/groups/q/workers/jobs?limit=0", "/counts"),
    ] {
        assert_eq!(home.get(path).json().pointer(pointer), Some(&counts), "{path}");
    }
    assert_eq!(
        call(&home, "GET q/groups", "", 200)["groups"][0]["cancelled"],
        json!([{"first": 1, "last": 1}, {"first": 3, "last": 4}])
    );
    assert_eq!(jobs(&home, "?after=1&limit=1")["jobs"][0]["state"], "waiting");
    assert_eq!(jobs(&home, "?offset=3")["jobs"][0]["state"], "cancelled");
    for (verb, body) in [
        ("run", json!({})),
        ("run", json!({"offsets": []})),
        ("cancel", json!({"key": null})),
        ("cancel", json!({"key": "b", "offsets": [2]})),
    ] {
        post(&home, verb, &body, 422);
    }
    assert_eq!(call(&home, "GET /api/queues/other", "", 404)["code"], "no_queue");
}

#[test]
fn a_socket_defers_a_job_and_learns_that_it_was_cancelled() {
    let home = with_queue(&["a"]);
    let mut socket = Socket::open(home.port, "/live/records/q?group=workers");
    socket.json_where(|frame| frame["event"] == "record");
    socket.send(r#"{"defer":1,"delay_ms":600000}"#);
    assert_eq!(socket.json(), json!({"event": "deferred", "offset": 1}));
    post(&home, "run", &json!({"offsets": [1]}), 200);
    assert_eq!(socket.json()["payload"]["delivery"], 1);
    post(&home, "cancel", &json!({"offsets": [1]}), 200);
    socket.send(r#"{"extend":1}"#);
    let frame = socket.json();
    assert!(frame["code"] == "cancelled" && frame["offset"] == 1, "{frame}");
}

#[test]
fn the_role_publish_only_repeats_a_declaration_and_look_sees_nothing_of_a_message() {
    let home = with_queue(&["secret"]);
    let ask_as = |role, method, path, body: &str| {
        send_request(
            home.port,
            method,
            path,
            &[("authorization", &bearer(&home, role))],
            body,
        )
    };
    for (path, body, status) in [
        ("/api/queues/q", "", 200),
        (
            "/api/queues/q",
            r#"{"ack_timeout_ms":600000,"jitter":null,"keep_done_ms":null}"#,
            200,
        ),
        ("/api/queues/q", r#"{"keep_done_ms":0}"#, 403),
        ("/api/queues/q", r#"{"max_deliveries":1}"#, 403),
        ("/api/queues/new", "", 403),
    ] {
        assert_eq!(
            ask_as("publish", "PUT", path, body).status,
            status,
            "{path} {body}"
        );
    }
    let lines = wait_for("the last audit line", TIMEOUT, || {
        Some(home.log()).filter(|log| log.contains("/api/queues/new"))
    });
    assert_eq!(lines.matches("PUT /api/queues/").count(), 1 + 3, "{lines}");

    let nack = json!({"receipt": pull(&home, 20_000)["receipt"], "error": "secret"});
    post(&home, "nack", &nack, 200);
    for (role, secrets) in [("publish", 2), ("look", 0)] {
        let list = ask_as(role, "GET", "/api/groups/q/workers/jobs", "");
        assert_eq!(list.text().matches("secret").count(), secrets, "{}", list.text());
        assert_eq!(list.json()["counts"]["retrying"], 1);
    }
}

#[test]
fn lost_jobs_need_attention_but_the_backlog_of_a_paused_group_does_not() {
    let home = with_queue(&["a", "b", "c"]);
    let attention = || {
        home.get("/api/attention").json()["items"]
            .to_string()
            .replace('\u{a0}', " ")
    };
    // Wait for the node's first check of the group's health. It would treat any record lost until then as lost before
    // the node started.
    wait_for("no worker", TIMEOUT, || {
        home.cluster
            .get(0, "/progress")
            .filter(|(_, body)| body.contains("no_worker"))
    });
    assert!(attention().contains("\"q: no worker for 3 jobs"));
    call(&home, "PATCH /api/groups/q/workers", r#"{"paused":true}"#, 200);
    assert_eq!(pull(&home, 0), Value::Null);
    call(&home, "PATCH q", r#"{"max_records":1}"#, 200);
    wait_for("the loss", TIMEOUT, || {
        attention().contains("\"q: 2 lost jobs\"").then_some(())
    });
    let (_, metrics) = wait_for("the metrics", TIMEOUT, || home.cluster.get(0, "/metrics"));
    for sample in [
        r#"wiber_group_jobs{topic="q",group="workers",state="waiting"} 1"#,
        r#"wiber_group_jobs_ended_total{topic="q",group="workers",state="lost"} 2"#,
        r#"wiber_group_paused{topic="q",group="workers"} 1"#,
        r#"wiber_group_trouble_seconds{topic="q",group="workers",trouble="lost_jobs"}"#,
        r#"wiber_groups_in_trouble{trouble="no_member"} 0"#,
    ] {
        assert!(metrics.contains(sample), "{sample} is not in\n{metrics}");
    }
    let page = home.get("/topics/q/groups/workers");
    for part in [
        "2\u{a0}lost jobs",
        ", paused",
        "<b class=\"alarm\">2<",
        "each up to 25\u{a0}% longer",
    ] {
        assert!(page.text().contains(part), "{part} is not in\n{}", page.text());
    }
}

#[test]
fn a_pause_creates_no_group_and_null_restores_the_default_of_a_queue() {
    let home = with_queue(&["a"]);
    call(&home, "PATCH /api/groups/q/worker", r#"{"paused":true}"#, 404);
    for (group, attempts) in [("workers", 10), ("other", 5)] {
        let set = call(
            &home,
            &format!("PATCH /api/groups/q/{group}"),
            r#"{"max_deliveries":null}"#,
            200,
        );
        assert_eq!(set["max_deliveries"], attempts);
    }
}

#[test]
fn lanes_are_set_listed_and_deferred_and_a_wrong_setting_names_its_cause() {
    let home = with_queue(&["a/b.1", "a/b.2", "c.1", "c.2"]);
    let lane = "/api/groups/q/workers/lanes/a%2Fb";
    for (request, body, cause) in [
        ("PUT /api/queues/q".to_owned(), r#"{"lanes":5}"#, "4"),
        ("PUT /api/queues/q".to_owned(), r#"{"rate":10}"#, "per_ms"),
        (
            "PUT /api/queues/q".to_owned(),
            r#"{"rate":{"count":0,"per_ms":9}}"#,
            "per_ms",
        ),
        (
            "PUT /api/queues/q".to_owned(),
            r#"{"lane_max_running":1}"#,
            "set lanes",
        ),
        (format!("PUT {lane}"), r#"{"weight":2}"#, "set lanes"),
    ] {
        let refusal = call(&home, &request, body, 422).to_string();
        assert!(refusal.contains(cause), "{refusal}");
    }
    call(
        &home,
        "PUT /api/queues/q",
        r#"{"lanes":1,"lane_rate":{"count":1,"per_ms":600000}}"#,
        200,
    );
    assert_eq!(
        call(&home, &format!("PUT {lane}"), r#"{"weight":2}"#, 200)["weight"],
        2
    );
    let defer = json!({"receipt": pull(&home, 20_000)["receipt"], "delay_ms": 900_000, "scope": "lane"});
    post(&home, "defer", &defer, 200);
    assert_eq!(
        [pull(&home, 20_000)["key"].take(), pull(&home, 0)],
        [json!("c.1"), Value::Null]
    );
    let list = call(&home, "GET /api/groups/q/workers/lanes", "", 200);
    let lanes = list["lanes"].as_array().unwrap().iter();
    let lanes: Value = lanes
        .map(|of| {
            json!([
                of["lane"],
                of["waiting"],
                of["running"],
                of["retrying"],
                of["why"]
            ])
        })
        .collect();
    assert_eq!(
        lanes,
        json!([["a/b", 1, 0, 1, "lane_deferred"], ["c", 1, 1, 0, "lane_rate"]])
    );
    assert_eq!(jobs(&home, "?lane=c&state=waiting")["jobs"][0]["offset"], 4);
    assert_eq!(call(&home, &format!("DELETE {lane}"), "", 200)["weight"], 1);
}

fn reject_all(home: &TestGateway, count: usize) {
    for _ in 0..count {
        let receipt = pull(home, 20_000)["receipt"].take();
        post(home, "reject", &json!({"receipt": receipt, "error": "no"}), 200);
    }
}

#[test]
fn a_filtered_redrive_passes_the_letters_of_a_former_topic() {
    let home = with_queue(&["a", "b"]);
    let headers =
        json!({"dead-topic": "q", "dead-group": "workers", "dead-offset": "99", "dead-error": "no"});
    let letter = json!({"topic": "dead.q.workers", "text": "old", "headers": headers});
    batch(&home, std::iter::repeat_n(letter, 3), 200);
    reject_all(&home, 2);
    let act = |action| {
        post(
            &home,
            "matching",
            &json!({"action": action, "state": "dead", "find": "no"}),
            200,
        )
    };
    let (counted, redriven) = (act("count"), act("redrive"));
    assert_eq!(
        [&counted["count"], &redriven["count"], &redriven["outdated"]],
        [5, 2, 3]
    );
}

#[test]
fn dropping_all_dead_jobs_frees_a_key_whose_letter_is_deleted() {
    let home = with_queue(&["a", "a"]);
    call(
        &home,
        "PUT /api/queues/q",
        r#"{"order":"key","on_exhausted":"hold"}"#,
        200,
    );
    reject_all(&home, 1);
    call(&home, "DELETE /api/topics/dead.q.workers", "", 200);
    assert_eq!(pull(&home, 0), Value::Null);
    assert_eq!(
        post(
            &home,
            "matching",
            &json!({"action": "cancel", "state": "dead"}),
            200
        )["count"],
        1
    );
    assert_eq!(pull(&home, 20_000)["offset"], 2);
}

#[test]
fn a_queue_is_paused_and_resumed_by_its_own_name() {
    let home = real_node("");
    assert_eq!(
        call(&home, "POST /api/queues/q/pause", "", 404)["code"],
        "no_queue"
    );
    call(&home, "POST /api/queues/q/jobs", "{}", 200);
    let pulled = call(
        &home,
        "POST /api/groups/q/workers/pull",
        r#"{"wait_ms":20000}"#,
        200,
    );
    let deferral =
        json!({"receipt": pulled["records"][0]["receipt"], "delay_ms": 3_600_000, "scope": "group"});
    call(
        &home,
        "POST /api/groups/q/workers/defer",
        &deferral.to_string(),
        200,
    );
    for (verb, body, is_paused, is_deferred) in [
        ("pause", "", true, true),
        ("resume", "", false, true),
        ("resume", r#"{"now":true}"#, false, false),
    ] {
        call(&home, &format!("POST /api/queues/q/{verb}"), body, 200);
        let queue = call(&home, "GET /api/queues/q", "", 200);
        assert_eq!(queue["paused"], is_paused);
        assert_eq!(queue["deferred_until_ms"].is_number(), is_deferred);
    }
}
