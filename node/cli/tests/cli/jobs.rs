//! `wiber jobs`, with `wiber work` and a real node.

use std::{fs, io::Write as _, net::TcpStream};

use serde_json::{Value, json};

use crate::cluster::{Cluster, Process, TIMEOUT, numbered_lines, wait_for};

pub(crate) fn json_output(cluster: &Cluster, line: &str) -> Value {
    serde_json::from_str(&cluster.ok(&format!("{line} --json"))).expect("JSON")
}

pub(crate) fn worker(cluster: &Cluster, options: &str, script: &str) -> Process {
    let mut command = cluster.command(&["work", "q"]);
    command
        .args(options.split_whitespace())
        .args(["--", "sh", "-c", script]);
    let log = fs::File::create(cluster.path("worker.log")).expect("a file");
    Process::spawn(command.current_dir(cluster.path("")).stderr(log))
}

/// Checks the exit code of a command, and a part of its stderr. Returns its stdout.
#[track_caller]
pub(crate) fn expect_exit(cluster: &Cluster, line: &str, code: i32, expected: &str) -> String {
    let (found, out, errors) = cluster.run(&line.split(' ').collect::<Vec<_>>());
    assert!(
        found == Some(code) && errors.contains(expected),
        "{line}: {found:?}, {errors}"
    );
    out
}

fn listed_field(cluster: &Cluster, line: &str, field: &str) -> Vec<Value> {
    let page = json_output(cluster, line);
    page["jobs"]
        .as_array()
        .expect("a list")
        .iter()
        .map(|job| job[field].clone())
        .collect()
}

#[test]
fn the_record_of_a_job_has_its_worker_both_ends_of_its_error_and_its_result() {
    let cluster = Cluster::start(1);
    let script = r#"[ -e mended ] && exec printf %s "$WIBER_JOB_NAME $(cat)"
        { printf 'first\033[2J\n'; seq 20000; echo last; } >&2; exit 3"#;
    let _worker = worker(&cluster, "--worker-name w1 --worker-version v7", script);
    expect_exit(
        &cluster,
        "jobs add q -5 degrees --id a --name warn --max-deliveries 1 --wait --timeout 1m",
        1,
        "the job a is dead: last",
    );
    let attempt = &json_output(&cluster, "jobs show q a")["attempts"][0];
    assert_eq!(
        [
            &attempt["worker"],
            &attempt["worker_version"],
            &attempt["error_kind"]
        ],
        ["w1", "v7", "exit 3"]
    );
    let error = attempt["error"].as_str().unwrap();
    assert!(error.starts_with("first") && error.ends_with("20000\nlast") && error.len() > 16_000);
    assert_eq!(error.matches("bytes left out").count(), 1);
    assert_eq!(listed_field(&cluster, "jobs q", "error"), ["last"]);

    fs::write(cluster.path("mended"), "").unwrap();
    assert_eq!(cluster.ok("jobs retry q a"), "retried: 1\n");
    assert_eq!(cluster.ok("jobs wait q a --timeout 1m"), "warn -5 degrees");
    let shown = cluster.ok("jobs show q a");
    assert!(
        shown.contains("first[2J") && shown.contains("result          warn -5 degrees\n"),
        "{shown}"
    );
    expect_exit(&cluster, "jobs retry q a", 1, "is done, so it cannot run again");
    expect_exit(&cluster, "jobs cancel q a", 1, "is done already");
}

#[test]
fn jobs_are_listed_newest_first_and_steered_by_ids_or_a_filter() {
    let cluster = Cluster::start(1);
    for job in [
        "one --id a --key k",
        "two --id b --delay 1h --unique u",
        "three\x1b[2J --id c --name n --priority -1",
    ] {
        cluster.ok(&format!("jobs add q {job}"));
    }
    assert_eq!(
        expect_exit(
            &cluster,
            "jobs add q again --unique u",
            0,
            "a duplicate of the job b"
        ),
        "b\n"
    );
    assert_eq!(
        json_output(&cluster, "jobs add q one --id a --key k"),
        json!({"id": "a", "duplicate": true})
    );
    assert_eq!(listed_field(&cluster, "jobs q", "id"), ["c", "b", "a"]);
    for (filter, id) in [
        ("--state delayed", "b"),
        ("--name n", "c"),
        ("--key k", "a"),
        ("--find TWO --since 1h", "b"),
    ] {
        assert_eq!(
            listed_field(&cluster, &format!("jobs search q {filter}"), "id"),
            [id]
        );
    }
    assert!(!expect_exit(&cluster, "jobs list q -n 1", 0, "add --next").contains('\x1b'));
    let page = json_output(&cluster, "jobs q -n 1");
    assert_eq!(
        listed_field(
            &cluster,
            &format!("jobs q --next {}", page["next"].as_str().unwrap()),
            "id"
        ),
        ["b", "a"]
    );

    cluster.ok("jobs add q four --id d --delay 1h --unique u --on-duplicate replace --max-delay 2h");
    expect_exit(&cluster, "jobs wait q b", 1, "was replaced by d");
    expect_exit(&cluster, "jobs wait q a --timeout 200ms", 1, "in time");
    assert_eq!(cluster.ok("jobs retry q --state delayed"), "retried: 1\n");
    assert_eq!(
        expect_exit(&cluster, "jobs cancel q 2 a", 1, "no job with the id 2"),
        "cancelled: 1\n"
    );
    assert_eq!(cluster.ok("jobs cancel q a"), "cancelled: 0\n");
    assert_eq!(cluster.ok("jobs cancel q --all"), "cancelled: 2\n");
    expect_exit(&cluster, "jobs wait q nobody", 1, "no job with the id nobody");
}

