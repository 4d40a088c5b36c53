//! Generates a load: each connection keeps its maximum number of messages in flight until the count or the time limit
//! is reached.

use std::{
    net::TcpStream,
    os::fd::AsFd as _,
    time::{Duration, Instant},
};

use anyhow::{Context as _, bail};
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    io::Errno,
};
use wiber_protocol::config::NodeSpec;

use super::{
    answers::{Observer, Protocol},
    connection::{Connection, Tally},
    latencies::Latencies,
    lines::Lines,
    socket::Socket,
};

/// The load fails after this time without any answer. A working node answers within five seconds, with an error if
/// necessary.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);
/// How often [`ANSWER_TIMEOUT`] is checked while no socket is ready.
const TICK: Timespec = Timespec {
    tv_sec: 0,
    tv_nsec: 100_000_000,
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Load {
    pub topic: String,
    pub size_bytes: usize,
    /// Maximum number of messages in flight over all connections together. Must be at least `conns`.
    pub inflight: usize,
    pub conns: usize,
    pub count: u64,
    /// After this time, no further messages are sent.
    pub time_limit: Option<Duration>,
    /// The prefix of the messages' ids. With `None`, the node generates the ids.
    pub own_ids: Option<String>,
}

/// The result of a load.
#[derive(Clone, Debug)]
pub struct Outcome {
    pub acknowledged: u64,
    /// The number of messages that got an error or no answer.
    pub errors: u64,
    pub first_error: Option<String>,
    /// The time from the first message to the last answer.
    pub elapsed: Duration,
    pub latencies: Latencies,
}

impl Outcome {
    #[expect(clippy::cast_precision_loss, reason = "no count comes near 53 bits")]
    pub fn per_second(&self) -> f64 {
        self.acknowledged as f64 / self.elapsed.as_secs_f64().max(1e-9)
    }

    /// The throughput of message bodies in MB/s.
    #[expect(
        clippy::cast_precision_loss,
        reason = "a body has fewer than 53 bits of bytes"
    )]
    pub fn mb_per_second(&self, load: &Load) -> f64 {
        self.per_second() * load.size_bytes as f64 / 1e6
    }
}

/// Runs a load over connections that are distributed over `nodes`.
///
/// Returns an error only if a connection cannot be opened. Failed messages are counted in the outcome instead.
pub fn publish(load: &Load, nodes: &[NodeSpec], observer: &mut impl Observer) -> anyhow::Result<Outcome> {
    let lines = Lines::new(&load.topic, load.size_bytes, load.own_ids.as_deref());
    let connections = (0..load.conns)
        .zip(nodes.iter().cycle())
        .map(|(at, node)| Connection::open(node, even_share(load.inflight, load.conns, at)))
        .collect::<anyhow::Result<Vec<_>>>()?;
    Ok(run(load, lines, connections, observer))
}

/// Runs a load over `stream`, a connection to a NATS server. The connection must already be subscribed to
/// [`super::NATS_INBOX`].
pub fn publish_to_nats(
    load: &Load,
    stream: TcpStream,
    observer: &mut impl Observer,
) -> anyhow::Result<Outcome> {
    let connection = Connection::new(Socket::plain(stream)?, Protocol::Nats, load.inflight);
    let lines = Lines::for_nats(&load.topic, load.size_bytes);
    Ok(run(load, lines, vec![connection], observer))
}

fn run(load: &Load, lines: Lines, mut connections: Vec<Connection>, observer: &mut impl Observer) -> Outcome {
    let mut run = Run {
        load,
        lines,
        next: 0,
        tally: Tally {
            latencies: Latencies::default(),
            errors: 0,
            first_error: None,
        },
        began: Instant::now(),
        answered_at: Instant::now(),
    };
    let ended = run.until_done(&mut connections, observer);
    if let Err(error) = ended {
        let unanswered: usize = connections.iter().map(Connection::in_flight).sum();
        run.tally.errors += (unanswered as u64).max(1);
        run.tally.first_error.get_or_insert(format!("{error:#}"));
    }
    Outcome {
        acknowledged: run.tally.latencies.count(),
        errors: run.tally.errors,
        first_error: run.tally.first_error,
        elapsed: run.answered_at - run.began,
        latencies: run.tally.latencies,
    }
}

/// Divides `whole` into `parts` almost equal numbers, and returns the one at index `at`.
fn even_share(whole: usize, parts: usize, at: usize) -> usize {
    whole / parts + usize::from(at < whole % parts)
}

struct Run<'a> {
    load: &'a Load,
    lines: Lines,
    /// The sequence number of the next message to send.
    next: u64,
    tally: Tally,
    began: Instant,
    answered_at: Instant,
}

impl Run<'_> {
    fn until_done(
        &mut self,
        connections: &mut [Connection],
        observer: &mut impl Observer,
    ) -> anyhow::Result<()> {
        for connection in &mut *connections {
            self.refill(connection, observer)?;
        }
        while connections.iter().any(|connection| connection.in_flight() > 0) {
            let ready = wait(connections)?;
            if self.answered_at.elapsed() > ANSWER_TIMEOUT {
                bail!("no answer for {} seconds", ANSWER_TIMEOUT.as_secs());
            }
            for (connection, ready) in connections.iter_mut().zip(ready) {
                if ready.intersects(PollFlags::IN | PollFlags::HUP | PollFlags::ERR)
                    && connection.read(&mut self.tally, observer)? > 0
                {
                    self.answered_at = Instant::now();
                    self.refill(connection, observer)?;
                } else if ready.contains(PollFlags::OUT) {
                    connection.write().context("sending failed")?;
                }
            }
        }
        Ok(())
    }

    fn refill(&mut self, connection: &mut Connection, observer: &impl Observer) -> anyhow::Result<()> {
        let now = Instant::now();
        let left = match self.load.time_limit {
            Some(limit) if now - self.began >= limit => 0,
            _ if !observer.goes_on() => 0,
            _ => self.load.count - self.next,
        };
        let count = connection
            .free_slots()
            .min(usize::try_from(left).unwrap_or(usize::MAX));
        connection
            .send(&self.lines, self.next, count, now)
            .context("sending failed")?;
        self.next += count as u64;
        Ok(())
    }
}

/// Waits up to [`TICK`] until a socket is ready. Returns the poll flags of each connection. The flags are empty for a
/// socket that is not ready.
fn wait(connections: &[Connection]) -> anyhow::Result<Vec<PollFlags>> {
    let mut sockets: Vec<PollFd<'_>> = connections
        .iter()
        .map(|connection| {
            let mut wanted = PollFlags::IN;
            wanted.set(PollFlags::OUT, connection.has_unsent());
            PollFd::from_borrowed_fd(connection.stream().as_fd(), wanted)
        })
        .collect();
    match poll(&mut sockets, Some(&TICK)) {
        Ok(_) | Err(Errno::INTR) => Ok(sockets.iter().map(PollFd::revents).collect()),
        Err(error) => Err(error).context("cannot wait for the sockets"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_share_the_whole_window() {
        for (whole, parts) in [(256, 1), (4096, 8), (10, 3), (3, 3)] {
            let shares: Vec<usize> = (0..parts).map(|at| even_share(whole, parts, at)).collect();
            assert_eq!(shares.iter().sum::<usize>(), whole);
            assert!(shares.iter().max().unwrap() - shares.iter().min().unwrap() <= 1);
        }
    }
}
