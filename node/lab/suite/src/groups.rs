//! The `groups` and `work` benchmarks. They measure how many records one group member processes per second, and how
//! much ordering by key, lanes and idle groups each cost.
#![expect(clippy::cast_precision_loss, reason = "no count comes near 53 bits")]

use std::time::Instant;

use anyhow::{Context as _, ensure};
use memchr::memmem;
use wiber_cli::bench::parse_decimal;

use super::{
    Bench, Figure, Row,
    conn::Conn,
    speed::load,
    topics::{connect_to_leader, largest_memory_bytes, send_all},
};
use crate::numbers::format_count;

const KEYS: u64 = 10_000;
/// How many consumer groups have jobs waiting behind one locked key. Using several groups makes any memory cost per
/// waiting job large enough to measure.
const BLOCKED_GROUPS: u32 = 20;
/// Maximum number of connections that create groups at the same time.
const CREATORS: u64 = 50;

pub(super) fn measure(bench: &mut Bench<'_>) -> anyhow::Result<()> {
    let (few, many) = (bench.plan.latency_messages, 100 * bench.plan.latency_messages);
    bench.publish(&load("groups", 256, 256, 1, many))?;
    for (in_flight, records) in [(1, few), (1_024, many)] {
        let rate = process(
            &mut connect_to_leader(bench)?,
            "groups",
            &format!("g{in_flight}"),
            in_flight,
            records,
        )?;
        let name = format!("one member, {in_flight} in flight, one ACK for each record");
        bench.record_figure(Figure::new(Row::Groups, name, rate, "msg/s"));
    }
    Ok(())
}

pub(super) fn measure_work_row(bench: &mut Bench<'_>) -> anyhow::Result<()> {
    measure_order_by_key(bench)?;
    measure_lanes(bench)?;
    measure_hot_key(bench)?;
    measure_idle_groups(bench)
}

fn ask(conn: &mut Conn, command: &str) -> anyhow::Result<String> {
    conn.ask(&format!("{command}\n"), |_| Ok(()))
}

fn median(values: &mut [f64]) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// Compares the speed of a group with order by key and a group without order, as in the row `groups`. The two alternate
/// for three rounds.
fn measure_order_by_key(bench: &mut Bench<'_>) -> anyhow::Result<()> {
    let (few, many) = (bench.plan.latency_messages, 100 * bench.plan.latency_messages);
    // Spread the keys pseudo-randomly, so that some records arrive while their key is locked.
    let key = |n: u64| (n.wrapping_mul(n).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) % KEYS;
    send_all(&mut connect_to_leader(bench)?, many, |n| {
        format!("PUBLISH none 256\n{n:0256}\n")
    })?;
    send_all(&mut connect_to_leader(bench)?, many, |n| {
        format!("PUBLISH key 256 --key k{}\n{n:0256}\n", key(n))
    })?;
    for (in_flight, records) in [(1, few), (1_024, many)] {
        let mut rates = [[0.0; 3]; 2];
        for round in 0..3 {
            for (order, rates) in ["none", "key"].into_iter().zip(&mut rates) {
                let (mut conn, group) = (connect_to_leader(bench)?, format!("g{in_flight}-{round}"));
                ask(
                    &mut conn,
                    &format!("GROUP {order} {group} --set --start --order {order}"),
                )?;
                rates[round] = process(&mut conn, order, &group, in_flight, records)?;
            }
        }
        let [plain, ordered] = rates.map(|mut rates| median(&mut rates));
        let name = format!("order by {} keys, {in_flight} in flight", format_count(KEYS));
        let figure = Figure::new(Row::Work, name, 100.0 * ordered / plain, "% of plain").at_least(70.0);
        bench.record_figure(figure.with_note(format!("{ordered:.0} of {plain:.0} msg/s")));
    }
    Ok(())
}

/// Compares groups with and without lanes on one topic. The two alternate for five rounds. The time to sort the backlog
/// into lanes is measured separately.
fn measure_lanes(bench: &mut Bench<'_>) -> anyhow::Result<()> {
    for (lanes, least) in [(10_000, 80.0), (100_000, 60.0)] {
        let (topic, lanes) = (format!("lanes{lanes}"), bench.plan.topics.min(lanes));
        let records = (100 * bench.plan.latency_messages).max(2 * lanes);
        send_all(&mut connect_to_leader(bench)?, records, |n| {
            format!("PUBLISH {topic} 256 --key k{}.{n}\n{n:0256}\n", n % lanes)
        })?;
        let (mut rates, mut shares, mut sorting_ms) = ([0.0; 2], [0.0; 5], [0.0; 5]);
        for round in 0..5 {
            for (parts, rate) in rates.iter_mut().enumerate() {
                let (mut conn, group, began) = (
                    connect_to_leader(bench)?,
                    format!("g{parts}-{round}"),
                    Instant::now(),
                );
                ask(
                    &mut conn,
                    &format!("GROUP {topic} {group} --set --start --lanes {parts}"),
                )?;
                while conn
                    .ask(&format!("LANES {topic} {group} --limit 1\n"), |_| Ok(()))?
                    .contains("sorting")
                {
                    std::thread::sleep(std::time::Duration::from_millis(10));
                }
                sorting_ms[round] = began.elapsed().as_secs_f64() * 1e3;
                *rate = process(&mut conn, &topic, &group, 1_024, records)?;
                ask(&mut conn, &format!("GROUP {topic} {group} --delete"))?;
            }
            shares[round] = 100.0 * rates[1] / rates[0];
        }
        let figure = Figure::new(
            Row::Work,
            format!("{} lanes", format_count(lanes)),
            median(&mut shares),
            "% of plain",
        );
        let (records, sorting_ms) = (format_count(records), median(&mut sorting_ms));
        let note = format!(
            "last {:.0} of {:.0} msg/s; {records} sorted in {sorting_ms:.0} ms",
            rates[1], rates[0]
        );
        bench.record_figure(figure.at_least(least).with_note(note));
    }
    Ok(())
}

