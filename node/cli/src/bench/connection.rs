//! One connection of the load generator. It sends lines and receives answers, with a bounded number of messages in
//! flight.

use std::{
    collections::VecDeque,
    io::{self, ErrorKind, Read as _, Write as _},
    net::TcpStream,
    time::Instant,
};

use anyhow::{Context as _, bail};
use wiber_protocol::{config::NodeSpec, denial, line::MAX_ANSWER_LINE_BYTES};

use super::{
    answers::{Observer, Protocol},
    latencies::Latencies,
    lines::Lines,
    socket::Socket,
};

const READ_BYTES: usize = 256 << 10;

/// A group of messages that were sent together. At least one of them is still unanswered.
#[derive(Debug)]
struct Sent {
    /// The sequence number of the first unanswered message.
    first: u64,
    count: u64,
    at: Instant,
}

/// The latencies and errors of all connections so far.
pub(super) struct Tally {
    pub(super) latencies: Latencies,
    pub(super) errors: u64,
    pub(super) first_error: Option<String>,
}

pub(super) struct Connection {
    stream: Socket,
    protocol: Protocol,
    /// Maximum number of messages in flight on this connection.
    window: usize,
    in_flight: usize,
    sent: VecDeque<Sent>,
    /// The buffer of lines to send.
    out: Vec<u8>,
    /// How many bytes of `out` the socket has accepted.
    written_bytes: usize,
    received: Vec<u8>,
    received_bytes: usize,
}

impl Connection {
    pub(super) fn open(node: &NodeSpec, window: usize) -> anyhow::Result<Self> {
        let at = format!("{}:{}", node.host, node.port);
        let stream = Socket::open(node).with_context(|| format!("cannot connect to {at}"))?;
        Ok(Self::new(stream, Protocol::Wiber, window))
    }

    pub(super) fn new(stream: Socket, protocol: Protocol, window: usize) -> Self {
        Self {
            stream,
            protocol,
            window,
            in_flight: 0,
            sent: VecDeque::new(),
            out: Vec::new(),
            written_bytes: 0,
            received: vec![0; READ_BYTES],
            received_bytes: 0,
        }
    }

    pub(super) fn stream(&self) -> &TcpStream {
        &self.stream.tcp
    }

    pub(super) fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// Returns how many more messages may be sent now.
    pub(super) fn free_slots(&self) -> usize {
        self.window - self.in_flight
    }

    pub(super) fn has_unsent(&self) -> bool {
        self.written_bytes < self.out.len() || self.stream.has_unsent()
    }

    /// Sends `count` more messages, numbered from `first`. Bytes that the socket does not accept at once stay in the
    /// buffer.
    pub(super) fn send(&mut self, lines: &Lines, first: u64, count: usize, now: Instant) -> io::Result<()> {
        if count > 0 {
            lines.append(&mut self.out, first, count);
            self.in_flight += count;
            self.sent.push_back(Sent {
                first,
                count: count as u64,
                at: now,
            });
        }
        self.write()
    }

    /// Writes buffered bytes until the socket accepts no more.
    pub(super) fn write(&mut self) -> io::Result<()> {
        while self.written_bytes < self.out.len() {
            match self.stream.write(&self.out[self.written_bytes..]) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(count) => self.written_bytes += count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        self.out.clear();
        self.written_bytes = 0;
        match self.stream.flush() {
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => Ok(()),
            flushed => flushed,
        }
    }

    /// Reads from the socket once, and processes the complete answers. Returns the number of these answers.
    pub(super) fn read(&mut self, tally: &mut Tally, observer: &mut impl Observer) -> anyhow::Result<usize> {
        let count = match self.stream.read(&mut self.received[self.received_bytes..]) {
            Ok(0) => bail!("the node closed the connection"),
            Ok(count) => count,
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {
                return Ok(0);
            }
            Err(error) => return Err(error.into()),
        };
        let now = Instant::now();
        let from = self.received_bytes;
        let end = from + count;
        let mut start = 0;
        let mut answered = 0;
        for line_end in memchr::memchr_iter(b'\n', &self.received[from..end]) {
            let line = &self.received[start..from + line_end];
            let line = line.strip_suffix(b"\r").unwrap_or(line);
            start = from + line_end + 1;
            if !self.protocol.is_answer(line) {
                continue;
            }
            let Some(oldest) = self.sent.front_mut() else {
                bail!("an answer without a publish: {}", String::from_utf8_lossy(line));
            };
            if let Some(ack) = self.protocol.parse(line) {
                tally.latencies.add(now - oldest.at, 1);
                observer.acknowledged(oldest.first, &ack);
            } else {
                let text = String::from_utf8_lossy(line);
                if denial::is_any(&text) {
                    bail!("{text}");
                }
                tally.errors += 1;
                tally.first_error.get_or_insert_with(|| text.into_owned());
            }
            oldest.first += 1;
            oldest.count -= 1;
            if oldest.count == 0 {
                self.sent.pop_front();
            }
            answered += 1;
        }
        self.in_flight -= answered;
        self.received.copy_within(start..end, 0);
        self.received_bytes = end - start;
        if self.received_bytes == self.received.len() {
            // The buffer is full and has no line end. Enlarge it, unless it already exceeds the longest answer.
            if self.received_bytes > MAX_ANSWER_LINE_BYTES {
                bail!("an answer of more than {MAX_ANSWER_LINE_BYTES} bytes");
            }
            self.received.resize(2 * self.received_bytes, 0);
        }
        Ok(answered)
    }
}
