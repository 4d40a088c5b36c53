//! Applies the rules of a NATS stream to incoming messages, in addition to the rules of the stream's topic.
//!
//! A *rollup* is a message that deletes all earlier messages of its subject, or of the whole stream.

use wiber_protocol::{
    pattern::Pattern,
    record::Record,
    rpc::PublishOutcome,
    stream_op::{Rollup, StreamMessage, StreamRefusal},
    topic_op::Discard,
};

use super::admission::NeededCapacity;
use crate::{
    Command, LeaderAction, State, Topic,
    topic::{Keys, Purge, WorkBudget},
};

/// Maximum number of keys that a wildcard in one message may match. This bounds the time to apply the message.
/// Wildcards occur when a message replaces earlier ones (a rollup) or expects a last sequence number.
pub const MAX_WILDCARD_KEYS: usize = 1_024;
/// A rollup (a message that replaces earlier messages) up to this size is accepted even if the stream is full. NATS
/// clients purge a key of a key-value bucket with a small rollup, and that must work in a full bucket.
const SMALL_ROLLUP_BYTES: u64 = 384;

impl State {
    /// Returns the reason to refuse a NATS message, or `None` to store it. Checks the id before conditions such as an
    /// expected sequence. So a retry of a stored message is reported as a duplicate, not as a failed condition.
    pub(super) fn stream_refusal<'a>(
        &self,
        record: &'a Record,
        message: &StreamMessage,
        claims: &mut NeededCapacity<'a>,
    ) -> Option<PublishOutcome> {
        let refused = |refusal| Some(PublishOutcome::Stream(refusal));
        let Some((stream, topic)) = self.stream(&record.topic) else {
            return Some(PublishOutcome::NoSuchTopic);
        };
        let rules = &stream.definition;
        // A NATS message whose id is in the dedup window is a duplicate, even if its content differs. Only Wiber's own
        // clients receive a conflict error when they reuse an id with different content.
        if record.client_id
            && let Some(offset) =
                self.ids
                    .offset_of(record, topic.id_scope(), rules.duplicate_window_ms, self.clock_ms)
        {
            return Some(PublishOutcome::Duplicate { offset });
        }
        if rules.is_sealed {
            return refused(StreamRefusal::Sealed);
        }

        let end = topic.high_watermark;
        let mismatch = if record.expect.is_some_and(|expected| expected != end) {
            Some(PublishOutcome::OffsetMismatch { end })
        } else {
            refused(StreamRefusal::WrongLastId).filter(|_| {
                message
                    .expect_id
                    .as_ref()
                    .is_some_and(|id| !stream.has_last_id(id))
            })
        };
        if mismatch.is_some() && !self.format.at_least(3) {
            return mismatch;
        }
        let key = record.extras().key.as_deref();
        let rolled_up = key
            .filter(|_| message.rollup == Some(Rollup::Subject))
            .and_then(|key| Pattern::new(key).ok());
        let mut patterns = rolled_up
            .iter()
            .chain(message.expect_subject.as_ref().map(|(subjects, _)| subjects));
        if patterns.any(|subjects| is_too_wide(topic, subjects)) {
            return refused(StreamRefusal::WideWildcard);
        }
        if let Some((subjects, expected)) = &message.expect_subject {
            let newest = topic
                .keys_matching(subjects, None)
                .filter_map(|(_, versions)| versions);
            let offset = newest.map(|versions| versions.newest).max().unwrap_or(0);
            if offset != *expected {
                return Some(PublishOutcome::KeyMismatch { offset });
            }
        }
        if mismatch.is_some() {
            return mismatch;
        }
        let bounds = topic.effective_settings();
        let timing = message.timing.as_deref();
        let ends_schedule = timing.is_some_and(|timing| timing.ends_schedule.is_some());
        let is_leader_task = timing.is_some_and(|timing| timing.fulfils.is_some());
        let deletes = (message.rollup.is_some() || ends_schedule) && !is_leader_task;
        if deletes && bounds.deny_delete {
            return Some(PublishOutcome::DeleteDenied);
        }
        if deletes && self.sweeps.is_full() {
            return Some(PublishOutcome::TopicBusy);
        }
        let stored = || {
            key.zip(topic.table())
                .map_or(0, |(key, table)| table.version_count(key))
        };
        // Even a full stream accepts a rollup, if the rollup deletes stored messages.
        let replaces_messages = bounds.discard == Discard::New
            && message
                .rollup
                .is_some_and(|rollup| rollup == Rollup::All || stored() > 0);
        if rules.refuses_full_subjects && !replaces_messages {
            let count = claims
                .subjects
                .entry(key.unwrap_or_default())
                .or_insert_with(stored);
            *count += 1;
            if bounds.keep_per_key.is_some_and(|keep| *count > keep) {
                return refused(StreamRefusal::MaxMessagesOfSubject);
            }
        }
        match self.exceeded_limit(record, Some(topic), claims)? {
            // Do not apply the limit on records with a key or a time to live to the leader's own messages. Each of
            // these replaces an expired message or a schedule's definition, so the count does not rise.
            PublishOutcome::TooManyTracked
                if is_leader_task && (ends_schedule || message.expect_subject.is_some()) =>
            {
                None
            }
            PublishOutcome::TopicFull if replaces_messages && rollup_fits(record, message, topic) => None,
            PublishOutcome::TopicFull
                if is_at_max_records(topic)
                    || bounds
                        .max_records
                        .is_some_and(|max| claims.records_after_batch(&record.topic) > Some(max)) =>
            {
                refused(StreamRefusal::MaxMessages)
            }
            PublishOutcome::TopicFull => refused(StreamRefusal::MaxBytes),
            other => Some(other),
        }
    }

    /// Refuses a keyless record in a NATS work queue, because the work queue could not delete that record after its
    /// acknowledgement. Only Wiber's own clients send keyless records.
    pub(super) fn work_queue_refusal(&self, record: &Record) -> Option<PublishOutcome> {
        let is_refused = self.streams.deletes_consumed(&record.topic)
            && record.extras().key.is_none()
            && !Command::classify(record).is_dead_letter();
        is_refused.then_some(PublishOutcome::Stream(StreamRefusal::WorkQueueNeedsKeys))
    }

    /// Applies the stream's rules to a record that was just stored at `offset`. Does nothing if the topic is not a stream.
    pub(super) fn apply_stream_rules(&mut self, record: &Record, scope: u64, offset: u64) {
        let Some(definition) = self.streams.record_newest_message(record) else {
            return;
        };
        let (by_interest, window_ms) = (definition.rules.by_interest, definition.duplicate_window_ms);
        if record.client_id && self.format.at_least(3) && window_ms > self.limits.window.age_ms {
            self.ids.long.remember(record, scope, offset, self.clock_ms);
        }
        self.apply_rollup(record, offset);
        // Any message to the subject of a schedule ends that schedule.
        if let Some(key) = &record.extras().key
            && !self.streams.tasks.by_name.is_empty()
        {
            let table = self.topics.table(&record.topic);
            let previous = table.and_then(|table| table.versions_in(key, 0..offset).next_back());
            self.streams
                .tasks
                .end_schedules(&record.topic, previous.as_slice());
        }
        if let Some(timing) = record.extras().timing() {
            if let Some(subject) = &timing.ends_schedule {
                let before = timing.fulfils.map_or(offset, |schedule| schedule.number + 1);
                self.purge(
                    &record.topic,
                    Purge::new(Keys::One(subject.clone()), before, 0),
                    false,
                );
            }
            if let Some(due_us) = timing.due_us.filter(|_| timing.fulfils.is_none()) {
                self.streams
                    .add_leader_task(&record.topic, LeaderAction::Schedule { offset, due_us });
            }
        }
        if by_interest
            && record.extras().imported().is_none()
            && self.topics.deletable(&record.topic).is_some()
        {
            let (message, work) = ((&record.topic, offset), &mut WorkBudget(0));
            self.streams
                .delete_if_unwanted(message, None, &mut self.topics, &self.consumers, work);
        }
    }

    fn apply_rollup(&mut self, record: &Record, offset: u64) {
        let extras = record.extras();
        let Some(rollup) = extras.stream_message.as_ref().and_then(|message| message.rollup) else {
            return;
        };
        let subject = extras.key.as_deref().and_then(|key| Pattern::new(key).ok());
        let keys = match rollup {
            Rollup::All => Some(Keys::All),
            Rollup::Subject => subject.map(Keys::Matching),
        };
        if let Some(keys) = keys {
            self.purge(&record.topic, Purge::new(keys, offset, 0), false);
        }
    }
}

