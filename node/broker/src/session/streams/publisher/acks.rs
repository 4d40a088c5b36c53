//! Turns a client's acknowledgements into records.

use wiber_protocol::{
    record::Record,
    stream_op::{ConsumerOp, StreamOp},
    work::stored_error,
};
use wiber_state::Key;

use super::{Answer, Message, Publisher, Request};
use crate::{
    jetstream::{
        acks::{self, AckSubject},
        error::ApiError,
    },
    rights::Forbidden,
};

impl Publisher {
    /// Builds the record for a message's header `Wiber-Ack`, which acknowledges a delivery in the same commit as the
    /// message. `subject` is the header's value: the delivery's reply subject.
    pub(super) fn finish_record(&self, subject: &[u8]) -> Result<Record, ApiError> {
        let rest = str::from_utf8(subject)
            .ok()
            .and_then(|subject| subject.strip_prefix("$JS.ACK."));
        let text = "the header Wiber-Ack must be the reply subject of a delivery";
        let delivery = rest
            .and_then(AckSubject::parse)
            .filter(AckSubject::has_valid_names);
        let delivery = delivery.ok_or(ApiError::new(400, 10003, text))?;
        self.session.check_consumer(delivery.stream, delivery.consumer)?;
        let key = Key::nats(delivery.stream, delivery.consumer);
        Ok(self
            .session
            .broker
            .stamper()
            .finish_record(&key, delivery.receipt))
    }

    /// Handles an acknowledgement: a `message` that the client has sent to the reply subject of `delivery`.
    pub fn acknowledge(
        &mut self,
        delivery: AckSubject<'_>,
        message: &Message<'_>,
        answer: impl FnOnce(&str, Answer<'_>),
    ) -> Result<(), Forbidden> {
        self.session.check_consumer(delivery.stream, delivery.consumer)?;
        let Message { subject, reply, .. } = *message;
        if let Some(at_once) = self.add_acknowledgement(delivery, message) {
            answer(reply, at_once);
        } else {
            let subject = if reply.is_empty() { "" } else { subject };
            self.batch
                .register_last_request(reply, Request::Acknowledge(subject.into()));
            self.messages += 1;
        }
        Ok(())
    }

    /// Adds the acknowledgement to the batch and returns `None`. If the acknowledgement needs no commit, adds nothing
    /// and returns the answer for the client.
    fn add_acknowledgement<'a>(
        &mut self,
        delivery: AckSubject<'_>,
        message: &Message<'a>,
    ) -> Option<Answer<'a>> {
        let (stream, consumer, offset) = (delivery.stream, delivery.consumer, delivery.receipt.offset);
        let broker = &self.session.broker;
        let Some(ack) = acks::parse(message.payload()) else {
            return Some(Answer::UnknownAcknowledgement);
        };
        let reason = message
            .payload()
            .strip_prefix(b"+TERM")
            .unwrap_or_default()
            .trim_ascii();
        let last =
            (self.batch.records.last_mut()).filter(|record| *record.topic == *stream && reason.is_empty());
        if let Some(StreamOp::Consumer(name, ConsumerOp::Acknowledge(acks))) =
            last.and_then(|record| record.extras.as_mut()?.stream_op.as_deref_mut())
            && name == consumer
        {
            acks.push((offset, ack));
            return None;
        }
        if broker.consumers.local(stream, consumer).is_some() {
            return Some(Answer::Accepted);
        }
        if broker
            .replica()
            .is_none_or(|replica| replica.state().streams.get(stream).is_none())
        {
            return Some(Answer::NoConsumer(message.subject));
        }
        let op = if reason.is_empty() {
            ConsumerOp::Acknowledge(vec![(offset, ack)])
        } else {
            let reason = stored_error(&String::from_utf8_lossy(reason)).to_owned();
            ConsumerOp::Terminate { offset, reason }
        };
        let record = broker
            .stamper()
            .stream_op(stream, StreamOp::Consumer(consumer.to_owned(), op));
        self.batch.bytes += size_of_val(&record) + record.size_bytes();
        self.batch.records.push(record);
        None
    }
}
