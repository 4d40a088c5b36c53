//! Applies changes to streams and their consumers. Also updates the streams' topics, including any deletions still in
//! progress in them.

use std::sync::Arc;

use wiber_protocol::{
    pattern::Pattern,
    record::Record,
    rpc::PublishOutcome,
    stream_op::{Ack, ConsumerOp, StreamOp, StreamRefusal},
    topic_op::{TopicAction, TopicSettings},
};

use crate::{
    Delivery, Key, State, Topic, format_refusal,
    streams::{ChangeResult, require},
    sweeps::RemainingDeletions,
    topic::{Keys, Purge},
};

impl State {
    /// Applies a change to a stream or to one of its consumers. If `op` is a consumer's request for messages, adds the
    /// resulting delivery to `deliveries`.
    pub(super) fn change_stream(
        &mut self,
        log_index: u64,
        record: &Record,
        op: &StreamOp,
        deliveries: &mut Vec<Delivery>,
    ) -> PublishOutcome {
        if let Some(refusal) = format_refusal(record, self.format.number) {
            return refusal;
        }
        let name = &record.topic;
        let count = |state: &Self| state.topics.get(name).map_or(0, Topic::records);
        let before = count(self);
        let changed = match op {
            StreamOp::Tick => {
                self.streams.time.apply_tick(record, self.clock_ms);
                Ok(None)
            }
            _ if self.sweeps.is_deleting(name) && !matches!(op, StreamOp::Delete) => {
                Err(PublishOutcome::TopicBusy)
            }
            StreamOp::Define {
                definition,
                settings,
                first_offset,
                replaces,
            } => self
                .streams
                .check_definition(name, definition, *replaces, &self.topics, self.max_streams())
                .and_then(|()| self.define_topic(log_index, name, settings, *first_offset))
                .map(|()| {
                    let now = self.now();
                    if self.streams.define(record, definition, &mut self.topics, now) {
                        self.apply_interest_retention(name);
                    }
                    None
                }),
            _ if self.streams.get(name).is_none() => Err(PublishOutcome::NoSuchTopic),
            StreamOp::Delete => self.try_change(log_index, name, &TopicAction::Delete),
            StreamOp::Purge { filter, before, keep } => {
                self.purge_stream(name, filter.as_ref(), *before, *keep)
            }
            StreamOp::DeleteMessage { offset } => self.delete_message(name, *offset).map(|()| None),
            StreamOp::Import(op) => self.apply_import_op(record, op).map(|()| None),
            StreamOp::Consumer(consumer, op) => self
                .change_consumer(record, consumer, op, deliveries)
                .map(|()| None),
        };
        match changed {
            Ok(unfinished) => self.change_outcome(before - count(self), unfinished),
            Err(refusal) => refusal,
        }
    }

    fn define_topic(
        &mut self,
        log_index: u64,
        name: &Arc<str>,
        settings: &TopicSettings,
        first_offset: u64,
    ) -> ChangeResult {
        let Some(topic) = self.topics.existing(name) else {
            let (settings, from_one) = (settings.clone(), true);
            self.try_change(log_index, name, &TopicAction::Create { settings, from_one })?;
            self.topics
                .edit(name, log_index, |topic| topic.begin_at(first_offset));
            if self.format.at_least(4) && first_offset > 1 {
                // Reset the groups' counts, so that the unused offsets below `first_offset` do not count as deleted
                // jobs.
                self.restart_groups(name);
            }
            return Ok(());
        };
        // A new stream can take over a non-empty topic only if both have the same limits. Otherwise a stream that was
        // given the topic's name by accident could delete the topic's records through its own limits.
        let limits = |of: &TopicSettings| {
            let discard = of.max_bytes.or(of.max_records).map(|_| of.discard);
            (
                [of.max_age_ms, of.max_bytes, of.max_records, of.keep_per_key],
                discard,
            )
        };
        let is_takeover = self.streams.get(name).is_none() && topic.records() > 0;
        require(
            !is_takeover || limits(settings) == limits(topic.effective_settings()),
            StreamRefusal::TopicHasOtherLimits,
        )?;
        // NATS has no equivalent of the other settings, such as `deny_delete`, so its update must not clear them.
        let settings = TopicSettings {
            max_age_ms: settings.max_age_ms,
            max_bytes: settings.max_bytes,
            max_records: settings.max_records,
            discard: settings.discard,
            keep_per_key: settings.keep_per_key,
            description: settings.description.clone(),
            ..topic.effective_settings().clone()
        };
        self.topics
            .edit(name, log_index, |topic| topic.configure(settings));
        Ok(())
    }

