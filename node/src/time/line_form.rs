//! Answers time requests over TCP, from programs that want to read this machine's clock. These requests do not
//! influence cluster time.
//!
//! A client sends `TIME_SYNC <t1>` to `port + 200` and receives `TIME_SYNC_RESPONSE <t1> <t2> <t3>`. `t1` is the time
//! at which the client sent the request, `t2` the time at which the request arrived here, and `t3` the time of the
//! answer. All times are Unix seconds as decimals.

use std::{sync::Arc, time::Duration};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};
use tokio_util::sync::CancellationToken;
use wiber_broker::{clock::ClusterClock, platform::runtime};
use wiber_net::{
    accept::{Accepted, Acceptor, RefusalAnswer},
    listening::Listener,
};
use wiber_protocol::line::{Line, LineSplitter, looks_like_http};

use crate::{
    security::Gate,
    socket::{Input, Output},
};

/// Maximum length of a line. A longer line ends the connection.
const MAX_PROBE_BYTES: usize = 256;
/// Timeout for the first request of a connection.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for every request after the first one, and for a client to read an answer.
const IDLE_TIMEOUT: Duration = Duration::from_mins(1);

/// Accepts the connections that `gate` admits, until `ended` is cancelled.
pub(crate) async fn serve(
    listener: Listener,
    gate: Arc<Gate>,
    clock: Arc<ClusterClock>,
    ended: CancellationToken,
) {
    let mut acceptor = Acceptor::new(listener, gate.limit(), RefusalAnswer::Line, ended.clone());
    while let Some(Accepted { stream, slot, .. }) = acceptor.next().await {
        let (gate, clock, ended) = (gate.clone(), clock.clone(), ended.clone());
        runtime::spawn(async move {
            let _ = ended.run_until_cancelled(answer(stream, &gate, &clock)).await;
            drop(slot);
        });
    }
}

/// Answers the requests of one client, one a line. Returns when the client disconnects, exceeds a timeout, or sends a
/// line that is too long or an HTTP request.
async fn answer(stream: TcpStream, gate: &Arc<Gate>, clock: &ClusterClock) {
    let serve = |input, output, _| answer_lines(input, output, clock);
    gate.admit_lines(stream, FIRST_REQUEST_TIMEOUT, serve).await;
}

async fn answer_lines(mut input: Input, mut output: Output, clock: &ClusterClock) {
    let mut lines = LineSplitter::new(MAX_PROBE_BYTES);
    let mut is_first = true;
    loop {
        lines.buffer().reserve(MAX_PROBE_BYTES);
        let max_wait = if is_first {
            FIRST_REQUEST_TIMEOUT
        } else {
            IDLE_TIMEOUT
        };
        let read = timeout(max_wait, input.read_buf(lines.buffer())).await;
        if !matches!(read, Ok(Ok(1..))) {
            return;
        }
        let received_us = clock.clock().wall_us();
        while let Some(line) = lines.next_line() {
            let Line::Text(text) = line else { return };
            if std::mem::take(&mut is_first) && looks_like_http(&text) {
                return;
            }
            let reply = match parse_request_time(&text) {
                Ok(Some(t1)) => {
                    let (t2, t3) = (
                        format_seconds(received_us),
                        format_seconds(clock.clock().wall_us()),
                    );
                    format!("TIME_SYNC_RESPONSE {t1} {t2} {t3}\n")
                }
                Ok(None) => continue,
                Err(error) => format!("ERR {error}\n"),
            };
            let send = async {
                output.write_all(reply.as_bytes()).await?;
                output.flush().await
            };
            if !matches!(timeout(IDLE_TIMEOUT, send).await, Ok(Ok(()))) {
                return;
            }
        }
    }
}

/// Returns the `t1` of a request as the client wrote it. `None` for an empty line.
fn parse_request_time(line: &[u8]) -> Result<Option<&str>, &'static str> {
    const USAGE: &str = "usage: TIME_SYNC <unix seconds>";
    let text = std::str::from_utf8(line).map_err(|_| USAGE)?;
    let mut words = text.split_ascii_whitespace();
    let Some(verb) = words.next() else { return Ok(None) };
    if verb != "TIME_SYNC" {
        return Err("unknown");
    }
    let t1 = words.next().filter(|_| words.next().is_none()).ok_or(USAGE)?;
    match t1.parse::<f64>() {
        Ok(seconds) if seconds.is_finite() => Ok(Some(t1)),
        _ => Err(USAGE),
    }
}

/// Formats microseconds as decimal seconds.
fn format_seconds(us: i64) -> String {
    let sign = if us < 0 { "-" } else { "" };
    let us = us.unsigned_abs();
    format!("{sign}{}.{:06}", us / 1_000_000, us % 1_000_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_request_with_a_valid_time_is_accepted() {
        assert_eq!(
            parse_request_time(b"TIME_SYNC 1729459200.123456"),
            Ok(Some("1729459200.123456"))
        );
        assert_eq!(parse_request_time(b"  "), Ok(None));
        assert_eq!(parse_request_time(b"PUB a b"), Err("unknown"));
        for bad in [
            "TIME_SYNC",
            "TIME_SYNC x",
            "TIME_SYNC 1 2",
            "TIME_SYNC nan",
            "TIME_SYNC inf",
        ] {
            assert_eq!(
                parse_request_time(bad.as_bytes()),
                Err("usage: TIME_SYNC <unix seconds>"),
                "{bad}"
            );
        }
    }

    #[test]
    fn times_are_formatted_as_seconds_with_six_decimals() {
        assert_eq!(format_seconds(1_729_459_200_000_042), "1729459200.000042");
        assert_eq!(format_seconds(-1_500_000), "-1.500000");
    }
}
