//! Tests the schedules that belong to queues.

use wiber_protocol::job::{Enqueued, JobStatus};

use super::*;

fn with_queues(configuration: &str) -> Cluster {
    let mut cluster = Cluster::with_nodes(1);
    cluster.append_config(configuration);
    cluster.start();
    for line in ["QUEUE a", "QUEUE b"] {
        cluster.await_answer(0, line, "OK ");
    }
    cluster
}

fn schedule_names(conn: &mut Conn, rest: &str) -> Vec<String> {
    list_schedules(conn, rest)
        .schedules
        .into_iter()
        .map(|of| of.name)
        .collect()
}

fn trigger_schedule(conn: &mut Conn, token: u64) -> Enqueued {
    match ask_with_retries(conn, &format!("SCHEDULE s --queue a --run --token {token}")) {
        ScheduleReply::Run(job) => job,
        other => panic!("{other:?}"),
    }
}

#[test]
fn two_queues_share_a_name_and_the_older_verbs_reach_both() {
    let cluster = with_queues("");
    let conn = &mut cluster.conn(0);
    for start in [
        "s --topic a",
        "s --queue a",
        "s --queue b",
        "s --topic b",
        "b/s --topic b",
        "m --topic a",
    ] {
        set_schedule(conn, &format!("{start} --every 100 --text {}", start.len()));
    }
    assert_eq!(schedule_names(conn, ""), ["a/s", "b/s", "m"]);
    assert_eq!(schedule_names(conn, "--after a/s --limit 1"), ["b/s"]);
    assert_eq!(schedule_names(conn, "--queue a"), ["m", "s"]);
    for name in ["a/s", "s --queue b"] {
        await_schedule(conn, name, |of| of.stored > 1);
    }
    conn.check_answer(
        "SCHEDULE s --delete",
        "ERR bad_schedule several queues have a schedule s: name it as <queue>/s",
    );
    conn.check_answer("SCHEDULE b/s --delete", "OK schedule_deleted b/s");
    assert_eq!(schedule_names(conn, ""), ["m", "s"]);
    conn.ask("GROUP a workers --delete");
    await_schedule(conn, "s", |of| {
        of.runs[0]
            .error
            .as_ref()
            .is_some_and(|cause| cause.contains("declare the queue"))
    });
    conn.ask("TOPIC a --delete");
    conn.check_answer("SCHEDULES --queue a", "ERR no_group a workers");
    conn.check_answer("SCHEDULE s --queue a --every 100", "ERR no_group a workers");
}

#[test]
fn a_pause_outlasts_a_declaration_and_is_not_made_up_for() {
    let cluster = with_queues("");
    let conn = &mut cluster.conn(0);
    let first_ms = set_schedule(conn, "s --queue a --every 200").next_run_ms;
    assert!(set_schedule(conn, "s --queue a --pause").paused);
    let stored = set_schedule(conn, "s --queue a --every 200 --declared").stored;
    set_schedule(conn, "clock --queue b --every 200");
    let resumed_ms = await_schedule(conn, "clock", |of| of.stored > 2)
        .last_run_ms
        .unwrap();
    assert_eq!(set_schedule(conn, "s --queue a --resume").stored, stored);
    let later = await_schedule(conn, "s", |of| of.stored > stored);
    for run in later
        .runs
        .iter()
        .take((later.stored - stored).try_into().unwrap())
    {
        assert!(
            run.at_ms > resumed_ms && (run.at_ms - first_ms) % 200 == 0,
            "{later:?}"
        );
    }
}

#[test]
fn a_run_shows_the_state_of_its_job_also_after_the_record_has_gone() {
    let cluster = with_queues("limits: { max_ended_jobs: 1 }\n");
    let conn = &mut cluster.conn(0);
    set_schedule(conn, "s --queue a --cron @yearly --job-name report");
    let (first, again) = (trigger_schedule(conn, 1), trigger_schedule(conn, 1));
    assert!(!first.duplicate && again.duplicate && again.serial == first.serial);
    assert!(conn.ask("JOB a s@run1").contains(r#""name":"report""#));
    set_schedule(conn, "s --queue a --cron @yearly --text other");
    assert!(trigger_schedule(conn, 1).duplicate);
    await_schedule(conn, "s", |of| {
        of.stored == 1 && of.runs[0].state == Some(JobStatus::Waiting)
    });
    for token in 1..=3 {
        let id = trigger_schedule(conn, token).id;
        conn.ask(&format!("JOB a {id} --cancel"));
    }
    cluster.await_answer(0, "JOB a s@run1", "OK job null");
    let oldest = &list_schedules(conn, "s").schedules[0].runs[2];
    assert_eq!(
        (&oldest.job_id, oldest.state),
        (&Some(first.id), Some(JobStatus::Cancelled))
    );
}

#[test]
fn a_schedule_is_abandoned_when_its_last_worker_has_gone() {
    let cluster = with_queues("");
    let conn = &mut cluster.conn(0);
    set_schedule(conn, "s --queue a --cron @yearly --declared");
    let [declaring, _other] = ["s", "other"].map(|name| {
        let mut worker = cluster.conn(0);
        assert!(
            worker
                .ask(&format!("WORKER w --schedule {name}"))
                .starts_with("OK ")
        );
        assert!(worker.ask("SUBSCRIBE a --group workers").starts_with("OK "));
        worker
    });
    await_schedule(conn, "s", |of| of.declared && !of.abandoned);
    drop(declaring);
    await_schedule(conn, "s", |of| of.abandoned);
    assert!(!set_schedule(conn, "s --queue a --cron @yearly").abandoned);
}
