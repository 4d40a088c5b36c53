//! The client workloads that use the line protocol. Each round opens its own connections.

use std::{fmt::Write as _, time::Duration};

use anyhow::{Context as _, ensure};
use serde_json::Value;
use wiber_cli::admin;
use wiber_protocol::config::NodeSpec;

use super::{Round, gauges::FULL_RUN_DURATION};
use crate::conn::Conn;

/// The number of records that are kept through the whole run, so that cleaning copies them again and again.
const ARCHIVED_RECORDS: usize = 1_000;

/// Sends a command, and returns the records of its answer.
fn ask(conn: &mut Conn, command: &str) -> anyhow::Result<Vec<Value>> {
    let mut records = Vec::new();
    conn.ask(&format!("{command}\n"), |line| {
        if let Some(json) = line.strip_prefix(b"RECORD ") {
            records.push(serde_json::from_slice(json)?);
        }
        Ok(())
    })?;
    Ok(records)
}

/// Sends the commands at once, and waits for their answers.
fn ask_all(conn: &mut Conn, commands: impl IntoIterator<Item = String>) -> anyhow::Result<()> {
    let (mut text, mut count) = (String::new(), 0);
    for command in commands {
        writeln!(text, "{command}")?;
        count += 1;
    }
    conn.send(&text)?;
    (0..count).try_for_each(|_| conn.ask("", |_| Ok(())).map(drop))
}

fn publish(topic: &str, bytes: usize, options: &str) -> String {
    format!("PUBLISH {topic} {bytes} {options}\n{}", "x".repeat(bytes))
}

/// Runs `work`, and then `cleanup`, even if the work has failed. Retries the cleanup, because a failover can interrupt it.
pub(super) fn with_cleanup(
    node: &NodeSpec,
    cleanup: &[String],
    work: impl FnOnce(&mut Conn) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let worked = work(&mut Conn::open(node)?);
    let clean = || ask_all(&mut Conn::open(node)?, cleanup.iter().cloned());
    worked.and(clean().or_else(|_| clean()))
}

/// Creates the topics and the group that last through the run.
pub(super) fn prepare(node: &NodeSpec) -> anyhow::Result<()> {
    let lasting = [
        "TOPIC archive --create",
        "TOPIC values --create --keep-per-key 1",
        "TOPIC dead.jobs.workers --create --max-records 100",
        "GROUP jobs workers --set --start --order key --ack-timeout 2000 --max-deliveries 3 --backoff 100",
    ];
    let archive = (0..ARCHIVED_RECORDS).map(|at| publish("archive", 1_000, &format!("--key {at}")));
    ask_all(
        &mut Conn::open(node)?,
        lasting.map(String::from).into_iter().chain(archive),
    )
}

/// Checks that the node still stores all records of the topic `archive`. After a long run, also checks that retention
/// and cleaning have run: cleaning must have copied some bytes.
pub(super) fn check(node: &NodeSpec, length: Duration) -> anyhow::Result<()> {
    let kept = ask(&mut Conn::open(node)?, "READ archive --from 1 --limit 10000")?.len();
    ensure!(
        kept == ARCHIVED_RECORDS,
        "{kept} of {ARCHIVED_RECORDS} archived records are left"
    );
    let (_, status) = admin::get(node, "/status").context("no status")?;
    let copied = serde_json::from_slice::<Value>(&status)?["cleaning"]["copied_bytes"].as_u64();
    ensure!(
        length < FULL_RUN_DURATION || copied > Some(0),
        "cleaning has copied nothing"
    );
    Ok(())
}

/// Publishes about 1 MB per second in total, so that retention truncates the log every minute.
pub(super) fn publish_for_retention(round: &Round<'_>) -> anyhow::Result<()> {
    // The node remembers up to 10,000 producers whose message ids have expired. Fill that list during the warm-up, by
    // using a new producer id for each message.
    let small = (0..50).map(|at| publish("events", 200, &format!("--id {:016x}-1", round.number * 50 + at)));
    let large = (0..4).map(|_| publish("blobs", 64 << 10, ""));
    ask_all(&mut Conn::open(round.node)?, small.chain(large))
}

pub(super) fn churn_keys(round: &Round<'_>) -> anyhow::Result<()> {
    let number = round.number;
    let of_key = |at: u64| {
        [
            publish(
                "values",
                100,
                &format!("--key lasting-{}", (number * 10 + at) % 2_000),
            ),
            publish("values", 100, &format!("--key session-{number}-{at} --ttl 20000")),
            publish("values", 100, &format!("--key ended-{number}-{at}")),
            publish(
                "values",
                0,
                &format!("--key ended-{number}-{at} --end-key --ttl 5000"),
            ),
            publish("reminders", 100, "--delay 3000"),
        ]
    };
    let cancelled = [
        publish("reminders", 100, &format!("--id never-{number} --delay 600000")),
        format!("CANCEL reminders never-{number}"),
        "READ values --table --limit 20".to_owned(),
    ];
    ask_all(
        &mut Conn::open(round.node)?,
        (0..10).flat_map(of_key).chain(cancelled),
    )
}

