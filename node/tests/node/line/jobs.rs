//! Tests how the commands for single jobs interact with the commands of earlier releases. Also tests a client that
//! waits for a job on a node that is cut off from the cluster.

use serde_json::{Value, json};

use crate::support::{cluster::Cluster, conn::Conn, rows::parse_record};

fn start_with_queue(nodes: usize) -> (Cluster, Conn) {
    start_queue_in(Cluster::with_nodes(nodes), nodes)
}

fn start_queue_in(mut cluster: Cluster, nodes: usize) -> (Cluster, Conn) {
    (0..nodes).for_each(|at| cluster.start_node_with(at, &["--allow-faults"]));
    cluster.wait_for_leader();
    cluster.await_answer(0, "QUEUE q --backoff 0", "OK queue");
    let conn = cluster.conn(cluster.wait_for_leader());
    (cluster, conn)
}

#[track_caller]
fn json_after_prefix(line: &str, start: &str) -> Value {
    serde_json::from_str(line.strip_prefix(start).unwrap_or_else(|| panic!("{line}"))).expect("JSON")
}

#[track_caller]
fn pull(conn: &mut Conn) -> String {
    let job = parse_record(&conn.ask("PULL q workers --wait 10000"));
    conn.expect("OK pulled 1");
    job["receipt"].as_str().expect("a receipt").to_owned()
}

#[test]
fn every_pairing_of_producer_worker_and_waiter_gets_the_result() {
    let (cluster, mut conn) = start_with_queue(1);
    for (number, (verb, is_new_worker)) in [
        ("PUBLISH", false),
        ("PUBLISH", true),
        ("ENQUEUE", false),
        ("ENQUEUE", true),
    ]
    .into_iter()
    .enumerate()
    {
        let (id, mut waiter, mut subscriber) = (format!("job{number}"), cluster.conn(0), cluster.conn(0));
        waiter.check_answer(&format!("WAIT q {id} --tag 7 --ahead"), "OK waiting 7");
        subscriber.ask(&format!("SUBSCRIBE results.q --table --key {id}"));
        subscriber.expect("LIVE results.q");
        conn.ask(&format!("{verb} q 1 --id {id} --header result-ttl-ms=60000\nx"));
        let receipt = pull(&mut conn);
        if is_new_worker {
            conn.send(format!("DONE q 4 --receipt {receipt}\n{id}\n"));
        } else {
            conn.check_answer(&format!("BATCH 1 --ack q workers --receipt {receipt}\nPUBLISH results.q 4 --key {id} --ttl 60000\n{id}"), "OK batch 1");
        }
        assert!(conn.line().starts_with("OK "));
        assert_eq!(json_after_prefix(&waiter.line(), "JOBEND 7 ")["result"], *id);
        assert_eq!(parse_record(&subscriber.line())["text"], *id);
        assert_eq!(
            parse_record(&conn.ask(&format!("READ results.q --key {id} --last 16")))["text"],
            *id
        );
        assert!(conn.line().starts_with("OK read_end"));
    }
    assert_eq!(conn.history("results.q", 9).len(), 3);
}

#[test]
fn a_long_error_loses_its_middle_and_a_large_result_does_not_fail_its_job() {
    let (cluster, mut conn) = start_with_queue(1);
    conn.check_answer(
        "WORKER box:7 --version 1.2",
        r#"OK worker {"name":"box:7","max_message_bytes":1048576}"#,
    );
    conn.ask("ENQUEUE q 1 --id a\nx");
    let (receipt, error) = (pull(&mut conn), format!("start{}end", "x".repeat(40_000)));
    conn.check_answer(
        &format!("FAIL q --receipt {receipt} --kind Bad --error {error}"),
        "OK nacked q workers 1",
    );
    let (receipt, result) = (pull(&mut conn), "PING\n".repeat(400_000));
    conn.check_answer(
        &format!("DONE q {} --receipt {receipt}\n{result}", result.len()),
        "OK acked q workers 1",
    );

    let job = json_after_prefix(&conn.ask("JOB q a"), "OK job ");
    let (first, missing) = (
        &job["attempts"][0],
        job["result_missing"].as_str().expect("a cause"),
    );
    assert!(job["state"] == "done" && missing.contains("too large"), "{job}");
    assert_eq!(
        ["worker", "worker_version", "error_kind"].map(|key| &first[key]),
        ["box:7", "1.2", "Bad"]
    );
    let error = first["error"].as_str().expect("an error");
    assert!(
        error.starts_with("start")
            && error.contains("left out")
            && error.ends_with("end")
            && error.len() <= 16_384
    );

    // A job's result and error are stored as notes in a hidden topic. A subscriber of all topics must see neither.
    conn.ask("PUB last x");
    let mut reader = cluster.conn(0);
    reader.ask("SUBSCRIBE > --start");
    assert_eq!(
        [(); 2].map(|()| parse_record(&reader.line())["topic"].clone()),
        ["q", "last"]
    );
    conn.send("TOPICS\n");
    assert_eq!(conn.read_lines_until("OK topics_end 2").len(), 2);
}

