//! Tests schedules: runs across crashes, overlapping runs, refused commands, and listing.

mod of_queues;

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::Value;
use wiber_protocol::{
    line::ScheduleReply,
    schedule::{RunOutcome, ScheduleDetails, SchedulePage},
};

use super::start_single_node;
use crate::support::{TIMEOUT, cluster::Cluster, conn::Conn, wait_for};

/// Sends a command, and retries while the cluster has no leader or no cluster time.
fn ask_with_retries(conn: &mut Conn, command: &str) -> ScheduleReply {
    wait_for(command, TIMEOUT, || {
        let answer = conn.ask(command);
        let may_pass =
            ["ERR unavailable", "ERR not_leader", "ERR timeout"].map(|start| answer.starts_with(start));
        (may_pass == [false; 3]).then(|| ScheduleReply::parse(&answer).expect(&answer))
    })
}

fn set_schedule(conn: &mut Conn, rest: &str) -> ScheduleDetails {
    match ask_with_retries(conn, &format!("SCHEDULE {rest}")) {
        ScheduleReply::Set(details) => *details,
        other => panic!("{rest}: {other:?}"),
    }
}

fn list_schedules(conn: &mut Conn, rest: &str) -> SchedulePage {
    match ask_with_retries(conn, &format!("SCHEDULES {rest}")) {
        ScheduleReply::Page(page) => page,
        other => panic!("{rest}: {other:?}"),
    }
}

fn await_schedule(conn: &mut Conn, name: &str, holds: impl Fn(&ScheduleDetails) -> bool) -> ScheduleDetails {
    wait_for(name, TIMEOUT, || {
        list_schedules(conn, name).schedules.pop().filter(&holds)
    })
}

fn now_ms() -> i64 {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH).expect("a clock");
    elapsed.as_millis().try_into().expect("a clock")
}

#[test]
fn runs_are_stored_once_and_an_outage_is_made_up_for_by_one() {
    let mut cluster = Cluster::start_with_long_timeouts();
    let conn = &mut cluster.conn(cluster.follower());
    let daily = "daily --topic reports --cron 30%202%20*%20*%20* --zone Europe/Berlin";
    let declared = set_schedule(conn, daily);
    let first_ms = set_schedule(
        conn,
        "tick --topic t --every 200 --text a%20b --key k --header h=v",
    )
    .next_run_ms;
    await_schedule(conn, "tick", |tick| tick.stored >= 2);

    cluster.kill_all();
    let down_ms = now_ms();
    wait_for("runs are missed", TIMEOUT, || {
        (now_ms() > down_ms + 1_000).then_some(())
    });
    cluster.start();
    let conn = &mut cluster.conn(cluster.wait_for_leader());
    await_schedule(conn, "tick", |tick| tick.last_run_ms > Some(down_ms + 1_000));
    assert_eq!(set_schedule(conn, daily), declared);
    ask_with_retries(conn, "SCHEDULE tick --delete");

    conn.send("READ t --last 10000\n");
    let (mut previous_ms, mut made_up) = (0.0, 0);
    while let Some(json) = conn.line().strip_prefix("RECORD ") {
        let record: Value = serde_json::from_str(json).unwrap();
        assert!(record["text"] == "a b" && record["key"] == "k" && record["headers"]["h"] == "v");
        let due = record["id"].as_str().unwrap().strip_prefix("tick@").unwrap();
        let stored_ms = record["corrected_ts"].as_f64().unwrap() * 1e3;
        // Allow a margin for the error bound of the clocks.
        assert!(
            (previous_ms - 100.0..stored_ms + 0.001).contains(&due.parse::<f64>().unwrap()),
            "{record}"
        );
        let due_ms: i64 = due.parse().unwrap();
        assert_eq!((due_ms - first_ms) % 200, 0, "{record}");
        made_up += u32::from((down_ms + 300..down_ms + 1_000).contains(&due_ms));
        previous_ms = stored_ms;
    }
    assert!(
        previous_ms > 0.0 && made_up == 0,
        "only the oldest missed run is stored"
    );
}

