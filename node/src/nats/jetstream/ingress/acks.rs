//! Turns a client's acknowledgements into records.

use wiber_broker::rights::Rights;
use wiber_protocol::{
    record::Record,
    stream_op::{ConsumerOp, StreamOp},
    work::stored_error,
};
use wiber_state::Key;

use super::Ingress;
use crate::nats::{
    jetstream::{
        JetStream,
        api::Call,
        consumer::acks::{self, AckSubject},
        error::ApiError,
        pipeline::Answer,
    },
    op::Message,
};

impl JetStream {
    /// Returns the acknowledgement of a finish. `subject` is the reply subject of the delivery.
    pub(super) fn finish_record(&self, subject: &[u8], rights: &Rights) -> Result<Record, ApiError> {
        let subject = str::from_utf8(subject)
            .ok()
            .and_then(|subject| subject.strip_prefix("$JS.ACK."));
        let Some(AckSubject {
            stream,
            consumer,
            receipt,
        }) = subject
            .and_then(AckSubject::parse)
            .filter(AckSubject::has_valid_names)
        else {
            return Err(ApiError::new(
                400,
                10003,
                "the header Wiber-Ack must be the reply subject of a delivery",
            ));
        };
        self.check_consumer(rights, stream, consumer)
            .map_err(|error| ApiError::new(403, 10003, error.to_string()))?;
        Ok(self
            .broker
            .stamper()
            .finish(&Key::nats(stream, consumer), receipt))
    }
}

impl Ingress {
    pub(super) fn acknowledge(&mut self, subject: AckSubject<'_>, message: &Message<'_>, rights: &Rights) {
        let (mut reply, body) = (message.reply, &message.body[message.header_bytes..]);
        let (
            AckSubject {
                stream,
                consumer,
                receipt,
            },
            jetstream,
        ) = (subject, &self.jetstream);
        if let Err(reason) = jetstream.check_consumer(rights, stream, consumer) {
            return jetstream.answer_status(reply, &format!("403 {reason}"));
        }
        if let Some(pull) = body.strip_prefix(b"+NXT") {
            let name = format!("CONSUMER.MSG.NEXT.{stream}.{consumer}");
            self.call = Some(Call::new(&name, std::mem::take(&mut reply), pull, rights));
        }
        let Some(ack) = acks::parse(body) else {
            return jetstream.answer_status(reply, "400 Bad Request - unknown acknowledgement");
        };
        let (offset, reason) = (
            receipt.offset,
            body.strip_prefix(b"+TERM").unwrap_or_default().trim_ascii(),
        );
        let last = self
            .batch
            .records
            .last_mut()
            .filter(|record| *record.topic == *stream && reason.is_empty());
        match last.and_then(|record| record.extras.as_mut()?.stream_op.as_deref_mut()) {
            Some(StreamOp::Consumer(name, ConsumerOp::Acknowledge(acks))) if name == consumer => {
                acks.push((offset, ack));
            }
            _ if jetstream.broker.consumers().local(stream, consumer).is_some() => {
                return jetstream.answer(reply, 0, &[]);
            }
            _ => {
                let Some(replica) = jetstream
                    .broker
                    .replica()
                    .filter(|replica| replica.state().streams.get(stream).is_some())
                else {
                    return jetstream.answer_no_responders(reply, message.subject);
                };
                let op = if reason.is_empty() || replica.state().log_format() < 3 {
                    ConsumerOp::Acknowledge(vec![(offset, ack)])
                } else {
                    ConsumerOp::Terminate {
                        offset,
                        reason: stored_error(&String::from_utf8_lossy(reason)).to_owned(),
                    }
                };
                let record = jetstream
                    .broker
                    .stamper()
                    .stream_op(stream, StreamOp::Consumer(consumer.to_owned(), op));
                self.batch.bytes += size_of_val(&record) + record.size_bytes();
                self.batch.records.push(record);
            }
        }
        self.batch.answer_last(
            reply,
            Answer::Acknowledged(if reply.is_empty() { "" } else { message.subject }.into()),
        );
        self.messages += 1;
    }
}