/// Returns whether matching the wildcard `subjects` would have to visit more than [`MAX_WILDCARD_KEYS`] keys.
fn is_too_wide(topic: &Topic, subjects: &Pattern) -> bool {
    let mut keys = topic.keys_with_filter_prefix(subjects, None);
    keys.nth(MAX_WILDCARD_KEYS).is_some()
}

/// Returns whether a full topic can accept a rollup (a message that replaces earlier messages). A rollup fits if it
/// leaves the topic within `max_bytes`, or adds only a little to its size.
fn rollup_fits(record: &Record, message: &StreamMessage, topic: &Topic) -> bool {
    let (bytes, key) = (record.stored_bytes() as u64, record.extras().key.as_deref());
    let newest = key
        .zip(topic.table())
        .and_then(|(key, table)| table.versions_in(key, 0..u64::MAX).next_back());
    let replaced = newest.and_then(|offset| topic.record_size(offset)).unwrap_or(0);
    message.rollup == Some(Rollup::All)
        || bytes <= replaced.max(SMALL_ROLLUP_BYTES)
        || topic
            .effective_settings()
            .max_bytes
            .is_none_or(|max| topic.bytes() - replaced + bytes <= max)
}

fn is_at_max_records(topic: &Topic) -> bool {
    let bounds = topic.effective_settings();
    bounds.discard == Discard::New && bounds.max_records.is_some_and(|max| topic.records() >= max)
}
