//! Tests workers over HTTP and WebSockets with a real node. Also runs the example workers in `docs/jobs/work.md`.

use std::{path::Path, process::Command};

use rustix::process::Signal;
use serde_json::{Value, json};
use wiber_testkit::{Process, TIMEOUT, wait_for};

use crate::{
    home::TestGateway,
    socket::{Frame, Socket},
    tools::has_python_module,
    topics::{batch, call},
};

/// Starts a node with the jobs `1`, `2`, … in the topic `t`, and their group `g`.
fn with_jobs(count: u64) -> TestGateway {
    with_jobs_and_options(count, &[])
}

/// Like [`with_jobs`], with these options for the gateway.
fn with_jobs_and_options(count: u64, options: &[&str]) -> TestGateway {
    let mut home = TestGateway::without_gateway(1);
    home.start_real_nodes(options);
    batch(
        &home,
        (1..=count).map(|job| json!({"topic": "t", "id": format!("j{job}"), "text": job.to_string()})),
        200,
    );
    call(
        &home,
        "PUT /api/groups/t/g",
        r#"{"start":true,"ack_timeout_ms":600000}"#,
        200,
    );
    home
}

#[track_caller]
fn post(home: &TestGateway, verb: &str, body: &Value, status: u16) -> Value {
    call(
        home,
        &format!("POST /api/groups/t/g/{verb}"),
        &body.to_string(),
        status,
    )
}

#[track_caller]
fn pull(home: &TestGateway) -> Value {
    post(home, "pull", &json!({"wait_ms": 20_000}), 200)["records"][0].take()
}

fn records(home: &TestGateway, topic: &str) -> Value {
    call(home, &format!("GET {topic}/records"), "", 200)["records"].take()
}

#[test]
fn a_finish_is_fenced_atomic_and_can_be_repeated() {
    let home = with_jobs(1);
    let old = pull(&home);
    post(
        &home,
        "nack",
        &json!({"receipt": old["receipt"], "delay_ms": 200}),
        200,
    );
    let job = pull(&home);
    assert_eq!(job["delivery"], 2);
    let finish = |job: &Value, second: Value, status| {
        post(
            &home,
            "ack",
            &json!({"receipt": job["receipt"], "messages": [{"topic": "out"}, second]}),
            status,
        )
    };
    for (job, second, code) in [
        (&old, json!({"topic": "b"}), "receipt_expired"),
        (
            &job,
            json!({"topic": "b", "key": "k", "expect_key": 7}),
            "key_mismatch",
        ),
        (
            &job,
            json!({"topic": "t", "id": "j1", "text": "1"}),
            "already_stored",
        ),
    ] {
        assert_eq!(finish(job, second, 409)["code"], code);
    }
    let first = finish(&job, json!({"topic": "b"}), 200);
    assert_eq!(first["messages"][0]["offset"], 1);
    assert_eq!(finish(&job, json!({"topic": "b"}), 200), first);
    assert_eq!(
        post(&home, "pull", &json!({"wait_ms": 50}), 200),
        json!({"records": []})
    );
}

#[test]
fn a_dead_letter_stands_in_for_its_deleted_original_in_one_group() {
    let home = with_jobs(1);
    call(&home, "PUT /api/groups/t/other", "", 200);
    post(
        &home,
        "reject",
        &json!({"receipt": pull(&home)["receipt"], "error": "no\nway ü"}),
        200,
    );
    let headers = wait_for("the dead letter", TIMEOUT, || {
        Some(records(&home, "dead.t.g").get(0)?["headers"].clone())
    });
    assert_eq!([&headers["dead-error"], &headers["dead-id"]], ["no\nway ü", "j1"]);
    call(&home, "POST t/purge", "", 200);
    assert_eq!(
        post(&home, "redrive", &json!({"all": true}), 200),
        json!({"redriven": 1})
    );
    let job = pull(&home);
    assert_eq!(
        json!([job["id"], job["offset"], job["delivery"], job["text"]]),
        json!(["j1", 1, 1, "1"])
    );
    assert_eq!(
        call(&home, "POST /api/groups/t/other/pull", "", 200),
        json!({"records": []})
    );
}

