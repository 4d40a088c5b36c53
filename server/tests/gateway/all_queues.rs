//! Tests the routes that cover all queues, and the sample's queues, with a real node.

use serde_json::{Value, json};
use wiber_testkit::{TIMEOUT, wait_for};

use crate::{
    home::{TestGateway, real_node, without_majority},
    http::send_request,
    reach::bearer,
    steps::JobAttempt,
    topics::call,
};

#[track_caller]
fn get(home: &TestGateway, path: &str) -> Value {
    call(home, &format!("GET /api/{path}"), "", 200)
}

fn get_as_look_role(home: &TestGateway, path: &str) -> Value {
    let login = bearer(home, "look");
    send_request(
        home.port,
        "GET",
        &format!("/api/{path}"),
        &[("authorization", &login)],
        "",
    )
    .json()
}

#[track_caller]
fn enqueue(home: &TestGateway, queue: &str, jobs: &Value) {
    call(
        home,
        &format!("POST /api/queues/{queue}/jobs"),
        &jobs.to_string(),
        200,
    );
}

/// Returns the value at `pointer` in each item of a list.
fn pluck(list: &Value, pointer: &str) -> Vec<Value> {
    let items = list.as_array().unwrap().iter();
    items.map(|item| item.pointer(pointer).unwrap().clone()).collect()
}

/// Requests all pages of a search. Returns the last answer, but its lists `exact` and `jobs` cover all pages.
fn search(ask: impl Fn(&str) -> Value, query: &str) -> Value {
    let mut whole = ask(&format!("jobs?{query}"));
    while let Some(next) = whole["next"].as_str() {
        let mut step = ask(&format!("jobs?{query}&next={next}"));
        assert!(step["looked"].as_u64() >= whole["looked"].as_u64());
        for list in ["exact", "jobs"] {
            step[list] = [pluck(&whole[list], ""), pluck(&step[list], "")].concat().into();
        }
        whole = step;
    }
    whole
}

#[test]
fn a_search_finds_each_job_of_all_queues_once_and_newest_first() {
    let home = real_node("");
    for (round, queue) in ["a", "b", "a", "c", "b", "a"].into_iter().enumerate() {
        let job = |at: usize| {
            let text = if at.is_multiple_of(30) {
                "für Order 4711!"
            } else {
                "other"
            };
            json!({"id": format!("j-{round}-{at}"), "name": queue, "text": text, "delay_ms": (at == 30).then_some(600_000)})
        };
        enqueue(
            &home,
            queue,
            &json!({"jobs": (0..100).map(job).collect::<Vec<_>>()}),
        );
    }
    let all = |query: &str| search(|path| get(&home, path), query);
    for limit in [1, 5, 50] {
        let found = all(&format!("find=order%204711&limit={limit}"));
        let times = pluck(&found["jobs"], "/at_ms");
        assert!(times.iter().rev().map(Value::as_i64).is_sorted(), "{times:?}");
        let ids: std::collections::HashSet<_> = pluck(&found["jobs"], "/job/id").into_iter().collect();
        assert_eq!((times.len(), ids.len()), (24, 24));
        assert_eq!(
            [&found["looked"], &found["stored"], &found["queues"]],
            [600, 600, 3]
        );
        assert_eq!(found["back_to_ms"], times[23]);
        assert_eq!(
            found["jobs"][0]["matched"],
            json!({"field": "data", "before": "für ", "text": "Order 4711", "after": "!"})
        );
    }
    // Give the job an explicit id, because a generated id could also contain the searched number.
    enqueue(&home, "d", &json!({"id": "last", "text": "at 908150, order 815"}));
    assert_eq!(
        all("find=815")["jobs"][0]["matched"]["before"],
        "at 908150, order "
    );
    let by_id = all("find=j-0-1");
    assert_eq!(pluck(&by_id["exact"], "/job/id"), ["j-0-1"]);
    assert_eq!(pluck(&by_id["jobs"], "").len(), 10);

    let as_look = |query| {
        pluck(
            &search(|path| get_as_look_role(&home, path), query)["jobs"],
            "/job/text",
        )
    };
    assert!(as_look("find=4711").is_empty() && as_look("find=j-0-1").is_empty());
    assert_eq!(as_look("find=c"), vec![Value::Null; 100]);
    let begun = get(&home, "jobs?find=4711&limit=1");
    let rest = format!("jobs?find=4711&next={}", begun["next"].as_str().unwrap());
    assert!(
        get_as_look_role(&home, &rest)["detail"]
            .as_str()
            .unwrap()
            .contains("Search again")
    );
    call(&home, "DELETE b", "", 200);
    assert_eq!(get(&home, &rest)["unsearched_count"], 0);
}

#[test]
fn the_id_of_a_duplicate_finds_the_stored_job() {
    let home = real_node("");
    for id in ["first", "second"] {
        enqueue(&home, "q", &json!({"id": id, "unique": "u", "text": "x"}));
    }
    let found = search(|path| get(&home, path), "find=second");
    assert_eq!(pluck(&found["exact"], "/job/id"), ["first"]);
}

const STATES: [&str; 7] = [
    "dead", "sleeping", "done", "retrying", "running", "waiting", "delayed",
];

