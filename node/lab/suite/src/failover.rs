//! The `failover` and `silence` benchmarks: how long publishing is interrupted when the leader is killed, stopped or
//! frozen.
//!
//! The same message is sent to the other nodes every few milliseconds until one of them acknowledges it.

use std::{
    io::{ErrorKind, Read as _, Write as _},
    net::{SocketAddr, TcpStream},
    time::{Duration, Instant},
};

use anyhow::bail;
use rustix::process::Signal;
use wiber_cli::bench::{Ack, Latencies, Observer as _};

use super::{Bench, Figure, Row};

const TOPIC: &str = "failover";
const TICK: Duration = Duration::from_millis(2);
/// Time between two attempts to publish the message.
const ATTEMPT_EVERY: Duration = Duration::from_millis(4);
/// Maximum number of unanswered attempts. At this limit, a new attempt replaces the oldest attempt.
const MAX_ATTEMPTS: usize = 256;
/// Timeout for a single failover.
const FAILOVER_TIMEOUT: Duration = Duration::from_mins(1);

pub(super) fn measure_kill_and_stop(bench: &mut Bench<'_>) -> anyhow::Result<()> {
    let (kills, stops) = (bench.plan.kills, bench.plan.stops);
    let killed = measure_failovers(bench, kills, Signal::KILL)?;
    let floor_ms = bench.results.floor.commit_us() / 1e3;
    let ms = |us: f64| us / 1e3;
    let figure = Figure::new(Row::Failover, "leader killed: p50", ms(killed.p50_us()), "ms")
        .at_most(50.0)
        .with_floor(floor_ms)
        .with_note(format_percentiles(&killed));
    bench.record_figure(figure);
    let figure = Figure::new(Row::Failover, "leader killed: p99", ms(killed.p99_us()), "ms")
        .at_most(1000.0)
        .with_floor(floor_ms)
        .with_note(format!("of {kills}"));
    bench.record_figure(figure);
    let stopped = measure_failovers(bench, stops, Signal::TERM)?;
    let figure = Figure::new(
        Row::Failover,
        "leader stopped in good order: p50",
        ms(stopped.p50_us()),
        "ms",
    )
    .at_most(50.0)
    .with_floor(floor_ms)
    .with_note(format_percentiles(&stopped));
    bench.record_figure(figure);
    Ok(())
}

pub(super) fn measure_frozen_leader(bench: &mut Bench<'_>) -> anyhow::Result<()> {
    let silences = bench.plan.silences;
    let silent = measure_failovers(bench, silences, Signal::STOP)?;
    let figure = Figure::new(Row::Silence, "leader silent: max", silent.max_us() / 1e3, "ms")
        .at_most(1000.0)
        .with_floor(bench.results.floor.commit_us() / 1e3)
        .with_note(format_percentiles(&silent));
    bench.record_figure(figure);
    Ok(())
}

fn format_percentiles(latencies: &Latencies) -> String {
    format!(
        "p50 {:.0} p99 {:.0} max {:.0} ms of {}",
        latencies.p50_us() / 1e3,
        latencies.p99_us() / 1e3,
        latencies.max_us() / 1e3,
        latencies.count()
    )
}

/// Sends `signal` to the leader `count` times, and measures each failover. Before each signal, waits until all nodes
/// are running and have the same log.
fn measure_failovers(bench: &mut Bench<'_>, count: usize, signal: Signal) -> anyhow::Result<Latencies> {
    let mut latencies = Latencies::default();
    for time in 0..count {
        if signal == Signal::STOP {
            bench.cluster.await_no_suspicions()?;
        }
        let leader = bench.cluster.await_settled()?;
        let others: Vec<SocketAddr> = bench
            .cluster
            .nodes()
            .iter()
            .enumerate()
            .filter(|(at, _)| *at != leader)
            .map(|(_, node)| SocketAddr::from(([127, 0, 0, 1], node.port)))
            .collect();
        let number = bench.ledger.topic(TOPIC).len() as u64;
        let id = format!("failover-{number}");
        let line = format!("PUB {TOPIC} --id {id} {number:012x} the leader is gone\n");
        let began = Instant::now();
        bench.cluster.signal(leader, signal)?;
        let took = match first_acknowledged(&others, &line, &id, began) {
            Ok(took) => took,
            Err(error) => {
                bench.ledger.topic(TOPIC).note_unknown();
                return Err(error.context(format!("after signal {signal:?}, time {}", time + 1)));
            }
        };
        latencies.add(took, 1);
        // Leave out the offset, because not every answer has one.
        let ack = Ack {
            id: id.as_bytes(),
            offset: None,
        };
        bench.ledger.topic(TOPIC).acknowledged(number, &ack);
        if signal == Signal::STOP {
            bench.cluster.signal(leader, Signal::CONT)?;
        } else {
            bench.cluster.await_exit(leader)?;
            bench.cluster.start_node(leader)?;
        }
    }
    bench.cluster.await_settled()?;
    Ok(latencies)
}

