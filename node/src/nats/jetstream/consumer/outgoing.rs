//! Formats a delivery for the client.

use std::borrow::Cow;

use wiber_broker::{
    consumers::{DeliveryGrant, NatsConsumer, OfferedMessage},
    jetstream::headers,
};

use crate::nats::op::Message;

pub(super) struct OutgoingDelivery<'a> {
    subject: Cow<'a, str>,
    reply: String,
    header_bytes: usize,
    body: Cow<'a, [u8]>,
}

impl<'a> OutgoingDelivery<'a> {
    pub(super) fn new(consumer: &NatsConsumer, offer: &OfferedMessage<'a>, headers_only: bool) -> Self {
        let OfferedMessage {
            record,
            grant,
            receipt_id,
            remaining,
        } = *offer;
        let size: headers::AddedHeaders<'_> = &[("Nats-Msg-Size", &record.body.len())];
        let mut block = headers::block_of_record(record, if headers_only { size } else { &[] });
        let header_bytes = block.len();
        let body = if block.is_empty() {
            (*record.body).into()
        } else {
            block.extend_from_slice(if headers_only { &[] } else { &record.body });
            block.into()
        };
        Self {
            subject: headers::subject_of(record),
            reply: ack_subject(
                consumer.names(),
                receipt_id,
                grant,
                record.corrected_us,
                remaining,
            ),
            header_bytes,
            body,
        }
    }

    pub(super) fn message(&self) -> Message<'_> {
        Message {
            subject: &self.subject,
            reply: &self.reply,
            header_bytes: self.header_bytes,
            body: &self.body,
        }
    }
}

/// Returns the reply subject of a delivery. Clients parse the message's metadata from this subject. `remaining` is the
/// number of new messages after this one.
///
/// The timestamp's last three digits (the nanoseconds) encode `receipt_id`, which identifies the consumer. The id is
/// needed when a client acknowledges the delivery and publishes a new message in one atomic step.
pub(super) fn ack_subject(
    (stream, consumer): (&str, &str),
    receipt_id: u64,
    grant: DeliveryGrant,
    time_us: i64,
    remaining: u64,
) -> String {
    let DeliveryGrant {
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
    // Append `receipt_id` as exactly three digits, with leading zeros.
    subject.extend([&digits.format(1_000 + receipt_id)[1..], "."]);
    subject + digits.format(remaining)
}
