//! Queues and the verbs for jobs, through the command and the library, with real nodes.

use std::{fs, time::Duration};

use serde_json::{Value, json};
use tokio::{sync::mpsc, time::timeout};
use wiber_client::{
    Client, DeferScope, Group, JobCounts, JobError, JobQuery, JobState, JobsToCancel, JobsToRun, Order,
    Publish, QueueChanges, RecordDetails, WorkError,
};

use crate::{
    cluster::{Cluster, Process, TIMEOUT, wait_for},
    jobs::expect_exit,
};

const HOUR: Duration = Duration::from_hours(1);

fn json_output(cluster: &Cluster, line: &str) -> Value {
    serde_json::from_str(&cluster.ok(&format!("{line} --json"))).expect("JSON")
}

fn await_count(cluster: &Cluster, state: &str, count: u64) {
    wait_for(&format!("{count} {state} jobs"), TIMEOUT, || {
        (json_output(cluster, "groups jobs q")["counts"][state] == count).then_some(())
    });
}

fn worker(cluster: &Cluster, options: &str, script: &str) -> Process {
    let mut command = cluster.command(&["work", "q"]);
    command.args(options.split(' ')).args(["--", "sh", "-c", script]);
    Process::spawn(command.current_dir(cluster.path("")))
}

#[test]
fn a_command_defers_its_job_without_an_attempt_and_a_person_runs_it() {
    let cluster = Cluster::start(1);
    cluster.ok("pub --queue q first");
    assert_eq!(json_output(&cluster, "topics show q")["retention"], "done");
    let script = "echo $WIBER_DELIVERY >> attempts; [ -e open ] || { echo defer 1h >&2; exit 75; }";
    let _worker = worker(&cluster, "--max-deliveries 1 --jitter 50% --keep-done 0", script);
    await_count(&cluster, "retrying", 1);
    assert!(
        cluster
            .ok("groups jobs q --state retrying")
            .contains("1  retrying")
    );

    assert_eq!(cluster.ok("groups pause q"), "paused workers of q\n");
    assert!(cluster.ok("groups").ends_with("0  yes\n"));
    fs::write(cluster.path("open"), "").unwrap();
    assert_eq!(cluster.ok("groups run q --all"), "due: 1\n");
    cluster.ok("groups resume q");
    await_count(&cluster, "done", 1);
    assert_eq!(fs::read_to_string(cluster.path("attempts")).unwrap(), "1\n1\n");
    let queue = &json_output(&cluster, "queues")["queues"][0];
    assert_eq!(
        json!([queue["jitter"], queue["keep_done_ms"], queue["counts"]["done"]]),
        json!([0.5, 0, 1])
    );
}

#[test]
fn a_cancelled_job_is_killed_and_frees_its_key_long_before_its_deadline() {
    let cluster = Cluster::start(1);
    let script = "[ $WIBER_OFFSET = 2 ] || { mkfifo open; sleep 600 > open; }";
    let _worker = worker(&cluster, "--order key --ack-timeout 1h --parallel 2", script);
    for job in ["hangs", "follows"] {
        cluster.ok(&format!("pub --queue q --key a {job}"));
    }
    let pipe = wait_for("the job runs", TIMEOUT, || {
        fs::File::open(cluster.path("open")).ok()
    });
    let reader = std::thread::spawn(|| std::io::read_to_string(pipe));
    assert_eq!(cluster.ok("groups cancel q --offsets 1"), "cancelled: 1\n");
    wait_for("the job has ended", TIMEOUT, || {
        reader.is_finished().then_some(())
    });
    await_count(&cluster, "done", 1);
    await_count(&cluster, "cancelled", 1);
}