/// Publishes `line` to the nodes in turn until one acknowledges it. Returns the time from `began` to the
/// acknowledgement.
fn first_acknowledged(
    nodes: &[SocketAddr],
    line: &str,
    id: &str,
    began: Instant,
) -> anyhow::Result<Duration> {
    let mut attempts: Vec<TcpStream> = Vec::new();
    let mut attempted_at: Option<Instant> = None;
    let mut turn = nodes.iter().cycle();
    let mut last_answer = "no answer at all".to_owned();
    while began.elapsed() < FAILOVER_TIMEOUT {
        if attempted_at.is_none_or(|at| at.elapsed() >= ATTEMPT_EVERY) || attempts.is_empty() {
            attempted_at = Some(Instant::now());
            if attempts.len() == MAX_ATTEMPTS {
                attempts.remove(0);
            }
            attempts.extend(turn.next().and_then(|node| send_attempt(*node, line)));
        }
        let mut next = Vec::with_capacity(attempts.len() + 1);
        for mut attempt in attempts {
            match poll_answer(&mut attempt) {
                Answer::NotYet => next.push(attempt),
                Answer::Line(answer) if acknowledges(&answer, id) => return Ok(began.elapsed()),
                Answer::Line(answer) => last_answer = answer,
                Answer::Gone => {}
            }
        }
        attempts = next;
        std::thread::sleep(TICK);
    }
    bail!("no publish was acknowledged within {FAILOVER_TIMEOUT:?}; the last answer: {last_answer}")
}

fn acknowledges(answer: &str, id: &str) -> bool {
    let mut words = answer.split(' ');
    words.next() == Some("OK")
        && matches!(words.next(), Some("published" | "REDIRECTED" | "duplicate"))
        && words.next().is_some_and(|word| word.trim_end() == id)
}

fn send_attempt(node: SocketAddr, line: &str) -> Option<TcpStream> {
    let mut stream = TcpStream::connect_timeout(&node, Duration::from_millis(100)).ok()?;
    stream.set_nodelay(true).ok()?;
    stream.write_all(line.as_bytes()).ok()?;
    stream.set_nonblocking(true).ok()?;
    Some(stream)
}

enum Answer {
    NotYet,
    Line(String),
    Gone,
}

fn poll_answer(stream: &mut TcpStream) -> Answer {
    // Answers are short and arrive in one piece, so one read is enough.
    let mut bytes = [0; 1024];
    match stream.read(&mut bytes) {
        Ok(0) => Answer::Gone,
        Ok(count) => Answer::Line(String::from_utf8_lossy(&bytes[..count]).trim_end().to_owned()),
        Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {
            Answer::NotYet
        }
        Err(_) => Answer::Gone,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_acknowledgement_of_the_same_id_counts() {
        for answer in ["OK published f-1 7 9", "OK REDIRECTED f-1", "OK duplicate f-1"] {
            assert!(acknowledges(answer, "f-1"), "{answer}");
        }
        for answer in [
            "OK published f-12 7 9",
            "ERR not_leader",
            "OK bye",
            "REDIRECT f-1 9",
            "",
        ] {
            assert!(!acknowledges(answer, "f-1"), "{answer}");
        }
    }
}
