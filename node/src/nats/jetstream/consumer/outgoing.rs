//! A delivery as the client gets it.

use std::borrow::Cow;

use wiber_broker::{
    consumers::{NatsConsumer, Offer},
    jetstream::headers,
};

use super::acks;
use crate::nats::op::Message;

pub(super) struct Outgoing<'a> {
    subject: Cow<'a, str>,
    reply: String,
    header_bytes: usize,
    body: Cow<'a, [u8]>,
}

impl<'a> Outgoing<'a> {
    pub(super) fn new(consumer: &NatsConsumer, offer: &Offer<'a>, headers_only: bool) -> Self {
        let Offer {
            record,
            grant,
            receipt_id,
            remaining,
        } = *offer;
        let size: headers::Added<'_> = &[("Nats-Msg-Size", &record.body.len())];
        let mut block = headers::of_record(record, if headers_only { size } else { &[] });
        let header_bytes = block.len();
        let body = if block.is_empty() {
            (*record.body).into()
        } else {
            block.extend_from_slice(if headers_only { &[] } else { &record.body });
            block.into()
        };
        Self {
            subject: headers::subject_of(record),
            reply: acks::subject(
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