#[test]
fn an_older_topic_is_converted_by_the_command_in_the_notice_and_mistakes_create_nothing() {
    let cluster = Cluster::start(1);
    cluster.ok("pub q early");
    let (code, _, notice) = cluster.run(&["queues", "set", "q"]);
    assert_eq!(code, Some(0));
    let way_out = notice.split('`').nth(1).expect(&notice);
    cluster.ok(way_out.trim_start_matches("wiber "));
    let (_, settings, notice) = cluster.run(&["queues", "set", "q", "--keep-done", "1d"]);
    assert!(
        settings.ends_with("keep done 1d\n") && notice.is_empty(),
        "{settings}{notice}"
    );
    assert_eq!(
        json_output(&cluster, "groups cancel q --key none"),
        json!({"cancelled": 0})
    );

    for (line, expected, cause) in [
        ("groups pause typo", 1, "workers of typo"),
        ("queues set typo --jitter 25", 2, "25%"),
        ("pub --queue typo.* job", 2, "single topic"),
        ("work typo --new -- true", 2, "--group"),
    ] {
        let (code, _, error) = cluster.run(&line.split(' ').collect::<Vec<_>>());
        assert!(code == Some(expected) && error.contains(cause), "{line}: {error}");
    }
    assert_eq!(json_output(&cluster, "groups")["group_count"], 1);
}

#[test]
fn dead_jobs_are_named_by_their_own_offsets_and_a_new_group_mentions_those_that_are_left() {
    let cluster = Cluster::start(1);
    cluster.ok("queues set q --order key --on-exhausted hold --max-deliveries 1 --keep-done 0");
    for key in ["a", "b", "c", "d", "e"] {
        cluster.ok(&format!("pub --queue q --key {key} job"));
    }
    // Let only the first job succeed. The other jobs become dead letters, and each then has a different offset there
    // than it had in the queue.
    let running = worker(&cluster, "--parallel 1", "[ $WIBER_OFFSET = 1 ]");
    await_count(&cluster, "dead", 4);
    drop(running);
    cluster.ok("groups pause q");
    cluster.ok("pub --queue q --key b --delay 1h later");
    let (_, count, notice) = cluster.run(&["groups", "cancel", "q", "--key", "b"]);
    assert!(
        count == "cancelled: 1\n" && notice.contains("delayed messages stay"),
        "{count}{notice}"
    );
    assert_eq!(cluster.ok("groups cancel q --offsets 3"), "cancelled: 1\n");
    assert_eq!(cluster.ok("groups drop q --jobs 4"), "dropped: 1\n");
    let (code, _, error) = cluster.run(&["groups", "redrive", "q", "--jobs", "4"]);
    assert!(code == Some(1) && error.contains("no dead job"), "{error}");
    assert_eq!(
        json_output(&cluster, "groups jobs q --state dead")["jobs"][0]["offset"],
        5
    );

    cluster.ok("groups delete q workers");
    assert!(
        cluster
            .run(&["queues", "set", "q"])
            .2
            .contains("has left dead letters")
    );
    cluster.ok("groups drop q --offsets 4");
    assert_eq!(cluster.run(&["queues", "set", "q"]).2, "");
}

#[tokio::test]
async fn the_wait_for_a_delayed_job_ends_when_that_is_cancelled_or_dead() {
    let cluster = Cluster::start(1);
    let client = connect(&cluster, 0).await;
    cluster.ok("pub --queue q --id off --delay 1h job");
    let awaited = client.result_of("q", "off");
    let cancel = async {
        // Start a second wait for the same job, and repeat it until it reports "is delayed". By then, the first wait
        // (`awaited`) has also had time to see the delay.
        while !client
            .result_of("q", "off")
            .wait(Duration::from_secs(1))
            .await
            .unwrap_err()
            .to_string()
            .contains("is delayed")
        {}
        cluster.ok("cancel q off");
    };
    assert_eq!(
        tokio::join!(awaited.wait(TIMEOUT), cancel).0,
        Err(wiber_client::ResultError::Cancelled)
    );

    let _worker = worker(&cluster, "--max-deliveries 1", "false");
    let (_, _, error) = cluster.run(&[
        "pub",
        "q",
        "job",
        "--delay",
        "3s",
        "--wait-result",
        "--timeout",
        "1m",
    ]);
    assert!(error.contains("the job is dead"), "{error}");
}

