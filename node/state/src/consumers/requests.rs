//! Applies the requests of NATS consumers.

use wiber_protocol::{
    pattern::Pattern,
    record::Record,
    stream_op::{Ack, AckPolicy, ConsumerDefinition, ConsumerStart, DeliveryRequest},
};

use super::{AdvisoryKind, Consumer, Consumers, Delivery, Env, Grant, Key, Kind, Wanted};
use crate::overlaps::PatternSet;

/// The offsets that answers have finished, and the advisories for them.
type Answered = (Vec<u64>, Vec<(AdvisoryKind, Grant)>);

impl Consumers {
    pub(crate) fn define(
        &mut self,
        key: Key,
        record: &Record,
        definition: &ConsumerDefinition,
        start: ConsumerStart,
        env: Env<'_>,
    ) {
        let active_ms = env.now.clock_ms.saturating_add(definition.rules.pause_ms);
        let is_format_3 = env.now.format.at_least(3);
        let updated = self.edit(&key, env, |consumer, context| {
            consumer.active_ms = active_ms;
            if is_format_3 {
                consumer.skip_to(start.offset);
            }
            if context.is_format_4 {
                consumer.move_timeouts(definition, context.now_ms);
            }
            consumer.configure(definition.clone().into(), context);
        });
        if updated.is_none() {
            let mut consumer = Consumer::new(
                env.now.log_index,
                record.corrected_us,
                definition.clone().into(),
                start,
            );
            consumer.active_ms = active_ms;
            if is_format_3 {
                consumer.start_receipts();
            }
            consumer.inherit_letters(&key, env);
            consumer.open_ledger(&key, env);
            self.insert(key, consumer);
        }
    }

    /// `is_kept` says whether the stream deletes a message when no consumer needs it.
    pub(crate) fn deliver(
        &mut self,
        key: &Key,
        record: &Record,
        request: &DeliveryRequest,
        is_kept: bool,
        env: Env<'_>,
    ) -> Option<Delivery> {
        self.edit(key, env, |consumer, context| {
            consumer.note_use(context.now_ms);
            let mut delivery = Delivery::default();
            if consumer.revision == request.revision {
                let wanted = Wanted {
                    weighs_filters: env.now.format.at_least(4),
                    ..Wanted::records(request.count, request.skip_to)
                };
                delivery = consumer.serve(wanted, record, context);
            }
            let awaits_sending = is_kept && consumer.definition.ack_policy == AckPolicy::None;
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
    pub(crate) fn acknowledge(
        &mut self,
        key: &Key,
        record: &Record,
        (acks, reason): (&[(u64, Ack)], &str),
        by_interest: bool,
        env: Env<'_>,
    ) -> Option<Answered> {
        let (mut done, mut events) = (Vec::new(), Vec::new());
        self.edit(key, env, |consumer, context| {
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
                    consumer.note_error(offset, Some(reason));
                }
                if by_interest && consumer.covers_earlier(ack) {
                    done.extend(consumer.open_below(offset));
                }
                done.extend(consumer.acknowledge(offset, ack, context).then_some(offset));
                if !reason.is_empty() {
                    consumer.remember_error(offset, reason, context);
                }
                if matches!(ack, Ack::Done | Ack::Terminate) || !env.now.format.at_least(3) {
                    consumer.acknowledged_us = Some(record.corrected_us);
                }
            }
        })?;
        Some((done, events))
    }

    /// Returns whether another consumer of the stream may want one of the subjects of `filters`.
    pub(crate) fn share_subjects(&self, key: &Key, filters: &[Pattern]) -> bool {
        let own = PatternSet::of(filters);
        let others = self.filters[Kind::Nats as usize]
            .near(&key.topic, filters)
            .filter(|other| **other != key.name);
        others
            .filter_map(|other| self.nats(&key.topic, other))
            .any(|other| {
                let theirs = &other.definition.filters;
                filters.is_empty() || theirs.is_empty() || own.overlaps(theirs)
            })
    }
}
