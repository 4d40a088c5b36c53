//! The subjects and the bodies of acknowledgements. Does no I/O.

use wiber_broker::consumers::Grant;
use wiber_protocol::{line::check_topic, stream_op::Ack, work_op::Receipt};

use crate::nats::jetstream::times::parse_duration;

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
        let mut parts = rest.split(['.']);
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
/// new messages after this one. The nanoseconds of the time are the `receipt_id`, which identifies the consumer in a finish.
pub(super) fn subject(
    (stream, consumer): (&str, &str),
    receipt_id: u64,
    grant: Grant,
    time_us: i64,
    remaining: u64,
) -> String {
    let Grant {
        offset,
        attempt,
        sequence,
    } = grant;

    let (mut subject, mut digits) = (
        String::with_capacity(64 + stream.len() + consumer.len()),
        itoa::Buffer::new(),
    );
    subject.extend(["$JS.ACK.", stream, ".", consumer, "."]);
    for number in [attempt, offset, sequence] {
        subject.extend([digits.format(number), "."]);
    }
    subject.push_str(digits.format(time_us));
    // Three digits, with leading zeros.
    subject.extend([&digits.format(1_000 + receipt_id)[1..], "."]);
    subject + digits.format(remaining)
}

/// Parses the body of an acknowledgement.
pub(in crate::nats) fn parse(body: &[u8]) -> Option<Ack> {
    if let Some(options) = body.strip_prefix(b"-NAK") {
        // As in `nats-server`, a delay that cannot be read is no delay.
        let json: serde_json::Value = serde_json::from_slice(options).unwrap_or_default();
        let as_text = || {
            parse_duration(str::from_utf8(options).ok()?.trim())?
                .as_nanos()
                .try_into()
                .ok()
        };
        return Some(Ack::Retry(
            json["delay"]
                .as_u64()
                .or_else(as_text)
                .unwrap_or(0)
                .div_ceil(1_000_000),
        ));
    }
    match body {
        b"" | b"+ACK" | b"+OK" => Some(Ack::Done),
        b"+WPI" => Some(Ack::InProgress),
        _ if body.starts_with(b"+NXT") => Some(Ack::Done),
        _ => body.starts_with(b"+TERM").then_some(Ack::Terminate),
    }
}
