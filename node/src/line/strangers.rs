//! Tells NATS clients that this is the wrong port.
//!
//! Most NATS clients wait for the server's greeting. The node must not send one, because an idle Wiber client would mistake
//! it for its first answer. So the node logs a hint when a client disconnects without sending anything.

use std::{sync::LazyLock, time::Duration};

use parking_lot::Mutex;
use tokio::{
    net::TcpStream,
    time::{Instant, timeout},
};
use wiber_broker::Session;
use wiber_net::accept::LogInterval;

/// How long a NATS client waits for a greeting before it disconnects. A connection that closes sooner is probably a
/// health check.
const NATS_GREETING_WAIT: std::ops::Range<Duration> = Duration::from_millis(400)..Duration::from_secs(30);

fn wrong_port_hint(session: &Session) -> String {
    let way_out = session.nats_address().map_or_else(
        || "give the node a `nats` port in cluster.yaml".to_owned(),
        |address| format!("connect to nats://{address}"),
    );
    format!("this port speaks the line protocol of Wiber; for NATS, {way_out}")
}

/// Returns whether a connection that begins with these bytes is that of a NATS client.
pub(super) fn is_nats_client(start: &[u8]) -> bool {
    start.split_at_checked(7).is_some_and(|(verb, rest)| {
        verb.eq_ignore_ascii_case(b"CONNECT") && rest.trim_ascii_start().starts_with(b"{")
    })
}

pub(super) fn nats_refusal(session: &Session) -> Vec<u8> {
    format!("-ERR '{}'\r\n", wrong_port_hint(session)).into_bytes()
}

/// Waits a while for the client's first byte. If the client disconnects instead, logs a hint that it might be a NATS
/// client on the wrong port.
pub(super) async fn await_first_byte(socket: &TcpStream, session: &Session) {
    static HINT_LOG_INTERVAL: LazyLock<Mutex<LogInterval>> = LazyLock::new(Mutex::default);
    let (began, address) = (Instant::now(), socket.peer_addr());
    if let (Ok(Ok(0)), Ok(address)) = (
        timeout(NATS_GREETING_WAIT.end, socket.peek(&mut [0])).await,
        address,
    ) && NATS_GREETING_WAIT.contains(&began.elapsed())
        && HINT_LOG_INTERVAL.lock().has_passed(Instant::now())
    {
        tracing::info!(target: "net", "{address} waited for a greeting and left, as a NATS client would: {}", wrong_port_hint(session));
    }
}
