//! Tests, with a real node, that a worker over HTTP can use only queue routes and queue terms, without topics or
//! groups.

use serde_json::{Value, json};
use wiber_testkit::{TIMEOUT, wait_for};

use crate::{
    home::{TestGateway, real_node},
    topics::call,
};

#[track_caller]
fn post(home: &TestGateway, verb: &str, body: &Value, status: u16) -> Value {
    call(
        home,
        &format!("POST /api/queues/q/{verb}"),
        &body.to_string(),
        status,
    )
}

fn pull_job(home: &TestGateway) -> Value {
    post(home, "pull", &json!({"wait_ms": 20_000, "worker": "w"}), 200)["jobs"][0].take()
}

#[test]
fn a_job_is_deferred_fails_and_is_done_without_a_group_or_an_offset() {
    let home = &real_node("");
    let job = json!({"id": "a", "name": "resize", "key": "k", "base64": "/wA="});
    post(home, "jobs", &job, 200);
    let first = pull_job(home);
    for (key, value) in job.as_object().unwrap() {
        assert_eq!(&first[key], value, "{first}");
    }
    assert_eq!((&first["text"], &first["attempt"]), (&Value::Null, &json!(1)));
    assert_eq!(
        post(home, "extend", &json!({"receipt": first["receipt"]}), 200),
        json!({"queue": "q", "action": "extended", "ack_timeout_ms": 30_000})
    );

    let deferral = json!({"receipt": first["receipt"], "delay_ms": 3_600_000, "scope": "queue"});
    assert_eq!(post(home, "defer", &deferral, 200)["action"], "deferred");
    assert!(call(home, "GET /api/queues/q", "", 200)["deferred_until_ms"].is_number());
    post(home, "resume", &json!({"now": true}), 200);

    let failure = json!({"receipt": pull_job(home)["receipt"], "delay_ms": 0, "error": "no disk"});
    assert_eq!(
        post(home, "nack", &failure, 200),
        json!({"queue": "q", "action": "nacked"})
    );
    let second = pull_job(home);
    assert_eq!(second["attempt"], 2);
    let late = post(
        home,
        "ack",
        &json!({"receipt": first["receipt"], "result": "old"}),
        409,
    );
    assert_eq!(late["code"], "receipt_expired");

    let end = json!({"receipt": second["receipt"], "result": "small", "messages": [{"topic": "log"}]});
    assert_eq!(post(home, "ack", &end, 200)["messages"][0]["offset"], 1);
    let done = call(home, "GET /api/queues/q/jobs/a", "", 200);
    assert_eq!(
        (&done["state"], &done["result"]),
        (&json!("done"), &json!("small"))
    );
}

#[test]
fn a_rejected_job_is_counted_among_the_errors_of_its_queue() {
    let home = &real_node("");
    post(home, "jobs", &json!({"id": "a", "text": "hello"}), 200);
    let job = pull_job(home);
    assert_eq!((&job["text"], job.get("base64")), (&json!("hello"), None));
    post(
        home,
        "reject",
        &json!({"receipt": job["receipt"], "error": "gone"}),
        200,
    );
    wait_for("the dead job among the errors", TIMEOUT, || {
        (call(home, "GET /api/queues/q/errors", "", 200)["kinds"][0]["dead"] == 1).then_some(())
    });
}

#[test]
fn a_lane_of_a_queue_is_changed_listed_and_reset() {
    let home = &real_node("");
    call(home, "PUT /api/queues/q", r#"{"lanes":1}"#, 200);
    call(home, "PUT /api/queues/q/lanes/acme", r#"{"weight":5}"#, 200);
    let lanes = || call(home, "GET /api/queues/q/lanes", "", 200)["lanes"].take();
    assert_eq!(lanes()[0]["lane"], "acme");
    call(home, "DELETE /api/queues/q/lanes/acme", "", 200);
    assert_eq!(lanes(), json!([]));
}

#[test]
fn a_missing_queue_is_called_a_queue() {
    let home = &real_node("");
    for (method, path, body) in [
        ("POST", "pull", "{}"),
        ("GET", "lanes", ""),
        ("PUT", "lanes/acme", r#"{"weight":5}"#),
        ("GET", "errors", ""),
    ] {
        let error = call(home, &format!("{method} /api/queues/other/{path}"), body, 404);
        assert_eq!(error["code"], "no_queue", "{path}");
    }
}