    fn purge_stream(
        &mut self,
        name: &Arc<str>,
        filter: Option<&Pattern>,
        before: u64,
        keep: u64,
    ) -> Result<RemainingDeletions, PublishOutcome> {
        self.check_purge(name)?;
        let before = before.max(self.topics.log_start_offset(name));
        let keys = filter.cloned().map_or(Keys::All, Keys::Matching);
        Ok(self.purge(name, Purge::new(keys, before, keep), true))
    }

    fn delete_message(&mut self, name: &Arc<str>, offset: u64) -> ChangeResult {
        let topic = self.topics.deletable(name).ok_or(PublishOutcome::DeleteDenied)?;
        require(topic.record_size(offset).is_some(), StreamRefusal::NoSuchMessage)?;
        self.consumers.update_deletion_counts(name, &self.topics);
        require(
            self.topics
                .edit_as_cancellation(name, |topic| topic.remove(offset)),
            StreamRefusal::MessageHasNoKey,
        )?;
        self.consumers.update_deletion_counts(name, &self.topics);
        if !self.format.at_least(3) {
            let env = self.now().into_env(&self.topics);
            self.consumers.forget_message(name, offset, env);
        }
        Ok(())
    }

    fn change_consumer(
        &mut self,
        record: &Record,
        name: &str,
        op: &ConsumerOp,
        deliveries: &mut Vec<Delivery>,
    ) -> ChangeResult {
        let key = Key::nats(record.topic.clone(), name);
        let (gone, env) = (PublishOutcome::NoSuchGroup, self.now().into_env(&self.topics));
        let may_free = match op {
            ConsumerOp::Deliver(request) => {
                let is_kept = self.streams.keeps_by_interest(&key.topic)
                    || self.topics.get(&key.topic).is_some_and(Topic::deletes_done);
                let delivery = self.consumers.deliver(&key, record, request, is_kept, env);
                deliveries.push(delivery.ok_or(gone)?);
                return Ok(());
            }
            ConsumerOp::Acknowledge(acks) => return self.acknowledge(&key, record, acks, ""),
            ConsumerOp::Terminate { offset, reason } => {
                return self.acknowledge(&key, record, &[(*offset, Ack::Terminate)], reason);
            }
            ConsumerOp::Define {
                definition,
                start,
                replaces,
                stream_revision,
            } => {
                let (revisions, most) = ([*stream_revision, *replaces], self.max_consumers());
                self.streams
                    .check_consumer(&key, definition, revisions, &self.consumers, most)?;
                let may_free = self
                    .consumers
                    .get(&key)
                    .is_some_and(|old| old.definition.filters != definition.filters);
                self.consumers
                    .define_nats_consumer(key, record, definition, *start, env);
                may_free
            }
            ConsumerOp::Reset { offset, replaces } => {
                require(
                    self.consumers.get(&key).ok_or(gone)?.revision == *replaces,
                    StreamRefusal::Outdated,
                )?;
                self.consumers.reset(&key, *offset, env);
                // After a reset, check for messages that can now be deleted. Do not check if the reset goes past the
                // end of the stream, because that is probably a mistake.
                *offset <= self.topics.next_offset(&key.topic)
            }
            ConsumerOp::Delete => self.consumers.remove(&key).then_some(true).ok_or(gone)?,
        };
        self.streams.consumers_revision = env.now.log_index;
        if may_free {
            self.apply_interest_retention(&record.topic);
        }
        Ok(())
    }

    /// Applies `acks`, a list of `(offset, answer)`. `reason` is the client's text for `Ack::Terminate`, or empty.
    fn acknowledge(&mut self, key: &Key, record: &Record, acks: &[(u64, Ack)], reason: &str) -> ChangeResult {
        let (by_interest, env) = (
            self.streams.keeps_by_interest(&key.topic),
            self.now().into_env(&self.topics),
        );
        let answered = self
            .consumers
            .acknowledge(key, record, (acks, reason), by_interest, env);
        let (done, events) = answered.ok_or(PublishOutcome::NoSuchGroup)?;
        self.delete_consumed(key, &done);
        for (kind, grant) in events.into_iter().filter(|_| self.format.at_least(3)) {
            self.streams.add_advisory(kind, key, grant, reason);
        }
        Ok(())
    }

    /// Called when the consumer `key` has finished the messages at `offsets`. Deletes them if the stream's retention
    /// policy says so.
    pub(super) fn delete_consumed(&mut self, key: &Key, offsets: &[u64]) {
        if !self
            .streams
            .delete_consumed(key, offsets, &mut self.topics, &self.consumers)
        {
            self.apply_interest_retention(&key.topic);
        }
    }

    /// Deletes the NATS consumers that were unused for too long.
    pub(super) fn expire_consumers(&mut self, log_index: u64) {
        for key in self.consumers.expired_consumers(self.now()) {
            self.consumers.remove(&key);
            self.streams.consumers_revision = log_index;
            self.apply_interest_retention(&key.topic);
        }
    }
}
