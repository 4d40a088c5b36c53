//! Measures the `subscribers` row of the results: how fast many subscribers receive all records of a topic, and whether
//! a subscriber that stops reading slows the others down.

use std::{
    io::{self, ErrorKind, Read as _, Write as _},
    net::TcpStream,
    os::fd::AsFd as _,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    thread,
    time::{Duration, Instant},
};

use anyhow::{Context as _, anyhow, bail, ensure};
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    io::Errno,
};
use wiber_cli::bench::{Ack, Latencies, Observer as _, parse_decimal};

use super::{Bench, Figure, Row, conn::Conn};
use crate::numbers::format_count;

const TOPIC: &str = "subscribers";
/// The publish rates to try, in messages per second, highest first. The first one is the target.
const RATES: [u64; 4] = [10_000, 5_000, 2_000, 1_000];
/// The size of a message in bytes.
const MESSAGE_BYTES: usize = 256;
/// The publisher writes this many bursts per second.
const BURSTS_PER_SECOND: u64 = 1_000;
const READ_BYTES: usize = 64 << 10;
/// Timeout from the last publish until every subscriber has received all messages.
const DELIVERY_TIMEOUT: Duration = Duration::from_mins(1);

pub(super) fn measure(bench: &mut Bench<'_>) -> anyhow::Result<()> {
    let all = bench.plan.subscribers;
    let (rate, reading, reasons) = find_sustained_rate(bench)?;
    let ms = |us: f64| us / 1e3;
    let name = format!("{all} subscribers: rate at which all get everything");
    let figure = Figure::new(Row::Subscribers, name, reading.per_second, "msg/s")
        // Accept 99 % of the target rate, because the publisher always stays slightly below the rate that it aims for.
        .at_least(0.99 * per_second(RATES[0]))
        .with_note(reasons);
    bench.record_figure(figure);
    let name = format!("{all} subscribers, {rate} msg/s: p99 to delivery");
    let figure = Figure::new(Row::Subscribers, name, ms(reading.latencies.p99_us()), "ms")
        .at_most(20.0)
        .with_floor(ms(bench.results.floor.commit_us()))
        .with_note(format!(
            "p50 {:.1} max {:.1} ms of {}",
            ms(reading.latencies.p50_us()),
            ms(reading.latencies.max_us()),
            format_count(reading.latencies.count())
        ));
    bench.record_figure(figure);
    let held_up = run(bench, all, rate, true).context("with one subscriber that does not read")?;
    let change = 100.0 * (held_up.latencies.p99_us() / reading.latencies.p99_us() - 1.0);
    let name = "one stops reading: change of the others' p99";
    let figure = Figure::new(Row::Subscribers, name, change, "%")
        .at_most(20.0)
        .with_note(format!(
            "p50 {:.1} p99 {:.1} ms",
            ms(held_up.latencies.p50_us()),
            ms(held_up.latencies.p99_us())
        ));
    bench.record_figure(figure);
    // Repeat with ten times the subscribers at a tenth of the rate, which keeps the total number of delivered lines the
    // same.
    let (all, rate) = (10 * all, RATES[0] / 10);
    let latencies = run(bench, all, rate, false)?.latencies;
    let name = format!("{all} subscribers, {rate} msg/s: p99 to delivery");
    let times = format!(
        "p50 {:.1} max {:.1} ms",
        ms(latencies.p50_us()),
        ms(latencies.max_us())
    );
    bench.record_figure(Figure::new(Row::Subscribers, name, ms(latencies.p99_us()), "ms").with_note(times));
    Ok(())
}

/// Finds the highest of the `RATES` that lets every subscriber receive all messages. Also returns why the higher rates
/// failed.
fn find_sustained_rate(bench: &mut Bench<'_>) -> anyhow::Result<(u64, Delivered, String)> {
    let mut reasons = Vec::new();
    for rate in RATES {
        match run(bench, bench.plan.subscribers, rate, false) {
            Ok(delivered) => return Ok((rate, delivered, reasons.join("; "))),
            Err(error) => reasons.push(format!("at {rate}: {error:#}")),
        }
    }
    bail!("{}", reasons.join("; "))
}

#[expect(clippy::cast_precision_loss, reason = "no rate comes near 53 bits")]
fn per_second(rate: u64) -> f64 {
    rate as f64
}

struct Delivered {
    latencies: Latencies,
    per_second: f64,
}

struct Sent {
    began: Instant,
    /// When each message was sent, in nanoseconds since `began`; 0 if the message was not sent yet.
    at_ns: Vec<AtomicU64>,
    first_offset: u64,
    /// Set when publishing fails. The subscribers then stop waiting for messages.
    failed: AtomicBool,
}