/// Measures the cost of many jobs that wait behind one locked key. Each group takes one job, which locks that key. To
/// find its next job, the group must then skip all other jobs with the key.
fn measure_hot_key(bench: &mut Bench<'_>) -> anyhow::Result<()> {
    let (backlog, mut conn) = (bench.plan.topics, connect_to_leader(bench)?);
    send_all(&mut conn, backlog + 1, |n| {
        format!("PUBLISH hot 1 --key {}\nx\n", n / backlog)
    })?;
    bench.cluster.await_settled()?;
    let (mut before, mut times_ms) = (0.0, Vec::new());
    for group in 0..BLOCKED_GROUPS {
        ask(
            &mut conn,
            &format!("GROUP hot g{group} --set --start --order key --ack-timeout 3600000"),
        )?;
        ask(&mut conn, &format!("PULL hot g{group}"))?;
        let (began, mut offset) = (Instant::now(), 0);
        conn.ask(&format!("PULL hot g{group} --wait 10000\n"), |line| {
            offset_of(line).map(|found| offset = found)
        })?;
        ensure!(
            offset == backlog + 1,
            "offset {offset} came instead of the other key's job"
        );
        times_ms.push(began.elapsed().as_secs_f64() * 1e3);
        if group == 0 {
            // Take the memory baseline after the first group, because its reads also fill caches.
            before = largest_memory_bytes(bench);
        }
    }
    times_ms.sort_by(f64::total_cmp);
    let name = format!("job behind {} of a locked key: max", format_count(backlog));
    let figure = Figure::new(Row::Work, name, times_ms[times_ms.len() - 1], "ms").at_most(50.0);
    bench.record_figure(figure.with_note(format!(
        "p50 {:.1} ms of {BLOCKED_GROUPS}",
        times_ms[times_ms.len() / 2]
    )));
    let each = (largest_memory_bytes(bench) - before).max(0.0) / f64::from(BLOCKED_GROUPS - 1);
    bench.record_figure(Figure::new(
        Row::Work,
        "resident memory for each such group",
        each,
        "B",
    ));
    Ok(())
}

fn measure_idle_groups(bench: &mut Bench<'_>) -> anyhow::Result<()> {
    // Create slightly fewer groups than planned, because the groups of the earlier measurements also count towards the
    // cluster's limit.
    let each = bench.plan.topics / 10 / CREATORS - 1;
    let load = load("idle", 256, 256, 1, bench.plan.messages / 10);
    let speed = |bench: &mut Bench<'_>| {
        let mut rates = [0.0; 5];
        for rate in &mut rates {
            *rate = bench.publish(&load)?.per_second();
        }
        anyhow::Ok(median(&mut rates))
    };
    let (before, bytes_before) = (speed(bench)?, largest_memory_bytes(bench));
    let node = &bench.cluster.nodes()[bench.cluster.await_settled()?];
    std::thread::scope(|scope| {
        let create = |creator| {
            send_all(&mut Conn::open(node)?, each, |n| {
                format!("GROUP idle g{creator}-{n} --set\n")
            })
        };
        let threads: Vec<_> = (0..CREATORS)
            .map(|creator| scope.spawn(move || create(creator)))
            .collect();
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().ok().context("a thread has panicked")?)
    })?;
    let bytes = (largest_memory_bytes(bench) - bytes_before) / (each * CREATORS) as f64;
    let after = speed(bench)?;
    let name = format!("publish speed with {} idle groups", format_count(each * CREATORS));
    let figure = Figure::new(Row::Work, name, 100.0 * after / before, "% of none").at_least(90.0);
    bench.record_figure(figure.with_note(format!("{after:.0} of {before:.0} msg/s; {bytes:.0} B for each")));
    Ok(())
}

fn offset_of(record: &[u8]) -> anyhow::Result<u64> {
    const KEY: &[u8] = br#""offset":"#;
    let rest = memmem::find(record, KEY).map(|at| &record[at + KEY.len()..]);
    rest.and_then(|rest| parse_decimal(rest.split(|byte| *byte == b',').next()?))
        .context("a record has no offset")
}

/// Acknowledges the topic's first `records` in a new group. Returns the records per second.
fn process(conn: &mut Conn, topic: &str, group: &str, in_flight: u64, records: u64) -> anyhow::Result<f64> {
    ask(
        conn,
        &format!("SUBSCRIBE {topic} --group {group} --start --max-in-flight {in_flight} --limit {records}"),
    )?;
    let (began, mut confirmed) = (Instant::now(), 0);
    let (mut line, mut acks) = (Vec::new(), Vec::new());
    while confirmed < records {
        conn.line(&mut line)?;
        if line.starts_with(b"RECORD ") {
            acks.push(format!("ACK {topic} {group} {}\n", offset_of(&line)?));
        } else {
            ensure!(
                line.starts_with(b"OK acked "),
                "`{}`",
                String::from_utf8_lossy(&line)
            );
            confirmed += 1;
        }
        if !conn.has_input() {
            conn.send(&std::mem::take(&mut acks).concat())?;
        }
    }
    Ok(records as f64 / began.elapsed().as_secs_f64())
}
