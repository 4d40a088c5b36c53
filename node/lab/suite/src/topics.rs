//! Measures the rows `topics`, `keys` and `delayed`: the cost of many topics, keyed records and delayed messages, and
//! how much disk space cleaning frees.
#![expect(
    clippy::cast_precision_loss,
    reason = "counts and sizes have fewer than 53 bits"
)]

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use rustix::process::Signal;
use serde::Deserialize;
use wiber_cli::bench::Load;
use wiber_protocol::chat::list_lines::ConversationReply;

use super::{Bench, Figure, Row, conn::Conn, speed::load, wait_for};
use crate::numbers::format_count;

/// The number of publishes that are sent before their answers are read.
const PIPELINE_DEPTH: u64 = 1_024;
const BODY_BYTES: usize = 64;
const TABLE: &str = "table";
/// Cleaning counts as done when the leader has appended nothing for this long. The time must cover the pause between
/// two rounds of cleaning, in which the leader writes a snapshot.
const CLEANING_QUIET_PERIOD: Duration = Duration::from_secs(50);
const CLEANING_TIMEOUT: Duration = Duration::from_mins(15);

/// The fields that the suite reads from the JSON document of a topic or a record.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Document {
    topic: String,
    records: u64,
    offset: u64,
    text: String,
}

/// A snapshot of the nodes' resource use and performance.
struct ResourceUsage {
    /// The memory of the largest node.
    memory_bytes: f64,
    per_second: f64,
    restart_s: f64,
}

pub(super) fn many_topics(bench: &mut Bench<'_>) -> anyhow::Result<()> {
    let (row, topics) = (Row::Topics, bench.plan.topics);
    let before = costs(bench)?;
    let body = "x".repeat(BODY_BYTES);
    fill(bench, row, topics, |n| {
        format!("PUB dm:user{}:user{} {body}\n", n % 100_000, n / 100_000)
    })?;
    let [memory, restart, speed] = compare(row, topics, &before, &costs(bench)?);
    for figure in [memory.at_most(400.0), restart.at_most(3.0), speed] {
        bench.record_figure(figure);
    }
    let (mut conn, began) = (connect_to_leader(bench)?, Instant::now());
    let (mut listed, mut after) = (0, "dm:".to_owned());
    while after.starts_with("dm:") {
        // An empty page is an error. The topic for the speed measurements sorts after all conversations, so the loop
        // must reach it before the listing ends.
        let page = documents(&mut conn, &format!("TOPICS --after {after}\n"))?;
        let names: Vec<_> = page.iter().map(|line| line.topic.as_str()).collect();
        listed += names.iter().filter(|name| name.starts_with("dm:")).count();
        (*names.last().context("the listing ended early")?).clone_into(&mut after);
    }
    let figure = Figure::new(row, "listed", listed as f64, "topics").at_least(topics as f64);
    bench.record_required_figure(figure.with_note(format!("{:.1} s", began.elapsed().as_secs_f64())));
    first_pages(bench)
}

/// Measures how long `CONVERSATIONS` takes to return the first page for a person with 100,000 conversations. All
/// requests but the first find read markers set in that page's conversations.
fn first_pages(bench: &mut Bench<'_>) -> anyhow::Result<()> {
    let (mut conn, mut line, mut times_ms) = (connect_to_leader(bench)?, Vec::new(), Vec::new());
    for round in 0..=21 {
        let began = Instant::now();
        conn.send("CONVERSATIONS user0\n")?;
        conn.line(&mut line)?;
        times_ms.push(began.elapsed().as_secs_f64() * 1e3);
        let Some(ConversationReply::Page(page)) = ConversationReply::parse(str::from_utf8(&line)?) else {
            anyhow::bail!("`{}` to CONVERSATIONS", String::from_utf8_lossy(&line));
        };
        for each in page.conversations.iter().filter(|_| round == 0) {
            for person in ["user0", &each.with] {
                send_all(&mut conn, 1, |_| format!("MARK {} {person} 1\n", each.topic))?;
            }
        }
    }
    let note = format!("{:.1} ms the first time", times_ms.remove(0));
    times_ms.sort_by(f64::total_cmp);
    let figure = Figure::new(Row::Topics, "a person's first page", times_ms[10], "ms");
    bench.record_figure(figure.at_most(10.0).with_note(note));
    Ok(())
}