#[test]
fn a_quiet_customer_goes_between_the_jobs_of_a_busy_one_and_a_rate_wakes_the_worker() {
    let cluster = Cluster::start(1);
    for key in ["busy.1", "busy.2", "busy.3", "held.1", "quiet.1"] {
        cluster.ok(&format!("pub --queue q --key {key} job"));
    }
    assert!(
        cluster
            .ok("queues set q --lanes 1 --rate 1/100ms")
            .contains("lanes 1, rate 1/100ms")
    );
    assert!(
        cluster
            .ok("groups lane q --lane held --paused")
            .ends_with("paused yes\n")
    );
    let _worker = worker(&cluster, "--parallel 1", "echo $WIBER_KEY >> keys");
    await_count(&cluster, "done", 4);
    assert_eq!(
        fs::read_to_string(cluster.path("keys")).unwrap(),
        "busy.1\nquiet.1\nbusy.2\nbusy.3\n"
    );
    assert!(cluster.ok("groups lanes q").ends_with("the lane is paused\n"));
    cluster.ok("groups lane q --lane held --reset");
    await_count(&cluster, "done", 5);
    let (code, _, error) = cluster.run(&["queues", "set", "q", "--rate", "10"]);
    assert!(code == Some(2) && error.contains("10/s"), "{error}");
}

async fn connect(cluster: &Cluster, node: usize) -> Client {
    Client::connect(&format!("127.0.0.1:{}", cluster.port(node)))
        .await
        .expect("a node")
}

async fn pull_one(group: &Group) -> (u64, Option<u32>, String) {
    let job = group.pull(1, TIMEOUT).await.expect("a pull").remove(0);
    (job.offset, job.delivery, job.receipt.expect("a receipt"))
}

