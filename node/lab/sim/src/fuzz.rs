//! Fuzzes the client port of healthy nodes. A session is everything that a client sends on one connection.
//!
//! A node must not panic, must answer every command exactly once, and must close the connection after the session. It
//! is allowed to close the connection earlier in two cases: it tells the client the reason, or the session begins like
//! an HTTP request. In the HTTP case, the node sends no answer.
//!
//! This module uses its own code to find the end of each command. If it reused the node's parser, it could not detect
//! bugs in that parser.

use std::time::Duration;

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::timeout,
};
use wiber_protocol::{
    command::Command,
    line::{MAX_LINE_BYTES, looks_like_http},
    record::MAX_BODY_BYTES,
};

use crate::{cluster::Cluster, count::Count, dice::Dice, say};

/// Timeout for a whole session, from the first byte until the node has sent all answers and closed the connection.
const SESSION_TIMEOUT: Duration = Duration::from_mins(1);
/// Maximum number of mutations in one session.
const MAX_MUTATIONS: u64 = 8;
/// Maximum number of corpus entries that are joined into one session.
const MAX_CORPUS_ENTRIES: u64 = 4;
/// Maximum size of a session in bytes. It is small, so that many sessions can be tested in a short time.
const SESSION_BYTES: usize = 8 << 10;

/// Lines that begin like this do not count as answers. They are a part of a longer answer or belong to a subscription.
const NON_ANSWER_PREFIXES: [&str; 10] = [
    "LIVE ",
    "RECORD ",
    "MSG ",
    "HISTORY ",
    "TOPIC ",
    "GROUP ",
    "LAG ",
    "ENDED ",
    "SKIPPED ",
    "{\"topic\":",
];

/// Pieces of text that mutations insert into a session, chosen to test the limits and special cases of the parser.
const TOKENS: [&str; 32] = [
    "\n",
    "\r\n",
    "\r",
    " ",
    "--id ",
    "--header k=v ",
    "--expect 1 ",
    "--key k ",
    "--end-key ",
    "--ttl 1 ",
    "--delay 1 ",
    "--table ",
    "--from-one ",
    "none",
    "BATCH 2\n",
    "--json ",
    "--group g ",
    "--start ",
    "0",
    "1",
    "5",
    "1048576",
    "1048577",
    "18446744073709551615",
    "-1",
    "PUBLISH t 3\nabc",
    "PUBLISH ",
    "QUIT\n",
    "PING\n",
    "\u{a0}",
    "\0",
    "%",
];

/// Sends `sessions` mutated sessions one after the other, each to a random node. Stops early if the simulation fails.
pub(crate) async fn run(cluster: &Cluster, corpus: &[Vec<u8>], sessions: u64) {
    let dice = Dice::new(cluster.world.seed(), "fuzz", 0);
    for session in 0..sessions {
        let bytes = mutated_session(corpus, &dice);
        let host = dice.index(cluster.hosts.len());
        check(cluster, host, &bytes, session, &dice).await;
        if cluster.world.failure().is_some() {
            return;
        }
    }
}

/// Sends a session without mutations to every node.
pub(crate) async fn replay(cluster: &Cluster, bytes: &[u8]) {
    let dice = Dice::new(cluster.world.seed(), "replay", 0);
    for host in 0..cluster.hosts.len() {
        check(cluster, host, bytes, 0, &dice).await;
    }
}

async fn check(cluster: &Cluster, host: usize, bytes: &[u8], session: u64, dice: &Dice) {
    let world = &cluster.world;
    let Some(stream) = cluster.network.connect_client(host) else {
        return;
    };
    let (mut read, mut write) = tokio::io::split(stream);
    let pieces = split_randomly(bytes, dice);
    let say_all = async move {
        for piece in pieces {
            // The write fails if the node has already closed the connection. The node's last lines tell the reason and
            // can still be read.
            if write.write_all(&piece).await.is_err() {
                break;
            }
            tokio::task::yield_now().await;
        }
        drop(write.shutdown().await);
        write
    };
    let mut heard = Vec::new();
    let both = async { tokio::join!(say_all, read.read_to_end(&mut heard)) };
    let ended = timeout(SESSION_TIMEOUT, both).await;
    let answers = heard.split(|byte| *byte == b'\n').filter(|line| {
        !line.is_empty()
            && !NON_ANSWER_PREFIXES
                .iter()
                .any(|start| line.starts_with(start.as_bytes()))
    });
    let (found, expected) = (answers.count(), expected_answer_count(bytes));
    for _ in 0..found {
        world.count(Count::Operations);
    }
    say!(
        world,
        "FUZZ",
        "session {session} at n{}: {found} answers",
        host + 1
    );
    let shown = || {
        format!(
            "session {session} at n{}:\n{}\nanswered:\n{}",
            host + 1,
            bytes.escape_ascii(),
            heard.escape_ascii()
        )
    };
    if ended.is_err() {
        world.fail(format!(
            "the connection did not end after {found} answers to {expected} commands: {}",
            shown()
        ));
    } else if found != expected {
        world.fail(format!("{found} answers to {expected} commands: {}", shown()));
    } else if !heard.is_empty() && !heard.ends_with(b"\n") {
        world.fail(format!("an answer without a line end: {}", shown()));
    }
}