#[test]
fn a_unique_name_selects_only_its_own_jobs_and_a_kill_can_follow_a_cancel() {
    let cluster = Cluster::start(1);
    cluster.ok("jobs add q x --id a --unique remind-1 --delay 1h");
    cluster.ok("jobs add q remind-1 --id b --unique remind-10");
    assert_eq!(listed_field(&cluster, "jobs q --unique remind-1", "id"), ["a"]);
    assert_eq!(cluster.ok("jobs cancel q --unique remind-1"), "cancelled: 1\n");
    assert_eq!(cluster.ok("jobs cancel q --unique remind-1"), "cancelled: 0\n");

    expect_exit(&cluster, "jobs cancel q --all --kill", 2, "ID");
    assert_eq!(cluster.ok("jobs cancel q b"), "cancelled: 1\n");
    assert!(json_output(&cluster, "jobs show q b")["kill_requested"].is_null());
    cluster.ok("jobs cancel q b --kill");
    assert_eq!(json_output(&cluster, "jobs show q b")["kill_requested"], true);
}

#[test]
fn the_list_of_queues_says_when_ended_jobs_go_early() {
    let cluster = Cluster::start_with(1, "limits: { max_ended_jobs: 1000 }\n");
    cluster.publish_lines(&["q", "--queue"], numbered_lines(3_000).as_bytes());
    assert!(!cluster.ok("queues").contains("stay"));
    assert_eq!(cluster.ok("jobs cancel q --all"), "cancelled: 3000\n");
    wait_for("the note", TIMEOUT, || {
        cluster
            .ok("queues")
            .contains("q: ended jobs stay for only")
            .then_some(())
    });
}

#[test]
fn a_job_whose_key_its_output_cannot_have_is_dead_without_running() {
    let mut cluster = Cluster::configure(1);
    cluster.open_nats_ports();
    cluster.start();
    let mut nats = TcpStream::connect(cluster.nats_address(0)).unwrap();
    let stream = r#"{"name":"q","subjects":["q.>"]}"#;
    write!(
        nats,
        "CONNECT {{}}\r\nPUB $JS.API.STREAM.CREATE.q inbox {}\r\n{stream}\r\n",
        stream.len()
    )
    .unwrap();
    wait_for("the stream", TIMEOUT, || {
        (json_output(&cluster, "topics q")["topic_count"] == 1).then_some(())
    });
    write!(nats, "PUB q.{} inbox 3\r\njob\r\n", "n".repeat(300)).unwrap();
    let _worker = worker(&cluster, "--group g --output out", "touch ran");
    cluster.await_output("history dead.q.g -f %s", "job");
    assert!(!cluster.path("ran").exists());
}

#[test]
fn a_wrong_command_line_changes_nothing() {
    let cluster = Cluster::start(1);
    for line in [
        "cancel q",
        "cancel q a --all",
        "retry q a --state dead",
        "add q --id a",
        "add q x --priority 3",
        "add q x --dealy 1h",
        "add q x --unique u --on-duplicate keep --max-delay 1s",
        "add q.* x",
        "q --next x",
    ] {
        expect_exit(&cluster, &format!("jobs {line}"), 2, "");
    }
    expect_exit(&cluster, "jobs show q a", 1, "there is no queue q");
    expect_exit(&cluster, "jobs wait q a", 1, "there is no queue q");
}

#[test]
fn lines_are_added_in_order_up_to_the_first_bad_one() {
    let cluster = Cluster::start(1);
    let file = cluster.path("lines");
    fs::write(
        &file,
        [numbered_lines(2_500).as_bytes(), b"\xff\nlater\n"].concat(),
    )
    .unwrap();
    let ids = expect_exit(
        &cluster,
        &format!("jobs add many --file {}", file.display()),
        1,
        "from 2501 on are not stored",
    );
    assert_eq!(ids.lines().count(), 2_500);
    assert_eq!(
        listed_field(&cluster, "jobs many -n 5000", "id"),
        ids.lines().rev().collect::<Vec<_>>()
    );

    let _worker = worker(&cluster, "--parallel 3", "tr a-z A-Z");
    fs::write(&file, "a\n b \nc").unwrap();
    assert_eq!(
        cluster.ok(&format!(
            "jobs add q --wait --timeout 1m --file {}",
            file.display()
        )),
        "A\n B \nC\n"
    );
}

