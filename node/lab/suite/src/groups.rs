//! Measures the `groups` row of the results: how many records a second one member of a consumer group processes.

use std::time::Instant;

use anyhow::ensure;

use super::{Bench, Figure, Row, conn::Conn, speed::load};

const TOPIC: &str = "groups";

pub(super) fn measure(bench: &mut Bench<'_>) -> anyhow::Result<()> {
    let few = bench.plan.latency_messages;
    let many = 10 * few;
    bench.publish(&load(TOPIC, 256, 256, 1, many))?;
    let leader = bench.cluster.await_settled()?;
    for (in_flight, records) in [(1, few), (1_024, many)] {
        let mut conn = Conn::open(&bench.cluster.nodes()[leader])?;
        let rate = process(&mut conn, in_flight, records)?;
        let name = format!("one member, {in_flight} in flight, one ACK for each record");
        bench.note(Figure::new(Row::Groups, name, rate, "msg/s"));
    }
    Ok(())
}

/// Acknowledges the topic's first `records` in a new group. Returns the records per second.
#[expect(clippy::cast_precision_loss, reason = "no count comes near 53 bits")]
fn process(conn: &mut Conn, in_flight: u64, records: u64) -> anyhow::Result<f64> {
    let group = format!("g{in_flight}");
    let join =
        format!("SUBSCRIBE {TOPIC} --group {group} --start --max-in-flight {in_flight} --limit {records}\n");
    conn.ask(&join, |_| Ok(()))?;
    let began = Instant::now();
    let (mut received, mut confirmed) = (0, 0);
    let (mut line, mut acks) = (Vec::new(), Vec::new());
    while confirmed < records {
        conn.line(&mut line)?;
        if line.starts_with(b"RECORD ") {
            received += 1;
            acks.push(format!("ACK {TOPIC} {group} {received}\n"));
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
