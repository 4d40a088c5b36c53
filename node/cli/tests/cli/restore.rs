//! Tests `wiber restore --topic` while clients keep working, and the handling of the time gap between a backup and its
//! restore.

use std::{
    fs,
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use serde_json::Value;

use crate::{
    backup::restore,
    cluster::{Cluster, Process, TIMEOUT, wait_for},
};

fn job(cluster: &Cluster, queue: &str, id: &str) -> Value {
    serde_json::from_str(&cluster.ok(&format!("jobs show {queue} {id} --json"))).expect("JSON")
}

fn await_state(cluster: &Cluster, queue: &str, id: &str, state: &str) {
    wait_for(id, TIMEOUT, || {
        (job(cluster, queue, id)["state"] == state).then_some(())
    });
}

fn worker(cluster: &Cluster, queue: &str, script: &str) -> Process {
    let mut command = cluster.command(&["work", queue]);
    Process::spawn(
        command
            .args(["--", "sh", "-c", script])
            .current_dir(cluster.path("")),
    )
}

/// Creates the queue `mails` with one job per state. Each job's id names its state, such as `done` or `dead`. Returns
/// the worker process that runs the job `running`.
fn create_mails_queue(cluster: &Cluster) -> Process {
    cluster.ok("queues set mails --backoff 1h --ack-timeout 1h --lanes 1");
    let worker = worker(
        cluster,
        "mails",
        "case $WIBER_ID in done) echo sent;; running) while kill -0 $PPID; do sleep 1; done;; *) echo refused >&2; exit 1;; esac",
    );
    for (id, options) in [
        ("done", "--key a"),
        ("dead", "--max-deliveries 1"),
        ("retrying", "--name send"),
        ("running", "--key b"),
        ("waiting", "--unique u --priority 1"),
        ("delayed", "--delay 1h"),
    ] {
        cluster.ok(&format!("jobs add mails {id} --id {id} {options}"));
        await_state(cluster, "mails", id, id);
    }
    cluster.ok("jobs add mails cancelled --id cancelled");
    cluster.ok("jobs cancel mails cancelled");
    cluster.ok("jobs add mails withdrawn --id withdrawn --delay 1h");
    cluster.ok("jobs cancel mails withdrawn");
    cluster.ok("schedules set digest --queue mails --every 1d");
    worker
}

#[test]
fn a_deleted_queue_comes_back_as_it_was_and_only_its_undone_jobs_run() {
    let cluster = Cluster::start(3);
    let first = create_mails_queue(&cluster);
    let warning = cluster.run(&["export", "mails"]).2;
    assert!(
        warning.contains("all 6 jobs") && warning.contains("3 that are done, dead or cancelled"),
        "{warning}"
    );
    cluster.ok("jobs add other first");
    let warning = cluster.run(&["export", "other"]).2;
    assert!(warning.contains("runs the job from its start."), "{warning}");
    let file = cluster.path("backup").display().to_string();
    cluster.stdout_of(&["backup", &file]);
    let ended = |queue| {
        ["done", "dead", "cancelled", "withdrawn", "waiting"].map(|id| {
            let mut job = job(&cluster, queue, id);
            // The reason for waiting changes, because a restored queue is paused.
            job["held_up"] = Value::Null;
            job
        })
    };
    let (before, restore) = (ended("mails"), ["restore", &file, "--topic", "mails"]);
    let (code, _, refusal) = cluster.run(&restore);
    assert!(
        code == Some(1) && refusal.contains("the cluster has `mails`"),
        "{refusal}"
    );
    cluster.ok("topics delete mails --yes");
    drop(first);
    cluster.ok("queues set mails");
    let late = cluster.path("late").display().to_string();
    cluster.stdout_of(&["backup", &late]);
    let (code, _, hint) = cluster.run(&["restore", &late, "--topic", "mails"]);
    assert!(code == Some(1) && hint.contains("--before-entry"), "{hint}");
    // Restore again: the dead letters from the first restore must not block the second.
    cluster.stdout_of(&restore);
    cluster.ok("topics delete mails --yes");
    cluster.ok("queues set mails");

    let is_over = AtomicBool::new(false);
    let (code, said, errors) = thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                cluster.ok("jobs add other traffic");
            }
        });
        let output = cluster.run(&restore);
        is_over.store(true, Ordering::Relaxed);
        output
    });
    assert_eq!(code, Some(0), "{errors}");
    assert!(
        said.contains("2 waiting, 1 retrying, 1 dead, 1 done, 2 cancelled, paused"),
        "{said}"
    );
    assert_eq!(ended("mails"), before);
    assert!(!said.contains("rights"), "{said}");
    let said = cluster.stdout_of(&[&restore[..], &["--as", "copy"]].concat());
    for name in ["copy", "dead.copy.workers"] {
        assert!(said.contains(&format!("`subscribe` for {name}\n")), "{said}");
    }

    for queue in ["mails", "copy"] {
        let is_paused = || {
            cluster
                .ok(&format!("schedules --queue {queue} --json"))
                .contains(r#""paused":true"#)
        };
        assert!(is_paused());
        assert!(
            cluster
                .ok(&format!("jobs add {queue} twice --unique u"))
                .contains("waiting")
        );
        let _worker = worker(&cluster, queue, "echo $(cat) >> ran-$WIBER_TOPIC");
        cluster.ok(&format!("queues resume {queue}"));
        assert!(!is_paused());
        for id in ["waiting", "running", "retrying", "delayed"] {
            if matches!(id, "retrying" | "delayed") {
                assert_eq!(job(&cluster, queue, id)["state"], id);
                cluster.ok(&format!("jobs retry {queue} {id}"));
            }
            await_state(&cluster, queue, id, "done");
        }
        let ran = fs::read_to_string(cluster.path(&format!("ran-{queue}"))).expect("the worker's list");
        let mut ran: Vec<_> = ran.lines().collect();
        ran.sort_unstable();
        assert_eq!(ran, ["delayed", "retrying", "running", "waiting"]);
        cluster.ok(&format!("groups redrive {queue} workers --all"));
        await_state(&cluster, queue, "dead", "done");
    }
}