#[test]
fn a_run_is_skipped_until_every_group_has_ended_the_previous_one() {
    let cluster = start_single_node();
    let conn = &mut cluster.conn(0);
    for group in ["a", "b"] {
        assert!(
            conn.ask(&format!("GROUP t {group} --set --start"))
                .starts_with("OK")
        );
    }
    set_schedule(conn, "s --topic t --every 100 --overlap skip");
    for group in ["a", "b"] {
        await_schedule(conn, "s", |schedule| schedule.stored > 0);
        let job = conn.ask(&format!("PULL t {group}"));
        let job: Value = serde_json::from_str(job.strip_prefix("RECORD ").expect(&job)).unwrap();
        conn.expect("OK pulled 1");
        let skipped = list_schedules(conn, "s").schedules[0].skipped;
        let waiting = await_schedule(conn, "s", |schedule| schedule.skipped > skipped);
        assert_eq!(
            (waiting.stored, waiting.last_outcome),
            (1, Some(RunOutcome::Skipped))
        );
        let receipt = job["receipt"].as_str().unwrap();
        assert!(
            conn.ask(&format!("ACK t {group} --receipt {receipt}"))
                .starts_with("OK")
        );
    }
    await_schedule(conn, "s", |schedule| schedule.last_offset == Some(2));
}

#[test]
fn a_refused_run_is_reported_and_a_deleted_topic_ends_its_schedules() {
    let cluster = start_single_node();
    let conn = &mut cluster.conn(0);
    conn.check_answer(
        "TOPIC t --create --max-records 1 --discard new",
        "OK topic_created t",
    );
    set_schedule(conn, "other --topic u --every 3600000");
    set_schedule(conn, "s --topic t --every 100");
    let full = await_schedule(conn, "s", |schedule| schedule.refused > 0);
    assert_eq!((full.stored, full.last_outcome), (1, Some(RunOutcome::Refused)));
    assert!(full.last_error.unwrap().contains("does not fit into the topic"));
    cluster.await_log_line(0, "a run of the schedule s is refused");
    let shows = |path, text| {
        wait_for(text, TIMEOUT, || {
            cluster.get(0, path).filter(|(_, body)| body.contains(text))
        });
    };
    shows("/status", "schedules are failing (1), such as s: ");
    shows("/metrics", "\nwiber_schedules_failing 1\n");

    assert!(conn.ask("TOPIC t --set --max-records 100000").starts_with("OK"));
    let mended = await_schedule(conn, "s", |schedule| schedule.stored > 1);
    assert!(mended.refused > 0 && mended.last_error.is_none());
    shows("/metrics", "\nwiber_schedules_failing 0\n");

    assert!(conn.ask("TOPIC t --delete").starts_with("OK topic_deleted"));
    let left = list_schedules(conn, "").schedules;
    assert!(left.len() == 1 && left[0].name == "other", "{left:?}");
    conn.expect_silence(Duration::from_millis(200));
    conn.check_answer("TOPICS t", "OK topics_end 0");
}

#[test]
fn a_page_of_large_schedules_is_short_and_names_the_next() {
    let cluster = start_single_node();
    let conn = &mut cluster.conn(0);
    for number in 0..10 {
        set_schedule(
            conn,
            &format!(
                "s{number} --topic t --cron @yearly --text {}",
                "%01".repeat(65_536)
            ),
        );
    }
    for (rest, count, next) in [
        ("", 8, Some("s7")),
        ("--after s7", 2, None),
        ("--limit 1", 1, Some("s0")),
    ] {
        let page = list_schedules(conn, rest);
        assert_eq!((page.schedules.len(), page.next_after.as_deref()), (count, next));
    }
}

#[test]
fn a_wrong_schedule_is_refused_with_its_cause() {
    let cluster = start_single_node();
    let conn = &mut cluster.conn(0);
    set_schedule(conn, "known --topic t --cron @daily");
    for (rest, cause) in [
        ("s --topic t", "either a cron expression or an interval"),
        ("s --topic t --every 1000 --cron @daily", "either"),
        ("s --topic t --every 12.5", "whole number"),
        ("s --topic t --every 99", "from 100"),
        ("s --topic t --every 1000 --zone Asia/Tokyo", "no time zone"),
        (
            "s --topic t --every 1000 --header a=1 --header a=2",
            "two headers",
        ),
        (
            "s --topic t --cron @daily --zone Berlin",
            "ERR bad_schedule the time zone",
        ),
        (
            "s --topic t --cron 0%200%2030%202%20*",
            "ERR bad_schedule the cron expression names a time",
        ),
        (
            "s --topic t --cron a%0Ab",
            "ERR bad_schedule a cron expression has five",
        ),
        (
            &format!("s --topic t --every 1000 --text {}", "x".repeat(65_537)),
            "65536",
        ),
        (&format!("{} --delete", "s".repeat(129)), "128"),
        ("s --delete", "ERR no_schedule s"),
    ] {
        let answer = conn.ask(&format!("SCHEDULE {rest}"));
        assert!(
            answer.starts_with("ERR ") && answer.contains(cause),
            "{rest:.80}: {answer}"
        );
    }
}