/// Publishes at one rate, and measures the deliveries. With `silent`, there is one more subscriber, which never reads.
fn run(bench: &mut Bench<'_>, subscribers: usize, rate: u64, silent: bool) -> anyhow::Result<Delivered> {
    let leader = bench.cluster.await_settled()?;
    let nodes = bench.cluster.nodes();
    // Ask the leader for the newest offset, because the benchmark's own list of published records may be incomplete.
    let status = bench
        .cluster
        .status(leader)
        .context("the leader does not answer")?;
    let topic = status.topics.iter().find(|topic| topic.name == TOPIC);
    let first_offset = topic.map_or(0, |topic| topic.high_watermark) + 1;
    let mut readers = (0..subscribers)
        .zip(nodes.iter().cycle())
        .map(|(_, node)| Reader::subscribe(Conn::open(node)?, first_offset))
        .collect::<anyhow::Result<Vec<_>>>()?;
    let _silent = silent
        .then(|| Reader::subscribe(Conn::open(&nodes[leader])?, first_offset))
        .transpose()?;
    let mut source = Conn::open(&nodes[leader])?;
    let messages = rate * bench.plan.subscribed_for.as_secs();
    let sent = Sent {
        began: Instant::now(),
        at_ns: (0..messages).map(|_| AtomicU64::new(0)).collect(),
        first_offset,
        failed: AtomicBool::new(false),
    };
    let deadline = bench.plan.subscribed_for + DELIVERY_TIMEOUT;
    let mut latencies = Latencies::default();
    let mut acks = Vec::new();
    let published = thread::scope(|scope| {
        let publishing = scope.spawn(|| {
            let published = publish(&mut source, rate, &sent, &mut acks);
            sent.failed.store(published.is_err(), Ordering::Relaxed);
            published
        });
        let received = receive(&mut readers, &sent, deadline, &mut latencies);
        let published = publishing
            .join()
            .map_err(|_| anyhow!("the publisher ended early"))?;
        // If publishing fails, the subscribers fail too. So return the publisher's error first.
        published.and_then(|rate| received.map(|()| rate))
    });
    let topic = bench.ledger.topic(TOPIC);
    for (number, (id, offset)) in (0..).zip(&acks) {
        let ack = Ack {
            id,
            offset: Some(*offset),
        };
        topic.acknowledged(number, &ack);
    }
    if (acks.len() as u64) < messages {
        topic.note_unknown();
    }
    Ok(Delivered {
        latencies,
        per_second: published?,
    })
}

/// The ids and offsets of the messages, in the order of publishing.
type Acks = Vec<(Vec<u8>, u64)>;

/// Publishes in bursts at the given rate, and collects the answers. Returns the rate that was actually reached.
#[expect(clippy::cast_precision_loss, reason = "no count comes near 53 bits")]
fn publish(conn: &mut Conn, rate: u64, sent: &Sent, acks: &mut Acks) -> anyhow::Result<f64> {
    let filler = "x".repeat(MESSAGE_BYTES - 12);
    let total = sent.at_ns.len() as u64;
    let burst = (rate / BURSTS_PER_SECOND).max(1);
    let began = Instant::now();
    let mut next = 0;
    let mut line = Vec::new();
    while next < total {
        let due = began + Duration::from_secs(1) * u32::try_from(next)? / u32::try_from(rate)?;
        thread::sleep(due.saturating_duration_since(Instant::now()));
        let numbers = next..(next + burst).min(total);
        let lines: Vec<String> = numbers
            .clone()
            .map(|number| format!("PUB {TOPIC} {number:012x}{filler}\n"))
            .collect();
        let now_ns = u64::try_from(sent.began.elapsed().as_nanos())?;
        for number in numbers.clone() {
            sent.at_ns[usize::try_from(number)?].store(now_ns, Ordering::Release);
        }
        conn.send(&lines.concat())?;
        next = numbers.end;
        // Read only the answers to messages that were sent at least a second ago. Waiting for newer answers would delay
        // the next burst.
        while (acks.len() as u64) + rate < next {
            acks.push(ack(conn, &mut line)?);
        }
    }
    let rate = total as f64 / began.elapsed().as_secs_f64();
    while (acks.len() as u64) < total {
        acks.push(ack(conn, &mut line)?);
    }
    Ok(rate)
}

fn ack(conn: &mut Conn, line: &mut Vec<u8>) -> anyhow::Result<(Vec<u8>, u64)> {
    conn.line(line)?;
    let mut words = line.split(|byte| *byte == b' ');
    match (
        words.next(),
        words.next(),
        words.next(),
        words.next().and_then(parse_decimal),
    ) {
        (Some(b"OK"), Some(b"published"), Some(id), Some(offset)) => Ok((id.to_owned(), offset)),
        _ => bail!(
            "expected an acknowledgement, got `{}`",
            String::from_utf8_lossy(line)
        ),
    }
}