/// Publishes two records for each key, and then keeps only the newer one. So half of the records in every log entry are
/// obsolete.
pub(super) fn keys(bench: &mut Bench<'_>) -> anyhow::Result<()> {
    let (row, records) = (Row::Keys, bench.plan.history_messages);
    let before = costs(bench)?;
    fill(bench, row, records, |n| {
        format!(
            "PUBLISH {TABLE} {BODY_BYTES} --key k{}\n{n:0BODY_BYTES$}\n",
            n / 2
        )
    })?;
    for figure in compare(row, records, &before, &costs(bench)?) {
        bench.record_figure(figure);
    }
    clean(bench, records / 2)?;
    for node in bench.cluster.nodes().to_vec() {
        let values = count_values(&mut Conn::open(&node)?, records)?;
        let figure = Figure::new(
            row,
            format!("correct values on {}", node.id),
            values as f64,
            "keys",
        );
        bench.record_required_figure(figure.at_least((records / 2) as f64));
    }
    Ok(())
}

/// Measures the memory per remembered message id, and then the memory per delayed message.
///
/// Delayed messages have ids too. So the first part fills the node's table of ids, and later ids take no extra memory.
/// A shortened run does not fill the table, so its second figure includes the id.
pub(super) fn ids_and_delayed(bench: &mut Bench<'_>) -> anyhow::Result<()> {
    let (mut conn, total) = (connect_to_leader(bench)?, bench.plan.topics);
    for (topic, options, what) in [
        ("ids", "", "remembered id"),
        ("later", " --delay 86400000", "delayed message"),
    ] {
        let before = largest_memory_bytes(bench);
        send_all(&mut conn, total, |n| {
            format!("PUBLISH {topic} 1 --id message{n:012}{options}\nx\n")
        })?;
        bench.cluster.await_settled()?;
        let each = (largest_memory_bytes(bench) - before) / total as f64;
        let name = format!("resident memory for each {what}");
        bench.record_figure(Figure::new(Row::Delayed, name, each, "B"));
    }
    Ok(())
}

pub(super) fn largest_memory_bytes(bench: &Bench<'_>) -> f64 {
    let resident = bench.cluster.memory().into_iter().map(|node| node.resident);
    resident.max().unwrap_or(0) as f64
}

fn clean(bench: &mut Bench<'_>, kept: u64) -> anyhow::Result<()> {
    let ([full_log, full_index], before_us) = (disk_mb(bench)?, p99_us(bench)?);
    let (mut conn, began) = (connect_to_leader(bench)?, Instant::now());
    documents(&mut conn, &format!("TOPIC {TABLE} --set --keep-per-key 1\n"))?;
    wait_for("the older records are deleted", CLEANING_TIMEOUT, || {
        let lines = documents(&mut conn, &format!("TOPICS {TABLE}\n"))?;
        Ok(lines.iter().any(|line| line.records == kept).then_some(()))
    })?;
    if !bench.plan.cleans {
        return Ok(());
    }
    let copied_bytes = |bench: &Bench<'_>| Some(bench.cluster.status(0)?.cleaning?.copied_bytes);
    let first_bytes = wait_for("cleaning begins", CLEANING_TIMEOUT, || {
        Ok(copied_bytes(bench).filter(|bytes| *bytes > 0))
    })?;
    let during_us = p99_us(bench)?;
    let copied_mb = (copied_bytes(bench).context("no status")? - first_bytes) as f64 / 1e6;
    let mut last = (None, Instant::now());
    wait_for("cleaning ends", CLEANING_TIMEOUT, || {
        let applied = bench.cluster.status(0).map(|status| status.applied_index);
        if applied != last.0 {
            last = (applied, Instant::now());
        }
        std::thread::sleep(Duration::from_millis(200));
        Ok((last.1.elapsed() >= CLEANING_QUIET_PERIOD).then_some(()))
    })?;
    let ([log, index], after_us) = (disk_mb(bench)?, p99_us(bench)?);
    let latency = 100.0 * during_us / before_us.midpoint(after_us);
    let note = format!(
        "{before_us:.0} µs before, {during_us:.0} while {copied_mb:.0} MB were copied, {after_us:.0} after"
    );
    bench.record_figure(
        Figure::new(
            Row::Keys,
            "1 in flight while cleaning: p99",
            latency,
            "% of quiet",
        )
        .at_most(120.0)
        .with_note(note),
    );
    let note = format!(
        "{full_log:.0} MB before; index {full_index:.0} before, {index:.0} after; {:.0} s",
        (last.1 - began).as_secs_f64()
    );
    bench.record_figure(Figure::new(Row::Keys, "log after cleaning", log, "MB").with_note(note));
    Ok(())
}

/// Returns the size of one node's log and of its index.
fn disk_mb(bench: &Bench<'_>) -> anyhow::Result<[f64; 2]> {
    Ok([
        bench.cluster.disk_bytes("log")?,
        bench.cluster.disk_bytes("index")?,
    ]
    .map(|bytes| bytes as f64 / 1e6))
}