pub(super) fn churn_topics(round: &Round<'_>) -> anyhow::Result<()> {
    let topic = format!("tenant.{}", round.number);
    with_cleanup(round.node, &[format!("TOPIC {topic} --delete")], |conn| {
        if round.number.is_multiple_of(2) {
            ask(
                conn,
                &format!("TOPIC {topic} --create --max-age 60000 --max-records 8"),
            )?;
        }
        ask(conn, &format!("SUBSCRIBE {topic}"))?;
        ask_all(
            conn,
            (0..10).map(|at| publish(&topic, 100, &format!("--key k{at}"))),
        )?;
        ask(conn, &publish(&topic, 100, "--delay 600000"))?;
        ask(conn, &format!("TOPIC {topic} --purge --key k9"))?;
        ensure!(
            !ask(conn, &format!("READ {topic} --last 5"))?.is_empty(),
            "no records"
        );
        Ok(())
    })
}

/// Pulls jobs, and answers them with a mix of `ACK`, `NACK`, `REJECT` and `BATCH --ack`. Leaves some jobs unanswered.
fn work(conn: &mut Conn, group: &str) -> anyhow::Result<()> {
    let jobs = ask(conn, &format!("PULL {group} --max 100 --wait 2000"))?;
    ensure!(!jobs.is_empty(), "no jobs");
    let answers = jobs.iter().filter_map(|job| {
        let receipt = format!("{group} --receipt {}", job["receipt"].as_str()?);
        match job["offset"].as_u64()? % 23 {
            1 => Some(format!("NACK {receipt} --error failed-{}", job["offset"])),
            2 => Some(format!("REJECT {receipt} --error refused-{}", job["offset"])),
            3 if job["delivery"] == 1 => None,
            4 => Some(format!("BATCH 1 --ack {receipt}\n{}", publish("results", 50, ""))),
            _ => Some(format!("ACK {receipt}")),
        }
    });
    conn.send(&answers.map(|answer| answer + "\n").collect::<String>())?;
    conn.send("PING\n")?;
    let mut line = Vec::new();
    while line != b"PONG" {
        conn.line(&mut line)?;
        ensure!(!line.starts_with(b"ERR"), "{}", String::from_utf8_lossy(&line));
    }
    Ok(())
}

/// Creates one group on a new topic, and another group on a permanent topic. Deletes both groups while they still have
/// open jobs and a member.
pub(super) fn churn_groups(round: &Round<'_>) -> anyhow::Result<()> {
    let (topic, group) = (format!("batch.{}", round.number), format!("g{}", round.number));
    let cleanup = [
        format!("TOPIC {topic} --delete"),
        format!("TOPIC dead.{topic}.{group} --delete"),
        format!("GROUP events {group} --set"),
        format!("GROUP events {group} --delete"),
    ];
    let mut member = Conn::open(round.node)?;
    with_cleanup(round.node, &cleanup, |conn| {
        ask(&mut member, &format!("SUBSCRIBE events --group {group}"))?;
        ask(
            conn,
            &format!("GROUP {topic} {group} --set --start --order key --on-exhausted hold"),
        )?;
        ask_all(
            conn,
            (0..10).map(|at| publish(&topic, 100, &format!("--key k{at}"))),
        )?;
        work(conn, &format!("{topic} {group}"))
    })
}

/// Publishes jobs with new keys in every round, and processes them in one permanent group. Some jobs fail or become
/// dead letters.
pub(super) fn churn_queue(round: &Round<'_>) -> anyhow::Result<()> {
    let conn = &mut Conn::open(round.node)?;
    let job = |at| publish("jobs", 200, &format!("--key order-{}-{}", round.number, at / 2));
    ask_all(conn, (0..20).map(job))?;
    work(conn, "jobs workers")?;
    if round.number.is_multiple_of(40) {
        ask(conn, "DROP jobs workers --all")?;
    }
    Ok(())
}

/// Opens a connection, and drops it while it has subscriptions, waits for an answer, or is in the middle of a command.
pub(super) fn abandon_connections(round: &Round<'_>) -> anyhow::Result<()> {
    let number = round.number;
    let mut conn = Conn::open(round.node)?;
    ask(&mut conn, &format!("SUBSCRIBE nothing.{number}"))?;
    ask(&mut conn, &format!("SUBSCRIBE pattern.{number}.*"))?;
    ask(&mut conn, "SUBSCRIBE tenant.> --order 50")?;
    conn.send(match number % 4 {
        0 => "PUBLISH unfinished 100000\nhalf",
        1 => "BATCH 2\nPUBLISH unfinished 1\nx",
        2 => "SUBSCRIBE values --table\n",
        _ => "READ blobs --last 3\n",
    })
}

pub(super) fn leak(round: &Round<'_>) -> anyhow::Result<()> {
    let mut conn = Conn::open(round.node)?;
    ask(&mut conn, "SUBSCRIBE nothing")?;
    std::mem::forget(conn);
    Ok(())
}
