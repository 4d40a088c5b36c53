//! The subjects and the bodies of acknowledgements. Does no I/O.

use wiber_protocol::stream_op::Ack;
use wiber_state::Grant;

/// The message that the reply subject of a delivery names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::nats) struct AckSubject<'a> {
    pub stream: &'a str,
    pub consumer: &'a str,
    pub offset: u64,
}

impl<'a> AckSubject<'a> {
    /// Parses what follows `$JS.ACK.` in a [`subject`].
    pub(in crate::nats) fn parse(rest: &'a str) -> Option<Self> {
        let mut parts = rest.split('.');
        let subject = Self {
            stream: parts.next()?,
            consumer: parts.next()?,
            offset: parts.nth(1)?.parse().ok()?,
        };
        (parts.count() == 3).then_some(subject)
    }
}

/// Returns the reply subject of a delivery. Clients read the message's metadata from it. `remaining` is the number of
/// new messages after this one.
pub(super) fn subject(
    (stream, consumer): (&str, &str),
    grant: Grant,
    time_us: i64,
    remaining: u64,
) -> String {
    let Grant {
        offset,
        attempt,
        sequence,
    } = grant;
    format!("$JS.ACK.{stream}.{consumer}.{attempt}.{offset}.{sequence}.{time_us}000.{remaining}")
}

/// Parses the body of an acknowledgement.
pub(in crate::nats) fn parse(body: &[u8]) -> Option<Ack> {
    if let Some(options) = body.strip_prefix(b"-NAK") {
        // As in `nats-server`, a delay that cannot be read is no delay.
        let options: serde_json::Value = serde_json::from_slice(options).unwrap_or_default();
        return Some(Ack::Retry(
            options["delay"].as_u64().unwrap_or(0).div_ceil(1_000_000),
        ));
    }
    match body {
        b"" | b"+ACK" | b"+OK" => Some(Ack::Done),
        b"+WPI" => Some(Ack::InProgress),
        _ if body.starts_with(b"+NXT") => Some(Ack::Done),
        _ => body.starts_with(b"+TERM").then_some(Ack::Terminate),
    }
}