/// Reads the whole topic from one node, and counts its records. Each key was written twice, so this fails if it finds a
/// key's older value.
fn count_values(conn: &mut Conn, records: u64) -> anyhow::Result<u64> {
    let (mut next, mut values) = (1, 0);
    while next <= records {
        let page = documents(conn, &format!("READ {TABLE} --from {next} --limit 10000\n"))?;
        if page.is_empty() {
            break;
        }
        for record in page {
            let offset = record.offset;
            let is_right = offset % 2 == 0 && record.text == format!("{:0BODY_BYTES$}", offset - 1);
            ensure!(is_right && offset >= next, "wrong record: {record:?}");
            (next, values) = (offset + 1, values + 1);
        }
    }
    Ok(values)
}

/// Sends `total` commands, without waiting for each answer.
pub(super) fn send_all(conn: &mut Conn, total: u64, command: impl Fn(u64) -> String) -> anyhow::Result<()> {
    let (mut sent, mut line) = (0, Vec::new());
    for answered in 0..total {
        if sent < total && sent - answered <= PIPELINE_DEPTH / 2 {
            let end = total.min(answered + PIPELINE_DEPTH);
            conn.send(&(sent..end).map(&command).collect::<String>())?;
            sent = end;
        }
        conn.line(&mut line)?;
        ensure!(
            line.starts_with(b"OK "),
            "`{}` to a command",
            String::from_utf8_lossy(&line)
        );
    }
    Ok(())
}

fn fill(bench: &mut Bench<'_>, row: Row, total: u64, command: impl Fn(u64) -> String) -> anyhow::Result<()> {
    let (mut conn, began) = (connect_to_leader(bench)?, Instant::now());
    send_all(&mut conn, total, command)?;
    let per_second = total as f64 / began.elapsed().as_secs_f64();
    bench.record_figure(Figure::new(
        row,
        format!("loading {}", format_count(total)),
        per_second,
        "msg/s",
    ));
    Ok(())
}

fn costs(bench: &mut Bench<'_>) -> anyhow::Result<ResourceUsage> {
    bench.cluster.await_settled()?;
    let per_second = bench
        .publish(&load("speed", BODY_BYTES, 256, 1, bench.plan.messages / 4))?
        .per_second();
    let follower = (bench.cluster.await_settled()? + 1) % bench.cluster.nodes().len();
    let memory_bytes = largest_memory_bytes(bench);
    bench.cluster.signal(follower, Signal::KILL)?;
    bench.cluster.await_exit(follower)?;
    let restart_s = bench.cluster.time_to_ready(follower)?.as_secs_f64();
    Ok(ResourceUsage {
        memory_bytes,
        per_second,
        restart_s,
    })
}

fn compare(row: Row, added: u64, before: &ResourceUsage, after: &ResourceUsage) -> [Figure; 3] {
    let each = (after.memory_bytes - before.memory_bytes) / added as f64;
    [
        Figure::new(row, "resident memory for each", each, "B").with_note(format!(
            "{:.0} MB before, {:.0} after",
            before.memory_bytes / 1e6,
            after.memory_bytes / 1e6
        )),
        Figure::new(
            row,
            "longer restart after SIGKILL",
            after.restart_s - before.restart_s,
            "s",
        )
        .with_note(format!(
            "{:.2} s before, {:.2} after",
            before.restart_s, after.restart_s
        )),
        Figure::new(
            row,
            "publish speed after them",
            100.0 * after.per_second / before.per_second,
            "% of empty",
        )
        .at_least(90.0)
        .with_note(format!(
            "{:.0} msg/s before, {:.0} after",
            before.per_second, after.per_second
        )),
    ]
}

fn p99_us(bench: &mut Bench<'_>) -> anyhow::Result<f64> {
    let load = Load {
        time_limit: Some(bench.plan.load_limit),
        ..load("latency", 256, 1, 1, 4 * bench.plan.latency_messages)
    };
    Ok(bench.publish(&load)?.latencies.p99_us())
}

pub(super) fn connect_to_leader(bench: &Bench<'_>) -> anyhow::Result<Conn> {
    Conn::open(&bench.cluster.nodes()[bench.cluster.await_settled()?])
}

/// Sends a command, and returns the JSON document of each line of the answer.
fn documents(conn: &mut Conn, command: &str) -> anyhow::Result<Vec<Document>> {
    let mut documents = Vec::new();
    conn.ask(command, |line| {
        let start = line
            .iter()
            .position(|byte| *byte == b'{')
            .context("a line has no JSON")?;
        documents.push(serde_json::from_slice(&line[start..])?);
        Ok(())
    })?;
    Ok(documents)
}