fn mutated_session(corpus: &[Vec<u8>], dice: &Dice) -> Vec<u8> {
    let entry = || corpus.get(dice.index(corpus.len())).cloned().unwrap_or_default();
    let mut bytes: Vec<u8> = (0..dice.between(1, MAX_CORPUS_ENTRIES + 1))
        .flat_map(|_| entry())
        .collect();
    for _ in 0..dice.between(0, MAX_MUTATIONS + 1) {
        let at = dice.index(bytes.len() + 1).min(bytes.len());
        let until = (at + dice.index(16)).min(bytes.len());
        match dice.index(7) {
            0 => bytes.insert(at, u8::try_from(dice.between(0, 256)).unwrap_or(0)),
            1 => drop(bytes.drain(at..until)),
            2 => {
                let again = bytes[at..until].to_vec();
                bytes.splice(at..at, again);
            }
            3 => drop(bytes.splice(at..at, dice.pick(&TOKENS).bytes())),
            4 => drop(bytes.splice(at..until, dice.pick(&TOKENS).bytes())),
            5 => bytes.truncate(at.max(1)),
            _ => {
                let other = entry();
                let from = dice.index(other.len());
                let to = (from + dice.index(64)).min(other.len());
                bytes.splice(at..at, other[from..to].iter().copied());
            }
        }
        bytes.truncate(SESSION_BYTES);
    }
    bytes
}

fn split_randomly(bytes: &[u8], dice: &Dice) -> Vec<Vec<u8>> {
    let longest = dice.pick(&[1, 7, 100, usize::MAX]);
    let mut pieces = Vec::new();
    let mut rest = bytes;
    while !rest.is_empty() {
        let len = longest.min(rest.len());
        let (piece, after) = rest.split_at(1 + dice.index(len));
        pieces.push(piece.to_vec());
        rest = after;
    }
    pieces
}

/// Returns the number of answers that a node must send if it receives `bytes` on a new connection.
fn expected_answer_count(bytes: &[u8]) -> usize {
    let (mut rest, mut owed, mut is_first) = (bytes, 0, true);
    // The number of commands that remain in the current batch.
    let mut parts = 0;
    loop {
        let Some(end) = rest.iter().position(|byte| *byte == b'\n') else {
            // An incomplete last line gets an answer only if it is too long.
            return owed + usize::from(rest.len() > MAX_LINE_BYTES);
        };
        let (line, after) = (&rest[..end], &rest[end + 1..]);
        rest = after;
        let first = std::mem::take(&mut is_first);
        if line.len() > MAX_LINE_BYTES {
            owed += 1;
            if first || parts > 0 {
                return owed;
            }
            continue;
        }
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        if first && looks_like_http(line) {
            return owed;
        }
        match after_command(line, rest, &mut parts) {
            AfterLine::Goes(on) => (owed, rest) = (owed + 1, on),
            AfterLine::Ends => return owed + 1,
            AfterLine::Waits => return owed,
        }
    }
}

/// What the node does after it has read a command line.
enum AfterLine<'a> {
    Goes(&'a [u8]),
    /// The node answers the command and then closes the connection.
    Ends,
    /// The message body is incomplete. The node waits for the rest of it and does not answer yet.
    Waits,
}

fn after_command<'a>(line: &[u8], rest: &'a [u8], parts: &mut usize) -> AfterLine<'a> {
    let text = String::from_utf8_lossy(line);
    let words: Vec<&str> = text.split_whitespace().collect();
    let is_part = *parts > 0;
    *parts = parts.saturating_sub(1);
    match words[..] {
        ["PUBLISH", ..] if std::str::from_utf8(line).is_err() => AfterLine::Ends,
        ["PUBLISH", _, bytes, ..] => {
            let digits = bytes.strip_prefix('+').unwrap_or(bytes);
            let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
            let Some(bytes) = digits
                .parse::<u64>()
                .ok()
                .filter(|bytes| is_number && *bytes < u64::MAX)
            else {
                return AfterLine::Ends;
            };
            let len = usize::try_from(bytes).unwrap_or(usize::MAX);
            let is_wanted = len <= MAX_BODY_BYTES && Command::parse(line).is_ok();
            match rest.get(len..) {
                Some(on) => AfterLine::Goes(
                    on.strip_prefix(b"\n")
                        .or_else(|| on.strip_prefix(b"\r\n"))
                        .unwrap_or(on),
                ),
                // The node does not wait for the rest of the body if the command is invalid or the body is too large.
                None if !is_wanted => AfterLine::Goes(&[]),
                None => AfterLine::Waits,
            }
        }
        _ if is_part => AfterLine::Ends,
        ["BATCH", count] => match count.parse() {
            Ok(count @ 1..=1_000) => {
                *parts = count;
                AfterLine::Goes(rest)
            }
            _ => AfterLine::Ends,
        },
        ["QUIT"] | ["PUBLISH" | "BATCH", ..] => AfterLine::Ends,
        _ => AfterLine::Goes(rest),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_counted_by_their_framing() {
        for (bytes, owed) in [
            (&b""[..], 0),
            (b"PING\nPING\r\nPING", 2),
            (b"\n\n", 2),
            (b"QUIT\nPING\n", 1),
            (b"QUIT now\nPING\n", 2),
            (b"GET / HTTP/1.1\nPING\n", 0),
            (b"PING\nGET / HTTP/1.1\n", 2),
            (b"PUBLISH t 5\nPING\n\nPING\n", 2),
            (b"PUBLISH t 5\nPI", 0),
            (b"PUBLISH t 5 --id\nPI", 1),
            (b"PUBLISH t 9999999\nPING\n", 1),
            (b"BATCH 1\nPUBLISH t 1\nx\nPING\nPING\n", 4),
            (b"BATCH 2\nPUBLISH t 1\nx\nPING\nPING\n", 3),
            (b"BATCH 0\nPING\n", 1),
            (b"PUBLISH t\nPING\n", 1),
            (b"PUBLISH t 1\nx\rPING\n", 2),
        ] {
            assert_eq!(expected_answer_count(bytes), owed, "{}", bytes.escape_ascii());
        }
    }
}
