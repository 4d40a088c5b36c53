//! Tests the line protocol's commands for job steps. A refused command must get exactly one answer, store nothing, and
//! leave the connection usable.

use crate::support::{cluster::Cluster, conn::Conn, rows::parse_record};

/// Pulls a job, and sends the commands of `script` with `$R` replaced by the job's receipt. Each answer must begin with
/// the expected text.
#[track_caller]
fn run_on_pulled_job(conn: &mut Conn, script: &[(&str, &str)]) {
    let job = parse_record(&conn.ask("PULL q workers --wait 20000"));
    conn.expect("OK pulled 1");
    let receipt = format!("--receipt {}", job["receipt"].as_str().expect("a receipt"));
    for (command, expected) in script {
        let answer = conn.ask(&command.replace("$R", &receipt));
        assert!(answer.starts_with(expected), "{command:.200}: {answer}");
    }
}

#[test]
fn a_refused_step_or_signal_gets_one_answer_from_a_follower_and_stores_nothing() {
    let cluster = Cluster::start_with_long_timeouts();
    let follower = cluster.follower();
    cluster.await_answer(follower, "QUEUE q --backoff 0 --ack-timeout 600000", "OK queue");
    let conn = &mut cluster.conn(follower);
    for command in ["QUEUE keyed --order key", "QUEUE parts", "ENQUEUE q 1 --id a\nx"] {
        assert!(conn.ask(command).starts_with("OK "));
    }
    run_on_pulled_job(
        conn,
        &[
            ("STEP q 1 $R --name s\nx", "ERR step_refused this job was pulled"),
            ("NACK q workers $R", "OK"),
            ("WORKER w --steps", "OK"),
        ],
    );
    let large = format!(
        "STEP q 1500000 $R --name s --with 1\n{}\nENQUEUE parts 1\nx",
        "PING\n".repeat(300_000)
    );
    let join = |child: &str| format!("STEP q 0 $R --join j --with 2\n\nENQUEUE parts 1\nx\n{child}\nx");
    run_on_pulled_job(
        conn,
        &[
            (&large, "ERR too_large"),
            (
                &join("ENQUEUE parts 1 --delay 5000"),
                "ERR step_refused a child must",
            ),
            (
                &join("ENQUEUE parts 1 --unique u"),
                "ERR step_refused a child must",
            ),
            (&join("PUBLISH plain 1"), "ERR step_refused a child must"),
            (
                &join("ENQUEUE keyed 1 --key k"),
                "ERR step_refused a child cannot have a key",
            ),
            (&join("ENQUEUE missing 1"), "ERR no_group missing"),
            (
                "STEP q 0 $R --join j --from 5\n",
                "ERR step_refused the join lacks",
            ),
            (
                "STEP q 0 $R --join j --from 18446744073709551615 --with 1\n\nENQUEUE parts 1\nx",
                "ERR step_refused",
            ),
            ("STEP q 0 $R --progress NaN\n", "ERR usage: progress"),
            (
                "STEP q 0 $R --wait w --timeout 999999999999999\n",
                "ERR usage: the timeout",
            ),
            (
                "STEP q 0 --receipt other --name s --with 1\n\nENQUEUE parts 1\nx",
                "ERR receipt_expired",
            ),
            ("STEPS q $R", r#"OK steps {"steps":[]"#),
            ("SEARCH parts", r#"OK page {"jobs":[]"#),
            ("CHILDREN q $R --join j", "OK children null"),
            ("SIGNAL q --id b --name w", "OK signalled false"),
            ("STEP q 0 $R --wait w --timeout 1\n", r#"OK step "sleeping""#),
            ("STEP q 0 $R --name s\n", "ERR receipt_expired"),
            ("STEPS q $R", "ERR receipt_expired"),
            ("ACK q workers $R", "ERR receipt_expired"),
        ],
    );
    run_on_pulled_job(
        conn,
        &[
            ("STEP q 0 $R --wait w --timeout 600000\n", "OK step"),
            ("SIGNAL q --id a --name w", "ERR signal_refused the job's wait"),
            (&join("ENQUEUE parts 1"), r#"OK step "sleeping""#),
            ("RECEIPT q workers $R", r#"OK receipt "deferred""#),
            ("TOPIC parts --purge", "OK"),
        ],
    );
    run_on_pulled_job(
        conn,
        &[
            (&join("ENQUEUE parts 1 --key other"), "ERR other_children"),
            ("STEP q 0 $R --name s\n", "ERR receipt_expired"),
            ("JOB q a --cancel", r#"OK steered {"count":1"#),
            (
                "SIGNAL q --id a --name late",
                "ERR signal_refused the job has ended",
            ),
        ],
    );
}

#[test]
fn a_parent_gets_the_result_of_an_older_worker_after_its_time_to_live() {
    let cluster = Cluster::start_with_long_timeouts();
    let follower = cluster.follower();
    cluster.await_answer(follower, "QUEUE q --ack-timeout 600000", "OK queue");
    let conn = &mut cluster.conn(follower);
    for command in ["ENQUEUE q 1 --id a\nx", "WORKER w --steps"] {
        assert!(conn.ask(command).starts_with("OK "));
    }
    run_on_pulled_job(
        conn,
        &[("STEP q 0 $R --join j --with 1\n\nENQUEUE q 1\nx", "OK step")],
    );
    let child = parse_record(&conn.ask("PULL q workers --wait 20000"));
    conn.expect("OK pulled 1");
    let [id, receipt] = ["id", "receipt"].map(|field| child[field].as_str().expect("a text"));
    let mut worker = cluster.conn(follower);
    let answer = worker.ask(&format!(
        "BATCH 1 --ack q workers --receipt {receipt}\nPUBLISH results.q 6 --key {id} --ttl 1\npacked"
    ));
    assert!(answer.starts_with("OK batch"), "{answer}");
    // The parent job wakes as soon as the batch that finishes its child is committed.
    run_on_pulled_job(conn, &[("TOPIC results.q --purge", "OK")]);
    let children = conn.ask("CHILDREN q --id a --join j");
    assert!(children.contains(r#""result":"packed""#), "{children}");
}

#[test]
fn a_follower_names_a_refused_message_and_one_retry_replaces_a_purged_result() {
    let cluster = Cluster::start_with_long_timeouts();
    let follower = cluster.follower();
    cluster.await_answer(follower, "QUEUE q --ack-timeout 600000", "OK queue");
    let conn = &mut cluster.conn(follower);
    for command in [
        "ENQUEUE q 1 --id a\nx",
        "PUBLISH t 1 --id m\nx",
        "WORKER w --steps",
    ] {
        assert!(conn.ask(command).starts_with("OK "));
    }
    let step =
        |body| format!("STEP q 0 $R --name s --with 2\n\nPUBLISH u 1 --id m\nx\nPUBLISH t 1 --id m\n{body}");
    let duplicate =
        "ERR step_refused another message has the id of one of these: use another id, or none (message 1)";
    let join = "STEP q 0 $R --join j --with 1\n\nENQUEUE q 1 --id c --key k --keep-result 0\nx";
    let (sleeps, passes) = ((join, r#"OK step "sleeping""#), (join, r#"OK step "stored""#));
    run_on_pulled_job(
        conn,
        &[
            (&step("x"), duplicate),
            (&step("y"), "ERR id_conflict m (message 1)"),
            sleeps,
        ],
    );
    assert!(!conn.ask("JOB q c").contains("keeps_no_result"));
    run_on_pulled_job(
        conn,
        &[
            ("QUEUE q --order key", "ERR bad_settings the queue has children"),
            ("DONE q 3 $R\nold", "OK"),
            ("TOPIC q --purge --key k", "OK"),
        ],
    );
    run_on_pulled_job(
        conn,
        &[
            passes,
            ("FAIL q $R --error gone --join j --delay 600000", "OK"),
            ("JOB q a --retry", "OK"),
        ],
    );
    run_on_pulled_job(conn, &[sleeps]);
    run_on_pulled_job(conn, &[("DONE q 3 $R\nnew", "OK")]);
    run_on_pulled_job(conn, &[passes]);
    let children = conn.ask("CHILDREN q --id a --join j");
    assert!(children.contains(r#""result":"new""#), "{children}");
}