/// Reads from all subscriptions until every subscriber has received all messages. Fails if this takes longer than
/// `within`, or if publishing fails.
fn receive(
    readers: &mut [Reader],
    sent: &Sent,
    within: Duration,
    latencies: &mut Latencies,
) -> anyhow::Result<()> {
    let end = sent.first_offset + sent.at_ns.len() as u64;
    let until = Instant::now() + within;
    let mut chunk = vec![0; READ_BYTES];
    while readers.iter().any(|reader| reader.next_offset < end) {
        ensure!(!sent.failed.load(Ordering::Relaxed), "publishing failed");
        ensure!(
            Instant::now() < until,
            "not all subscribers received everything in time"
        );
        for at in readable_indexes(readers)? {
            readers[at].read(&mut chunk, sent, latencies)?;
        }
    }
    Ok(())
}

fn readable_indexes(readers: &[Reader]) -> anyhow::Result<Vec<usize>> {
    let tick = Timespec {
        tv_sec: 0,
        tv_nsec: 100_000_000,
    };
    let mut sockets: Vec<PollFd<'_>> = readers
        .iter()
        .map(|reader| PollFd::from_borrowed_fd(reader.stream.as_fd(), PollFlags::IN))
        .collect();
    match poll(&mut sockets, Some(&tick)) {
        Ok(_) | Err(Errno::INTR) => {}
        Err(error) => return Err(error).context("cannot wait for the sockets"),
    }
    let is_ready = |(at, socket): (usize, &PollFd<'_>)| (!socket.revents().is_empty()).then_some(at);
    Ok(sockets.iter().enumerate().filter_map(is_ready).collect())
}

/// A subscriber's connection.
struct Reader {
    stream: TcpStream,
    /// The start of a line whose end has not arrived yet.
    rest: Vec<u8>,
    next_offset: u64,
}

impl Reader {
    fn subscribe(mut conn: Conn, next_offset: u64) -> anyhow::Result<Self> {
        conn.send(&format!("SUB {TOPIC}\n"))?;
        let mut line = Vec::new();
        conn.line(&mut line)?;
        ensure!(
            line.starts_with(b"OK subscribed"),
            "`{}`",
            String::from_utf8_lossy(&line)
        );
        let stream = conn.into_stream();
        stream.set_nonblocking(true)?;
        Ok(Self {
            stream,
            rest: Vec::new(),
            next_offset,
        })
    }

    /// Processes the lines that have arrived. Uses one arrival time for all of these lines.
    fn read(&mut self, chunk: &mut [u8], sent: &Sent, latencies: &mut Latencies) -> anyhow::Result<()> {
        let count = match self.stream.read(chunk) {
            Ok(0) => bail!("a subscription was closed"),
            Ok(count) => count,
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {
                return Ok(());
            }
            Err(error) => {
                return Err(io::Error::new(error.kind(), "a subscription's connection failed").into());
            }
        };
        let now_ns = u64::try_from(sent.began.elapsed().as_nanos())?;
        let mut start = 0;
        for line_end in memchr::memchr_iter(b'\n', &chunk[..count]) {
            if self.rest.is_empty() {
                self.line(&chunk[start..line_end], sent, now_ns, latencies)?;
            } else {
                let mut line = std::mem::take(&mut self.rest);
                line.extend_from_slice(&chunk[start..line_end]);
                self.line(&line, sent, now_ns, latencies)?;
            }
            start = line_end + 1;
        }
        self.rest.write_all(&chunk[start..count])?;
        Ok(())
    }

    fn line(
        &mut self,
        line: &[u8],
        sent: &Sent,
        now_ns: u64,
        latencies: &mut Latencies,
    ) -> anyhow::Result<()> {
        let offset = offset_of(line)
            .with_context(|| format!("expected a record, got `{}`", String::from_utf8_lossy(line)))?;
        ensure!(
            offset == self.next_offset,
            "a subscriber received offset {offset} instead of {}",
            self.next_offset
        );
        self.next_offset += 1;
        let at = usize::try_from(offset - sent.first_offset)?;
        let sent_ns = sent
            .at_ns
            .get(at)
            .context("an offset that was not published")?
            .load(Ordering::Acquire);
        latencies.add(Duration::from_nanos(now_ns.saturating_sub(sent_ns)), 1);
        Ok(())
    }
}

/// Parses the offset of a `MSG` line.
fn offset_of(line: &[u8]) -> Option<u64> {
    let mut fields = line.strip_prefix(b"MSG ")?.splitn(4, |byte| *byte == b' ');
    parse_decimal(fields.nth(2)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_offset_is_the_fourth_word_of_a_delivery() {
        assert_eq!(offset_of(b"MSG t n1-a-1 42 1.5 1.5 7 logical text 9"), Some(42));
        for other in ["HISTORY t i 4 x", "MSG t i", "MSG t i x y", ""] {
            assert_eq!(offset_of(other.as_bytes()), None, "{other}");
        }
    }
}