#[test]
fn a_wrong_request_names_its_cause_and_changes_nothing() {
    let home = with_jobs(1);
    let (receipt, settings) = (
        pull(&home)["receipt"].take(),
        call(&home, "PATCH /api/groups/t/g", "", 200),
    );
    for (body, cause) in [
        (r#"{"max_deliveries":2,"on_exhausted":"hold"}"#, "order"),
        (r#"{"backoff_ms":5}"#, "backoff_ms"),
        (r#"{"keys":">.a"}"#, "pattern"),
        (r#"{"start":true,"from":1}"#, "exclude"),
    ] {
        let refusal = call(&home, "PATCH /api/groups/t/g", body, 422).to_string();
        assert!(refusal.contains(cause), "{refusal}");
    }
    for (verb, body, status) in [
        ("pull", json!({"max": 0}), 422),
        ("nack", json!({"receipt": receipt, "delay_ms": -1}), 422),
        (
            "ack",
            json!({"receipt": receipt, "messages": [{"topic": "two words"}]}),
            422,
        ),
        ("ack", json!({"receipt": "two words\n"}), 409),
        ("redrive", json!({}), 422),
        ("drop", json!({"offsets": [1]}), 404),
    ] {
        post(&home, verb, &body, status);
    }
    call(&home, "POST /api/groups/t/missing/pull", "", 404);
    assert_eq!(call(&home, "PATCH /api/groups/t/g", "", 200), settings);
    post(&home, "extend", &json!({"receipt": receipt}), 200);
    assert_eq!(post(&home, "seek", &json!({"since": 1}), 200)["offset"], 1);
    post(&home, "extend", &json!({"receipt": receipt}), 409);
}

#[test]
fn a_busy_socket_outlives_the_idle_timeout_and_answers_by_receipt() {
    let home = with_jobs_and_options(2, &["--ping-interval", "1"]);
    let mut socket = Socket::open(home.port, "/live/records/t?group=g");
    let receipt = socket.json_where(|frame| frame["payload"]["offset"] == 2)["payload"]["receipt"].take();
    // Neither socket answers a ping. The idle socket is closed after three intervals. The socket that holds a job must
    // stay open.
    let mut idle = Socket::open(home.port, "/live/records/t?group=other");
    for _ in 0..5 {
        assert_eq!(socket.frame(), Frame::Ping);
    }
    idle.wait_for_end();
    for (command, event) in [
        (json!({"extend": receipt}), "extended"),
        (json!({"reject": 1, "error": "no"}), "rejected"),
        (
            json!({"ack": receipt, "messages": [{"topic": "out", "text": "done"}]}),
            "acked",
        ),
        (json!({"nack": receipt}), "error"),
    ] {
        socket.send(&command.to_string());
        assert_eq!(socket.json()["event"], event, "{command}");
    }
    assert_eq!(records(&home, "out")[0]["text"], "done");
}

#[test]
fn a_socket_that_drains_keeps_its_job_and_gets_no_other() {
    let home = with_jobs(2);
    let mut socket = Socket::open(home.port, "/live/records/t?group=g&max_in_flight=1");
    let job = socket.json_where(|frame| frame["event"] == "record")["payload"].take();
    socket.send(r#"{"drain":true}"#);
    socket.send(&json!({"ack": job["receipt"]}).to_string());
    for event in ["draining", "acked"] {
        assert_eq!(socket.json()["event"], event);
    }
    let next = pull(&home);
    assert_eq!((&next["offset"], &next["delivery"]), (&json!(2), &json!(1)));
}

#[test]
fn a_worker_on_a_socket_keeps_its_job_while_the_gateway_and_its_nodes_restart() {
    let mut home = with_jobs(2);
    let mut socket = Socket::open(home.port, "/live/records/t?group=g&max_in_flight=1");
    let job = socket.json_where(|frame| frame["event"] == "record")["payload"].take();
    assert!(home.end_gateway(Signal::TERM).success());
    assert_eq!(socket.close_code(), 1001);
    home.start_real_nodes(&[]);
    assert_eq!(pull(&home)["offset"], 2);
    post(&home, "ack", &json!({"receipt": job["receipt"]}), 200);
}

#[test]
fn a_delay_may_have_a_fraction_and_only_an_error_may_have_half_a_character() {
    let home = with_jobs(1);
    call(
        &home,
        "PATCH /api/groups/t/g",
        r#"{"max_deliveries":2,"backoff_ms":[1e3,0.5]}"#,
        200,
    );
    post(
        &home,
        "nack",
        &json!({"receipt": pull(&home)["receipt"], "delay_ms": 12.5}),
        200,
    );
    let job = pull(&home);
    assert_eq!(job["backoff_ms"], 1);
    let body = |rest| format!(r#"{{"receipt":{},{rest}}}"#, job["receipt"]);
    let finish = body(r#""messages":[{"topic":"out","text":"a\ud83d"}]"#);
    let refusal = call(&home, "POST /api/groups/t/g/ack", &finish, 422).to_string();
    assert!(refusal.contains("`messages` has invalid UTF-8"), "{refusal}");
    call(
        &home,
        "POST /api/groups/t/g/reject",
        &body(r#""error":"a\ud83d""#),
        200,
    );
    let error = wait_for("the dead letter", TIMEOUT, || {
        Some(
            records(&home, "dead.t.g")[0]["headers"]["dead-error"]
                .as_str()?
                .to_owned(),
        )
    });
    assert_eq!(error, "a\u{fffd}");
}

#[test]
fn the_commands_of_a_socket_take_effect_in_their_order() {
    const JOBS: u64 = 200;
    let home = with_jobs(JOBS);
    let mut socket = Socket::open(home.port, "/live/records/t?group=g&max_in_flight=1024");
    socket.json_where(|frame| frame["payload"]["offset"] == JOBS);
    for offset in 1..=JOBS {
        let result = json!({"topic": "out", "text": offset.to_string()});
        socket.send(&json!({"ack": offset, "messages": [result]}).to_string());
    }
    socket.send(&json!({"nack": JOBS}).to_string());
    for _ in 0..JOBS {
        let frame = socket.json();
        assert_eq!(frame["messages"][0]["offset"], frame["offset"], "{frame}");
    }
    assert_eq!(socket.json()["code"], "not_delivered");
}

#[test]
fn neither_a_later_command_nor_the_close_overtakes_a_command_of_a_socket() {
    const JOBS: u64 = 100;
    let home = with_jobs(JOBS);
    let mut socket = Socket::open(home.port, "/live/records/t?group=g&max_in_flight=1024");
    let mut next_job = || socket.json_where(|frame| frame["event"] == "record")["payload"].take();
    let jobs: Vec<_> = (0..JOBS).map(|_| next_job()).collect();
    for job in &jobs {
        socket.send(&json!({"nack": job["offset"]}).to_string());
        socket.send(&json!({"ack": job["receipt"]}).to_string());
    }
    // Each job causes three frames: `nacked`, the refusal of its receipt, and its second delivery.
    for _ in 0..3 * JOBS {
        let frame = socket.json();
        assert_ne!(frame["event"], "acked", "{frame}");
    }
    for offset in 1..=JOBS {
        let result = json!({"topic": "out", "text": "done"});
        socket.send(&json!({"ack": offset, "messages": [result]}).to_string());
    }
    socket.close();
    socket.close_code();
    assert_eq!(call(&home, "GET out/records", "", 200)["high_watermark"], JOBS);
}

#[test]
#[cfg(target_os = "linux")]
fn a_socket_whose_machine_vanishes_does_not_use_up_the_attempts_of_its_jobs() {
    let home = with_jobs(1);
    let path = "/live/records/jobs?group=g&ack_timeout=1000&max_deliveries=12";
    let mut socket = Socket::open(home.port, path);
    socket.json_where(|frame| frame["event"] == "connected");
    wiber_testkit::drop_packets(&socket.stream);
    call(&home, "POST jobs/records", "job", 200);
    wait_for("the member has left", 2 * TIMEOUT, || {
        (crate::monitoring::gateway_metric(&home, r#"waiting_clients{kind="socket"}"#) == 0).then_some(())
    });
    let pulled = call(&home, "POST /api/groups/jobs/g/pull", r#"{"wait_ms":5000}"#, 200);
    assert!(pulled["records"][0]["delivery"].as_u64() > Some(1), "{pulled}");
}

#[test]
fn a_waiting_pull_gets_the_job_of_a_member_that_hangs() {
    let home = with_jobs(1);
    let mut hung = Socket::open(home.port, "/live/records/t?group=g&ack_timeout=3000");
    hung.json_where(|frame| frame["payload"]["offset"] == 1);
    assert_eq!(pull(&home)["delivery"], 2);
}

/// Runs the example worker below `heading` in `docs/jobs/work.md`. The worker must process one job published before it
/// starts, and one published afterwards.
fn check_worker(heading: &str, interpreter: &str) {
    let mut home = TestGateway::without_gateway(1);
    home.cluster.open_nats_ports();
    home.start_real_nodes(&[]);
    let (_, section) = include_str!("../../../docs/jobs/work.md")
        .split_once(&format!("### {heading}\n"))
        .unwrap();
    let (_, code) = section.split("```").nth(1).unwrap().split_once('\n').unwrap();
    assert!(code.lines().count() <= 10);
    let wiber = Path::new(env!("CARGO_BIN_EXE_wiber-gateway")).with_file_name("wiber");
    let code = code
        .replace("127.0.0.1:8080", &format!("127.0.0.1:{}", home.port))
        .replace("127.0.0.1:4222", &home.cluster.nats_address(0).to_string())
        .replace("wiber work", &format!("exec '{}' work", wiber.display()));
    let mut command = Command::new(interpreter);
    command
        .args(["-c", &code])
        .env("WIBER_CONFIG", home.cluster.config())
        .env("no_proxy", "*");
    let mut worker = None;
    for (at, word) in ["hello", "there"].into_iter().enumerate() {
        call(&home, "POST words/records", word, 200);
        worker.get_or_insert_with(|| Process::spawn(&mut command));
        let result = wait_for("the result", TIMEOUT, || {
            records(&home, "shouted").get(at).cloned()
        });
        assert_eq!(result["text"], word.to_uppercase());
    }
    wait_for("both jobs are done", TIMEOUT, || {
        (home.get("/api/groups").json()["groups"][0]["next_offset"] == 3).then_some(())
    });
}

#[test]
fn the_shell_worker_of_the_guide_works() {
    check_worker("Shell", "sh");
}

#[test]
fn the_python_workers_of_the_guide_work() {
    for (heading, module) in [("Python over HTTP", "json"), ("Python over NATS", "nats")] {
        if has_python_module(module) {
            check_worker(heading, "python3");
        }
    }
}