/// Starts a node whose queue `q` has one job in each of [`STATES`]. Each job's id is its state.
fn queue_with_a_job_in_each_state() -> TestGateway {
    let home = real_node("");
    call(&home, "PUT /api/queues/q", r#"{"ack_timeout_ms":600000}"#, 200);
    for id in STATES {
        enqueue(
            &home,
            "q",
            &json!({"id": id, "name": "bill", "delay_ms": (id == "delayed").then_some(600_000)}),
        );
    }
    // This error is so long that the group keeps only its end.
    let error = format!(
        "Traceback:\n  File \"a.py\"\nshop.Gone: no order\n{}",
        "KeyError: x\n".repeat(200)
    );
    for (verb, body) in [
        ("reject", json!({"error": error, "error_kind": "Gone"})),
        ("wait", json!({"name": "paid"})),
        ("ack", json!({})),
        (
            "nack",
            json!({"error": error, "error_kind": "Gone", "delay_ms": 600_000}),
        ),
        ("extend", json!({})),
    ] {
        JobAttempt::pull(&home, "q").send(verb, body, 200);
    }
    wait_for("each state has one job", TIMEOUT, || {
        let list = get_as_look_role(&home, "overview/queues");
        STATES
            .iter()
            .all(|state| list["queues"][0]["counts"][state] == 1)
            .then_some(())
    });
    home
}

#[test]
fn the_lists_have_each_state_and_the_raised_error() {
    let home = queue_with_a_job_in_each_state();
    for state in STATES {
        assert_eq!(
            pluck(
                &get(&home, &format!("queues/q/jobs?state={state}"))["jobs"],
                "/id"
            ),
            [state]
        );
    }
    let errors = wait_for("the errors are counted", TIMEOUT, || {
        Some(get(&home, "groups/q/workers/errors")).filter(|errors| errors["is_complete"] == true)
    });
    assert_eq!(pluck(&errors["kinds"], "/text"), ["shop.Gone: no order"]);
    assert!(
        !get_as_look_role(&home, "groups/q/workers/jobs")
            .to_string()
            .contains("Gone")
    );
    let died_ms = get(&home, "queues/q/jobs/dead")["ended_ms"].as_u64().unwrap();
    for (until_ms, count) in [(died_ms - 1, 0), (died_ms, 1)] {
        let filter = json!({"state": "dead", "until_ms": until_ms}).to_string();
        assert_eq!(
            call(&home, "POST /api/queues/q/jobs/cancel", &filter, 200)["count"],
            count
        );
    }
    assert_eq!(
        pluck(&get(&home, "workers?queue=q")["workers"], "/jobs/0/id"),
        ["running"]
    );
    assert_eq!(
        pluck(&get_as_look_role(&home, "workers")["workers"], "/jobs/0/id"),
        [Value::Null]
    );
    assert_eq!(
        pluck(
            &get_as_look_role(&home, "queues/q/figures")["queues"],
            "/names/0/name"
        ),
        ["bill"]
    );
    assert_eq!(
        pluck(&get_as_look_role(&home, "slowdowns")["longest"], "/name"),
        ["bill"]
    );

    assert_eq!(get(&home, "overview/schedules?queue=r")["schedules"], json!([]));
    call(&home, "PUT /api/queues/r", "", 200);
    for path in [
        "q/schedules/nightly",
        "r/schedules/nightly",
        "r/schedules/r%2Fown",
    ] {
        call(
            &home,
            &format!("PUT /api/queues/{path}"),
            r#"{"every_ms":86400000,"text":"secret"}"#,
            200,
        );
    }
    call(&home, "POST /api/queues/q/schedules/nightly/run", "", 200);
    let listed = wait_for("the gateway knows the log format", TIMEOUT, || {
        Some(get_as_look_role(&home, "overview/schedules")["schedules"].take())
            .filter(|all| all[0]["name"] != "q/nightly")
    });
    assert_eq!(pluck(&listed, "/name"), ["nightly", "nightly", "r/own"]);
    assert!(listed[0]["runs"][0]["state"] == "waiting" && !listed.to_string().contains("secret"));
    assert_eq!(
        pluck(&get(&home, "overview/queues?filter=R")["queues"], "/name"),
        ["r"]
    );
}

#[test]
fn without_a_majority_the_queues_are_listed_and_a_search_is_refused() {
    let home = without_majority();
    wait_for("the list is answered", TIMEOUT, || {
        (home.get("/api/overview/queues").status == 200).then_some(())
    });
    wait_for("the search names the outage", TIMEOUT, || {
        home.get("/api/jobs")
            .text()
            .contains("the cluster is out")
            .then_some(())
    });
}

#[test]
fn the_sample_has_a_job_with_steps_and_leaves_nothing() {
    let home = real_node("");
    call(&home, "POST /api/sample", "", 200);
    let job = wait_for("the invoice waits for its payment", TIMEOUT, || {
        Some(home.get("/api/queues/sample.invoices/jobs/invoice-4711").json())
            .filter(|job| job["sleeps_in"]["name"] == "paid")
    });
    assert_eq!(pluck(&job["steps"], "/kind"), ["step", "join", "wait"]);
    assert!(job["steps"][1]["children"]["done"] == 3 && job["progress"]["fraction"] == 0.7);
    assert_eq!(job["attempts"][0]["worker_version"], "2.0.1");
    call(&home, "DELETE /api/sample", "", 200);
    for list in ["topics", "queues", "schedules"] {
        assert_eq!(get(&home, list)[list], json!([]));
    }
}
