//! Tests the routes for steps, signals and children, with a real node. Also tests that sleeping jobs are not reported
//! as a problem.

use serde_json::{Value, json};
use wiber_testkit::{TIMEOUT, wait_for};

use crate::{
    home::{TestGateway, real_node},
    http::send_request,
    reach::bearer,
    socket::Socket,
    topics::call,
};

/// One delivery of a job.
pub(crate) struct JobAttempt<'a> {
    home: &'a TestGateway,
    queue: &'a str,
    receipt: Value,
}

impl<'a> JobAttempt<'a> {
    pub(crate) fn pull(home: &'a TestGateway, queue: &'a str) -> Self {
        let pull = r#"{"worker":"w","steps":true,"wait_ms":20000}"#;
        let receipt = call(home, &format!("POST /api/groups/{queue}/workers/pull"), pull, 200)["records"][0]
            ["receipt"]
            .take();
        Self { home, queue, receipt }
    }

    #[track_caller]
    pub(crate) fn send(&self, verb: &str, mut body: Value, status: u16) -> Value {
        body["receipt"] = self.receipt.clone();
        call(
            self.home,
            &format!("POST /api/groups/{}/workers/{verb}", self.queue),
            &body.to_string(),
            status,
        )
    }
}

#[test]
fn a_worker_that_pulls_gets_through_a_step_a_join_in_pieces_and_a_wait() {
    let home = &real_node("");
    call(home, "POST /api/queues/q/jobs", r#"{"id":"a"}"#, 200);
    call(home, "POST /api/groups/q/workers/pull", r#"{"steps":true}"#, 422);
    let run = JobAttempt::pull(home, "q");
    let charge = |value| json!({"name": "charge", "base64": value, "jobs": [{"queue": "mails"}], "messages": [{"topic": "log"}]});
    let (mut body, publisher) = (charge("/w=="), bearer(home, "publish"));
    body["receipt"] = run.receipt.clone();
    let refused = send_request(
        home.port,
        "POST",
        "/api/groups/q/workers/step",
        &[("authorization", &publisher)],
        body.to_string(),
    );
    assert_eq!(refused.json()["code"], "no_queue");
    run.send("step", body, 200);
    let again = run.send("step", charge("AA=="), 200);
    assert_eq!([&again["status"], &again["step"]["base64"]], ["known", "/w=="]);
    assert_eq!(home.get("/api/queues/mails").json()["counts"]["waiting"], 1);
    run.send("progress", json!({"fraction": 1.5}), 422);
    run.send(
        "step",
        json!({"name": "large", "text": "x".repeat(1_100_000)}),
        413,
    );
    assert_eq!(
        run.send("join", json!({"name": "j", "children": [{"unique": "u"}]}), 409)["code"],
        "step_refused"
    );

    let [tea, cups] = ["tea", "cups"].map(|text| json!({"text": text}));
    run.send(
        "join",
        json!({"name": "a/b", "children": [tea], "more": true}),
        200,
    );
    assert_eq!(
        run.send("join", json!({"name": "a/b", "children": [cups], "from": 1}), 200)["status"],
        "sleeping"
    );
    assert_eq!(run.send("steps", json!({}), 409)["code"], "receipt_expired");
    JobAttempt::pull(home, "q").send("ack", json!({"result": "packed"}), 200);
    JobAttempt::pull(home, "q").send("reject", json!({"error": "broken"}), 200);

    let run = JobAttempt::pull(home, "q");
    run.send("join", json!({"name": "a/b", "children": [tea, cups]}), 200);
    let page = run.send("children", json!({"join": "a/b", "limit": 1}), 200);
    assert_eq!(
        json!([page["children"][0]["result"], page["next"]]),
        json!(["packed", 1])
    );
    assert_eq!(
        home.get("/api/queues/q/jobs/a/children/a%2Fb?state=dead").json()["children"][0]["error"],
        "broken"
    );
    assert_eq!(
        run.send("children", json!({"join": "other"}), 404)["code"],
        "no_join"
    );
    run.send("wait", json!({"name": "charge", "timeout_ms": 1}), 200);
    assert_eq!(
        JobAttempt::pull(home, "q").send("wait", json!({"name": "charge"}), 200)["step"]["state"],
        "timed_out"
    );
    for (id, status, code) in [("a", 409, "signal_refused"), ("b", 404, "no_job")] {
        assert_eq!(
            call(
                home,
                &format!("POST /api/queues/q/jobs/{id}/signal"),
                r#"{"name":"charge"}"#,
                status
            )["code"],
            code
        );
    }
}

#[test]
fn a_sleeper_and_the_jobs_behind_its_key_need_no_worker_but_a_woken_job_needs_one_that_knows_steps() {
    let home = &real_node("");
    call(home, "PUT /api/queues/q", r#"{"order":"key"}"#, 200);
    call(
        home,
        "POST /api/queues/q/jobs",
        r#"{"jobs":[{"id":"a","key":"k"},{"key":"k"}]}"#,
        200,
    );
    let await_progress = |expected: Value| {
        wait_for(&expected.to_string(), TIMEOUT, || {
            let report = home.get("/api/topics/q/groups").json();
            let group = &report["groups"][0]["summary"];
            let of = &group["progress"];
            (json!([
                group["members"],
                of["sleeping"],
                of["behind_sleepers"],
                of["harms"]
            ]) == expected)
                .then_some(())
        });
    };
    let mut socket = Socket::open(home.port, "/live/records/q?group=workers&worker=w&steps=true");
    let receipt = socket.json_where(|frame| frame["event"] == "record")["payload"]["receipt"].take();
    JobAttempt {
        home,
        queue: "q",
        receipt,
    }
    .send("wait", json!({"name": "signed"}), 200);
    drop(socket);
    await_progress(json!([0, 1, 1, []]));
    call(home, "POST /api/queues/q/jobs", r#"{"key":"k"}"#, 200);
    await_progress(json!([0, 1, 2, []]));
    assert_eq!(
        home.get("/api/groups/q/workers/errors").json()["kinds"],
        json!([])
    );
    let (_, metrics) = wait_for("the metrics", TIMEOUT, || home.cluster.get(0, "/metrics"));
    for sample in [
        r#"wiber_group_sleeping{topic="q",group="workers"} 1"#,
        r#"wiber_group_behind_sleepers{topic="q",group="workers"} 2"#,
        r#"wiber_groups_in_trouble{trouble="no_member"} 0"#,
        r#"wiber_limit_used{limit="sleeping_jobs"} 1"#,
    ] {
        assert!(metrics.contains(sample), "{sample}");
    }
    call(home, "POST /api/queues/q/jobs", r#"{"key":"free"}"#, 200);
    await_progress(json!([0, 1, 2, ["no_worker"]]));

    let _older = Socket::open(home.port, "/live/records/q?group=workers");
    call(
        home,
        "POST /api/queues/q/jobs/a/signal",
        r#"{"name":"signed"}"#,
        200,
    );
    wait_for("the missing worker", TIMEOUT, || {
        home.get("/api/attention")
            .text()
            .contains("no worker that knows steps")
            .then_some(())
    });
}