/// Regression: an expired token was readable again after a restore.
#[test]
fn a_token_that_has_expired_since_the_backup_stays_expired() {
    let cluster = Cluster::start(1);
    let file = cluster.path("backup");
    cluster.ok("pub tokens lasting --key a --ttl 1h");
    cluster.ok("pub tokens expired --key b --ttl 3s");
    cluster.ok(&format!("backup {}", file.display()));
    wait_for("the expiry", TIMEOUT, || {
        (cluster.ok("history tokens -f %s") == "lasting").then_some(())
    });
    // Wait a little longer. The restore's measure of the time since the backup can be off by the duration of one
    // commit.
    thread::sleep(std::time::Duration::from_millis(500));

    cluster.ok(&format!("restore {} --topic tokens --as copy", file.display()));
    assert_eq!(cluster.ok("history copy -f %s"), "lasting");
    let mut restored = Cluster::configure(1);
    assert_eq!(restore(&restored, &file).0, Some(0));
    restored.start_node(0);
    restored.wait_for_leader();
    assert_eq!(restored.ok("history tokens -f %s"), "lasting");
}

/// Restored messages keep their old timestamps. These timestamps must not make a search by time skip the messages of
/// other topics.
#[test]
fn a_reader_of_a_pattern_finds_the_messages_before_a_restore_by_their_time() {
    let cluster = Cluster::start(1);
    let file = cluster.path("backup").display().to_string();
    cluster.ok("pub old message");
    cluster.stdout_of(&["backup", &file]);
    cluster.ok("pub news.a wanted");
    let wanted: serde_json::Value = serde_json::from_str(&cluster.ok("history news.a --json")).unwrap();
    let time = std::time::Duration::from_secs_f64(wanted["corrected_ts"].as_f64().unwrap() - 0.001);
    let since = (chrono::DateTime::UNIX_EPOCH + time).to_rfc3339();
    for _ in 0..3 {
        cluster.stdout_of(&["restore", &file, "--topic", "old", "--replace"]);
    }
    assert_eq!(
        cluster.ok(&format!(
            "sub news.* --since {since} --count 1 --timeout 1m -f %s"
        )),
        "wanted"
    );
}
