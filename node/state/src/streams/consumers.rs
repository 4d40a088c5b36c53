//! Applies changes to NATS consumers.

use wiber_protocol::{
    record::Record,
    rpc::PublishOutcome,
    stream_op::{
        Ack, AckPolicy, ConsumerDefinition, ConsumerOp, ConsumerStart, DeliveryRequest, StreamRefusal,
    },
};

use super::changes::{ByPrefix, Changed, require};
use crate::{AdvisoryKind, Consumer, Delivery, Key, State, Wanted};

impl State {
    pub(super) fn change_consumer(
        &mut self,
        log_index: u64,
        record: &Record,
        name: &str,
        op: &ConsumerOp,
        deliveries: &mut Vec<Delivery>,
    ) -> Changed {
        let key = Key::nats(record.topic.clone(), name);
        let gone = PublishOutcome::NoSuchGroup;
        let may_free = match op {
            ConsumerOp::Deliver(request) => {
                deliveries.push(self.deliver(&key, record, request).ok_or(gone)?);
                return Ok(());
            }
            ConsumerOp::Acknowledge(acks) => return self.acknowledge(&key, record, acks, "").ok_or(gone),
            ConsumerOp::Terminate { offset, reason } => {
                return self
                    .acknowledge(&key, record, &[(*offset, Ack::Terminate)], reason)
                    .ok_or(gone);
            }
            ConsumerOp::Define {
                definition,
                start,
                replaces,
                stream_revision,
            } => {
                self.check_consumer(&key, definition, [*stream_revision, *replaces])?;
                let may_free = self
                    .consumers
                    .get(&key)
                    .is_some_and(|old| old.definition.filters != definition.filters);
                self.define_consumer(log_index, record, key, definition, *start);
                may_free
            }
            ConsumerOp::Reset { offset, replaces } => {
                require(
                    self.consumers.get(&key).ok_or(gone)?.revision == *replaces,
                    StreamRefusal::Outdated,
                )?;
                self.edit_consumer(&key, |consumer, context| consumer.restart(*offset, context));
                // A sequence that the stream has not reached is probably a mistake.
                *offset <= self.topics.next_offset(&key.topic)
            }
            ConsumerOp::Delete => self.consumers.remove(&key).then_some(true).ok_or(gone)?,
        };
        self.streams.consumers_revision = log_index;
        if may_free {
            self.review_interest(&record.topic);
        }
        Ok(())
    }

    fn define_consumer(
        &mut self,
        log_index: u64,
        record: &Record,
        key: Key,
        definition: &ConsumerDefinition,
        start: ConsumerStart,
    ) {
        let (active_ms, is_format_3) = (
            self.clock_ms.saturating_add(definition.rules.pause_ms),
            self.is_format_3,
        );
        let updated = self.edit_consumer(&key, |consumer, context| {
            consumer.active_ms = active_ms;
            if is_format_3 {
                consumer.skip_to(start.offset);
            }
            consumer.configure(definition.clone().into(), context);
        });
        if updated.is_none() {
            let mut consumer =
                Consumer::new(log_index, record.corrected_us, definition.clone().into(), start);
            consumer.active_ms = active_ms;
            if is_format_3 {
                consumer.start_receipts();
            }
            self.consumers.insert(key, consumer);
        }
    }

    fn deliver(&mut self, key: &Key, record: &Record, request: &DeliveryRequest) -> Option<Delivery> {
        let by_interest = self.streams.keeps_by_interest(&key.topic);
        self.edit_consumer(key, |consumer, context| {
            consumer.note_use(context.now_ms);
            let mut delivery = Delivery::default();
            if consumer.revision == request.revision {
                delivery = consumer.serve(Wanted::records(request.count, request.skip_to), record, context);
            }
            let awaits_sending = by_interest && consumer.definition.ack_policy == AckPolicy::None;
            for grant in delivery.grants.iter().filter(|_| awaits_sending) {
                consumer.keep(grant.offset);
            }
            Delivery {
                receiver: request.receiver,
                receipt_id: consumer.receipt_id(),
                awaits_sending,
                ..delivery
            }
        })
    }

    /// Applies answers by offset. `reason` is that of a termination.
    fn acknowledge(&mut self, key: &Key, record: &Record, acks: &[(u64, Ack)], reason: &str) -> Option<()> {
        let (mut done, mut events, is_format_3) = (Vec::new(), Vec::new(), self.is_format_3);
        let by_interest = self.streams.keeps_by_interest(&key.topic);
        self.edit_consumer(key, |consumer, context| {
            consumer.note_use(context.now_ms);
            for &(offset, ack) in acks {
                let kind = match ack {
                    Ack::Terminate => Some(AdvisoryKind::Terminated),
                    Ack::Retry(_) => Some(AdvisoryKind::Naked),
                    Ack::Done => consumer
                        .sample(offset, context.now_ms)
                        .map(AdvisoryKind::Acknowledged),
                    _ => None,
                };
                events.extend(kind.and_then(|kind| Some((kind, consumer.last_grant(offset)?))));
                if !reason.is_empty() {
                    consumer.note_error(offset, reason);
                }
                if by_interest && consumer.covers_earlier(ack) {
                    done.extend(consumer.open_below(offset));
                }
                done.extend(consumer.acknowledge(offset, ack, context).then_some(offset));
                if !reason.is_empty() {
                    consumer.remember_error(offset, reason, context);
                }
                if matches!(ack, Ack::Done | Ack::Terminate) || !is_format_3 {
                    consumer.acknowledged_us = Some(record.corrected_us);
                }
            }
        })?;
        self.consumed(key, &done);
        for (kind, grant) in events {
            self.advise(kind, key, grant, reason);
        }
        Some(())
    }

    /// `revisions` are the expected ones of the stream and of the consumer.
    fn check_consumer(&self, key: &Key, definition: &ConsumerDefinition, revisions: [u64; 2]) -> Changed {
        let stream = self.streams.get(&key.topic).ok_or(PublishOutcome::NoSuchTopic)?;
        let revision = self.consumers.get(key).map_or(0, |consumer| consumer.revision);
        require([stream.revision, revision] == revisions, StreamRefusal::Outdated)?;
        let has_room = self.consumers.len() < self.max_consumers()
            && stream
                .definition
                .max_consumers
                .is_none_or(|max| (self.consumers.count_in(&key.topic) as u64) < max);
        require(has_room || revision > 0, StreamRefusal::TooManyConsumers)?;
        let by_prefix = ByPrefix::of(&definition.filters);
        let shares_subjects = |other: &std::sync::Arc<str>| {
            let theirs = self
                .consumers
                .nats(&key.topic, other)
                .filter(|_| *other != key.name)
                .map(|other| &other.definition.filters);
            theirs.is_some_and(|theirs| {
                definition.filters.is_empty() || theirs.is_empty() || by_prefix.overlaps(theirs)
            })
        };
        let mut others = self.consumers.filters.near(&key.topic, &definition.filters);
        require(
            !(stream.definition.is_work_queue && others.any(shares_subjects)),
            StreamRefusal::FiltersOverlap,
        )
    }
}
