//! The subjects and the bodies of acknowledgements. Does no I/O.

use wiber_protocol::{line::check_topic, quantity::json_rounded_up, stream_op::Ack, work_op::Receipt};

use super::times::parse_duration;

/// The parsed reply subject of a delivery. It identifies the message to acknowledge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AckSubject<'a> {
    pub stream: &'a str,
    pub consumer: &'a str,
    pub receipt: Receipt,
}

impl<'a> AckSubject<'a> {
    /// Parses what follows `$JS.ACK.` in the reply subject of a delivery.
    pub fn parse(rest: &'a str) -> Option<Self> {
        let mut parts = rest.split(['.']);
        let (stream, consumer, offset) = (parts.next()?, parts.next()?, parts.nth(1)?.parse().ok()?);
        let (delivery, time_ns) = (parts.next()?, parts.next()?);
        // The last three digits of the timestamp encode the consumer's id. If the id or the delivery number is invalid,
        // use 0, which matches no delivery. That affects only acknowledgements that also publish messages, because
        // plain ones ignore both values.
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

    pub fn has_valid_names(&self) -> bool {
        check_topic(self.stream).and(check_topic(self.consumer)).is_ok()
    }
}

/// Parses the body of an acknowledgement.
pub fn parse(body: &[u8]) -> Option<Ack> {
    if let Some(options) = body.strip_prefix(b"-NAK") {
        // As in `nats-server`, a delay that cannot be parsed counts as 0.
        let json: serde_json::Value = serde_json::from_slice(options).unwrap_or_default();
        let as_text = || {
            parse_duration(json["delay"].as_str().or(str::from_utf8(options).ok())?.trim())?
                .as_nanos()
                .try_into()
                .ok()
        };
        return Some(Ack::Retry(
            json_rounded_up(&json["delay"])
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
