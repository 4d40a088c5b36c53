//! Applies the committed requests that concern NATS consumers, such as deliveries and acknowledgements.

use wiber_protocol::{
    pattern::Pattern,
    record::Record,
    stream_op::{Ack, AckPolicy, ConsumerDefinition, ConsumerStart, DeliveryRequest},
};

use super::Consumers;
use crate::{
    consumers::{
        compat::FormatRules,
        consumer::{Consumer, DeliveryGrant},
        context::Env,
        key::{Key, Kind},
        rules::nats::{AdvisoryKind, Delivery},
    },
    now::Now,
    overlaps::PatternSet,
};

/// The result of applying acknowledgements: `(offsets of the finished messages, advisories to publish)`.
type AckEffects = (Vec<u64>, Vec<(AdvisoryKind, DeliveryGrant)>);

impl Consumers {
    pub(crate) fn define_nats_consumer(
        &mut self,
        key: Key,
        record: &Record,
        definition: &ConsumerDefinition,
        start: ConsumerStart,
        env: Env<'_>,
    ) {
        let active_ms = env.now.clock_ms.saturating_add(definition.rules.pause_ms);

        let updated = self.edit(&key, env, |consumer, context| {
            consumer.active_ms = active_ms;
            if consumer.format_rules.has_receipts() {
                consumer.skip_to(start.offset);
            }
            if consumer.format_rules.applies_ack_wait_retroactively() {
                consumer.recompute_deadlines(definition, context);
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
            consumer.switch_format(FormatRules::for_format(env.now.format));
            consumer.init_from_topics(&key, env.topics);
            self.insert(key, consumer);
        }
    }

    /// Applies a node's request for messages.
    ///
    /// `is_kept` is true if the stream deletes messages once no consumer needs them. A consumer without
    /// acknowledgements must then keep each message until the node has sent it, or the stream could delete it too
    /// early.
    pub(crate) fn deliver(
        &mut self,
        key: &Key,
        record: &Record,
        request: &DeliveryRequest,
        is_kept: bool,
        env: Env<'_>,
    ) -> Option<Delivery> {
        self.edit(key, env, |consumer, context| {
            consumer.mark_active(context.now_ms);
            let mut delivery = Delivery::default();
            if consumer.revision == request.revision {
                delivery = consumer.serve_delivery_request(request, record, context);
            }
            let awaits_sending = is_kept && consumer.definition.ack_policy == AckPolicy::None;
            for grant in delivery.grants.iter().filter(|_| awaits_sending) {
                consumer.keep_unacked(grant.offset);
            }
            Delivery {
                receiver: request.receiver,
                receipt_id: consumer.receipt_id(),
                awaits_sending,
                ..delivery
            }
        })
    }

    /// Applies `acks`, a list of `(offset, answer)`. `reason` is the client's text for `Ack::Terminate`, or empty.
    pub(crate) fn acknowledge(
        &mut self,
        key: &Key,
        record: &Record,
        (acks, reason): (&[(u64, Ack)], &str),
        by_interest: bool,
        env: Env<'_>,
    ) -> Option<AckEffects> {
        let (mut done, mut events) = (Vec::new(), Vec::new());
        self.edit(key, env, |consumer, context| {
            consumer.mark_active(context.now_ms);
            for &(offset, ack) in acks {
                let kind = match ack {
                    Ack::Terminate => Some(AdvisoryKind::Terminated),
                    Ack::Retry(_) => Some(AdvisoryKind::Naked),
                    Ack::Done => consumer
                        .sampled_ack_latency_ms(offset, context.now_ms)
                        .map(AdvisoryKind::Acknowledged),
                    _ => None,
                };
                events.extend(kind.and_then(|kind| Some((kind, consumer.last_delivery(offset)?))));
                if !reason.is_empty() {
                    consumer.set_job_error(offset, Some(reason), context);
                }
                if by_interest && consumer.acks_earlier_messages(ack) {
                    done.extend(consumer.unacked_below(offset));
                }
                done.extend(consumer.acknowledge(offset, ack, context).then_some(offset));
                if !reason.is_empty() {
                    consumer.add_error_to_history(offset, reason, context);
                }
                if matches!(ack, Ack::Done | Ack::Terminate) || !consumer.format_rules.has_receipts() {
                    consumer.nats.acknowledged_us = Some(record.corrected_us);
                }
            }
        })?;
        Some((done, events))
    }

    pub(crate) fn reset(&mut self, key: &Key, offset: u64, env: Env<'_>) {
        self.edit(key, env, |consumer, context| consumer.restart(offset, context));
    }

    /// Returns the NATS consumers that were unused for too long. The list is capped at the number of consumers that one
    /// log entry is allowed to delete.
    pub(crate) fn expired_consumers(&self, now: Now) -> Vec<Key> {
        let most = if FormatRules::for_format(now.format).has_receipts() {
            now.format.expiries_per_entry()
        } else {
            usize::MAX
        };
        let due = self
            .summary
            .expiries
            .iter()
            .take_while(|(due_ms, _)| *due_ms <= now.clock_ms);
        due.take(most).map(|(_, key)| key.clone()).collect()
    }

    /// Returns whether `filters` could match some of the same subjects as another NATS consumer of this stream.
    pub(crate) fn filters_may_overlap(&self, key: &Key, filters: &[Pattern]) -> bool {
        let own = PatternSet::from_patterns(filters);
        let others = self.filters[Kind::Nats as usize]
            .overlap_candidates(&key.topic, filters)
            .filter(|other| **other != key.name);
        others
            .filter_map(|other| self.nats_consumer(&key.topic, other))
            .any(|other| {
                let theirs = &other.definition.filters;
                filters.is_empty() || theirs.is_empty() || own.overlaps(theirs)
            })
    }
}
