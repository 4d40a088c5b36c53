//! Measures the benchmark `conversations`: what it costs a restarted node to read the last messages of one conversation
//! among many.
//!
//! The suite publishes to the conversations in rotation, so each conversation's messages are spread over the whole log.
#![expect(
    clippy::cast_precision_loss,
    reason = "counts and sizes have fewer than 53 bits"
)]

use std::{
    fmt::Write as _,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::{Context as _, ensure};
use rand::seq::SliceRandom as _;
use rustix::process::Signal;
use serde_json::Value;
use wiber_cli::admin;

use super::{
    BenchEnvironment, Cluster, Figure, Guard, Plan, Results, Row, conn::Conn, figures::median, machine,
    wait_for,
};
use crate::numbers::format_count;

/// The number of messages in each conversation.
const MESSAGES: u64 = 50;
const BODY_BYTES: usize = 200;
const BATCH: u64 = 500;
const READS: usize = 400;
/// Once a node's index has not changed for this long, the node has finished writing its locator files.
const INDEX_QUIET_PERIOD: Duration = Duration::from_secs(3);
const TIMEOUT: Duration = Duration::from_mins(15);

pub(super) fn measure(
    plan: &Plan,
    home: &Arc<BenchEnvironment>,
    guard: &Arc<Guard>,
    results: &mut Results,
) -> anyhow::Result<()> {
    // Skip the case with ten times the conversations and one message per commit, because it would take too long.
    for (times, per_commit) in [(1, 1), (1, BATCH), (10, 10), (10, BATCH)] {
        let conversations = times * plan.conversations;
        let among = format!("last {MESSAGES} among {}", format_count(conversations));
        let name = format!("{among}, {per_commit} in a commit");
        if !plan.has_load(&name) {
            continue;
        }
        let mut cluster = Cluster::start(home, guard.clone(), [&[]; 3], false, "")?;
        fill(&cluster, conversations, per_commit)?;
        read_after_restart(&mut cluster, conversations, &name, results)?;
        if per_commit == BATCH {
            clean(&cluster)?;
            read_after_restart(&mut cluster, conversations, &format!("{among}, cleaned"), results)?;
        }
        cluster.end()?;
    }
    Ok(())
}

fn topic(conversation: u64) -> String {
    format!("dm:a{conversation}:b{conversation}")
}

/// Publishes the messages of all conversations. Each body is the number of its message.
fn fill(cluster: &Cluster, conversations: u64, per_commit: u64) -> anyhow::Result<()> {
    let mut conn = Conn::open(&cluster.nodes()[cluster.await_settled()?])?;
    let mut line = Vec::new();
    for commit in 0..conversations * MESSAGES / per_commit {
        let mut batch = format!("BATCH {per_commit}\n");
        for number in commit * per_commit..(commit + 1) * per_commit {
            let topic = topic(number % conversations);
            writeln!(batch, "PUBLISH {topic} {BODY_BYTES}\n{number:0BODY_BYTES$}")?;
        }
        conn.send(&batch)?;
        for _ in 0..=per_commit {
            conn.line(&mut line)?;
            ensure!(
                line.starts_with(b"OK "),
                "`{}` to a batch",
                String::from_utf8_lossy(&line)
            );
        }
    }
    Ok(())
}

/// Does what `wiber clean` does.
fn clean(cluster: &Cluster) -> anyhow::Result<()> {
    let number = |answer: Option<(u16, Vec<u8>)>, key: &str| {
        serde_json::from_slice::<Value>(&answer?.1).ok()?[key].as_u64()
    };
    let begun = admin::post(&cluster.nodes()[cluster.leader()?], "/clean", "{}".to_owned());
    let index = number(begun, "index").context("the leader does not begin to clean")?;
    wait_for("cleaning ends", TIMEOUT, || {
        let done = number(admin::get(&cluster.nodes()[0], "/clean"), "clean_before");
        Ok((done >= Some(index)).then_some(()))
    })
}

/// Waits until the size of the first node's index has stopped changing. Returns the time until the last change.
fn await_index(cluster: &Cluster) -> anyhow::Result<Duration> {
    let began = Instant::now();
    let (mut known, mut changed) = (0, began);
    wait_for("the index is written", TIMEOUT, || {
        let bytes = cluster.disk_bytes("index")?;
        if std::mem::replace(&mut known, bytes) != bytes {
            changed = Instant::now();
        }
        Ok((changed.elapsed() > INDEX_QUIET_PERIOD).then(|| changed - began))
    })
}

fn read_after_restart(
    cluster: &mut Cluster,
    conversations: u64,
    name: &str,
    results: &mut Results,
) -> anyhow::Result<()> {
    cluster.await_settled()?;
    let waited = await_index(cluster)?;
    cluster.signal(0, Signal::TERM)?;
    cluster.await_exit(0)?;
    cluster.time_to_ready(0)?;
    cluster.await_settled()?;
    let (mut conn, pid) = (Conn::open(&cluster.nodes()[0])?, cluster.pid(0)?);
    let mut chosen: Vec<_> = (0..conversations).collect();
    chosen.shuffle(&mut rand::rng());
    chosen.truncate(READS);
    let spent = || machine::processor_time(pid).zip(machine::read_bytes(pid));
    let before = spent();
    let times_ms = chosen.iter().map(|one| read_ms(&mut conn, *one, conversations));
    let p50_ms = median(times_ms.collect::<anyhow::Result<_>>()?);
    let figure = |what, value, unit| Figure::new(Row::Conversations, format!("{name}: {what}"), value, unit);
    let share = 100 * cluster.disk_bytes("index")? / cluster.disk_bytes("log")?;
    let note = format!("the index has {share} % of the log's size, and was complete after {waited:.1?}");
    results.record_figure(figure("p50", p50_ms, "ms").at_most(2.0).with_note(note));
    // Only Linux reports the processor time and the bytes read.
    if let Some((before, after)) = before.zip(spent()) {
        let (reads, time) = (chosen.len() as f64, after.0.saturating_sub(before.0));
        results.record_figure(figure("processor time", time.as_secs_f64() * 1e3 / reads, "ms").at_most(2.0));
        results.record_figure(figure("read", (after.1 - before.1) as f64 / 1e3 / reads, "kB").at_most(1e3));
    }
    Ok(())
}

/// Reads a conversation and checks each message. Returns the time of the read.
fn read_ms(conn: &mut Conn, conversation: u64, conversations: u64) -> anyhow::Result<f64> {
    let command = format!("READ {} --last {MESSAGES} --local\n", topic(conversation));
    let (mut lines, began) = (Vec::new(), Instant::now());
    conn.ask(&command, |line| {
        lines.push(String::from_utf8_lossy(line).into_owned());
        Ok(())
    })?;
    let took = began.elapsed();
    let is_right = |(turn, line): (u64, &String)| {
        line.contains(&format!("{:0BODY_BYTES$}", turn * conversations + conversation))
    };
    ensure!(
        lines.len() as u64 == MESSAGES && (0..).zip(&lines).all(is_right),
        "wrong records to `{}`",
        command.trim_end()
    );
    Ok(took.as_secs_f64() * 1e3)
}