#[test]
fn the_body_of_a_refused_job_is_no_command() {
    let (_cluster, mut conn) = start_with_queue(1);
    conn.ask("QUEUE q --order key");
    for (command, refusal) in [
        ("ENQUEUE q 4 --priority 3", "ERR usage: a priority"),
        ("ENQUEUE q 4 --max-delay 3", "ERR usage: max_delay"),
        ("ENQUEUE q 4 --priority 1", "ERR bad_priority"),
        ("ENQUEUE other 4", "ERR no_group"),
        ("DONE q 4 --receipt r", "ERR receipt_expired"),
    ] {
        let answer = conn.ask(&format!("{command}\nQUIT"));
        assert!(answer.starts_with(refusal), "{answer}");
    }
    conn.check_answer("SEARCH q", r#"OK page {"jobs":[],"next":null}"#);
}

#[test]
fn a_wait_ends_with_its_queue_and_a_node_that_is_cut_off_sends_its_waiters_away() {
    let (cluster, mut conn) = start_with_queue(3);
    let follower = cluster.follower();
    let mut waiter = cluster.conn(follower);
    conn.ask("ENQUEUE q 1 --id a\nx");
    waiter.check_answer("WAIT q a --tag 1", "OK waiting 1");
    waiter.check_answer("WAIT q unknown --tag 2", "OK waiting 2");
    waiter.expect("JOBEND 2 null");
    conn.ask("TOPIC q --delete");
    assert_eq!(
        json_after_prefix(&waiter.line(), "JOBEND 1 ")["state"],
        "cancelled"
    );
    waiter.check_answer("WAIT q later --tag 3 --ahead", "OK waiting 3");
    cluster.set_cut(follower, 1);
    waiter.expect_end();
}

#[test]
fn a_worker_learns_of_a_last_attempt_and_another_one_of_its_crash() {
    let (cluster, mut conn) = start_with_queue(3);
    conn.ask("ENQUEUE q 1 --id a --name send --max-deliveries 2\nx");
    for last in [Value::Null, true.into()] {
        let mut worker = cluster.conn(0);
        worker.ask("WORK q workers");
        assert_eq!(parse_record(&worker.line())["last"], last);
    }
    let mut other = cluster.conn(cluster.follower());
    other.check_answer("WAIT q a --tag 1", "OK waiting 1");
    assert_eq!(json_after_prefix(&other.line(), "JOBEND 1 ")["state"], "dead");
    let crash = json_after_prefix(&other.ask("CRASHED q"), "OK crashed ");
    let job = &crash["record"];
    assert_eq!(
        [
            &crash["reason"],
            &job["topic"],
            &job["id"],
            &job["text"],
            &job["headers"]["job-name"]
        ],
        ["member_left", "q", "a", "x", "send"]
    );
    conn.check_answer("CRASHED q", "OK crashed null");
    conn.check_answer(
        &format!("CRASHED q --reported {}", crash["ticket"]),
        "OK crashed null",
    );
}

#[test]
fn a_sole_job_is_answered_like_a_message_and_needs_its_queue() {
    let (_cluster, mut conn) = start_with_queue(1);
    assert!(
        conn.ask("ENQUEUE q 1 --sole --id a\nx")
            .starts_with("OK published a 1 ")
    );
    conn.check_answer("ENQUEUE q 1 --id b --delay 9000 --sole\nx", "OK delayed b");
    conn.check_answer(
        "BATCH 2\nENQUEUE q 1 --sole --id a\nx\nENQUEUE q 1 --sole --id c\nx",
        "OK batch 2",
    );
    conn.expect("OK duplicate a 1");
    conn.expect("ERR batch_refused c");
    assert!(conn.ask("ENQUEUE other 1 --sole\nx").starts_with("ERR no_group"));
}

#[test]
fn every_node_knows_the_workers_and_the_figures_also_when_it_is_cut_off() {
    let (cluster, mut conn) = start_queue_in(Cluster::with_long_timeouts(), 3);
    conn.ask("QUEUE q --ack-timeout 600000");
    conn.ask("WORKER puller --version 1");
    for id in ["a", "b", "c"] {
        conn.ask(&format!("ENQUEUE q 1 --id {id} --name send\nx"));
    }
    let receipt = pull(&mut conn);
    conn.check_answer(
        &format!("DONE q 1 --receipt {receipt}\nx"),
        "OK acked q workers 1",
    );
    pull(&mut conn);
    let mut member = cluster.conn(cluster.wait_for_leader());
    member.ask("WORKER mailer --version 2 --host box");
    member.ask("WORK q workers --max-in-flight 4");
    member.line();

    let follower = cluster.follower();
    cluster.await_answer(follower, "JOB q c", "OK job");
    cluster.set_cut(follower, 1);
    let mut reader = cluster.conn(follower);
    let list = json_after_prefix(&reader.ask("WORKERS"), "OK workers ");
    let facts = |of: &Value| {
        json!([
            of["name"],
            of["host"],
            of["queues"][0]["capacity"],
            of["jobs"][0]["id"]
        ])
    };
    assert_eq!(facts(&list["workers"][0]), json!(["mailer", "box", 4, "c"]));
    assert_eq!(facts(&list["workers"][1]), json!(["puller", null, null, "b"]));
    for (filter, first) in [
        ("--queue q --name puller", json!("puller")),
        ("--queue p", Value::Null),
    ] {
        let list = json_after_prefix(&reader.ask(&format!("WORKERS {filter}")), "OK workers ");
        assert_eq!(list["workers"][0]["name"], first);
    }

    let figures = json_after_prefix(&reader.ask("FIGURES"), "OK figures ");
    let (name, mark) = (
        &figures["queues"][0]["names"][0],
        &figures["queues"][0]["marks"][1],
    );
    assert_eq!(
        [&name["name"], &mark["previous"], &mark["version"]],
        ["send", "1", "2"]
    );
    assert_eq!([&list["stale"], &figures["stale"]], [true, true]);
    let (_, metrics) = cluster.get(follower, "/metrics").expect("the metrics");
    for sample in [
        r#"wiber_jobs_done_total{queue="q",name="send"} 1"#,
        r#"wiber_job_wait_seconds_bucket{queue="q",name="send",le="+Inf"} 3"#,
        r#"wiber_job_run_seconds_count{queue="q",name="send"} 1"#,
        r#"wiber_queue_version_info{queue="q",version="2"} 1"#,
    ] {
        assert!(metrics.lines().any(|line| line == sample), "{sample}");
    }
}

#[test]
fn a_search_finds_a_text_in_each_part_of_a_job_on_the_disk() {
    let (mut cluster, mut conn) = start_with_queue(1);
    let fields = ["id", "name", "key", "unique", "data", "error", "result"];
    // Put the search text into one field at a time. Surround each matching job with two jobs that do not match, so that
    // the search has log entries to skip without decoding them.
    for (number, field) in fields.into_iter().flat_map(|field| ["", field, ""]).enumerate() {
        let [id, name, key, unique, data, error, result] =
            fields.map(|of| if of == field { "Needle" } else { "others" });
        let enqueue =
            format!("ENQUEUE q 6 --id {id}{number} --name {name} --key {key} --unique {unique}\n{data}");
        assert!(conn.ask(&enqueue).starts_with("OK"));
        let fail = format!("FAIL q --receipt {} --error {error}", pull(&mut conn));
        assert!(conn.ask(&fail).starts_with("OK"));
        let done = format!("DONE q 6 --receipt {}\n{result}", pull(&mut conn));
        assert!(conn.ask(&done).starts_with("OK"));
    }
    cluster.stop(0);
    cluster.start_node(0);
    cluster.await_answer(0, "QUEUE q", "OK queue");
    let page = json_after_prefix(
        &cluster.conn(0).ask("SEARCH q --find nEEDLE --visits 99"),
        "OK page ",
    );
    let places = page["scan"]["places"].as_array().unwrap().iter().rev();
    assert_eq!(
        places.map(|place| &place["matched"]["field"]).collect::<Vec<_>>(),
        fields
    );
}
