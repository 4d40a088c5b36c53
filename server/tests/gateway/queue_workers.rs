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
        ("POST", "purge", ""),
    ] {
        let error = call(home, &format!("{method} /api/queues/other/{path}"), body, 404);
        assert_eq!(error["code"], "no_queue", "{path}");
    }
}

/// Gives `queue` a dead, a delayed and a waiting job.
fn fill(home: &TestGateway, queue: &str) {
    let post = |verb: &str, body: Value| {
        call(
            home,
            &format!("POST /api/queues/{queue}/{verb}"),
            &body.to_string(),
            200,
        )
    };
    post("jobs", json!({"id": "dead"}));
    let pulled = post("pull", json!({"wait_ms": 20_000}));
    post("reject", json!({"receipt": pulled["jobs"][0]["receipt"]}));
    post("jobs", json!({"id": "delayed", "delay_ms": 3_600_000}));
    post("jobs", json!({"id": "waiting"}));
    wait_for("the dead job", TIMEOUT, || {
        (open_jobs(home, queue) == json!([1, 1, 1])).then_some(())
    });
}

/// Returns the numbers of dead, delayed and waiting jobs.
fn open_jobs(home: &TestGateway, queue: &str) -> Value {
    let of = call(home, &format!("GET /api/queues/{queue}"), "", 200);
    json!([of["counts"]["dead"], of["scheduled"], of["counts"]["waiting"]])
}

#[test]
fn a_purge_cancels_dead_and_delayed_jobs_unless_it_would_hit_more_than_was_meant() {
    let home = &real_node("");
    fill(home, "q");
    // Unlike a topic's purge, a queue's purge takes no key. It must refuse one, because ignoring it would cancel the
    // jobs of all keys.
    post(home, "purge", &json!({"key": "ada"}), 422);
    call(home, "DELETE /api/queues/q", r#"{"state":"dead"}"#, 422);
    call(home, "PUT /api/groups/q/audit", "{}", 200);
    for request in ["POST /api/queues/q/purge", "DELETE /api/queues/q"] {
        assert_eq!(call(home, request, "", 409)["code"], "other_reader");
    }
    assert_eq!(open_jobs(home, "q"), json!([1, 1, 1]));
    call(home, "DELETE /api/groups/q/audit", "", 200);
    assert_eq!(
        call(home, "POST /api/queues/q/purge", "", 200),
        json!({"queue": "q", "action": "purged"})
    );
    assert_eq!(open_jobs(home, "q"), json!([0, 0, 0]));
}

#[test]
fn a_deleted_queue_leaves_no_topic_and_a_plain_topic_is_no_queue() {
    let home = &real_node("");
    call(home, "PUT /api/topics/plain", "{}", 200);
    // The long name does not fit into the name of its dead-letter topic.
    for queue in ["q", &"q".repeat(240)] {
        fill(home, queue);
        assert_eq!(
            call(home, &format!("DELETE /api/queues/{queue}"), "", 200)["action"],
            "deleted"
        );
    }
    assert_eq!(
        call(home, "DELETE /api/queues/plain", "", 404)["code"],
        "no_queue"
    );
    let listed = call(home, "GET /api/topics", "", 200);
    let topics = listed["topics"].as_array().unwrap();
    assert!(topics.len() == 1 && topics[0]["topic"] == "plain", "{listed}");
}

#[test]
fn a_repeated_deletion_removes_the_dead_jobs_that_the_first_has_left() {
    let home = &real_node("");
    fill(home, "q");
    let protect = |is_on: bool| {
        call(
            home,
            "PATCH /api/topics/dead.q.workers",
            &json!({"deny_delete": is_on}).to_string(),
            200,
        )
    };
    protect(true);
    let partial = call(home, "DELETE /api/queues/q", "", 409);
    assert!(
        partial["detail"].as_str().unwrap().contains("dead.q.workers"),
        "{partial}"
    );
    protect(false);
    call(home, "DELETE /api/queues/q", "", 200);
    call(home, "GET /api/topics/dead.q.workers", "", 404);
    assert_eq!(call(home, "DELETE /api/queues/q", "", 404)["code"], "no_queue");
}

#[test]
fn a_purge_cancels_a_running_job_so_that_it_adds_no_further_one() {
    let home = &real_node("");
    post(home, "jobs", &json!({"id": "a"}), 200);
    let end = json!({"receipt": pull_job(home)["receipt"], "messages": [{"topic": "q"}]});
    post(home, "purge", &json!({}), 200);
    assert_eq!(post(home, "ack", &end, 409)["code"], "cancelled");
    assert_eq!(open_jobs(home, "q"), json!([0, 0, 0]));
}

#[test]
fn a_receipt_for_a_mistyped_queue_is_not_called_expired() {
    let home = &real_node("");
    post(home, "jobs", &json!({"id": "a"}), 200);
    call(home, "PUT /api/queues/other", "", 200);
    let receipt = json!({"receipt": pull_job(home)["receipt"]}).to_string();
    for verb in ["ack", "nack", "extend", "reject", "steps"] {
        let code = |queue: &str, status| {
            call(
                home,
                &format!("POST /api/queues/{queue}/{verb}"),
                &receipt,
                status,
            )["code"]
                .take()
        };
        assert_eq!(code("typo", 404), "no_queue", "{verb}");
        assert_eq!(code("other", 409), "receipt_expired", "{verb}");
    }
    call(home, "POST /api/queues/q/ack", &receipt, 200);
}

#[test]
fn a_receipt_outlives_the_leader() {
    let mut home = TestGateway::without_gateway(3);
    home.start_real_nodes(&[]);
    let home = &home;
    let until_ok = |verb: &str, body: Value| {
        wait_for(verb, TIMEOUT, || {
            (home
                .post(&format!("/api/queues/q/{verb}"), &body.to_string())
                .status
                == 200)
                .then_some(())
        });
    };
    until_ok("jobs", json!({"id": "a"}));
    let job = pull_job(home);
    let leader = wait_for("a leader", TIMEOUT, || home.cluster.leader_among(&[0, 1, 2]));
    let leader = &home.nodes[leader].0;
    assert_eq!(home.post(&format!("/api/nodes/{leader}/kill"), "").status, 200);
    until_ok("ack", json!({"receipt": job["receipt"], "result": "r"}));
    let done = call(home, "GET /api/queues/q/jobs/a", "", 200);
    assert_eq!(
        (&done["state"], done["attempts"].as_array().map(Vec::len)),
        (&json!("done"), Some(1))
    );
}