#[test]
fn a_result_that_is_too_large_leaves_its_job_done() {
    let cluster = Cluster::start(1);
    let _worker = worker(&cluster, "", "echo >> runs; head -c $(cat) /dev/zero");
    for bytes in [1_500_000, 2 << 20, 9 << 20] {
        expect_exit(
            &cluster,
            &format!("jobs add q {bytes} --wait --timeout 1m"),
            1,
            "done without its result",
        );
    }
    expect_exit(&cluster, "pub q 2097152 --wait-result --timeout 1m", 1, "done");
    assert_eq!(cluster.ok("pub q 2 --wait-result --timeout 1m"), "\0\0");
    assert_eq!(json_output(&cluster, "groups jobs q")["counts"]["done"], 5);
    assert_eq!(fs::read(cluster.path("runs")).unwrap().len(), 5);
}

#[test]
fn a_worker_ends_with_1_when_its_queue_is_deleted() {
    let cluster = Cluster::start(1);
    let mut worker = worker(&cluster, "", "cat");
    assert_eq!(cluster.ok("jobs add q hi --wait --timeout 1m"), "hi");
    cluster.ok("topics delete q --yes");
    assert_eq!(worker.wait().code(), Some(1));
}

fn restore(cluster: &mut Cluster, backup: &str) {
    cluster.kill(0);
    cluster.ok(&format!(
        "restore {backup} --replace --data-root {}",
        cluster.data_root().display()
    ));
    cluster.start_node(0);
    cluster.wait_for_leader();
}

#[test]
fn a_backup_has_the_records_of_jobs_and_an_export_says_that_it_lacks_them() {
    let mut cluster = Cluster::start(1);
    let _worker = worker(&cluster, "--backoff 0", "[ $WIBER_DELIVERY = 2 ] && tr a-z A-Z");
    cluster.ok("jobs add q secret --id a --name n --wait --timeout 1m");
    let record = json_output(&cluster, "jobs show q a");
    let export = expect_exit(&cluster, "export >", 0, "even if it is done");
    assert!(
        !export.contains("SECRET") && !export.contains(wiber_protocol::job_op::NOTES_TOPIC),
        "{export}"
    );
    let other = Cluster::start(1);
    fs::write(other.path("export"), export).unwrap();
    other.ok(&format!("import {}", other.path("export").display()));
    other.ok("queues set q");
    assert_eq!(listed_field(&other, "jobs q --state waiting", "name"), ["n"]);

    let backup = cluster.path("backup").display().to_string();
    cluster.ok(&format!("backup {backup}"));
    cluster.ok(&format!("backup --verify {backup}"));
    restore(&mut cluster, &backup);
    assert_eq!(json_output(&cluster, "jobs show q a"), record);
}

#[test]
fn a_trace_passes_from_an_added_job_to_its_command_and_its_output() {
    let (cluster, trace) = (
        Cluster::start(1),
        "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
    );
    let _worker = worker(&cluster, "--output out", r#"printf %s "${TRACEPARENT-none}""#);
    let mut add = cluster.command(&["jobs", "add", "q", "x", "--wait", "--timeout", "1m"]);
    assert_eq!(
        add.env("TRACEPARENT", trace).output().unwrap().stdout,
        trace.as_bytes()
    );
    assert_eq!(
        json_output(&cluster, "history out")["headers"]["traceparent"],
        trace
    );
    assert_eq!(add.env_remove("TRACEPARENT").output().unwrap().stdout, b"none");
}

#[test]
fn a_redrive_names_the_jobs_whose_unique_names_are_taken() {
    let cluster = Cluster::start(1);
    let _worker = worker(&cluster, "", "exit 1");
    expect_exit(
        &cluster,
        "jobs add q x --unique u --max-deliveries 1 --wait --timeout 1m",
        1,
        "is dead",
    );
    cluster.ok("jobs add q y --unique u --delay 1h");
    expect_exit(&cluster, "groups redrive q workers --all", 1, "1 jobs stay dead");
}

#[test]
fn the_list_of_queues_says_where_a_setting_differs_from_the_code() {
    let cluster = Cluster::start(1);
    cluster.ok("queues set q");
    let mut program = TcpStream::connect(("127.0.0.1", cluster.port(0))).unwrap();
    program.write_all(b"QUEUE q --rate 100/1000 --by use\n").unwrap();
    std::io::Read::read_exact(&mut program, &mut [0]).unwrap();
    for line in ["queues set q --rate 1/m", "queues"] {
        let said = cluster.ok(line);
        assert!(
            said.ends_with("q: rate is 1/1m, and 100/1s in the code\n"),
            "{said}"
        );
    }
}
