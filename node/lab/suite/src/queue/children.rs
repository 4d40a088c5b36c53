//! Measures how fast child jobs run, compared with the same number of plain jobs. Then cancels a parent job while all
//! its children are waiting.

use std::{
    ops::Range,
    time::{Duration, Instant},
};

use anyhow::ensure;

use super::{
    ask, connect, counts, job_sender, receipt_of,
    records::{MAX_PAUSE_MS, slowest_ms},
    work,
};
use crate::{cluster::Cluster, conn::Conn, print_line, topics::send_all, wait_for};

const CHILDREN_PER_REQUEST: u64 = 1_000;
/// The performance targets below are set for this number of children.
const CHILDREN_FOR_TARGETS: u64 = 100_000;
const MIN_SPEED_PERCENT: f64 = 70.0;
const MAX_CANCEL_S: f64 = 5.0;
/// The request that detects pauses of a node. To answer it, the node needs only its thread and its state, not its disk
/// or another node.
const PROBE: &str = "FORMAT";

fn job(number: u64) -> String {
    format!("ENQUEUE q 64\n{number:064}\n")
}

fn pull_parent(conn: &mut Conn) -> anyhow::Result<String> {
    let mut receipt = String::new();
    conn.ask("PULL parents workers --wait 20000\n", |line| {
        receipt_of(line).map(|text| text.clone_into(&mut receipt))
    })?;
    ensure!(!receipt.is_empty(), "the parent was not delivered");
    Ok(receipt)
}

/// Sends the `STEP --join` requests that make a parent job wait for the children at `positions`. The parent has `total`
/// children in all.
fn list_children(conn: &mut Conn, receipt: &str, positions: Range<u64>, total: u64) -> anyhow::Result<()> {
    let piece = |at| {
        let from = positions.start + at * CHILDREN_PER_REQUEST;
        let end = positions.end.min(from + CHILDREN_PER_REQUEST);
        let more = if end < total { " --more" } else { "" };
        let mut piece = format!(
            "STEP parents 0 --receipt {receipt} --join all --from {from}{more} --with {}\n\n",
            end - from
        );
        piece.extend((from..end).map(job));
        piece
    };
    send_all(
        conn,
        (positions.end - positions.start).div_ceil(CHILDREN_PER_REQUEST),
        piece,
    )
}

/// Runs `task`. Returns its duration in seconds, and the longest pause of any node during that time in milliseconds.
fn timed(cluster: &Cluster, task: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<(f64, f64)> {
    let conns = cluster.nodes().iter().map(Conn::open).collect::<Result<_, _>>()?;
    let began = Instant::now();
    let pause_ms = slowest_ms(conns, PROBE, task)?;
    Ok((began.elapsed().as_secs_f64(), pause_ms))
}

pub(super) fn join(cluster: &Cluster, total: u64) -> anyhow::Result<Vec<String>> {
    let conn = &mut connect(cluster)?;
    for command in [
        "QUEUE q",
        "QUEUE parents",
        "WORKER soak --steps",
        "ENQUEUE parents 1\nx",
    ] {
        ask(conn, command)?;
    }
    let done = |receipt: &str| format!("DONE q 4 --receipt {receipt} --type text/plain\nsent\n");
    let (plain_s, plain_pause) = timed(cluster, || {
        work(cluster, total, job_sender(job), done, |_| Ok(()))
    })?;
    let (join_s, join_pause) = timed(cluster, || {
        let receipt = pull_parent(conn)?;
        work(
            cluster,
            total,
            |conn, positions| list_children(conn, &receipt, positions, total),
            done,
            |_| Ok(()),
        )?;
        let receipt = pull_parent(conn)?;
        list_children(conn, &receipt, 0..total, total)?;
        ask(conn, &format!("ACK parents workers --receipt {receipt}")).map(drop)
    })?;
    ensure!(counts(conn)?.done == 2 * total, "not all children are done");

    ask(conn, "ENQUEUE parents 1 --id cancelled\nx")?;
    let receipt = pull_parent(conn)?;
    list_children(conn, &receipt, 0..total, total)?;
    let (cancel_s, cancel_pause) = timed(cluster, || {
        ask(conn, "JOB parents cancelled --cancel")?;
        wait_for("all children are cancelled", Duration::from_mins(2), || {
            Ok((counts(conn)?.cancelled == total).then_some(()))
        })
    })?;

    let (rate, percent, pause) = (
        total as f64 / join_s,
        100.0 * plain_s / join_s,
        join_pause.max(cancel_pause),
    );
    print_line(format_args!(
        "{total} children at {rate:.0} a second, which is {percent:.0} % of plain jobs; cancelled in {cancel_s:.2} s; the longest pause \
         of a node is {join_pause:.0} ms with children, {cancel_pause:.0} ms in the cancel, and {plain_pause:.0} ms with plain jobs"
    ));
    let wrong = [
        (percent < MIN_SPEED_PERCENT).then(|| format!("children run at {percent:.0} % of plain jobs")),
        (pause > MAX_PAUSE_MS).then(|| format!("children have held a node for {pause:.0} ms")),
        (cancel_s > MAX_CANCEL_S).then(|| format!("cancelling the children took {cancel_s:.1} s")),
    ];
    Ok(wrong
        .into_iter()
        .flatten()
        .filter(|_| total == CHILDREN_FOR_TARGETS)
        .collect())
}
