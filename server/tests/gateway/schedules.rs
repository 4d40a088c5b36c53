//! Tests the routes of schedules with a real node. The examples of the manual cover the plain cases.

use serde_json::json;
use wiber_testkit::{TIMEOUT, wait_for};

use crate::{home::real_node, topics::call};

#[test]
fn a_schedule_runs_and_its_refused_runs_need_attention() {
    let home = real_node("");
    call(&home, "PUT t", r#"{"max_records":1,"discard":"new"}"#, 200);
    let arguments =
        json!({"name": "a/b", "topic": "t", "every_ms": 100, "text": "ü\n", "headers": {"h": "v w"}});
    call(&home, "POST /api/fn/put_schedule", &arguments.to_string(), 200);
    wait_for("the refusal needs attention", TIMEOUT, || {
        home.get("/api/attention")
            .text()
            .contains("such as a/b")
            .then_some(())
    });
    let schedule = call(&home, "GET /api/schedules/a%2Fb", "", 200);
    assert!(
        schedule["last_outcome"] == "refused" && schedule["last_offset"] == 1,
        "{schedule}"
    );
    let record = call(&home, "GET t/records", "", 200)["records"][0].take();
    assert!(
        record["text"] == arguments["text"] && record["headers"] == arguments["headers"],
        "{record}"
    );
}

#[test]
fn a_wrong_request_is_refused_with_its_cause() {
    let home = real_node("");
    for (body, cause) in [
        (r#"{"cron":"@daily"}"#, "`topic`"),
        (r#"{"topic":"t"}"#, "`every_ms`"),
        (r#"{"topic":"t","every_ms":12.5}"#, "`every_ms`"),
        (r#"{"topic":"t","cron":"61 * * * *"}"#, "the minute"),
        (r#"{"topic":"t","cron":"@daily","zone":"CEST"}"#, "time zone"),
        (r#"{"topic":"t","cron":"@daily","overlap":"no"}"#, "`skip`"),
    ] {
        let error = call(&home, "PUT /api/schedules/s", body, 422);
        assert!(
            error["detail"].as_str().unwrap().contains(cause),
            "{body}: {error}"
        );
    }
    for request in ["GET /api/schedules/s", "DELETE /api/schedules/s"] {
        assert_eq!(call(&home, request, "", 404)["code"], "no_schedule");
    }
}

#[test]
fn a_queues_schedule_is_paused_and_run() {
    let home = real_node("");
    let ask = |method: &str, rest: &str, body: &str, status| {
        call(
            &home,
            &format!("{method} /api/queues/q/schedules{rest}"),
            body,
            status,
        )
    };
    let declaration = r#"{"cron":"@yearly","job_name":"report"}"#;
    assert_eq!(ask("PUT", "/s", declaration, 404)["code"], "no_queue");
    call(&home, "PUT /api/queues/q", "", 200);
    assert_eq!(ask("PUT", "/s", declaration, 200)["job_name"], "report");
    assert_eq!(ask("POST", "/s/pause", "", 200)["paused"], true);
    assert_eq!(ask("POST", "/s/run", r#"{"token":7}"#, 200)["duplicate"], false);
    let again = call(
        &home,
        "POST /api/fn/run_schedule",
        r#"{"queue":"q","name":"s","token":7}"#,
        200,
    );
    assert_eq!(again["duplicate"], true);
    call(&home, "PATCH q", r#"{"max_records":1,"discard":"new"}"#, 200);
    assert_eq!(ask("POST", "/s/run", "", 507)["code"], "run_refused");
    assert_eq!(
        ask("GET", "", "", 200)["schedules"][0]["runs"][0]["job_id"],
        "s@run7"
    );
    assert_eq!(ask("POST", "/s/resume", "", 200)["paused"], false);
    ask("DELETE", "/s", "", 200);
    assert_eq!(ask("GET", "/s", "", 404)["code"], "no_schedule");
}