#[tokio::test]
async fn the_library_defers_runs_cancels_and_lists_jobs() {
    let cluster = Cluster::start(3);
    let (client, mut changes) = (connect(&cluster, 1).await, QueueChanges::default());
    changes.group.order = Some(Order::Key);
    let queue = client.queue("q").settings(changes);
    for key in ["a", "a", "b", "b"] {
        queue.enqueue_with("job", |job| job.key(key)).await.unwrap();
    }
    let group = queue.group();
    let (.., receipt) = pull_one(group).await;
    group.defer(&receipt, HOUR, DeferScope::Group).await.unwrap();
    assert_eq!(group.pull(9, Duration::ZERO).await.unwrap(), []);
    let mut query = JobQuery::default();
    query.state = Some(JobState::Retrying);
    let list = group.jobs(query).await.unwrap();
    assert!(
        list.deferred_until_ms.is_some() && list.jobs[0].key.as_deref() == Some("a"),
        "{list:?}"
    );
    assert!(json_output(&cluster, "queues")["queues"][0]["deferred_until_ms"].is_i64());
    assert!(cluster.ok("queues").contains("deferred until"));
    assert!(cluster.run(&["status"]).1.contains("deferred: q until 20"));
    assert!(
        cluster
            .run(&["status", "--json"])
            .1
            .contains(r#""deferred":[{"topic":"q""#)
    );

    assert_eq!(group.cancel(JobsToCancel::Key("b".into())).await, Ok(2));
    assert_eq!(group.run(JobsToRun::All).await, Ok(1));
    assert!(!(cluster.ok("queues") + &cluster.run(&["status"]).1).contains("deferred"));
    let (offset, delivery, receipt) = pull_one(group).await;
    assert_eq!((offset, delivery), (1, Some(1)));

    assert_eq!(group.cancel(JobsToCancel::Offsets(vec![1])).await, Ok(1));
    assert_eq!(group.extend(&receipt).await, Err(WorkError::Cancelled));
    assert_eq!(group.pull(9, Duration::ZERO).await.unwrap(), []);
    let result = [Publish::new("out", "late")];
    assert_eq!(group.finish(&receipt, &result).await, Err(WorkError::Cancelled));
    assert_eq!(client.topic("out").await, Ok(None));
    let (offset, _, receipt) = pull_one(group).await;
    assert_eq!(offset, 2);
    group.nack(&receipt, Some(HOUR), None).await.unwrap();
    assert_eq!(group.run(JobsToRun::Offsets(vec![2, 3])).await, Ok(1));
    group.ack(&pull_one(group).await.2).await.unwrap();

    group.pause().await.unwrap();
    let counts = JobCounts {
        done: 1,
        cancelled: 3,
        ..JobCounts::default()
    };
    assert_eq!(client.queues().await.unwrap()[0].counts, counts);
    let listed = &client.groups(None).await.unwrap()[0];
    assert_eq!((listed.counts, listed.paused), (Some(counts), true));
    assert_eq!(
        client.group("q", "other").resume().await,
        Err(WorkError::NoSuchGroup)
    );
}

#[tokio::test]
async fn the_loop_drops_a_cancelled_handler_before_the_next_job_of_its_key_starts() {
    struct Guard(mpsc::Sender<String>, u64);
    impl Drop for Guard {
        fn drop(&mut self) {
            // Sending can fail, because the second job's guard is dropped only when the test is over.
            drop(self.0.try_send(format!("end {}", self.1)));
        }
    }
    let cluster = Cluster::start(1);
    let (client, mut changes) = (connect(&cluster, 0).await, QueueChanges::default());
    (changes.group.order, changes.group.ack_timeout_ms) = (Some(Order::Key), Some(3_600_000));
    assert!(client.declare_queue("q", changes).await.unwrap().created);
    let (queue, (sender, mut steps)) = (client.queue("q"), mpsc::channel(9));
    let handler = |job: RecordDetails| {
        sender.try_send(format!("begin {}", job.offset)).unwrap();
        let guard = Guard(sender.clone(), job.offset);
        async move {
            let _guard = guard;
            std::future::pending::<Result<(), JobError>>().await
        }
    };
    let person = async {
        for _ in 0..2 {
            queue.enqueue_with("job", |job| job.key("a")).await.unwrap();
        }
        assert_eq!(steps.recv().await.unwrap(), "begin 1");
        assert_eq!(queue.group().cancel(JobsToCancel::Offsets(vec![1])).await, Ok(1));
        for step in ["end 1", "begin 2"] {
            assert_eq!(steps.recv().await.unwrap(), step);
        }
    };
    tokio::select! {
        ended = queue.worker().parallel(2).run(handler) => panic!("{ended:?}"),
        done = timeout(TIMEOUT, person) => done.unwrap(),
    }
}

#[test]
fn an_action_without_a_queue_lists_only_an_existing_queue_of_its_name() {
    let cluster = Cluster::start(1);
    cluster.ok("queues set q");
    assert_eq!(cluster.ok("queues list"), cluster.ok("queues"));
    let bare = expect_exit(&cluster, "queues delete --json", 0, "needs the name of a queue");
    assert_eq!(bare, cluster.ok("queues other --json"));
    assert_eq!(cluster.ok("queues ls"), "no queues match ls\n");
    expect_exit(&cluster, "queues delete --yes", 2, "<QUEUE>");
    for noun in ["topics", "groups"] {
        expect_exit(&cluster, &format!("{noun} list"), 0, "name of a topic");
    }
    for word in [
        "list", "show", "pause", "resume", "purge", "delete", "lanes", "lane", "dismiss",
    ] {
        cluster.ok(&format!("queues set {word}"));
        let listed = expect_exit(&cluster, &format!("queues {word}"), 0, "listing the queue");
        assert_eq!(listed, cluster.ok(&format!("queues list {word}")));
        assert_eq!(listed.lines().count(), 2);
    }
}

#[test]
fn a_queue_is_paused_purged_and_deleted_with_its_dead_and_delayed_jobs() {
    let cluster = Cluster::start(1);
    cluster.ok("jobs add q x --id dead");
    let failing = worker(&cluster, "--max-deliveries 1", "exit 1");
    await_count(&cluster, "dead", 1);
    assert_eq!(cluster.ok("queues pause q"), "paused q\n");
    drop(failing);
    cluster.ok("jobs add q x --id held");
    expect_exit(
        &cluster,
        "jobs retry q held",
        0,
        "is waiting, so it needs no retry",
    );
    assert!(cluster.ok("jobs show q held").contains("paused"));
    cluster.ok("jobs add q x --delay 1h");
    cluster.ok("queues dismiss q --harms dead");
    let state = || {
        let of = json_output(&cluster, "queues show q");
        json!([
            of["paused"],
            of["scheduled"],
            of["counts"]["waiting"],
            of["counts"]["dead"]
        ])
    };
    cluster.ok("groups set q audit");
    for action in ["purge", "delete"] {
        expect_exit(&cluster, &format!("queues {action} q"), 2, "--yes");
        expect_exit(
            &cluster,
            &format!("queues {action} q --yes"),
            1,
            "audit also reads",
        );
        expect_exit(
            &cluster,
            &format!("queues {action} dead.q.workers --yes"),
            1,
            "no queue",
        );
    }
    assert_eq!(state(), json!([true, 1, 1, 1]));
    cluster.ok("groups delete q audit");
    cluster.ok("queues purge q --yes");
    cluster.ok("queues resume q");
    assert_eq!(state(), json!([false, 0, 0, 0]));
    cluster.ok("queues delete q --yes");
    assert_eq!(cluster.ok("topics"), "no topics\n");
}

#[test]
fn the_table_and_the_errors_of_a_queue_speak_of_its_jobs() {
    let cluster = Cluster::start(1);
    cluster.ok("jobs add q x --id a --delay 1h");
    cluster.ok("jobs add q x --id b");
    expect_exit(&cluster, "jobs add q y --id b", 1, "another job");
    cluster.ok("jobs cancel q a");
    let table = cluster.ok("queues");
    let column = |at: usize| -> Vec<_> {
        table
            .lines()
            .filter_map(|line| line.split_whitespace().nth(at))
            .collect()
    };
    assert_eq!(column(2), ["delayed", "0"], "{table}");
    assert_eq!(column(8), ["cancelled", "1"], "{table}");
    expect_exit(&cluster, "queues delete q", 2, "settings and schedules");
}

#[test]
fn a_lane_a_deferral_and_a_failing_job_need_no_command_for_groups() {
    let cluster = Cluster::start(1);
    cluster.ok("queues set q --lanes 1 --backoff 1ms,1ms,1h");
    cluster.ok("jobs add q x --id bad-7 --key acme.1");
    cluster.ok("jobs add q x --id later --key other.1 --delay 1h");
    let script = "[ -e deferred ] && exit 1; touch deferred; echo defer 1h group >&2; exit 75";
    let _worker = worker(&cluster, "--parallel 1", script);
    await_count(&cluster, "retrying", 1);
    let lane = cluster.ok("jobs list q --lane acme");
    assert!(lane.contains("bad-7") && !lane.contains("later"), "{lane}");
    expect_exit(&cluster, "queues resume q", 0, "add --now");
    cluster.ok("queues resume q --now");
    wait_for("the status names the job", TIMEOUT, || {
        cluster
            .ok("status")
            .contains("q: job bad-7 has failed 3 times")
            .then_some(())
    });
}

#[test]
fn a_job_behind_a_parked_key_names_the_dead_job() {
    let cluster = Cluster::start(1);
    cluster.ok("queues set q --order key --on-exhausted hold --max-deliveries 1");
    for (id, key) in [
        ("ada-1", "ada"),
        ("bob-1", "bob"),
        ("ada-2", "ada"),
        ("bob-2", "bob"),
    ] {
        cluster.ok(&format!("jobs add q x --id {id} --key {key}"));
    }
    let parked_by = |id: &str| {
        let shown = cluster.ok(&format!("jobs show q {id}"));
        let value = shown.lines().find_map(|line| line.strip_prefix("parked by"));
        value.map(|id| id.trim().to_owned())
    };
    assert_eq!(parked_by("ada-2"), None);
    let failing = worker(&cluster, "--parallel 1", "exit 1");
    await_count(&cluster, "dead", 2);
    cluster.ok("queues pause q");
    drop(failing);
    assert_eq!(parked_by("ada-2").as_deref(), Some("ada-1"));
    assert_eq!(parked_by("bob-2").as_deref(), Some("bob-1"));
    assert_eq!(parked_by("bob-1"), None);
    assert_eq!(json_output(&cluster, "jobs show q bob-2")["parked_by"], "bob-1");
    cluster.ok("jobs cancel q ada-1");
    assert_eq!(parked_by("ada-2"), None);
}
