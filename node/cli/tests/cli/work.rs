//! `wiber work`, `wiber reply` and the commands for dead letters, with a real node.

use std::{fs, os::unix::fs::PermissionsExt as _};

use rustix::process::Signal;

use crate::cluster::{Cluster, Process, TIMEOUT, wait_for};

/// Starts a worker for the group `g` of the topic `jobs`. The worker runs `script` in the cluster's folder.
fn worker(cluster: &Cluster, options: &str, script: &str) -> Process {
    let mut command = cluster.command(&["work", "jobs", "--group", "g", "--output", "out"]);
    command
        .args(options.split_whitespace())
        .args(["--", "sh", "-c", script]);
    Process::spawn(command.current_dir(cluster.path("")))
}

#[test]
fn a_failed_job_has_its_error_in_the_dead_letter_and_can_be_redriven() {
    let cluster = Cluster::start(1);
    for job in ["a1 --key a", "a2 --key a", "b1 --key b"] {
        cluster.ok(&format!("pub jobs {job}"));
    }
    let script =
        "[ $WIBER_OFFSET != 1 -o -e mended ] && cat || { echo no luck at $WIBER_DELIVERY >&2; exit 3; }";
    let _worker = worker(&cluster, "--order key --on-exhausted hold --backoff 10ms", script);
    cluster.await_output("history dead.jobs.g -f %s", "a1");
    assert!(
        cluster
            .ok("history dead.jobs.g --json")
            .contains(r#""dead-error":"no luck at 5""#)
    );
    cluster.await_output("history out -f %s", "b1");

    fs::write(cluster.path("mended"), "").unwrap();
    assert_eq!(
        cluster
            .run(&["groups", "redrive", "jobs", "g", "--offsets", "1,2"])
            .0,
        Some(1)
    );
    for count in [1, 0] {
        assert_eq!(
            cluster.ok("groups redrive jobs g --all"),
            format!("redriven: {count}\n")
        );
    }
    cluster.await_output("history out -f %s\\n", "b1\na1\na2");
}

#[test]
fn a_worker_puts_a_failed_job_off_until_its_group_has_a_backoff_of_its_own() {
    let cluster = Cluster::start(1);
    cluster.ok("pub jobs first");
    let _worker = worker(&cluster, "", "echo $WIBER_OFFSET >> attempts; exit 3");
    let attempts_of = |offset: &str| {
        let attempts = fs::read_to_string(cluster.path("attempts")).unwrap_or_default();
        attempts.lines().filter(|line| *line == offset).count()
    };
    wait_for("a second attempt", TIMEOUT, || {
        (attempts_of("1") >= 2).then_some(())
    });
    assert_eq!(cluster.ok("history dead.jobs.g"), "");

    // Turn off the backoff, because the worker's default delays would take over two minutes.
    cluster.ok("groups set jobs g --backoff 0ms");
    cluster.ok("pub jobs second");
    wait_for("the last attempt", TIMEOUT, || {
        (attempts_of("2") == 5).then_some(())
    });
}

#[test]
fn long_jobs_and_replies_are_extended_and_ctrl_c_lets_a_job_end() {
    let cluster = Cluster::start(1);
    for line in [
        "pub jobs first",
        "pub jobs second",
        "groups set ask reply --ack-timeout 2s --max-deliveries 1",
    ] {
        cluster.ok(line);
    }
    let mut worker = worker(
        &cluster,
        "--ack-timeout 2s --max-deliveries 1",
        "touch runs; sleep 5; cat",
    );
    wait_for("the job runs", TIMEOUT, || {
        cluster.path("runs").exists().then_some(())
    });
    worker.signal(Signal::INT);
    let _server = Process::spawn(&mut cluster.command(&["reply", "ask", "--command", "sleep 5; cat"]));
    assert_eq!(cluster.ok("request ask slow --timeout 30s").trim(), "slow");
    assert!(worker.wait().success());
    assert_eq!(cluster.ok("history out -f %s").trim(), "first");
    assert_eq!(
        cluster.ok("sub jobs --group g --count 1 -f %s%d").trim(),
        "second1"
    );
    assert_eq!(cluster.ok("history dead.ask.reply -f %s"), "");
}

#[test]
fn a_thawed_worker_starts_no_job_that_has_timed_out() {
    let cluster = Cluster::start(1);
    let worker = worker(&cluster, "--ack-timeout 2s --max-deliveries 1", "tee -a started");
    cluster.ok("pub jobs a");
    cluster.await_output("history out -f %s", "a");
    worker.signal(Signal::STOP);
    cluster.ok("pub jobs b");
    cluster.await_output("history dead.jobs.g -f %s", "b");
    worker.signal(Signal::CONT);
    cluster.ok("pub jobs c");
    cluster.await_output("history out -f %s", "ac");
    assert_eq!(fs::read_to_string(cluster.path("started")).unwrap(), "ac");
}

#[test]
fn a_hung_job_is_killed_and_a_mistyped_command_takes_no_job() {
    let cluster = Cluster::start(1);
    cluster.ok("pub jobs hangs");
    assert_eq!(
        cluster.run(&["work", "jobs", "-g", "g", "--", "./missing"]).0,
        Some(2)
    );
    let script = cluster.path("job.sh");
    fs::write(&script, "#!/bin/sh\r\ntrue\r\n").unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
    let (_, _, error) = cluster.run(&["work", "jobs", "-g", "g", "--", script.to_str().unwrap()]);
    assert!(error.contains("Windows line ends"), "{error}");
    let _worker = worker(&cluster, "--max-run 100ms --max-deliveries 1", "sleep 600");
    cluster.await_output("history dead.jobs.g -f %s", "hangs");
    assert!(
        cluster
            .ok("history dead.jobs.g --json")
            .contains("ran for more than 100ms")
    );
}

#[test]
fn a_result_waits_for_room_and_a_tombstone_stays_one() {
    let cluster = Cluster::start(1);
    for line in [
        "topics create out --max-records 1 --discard new",
        "pub out old",
        "pub jobs new",
        "pub jobs --key k --end-key",
    ] {
        cluster.ok(line);
    }
    let log = cluster.path("worker.log");
    let mut command = cluster.command(&[
        "work",
        "jobs",
        "-g",
        "g",
        "--max-deliveries",
        "1",
        "--output",
        "out",
        "--",
        "cat",
    ]);
    let _worker = Process::spawn(command.stderr(fs::File::create(&log).unwrap()));
    wait_for("the result waits", TIMEOUT, || {
        fs::read_to_string(&log)
            .unwrap()
            .contains("waits for room")
            .then_some(())
    });
    cluster.ok("topics set out --max-records none");
    cluster.await_output("history out -f %o%s\\n", "1old\n2new\n3");
    assert!(cluster.ok("history out --json").contains(r#""ends_key":true"#));
}

#[test]
fn a_job_ends_with_its_killed_worker_and_a_hung_one_reports_its_stderr() {
    let cluster = Cluster::start(1);
    cluster.ok("pub jobs hangs");
    // The worker registers a job with its reaper just after the start, and before it writes the job's input.
    let script = "cat > /dev/null; mkfifo open; sleep 600 > open";
    let first = worker(&cluster, "--max-deliveries 2", script);
    let pipe = wait_for("the job runs", TIMEOUT, || {
        fs::File::open(cluster.path("open")).ok()
    });
    first.signal(Signal::KILL);
    let reader = std::thread::spawn(|| std::io::read_to_string(pipe));
    wait_for("the job has ended", TIMEOUT, || {
        reader.is_finished().then_some(())
    });

    let _second = worker(
        &cluster,
        "--max-run 2s",
        "echo waiting for the database >&2; sleep 600",
    );
    wait_for("the dead letter has the job's stderr", TIMEOUT, || {
        cluster
            .ok("history dead.jobs.g --headers")
            .contains("waiting for the database")
            .then_some(())
    });
}

#[test]
fn no_byte_of_a_line_a_result_or_an_error_is_lost_unseen() {
    let cluster = Cluster::start(1);
    let (_, _, warning) = cluster.publish_lines(&["jobs"], b"late\ncut\t\nlarge\n");
    assert!(
        warning.contains("first in line 2; --file - keeps it"),
        "{warning}"
    );
    let script = "case $(cat) in late) printf a; (sleep 1; printf b) & ;; \
                  cut) printf %0400d 0 | sed s/0/€/g >&2; exit 1 ;; large) head -c 2000000 /dev/zero ;; esac";
    let _worker = worker(&cluster, "--max-deliveries 2 --backoff 0", script);
    cluster.await_output("history out -f %s", "ab");
    let letters = wait_for("two dead letters", TIMEOUT, || {
        Some(cluster.ok("history dead.jobs.g --json")).filter(|letters| letters.lines().count() == 2)
    });
    let letter = |job: &str| letters.lines().find(|line| line.contains(job)).unwrap();
    assert!(letter(r#""cut""#).contains(r#""dead-error":"€"#), "{letters}");
    assert!(
        letter(r#""large""#).contains(r#""dead-deliveries":"1""#),
        "{letters}"
    );
}

#[test]
fn a_result_beyond_the_limits_of_the_cluster_costs_no_attempt() {
    let cluster = Cluster::start_with(1, "limits: { max_message: 1KiB, max_tracked_records: 2 }\n");
    for line in ["pub other held --key k", "pub jobs 2000", "pub jobs 2 --key k"] {
        cluster.ok(line);
    }
    let script = "n=$(cat); echo $WIBER_OFFSET >> runs; yes | head -c $n";
    let _worker = worker(&cluster, "--max-deliveries 1", script);
    let runs = || fs::read_to_string(cluster.path("runs")).unwrap_or_default();
    wait_for("both jobs have run", TIMEOUT, || {
        (runs() == "1\n2\n").then_some(())
    });
    cluster.stdout_of(&["topics", "purge", "other", "--yes"]);
    cluster.await_output("history out -f %s", "y");
    assert_eq!((&*runs(), &*cluster.ok("history dead.jobs.g")), ("1\n2\n", ""));
}
