//! Imports durable consumers from the source `nats-server`, with their configurations and positions.

use std::collections::BTreeSet;

use wiber_protocol::{
    import::{ImportOp, MAX_UNACKNOWLEDGED, Position, SourceConsumer, Unacknowledged},
    pattern::Pattern,
    stream_op::{ConsumerOp, StreamOp},
};
use wiber_state::Selector;

use super::{Import, Stream};
use crate::{
    jetstream::{config, error::ApiError},
    platform::pauses::yield_if_slice_used,
};

/// Limits of one commit of imported consumers. A commit is full at `CONSUMERS_AT_ONCE` consumers, or earlier if their
/// positions list `MESSAGES_AT_ONCE` messages in total.
const CONSUMERS_AT_ONCE: usize = 64;
const MESSAGES_AT_ONCE: usize = 4_096;

impl Import<'_> {
    /// Imports the consumers. Returns a warning for each consumer that will redeliver messages that were already
    /// acknowledged.
    pub(super) async fn import_consumers(&self, all: Vec<SourceConsumer>) -> Result<Vec<String>, ApiError> {
        let (stream, _) = self.stream.config()?;
        let (mut ops, mut messages, mut remarks) = (Vec::new(), 0, Vec::new());
        for consumer in all {
            let config =
                self.complete_consumer_config(config::parse(consumer.config.as_bytes())?, &stream)?;
            let (definition, mut position) =
                (config.definition(self.stream.session.now_us()), consumer.position);
            if let Some(count) = consumer.unacknowledged_count {
                self.mark_delivered_unacknowledged(&definition.filters, &mut position)
                    .await;
                if position.unacknowledged.len() as u64 > count {
                    remarks.push(format!(
                        "consumer {}: the source does not tell which {count} of the messages from {} to {} are \
                         unacknowledged, so all of them will be delivered again",
                        config.name,
                        position.ack_floor.1 + 1,
                        position.delivered.1
                    ));
                }
            }
            if let Some(first_left_out) = position.unacknowledged.get(MAX_UNACKNOWLEDGED) {
                position.delivered.1 = first_left_out.offset.saturating_sub(1);
                position.unacknowledged.truncate(MAX_UNACKNOWLEDGED);
                remarks.push(format!(
                    "consumer {}: over {MAX_UNACKNOWLEDGED} messages are unacknowledged, so all after {} will be delivered again",
                    config.name, position.delivered.1
                ));
            }
            position.given_up.truncate(MAX_UNACKNOWLEDGED);
            messages += position.unacknowledged.len() + position.given_up.len();
            ops.push(ImportOp::Consumer {
                name: config.name,
                definition,
                position,
            });
            if ops.len() == CONSUMERS_AT_ONCE || messages >= MESSAGES_AT_ONCE {
                self.commit_ops(std::mem::take(&mut ops)).await?;
                messages = 0;
            }
        }
        if !ops.is_empty() {
            self.commit_ops(ops).await?;
        }
        Ok(remarks)
    }

    /// Adds every delivered message above the acknowledgement floor to `position.unacknowledged`. Stops when the list
    /// exceeds `MAX_UNACKNOWLEDGED`, so that the caller can detect the overflow.
    async fn mark_delivered_unacknowledged(&self, filters: &[Pattern], position: &mut Position) {
        let Stream { replica, name, .. } = self.stream;
        let (selector, mut next) = (
            Selector::for_subjects(name, filters),
            position.ack_floor.1.saturating_add(1),
        );
        while position.unacknowledged.len() <= MAX_UNACKNOWLEDGED
            && let Some(offset) = replica.next_matching_offset(selector, next).await
            && offset <= position.delivered.1
        {
            let delivery = (position.ack_floor.0).saturating_add(1 + position.unacknowledged.len() as u64);
            position.unacknowledged.push(Unacknowledged {
                offset,
                delivery: delivery.min(position.delivered.0),
                attempts: 1,
                wait_ms: 0,
            });
            next = offset + 1;
            yield_if_slice_used().await;
        }
    }

    pub(super) async fn delete_other_consumers(&self, kept: Vec<String>) -> Result<(), ApiError> {
        let kept = BTreeSet::from_iter(kept);
        for name in self.stream.consumer_names()? {
            let is_durable = || {
                let found = self.stream.consumer_config(&name);
                found.is_ok_and(|(config, _)| !config.durable_name.is_empty())
            };
            if !kept.contains(&*name) && is_durable() {
                let op = StreamOp::Consumer(name.to_string(), ConsumerOp::Delete);
                self.stream.change(op).await?;
            }
        }
        Ok(())
    }
}
