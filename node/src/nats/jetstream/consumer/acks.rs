//! The subjects and the bodies of acknowledgements. Does no I/O.

use wiber_protocol::{
    line::check_topic,
    stream_op::Ack,
    work_op::{NATS_ID_MODULUS, Receipt},
};
use wiber_state::Grant;

/// The message that the reply subject of a delivery names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::nats) struct AckSubject<'a> {
    pub stream: &'a str,
    pub consumer: &'a str,
    pub receipt: Receipt,
}

impl<'a> AckSubject<'a> {
    /// Parses what follows `$JS.ACK.` in a [`subject`].
    pub(in crate::nats) fn parse(rest: &'a str) -> Option<Self> {
        let mut parts = rest.split('.');
        let (stream, consumer, offset) = (parts.next()?, parts.next()?, parts.nth(1)?.parse().ok()?);
        let (delivery, time_ns) = (parts.next()?, parts.next()?);
        // Only a finish needs these numbers, and no delivery has the number 0.
        let receipt = Receipt {
            consumer: time_ns.parse().map_or(0, |ns: u64| ns % 1_000),
            offset,
            delivery: delivery.parse().unwrap_or(0),
        };
        (parts.count() == 1).then_some(Self {
            stream,
            consumer,
            receipt,
        })
    }

    pub(in crate::nats) fn has_valid_names(&self) -> bool {
        check_topic(self.stream).and(check_topic(self.consumer)).is_ok()
    }
}

/// Returns the reply subject of a delivery. Clients read the message's metadata from it. `remaining` is the number of
/// new messages after this one. The nanoseconds of the time tell the consumer `id` from a deleted one of the same name.
pub(super) fn subject(
    (stream, consumer): (&str, &str),
    id: u64,
    grant: Grant,
    time_us: i64,
    remaining: u64,
) -> String {
    let Grant {
        offset,
        attempt,
        sequence,
    } = grant;
    let ns = id % NATS_ID_MODULUS;
    format!("$JS.ACK.{stream}.{consumer}.{attempt}.{offset}.{sequence}.{time_us}{ns:03}.{remaining}")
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
