//! Applies the records that copy a stream from another server (`wiber_protocol::import`).
//!
//! The source server has already accepted the messages, so they are checked only against this cluster's own limits.
//! Deletions are also left to the source server: an imported message is kept even if no consumer wants it yet.

use wiber_protocol::{
    import::{ImportOp, Imported, MAX_SEQUENCE},
    record::Record,
    rpc::PublishOutcome,
    stream_op::StreamRefusal,
};

use super::admission::NeededCapacity;
use crate::{
    Key, State, format_refusal,
    index::RecentRun,
    mutant::{self, Mutant},
    next_lamport,
    streams::{ChangeResult, StreamCopy, require},
};

/// Maximum distance between a topic's first and last offset within one index segment.
pub(super) const MAX_SEGMENT_OFFSETS: u64 = 1 << 31;

impl State {
    pub(super) fn import_record(&mut self, record: &Record, imported: Imported) -> PublishOutcome {
        let name = &record.topic;
        if let Some(refusal) = format_refusal(record, self.format.number) {
            return refusal;
        }
        if let Err(refusal) = self.require_running_import(name, record.expect) {
            return refusal;
        }
        let outcome = match imported {
            Imported::Gap => self.store_gap(record),
            Imported::Message { .. } => {
                match self.exceeded_limit(record, self.topics.get(name), &mut NeededCapacity::default()) {
                    Some(refusal @ PublishOutcome::TooManyTracked) => return refusal,
                    _ => self.store(record),
                }
            }
        };
        self.streams
            .record_imported_offset(name, self.topics.high_watermark(name));
        outcome
    }

    /// Checks that an import is between its `Begin` and `End`, and that no other client has appended to the stream
    /// meanwhile. If `end` is given, it must equal the stream's last offset.
    fn require_running_import(&self, name: &str, end: Option<u64>) -> ChangeResult {
        let last = self.topics.high_watermark(name);
        let is_open = self.streams.import_state(name) == Some(StreamCopy { last, is_open: true });
        require(is_open && !self.sweeps.is_deleting(name), StreamRefusal::Outdated)?;
        match end {
            Some(end) if end != last && !mutant::is_broken(Mutant::ImportNotFenced) => {
                Err(PublishOutcome::OffsetMismatch { end: last })
            }
            _ => Ok(()),
        }
    }

    fn store_gap(&mut self, record: &Record) -> PublishOutcome {
        let (log_index, topic) = (self.now().log_index, &record.topic);
        let is_first = self
            .topics
            .edit_as_cancellation(topic, |topic| topic.add_gap(log_index));
        let offset = self.topics.high_watermark(topic);
        if is_first {
            self.index.growing.recent.push(RecentRun {
                log_index,
                base_offset: offset,
                topic: topic.clone(),
            });
        }
        self.lamport = next_lamport(self.lamport, record.lamport);
        PublishOutcome::Published {
            offset,
            lamport: self.lamport,
        }
    }

    pub(super) fn apply_import_op(&mut self, record: &Record, op: &ImportOp) -> ChangeResult {
        let (name, now) = (&record.topic, self.now());
        match op {
            ImportOp::Begin { created_us } => {
                return self
                    .streams
                    .begin_import_pass(name, *created_us, &mut self.topics);
            }
            ImportOp::Skip { end, last } => {
                self.require_running_import(name, Some(*end))?;
                let topic = self.topics.get(name).ok_or(PublishOutcome::NoSuchTopic)?;
                let first = topic.first_offset_in_growing(0);
                let is_too_far = first <= *end && last.saturating_sub(first) > MAX_SEGMENT_OFFSETS;
                // If the jump in offsets is too large for the current index segment, end the segment and refuse the
                // request. A retry then succeeds in the next segment.
                self.index.growing.is_ended |= is_too_far;
                let is_in_entry = topic.growing_runs(now.log_index).next().is_some();
                let is_valid = (*end..=MAX_SEQUENCE).contains(last);
                require(is_valid && !is_too_far && !is_in_entry, StreamRefusal::Outdated)?;
                self.topics
                    .edit_as_cancellation(name, |topic| topic.skip_to(*last));
                self.streams.record_imported_offset(name, *last);
            }
            ImportOp::Delete { offsets } => {
                self.require_running_import(name, None)?;
                self.topics
                    .edit_as_cancellation(name, |topic| topic.remove_all(offsets));
            }
            ImportOp::Consumer {
                name: consumer,
                definition,
                position,
            } => {
                self.require_running_import(name, None)?;
                let key = Key::nats(name.clone(), consumer.as_str());
                let revisions = [
                    self.streams.get(name).map_or(0, |stream| stream.revision),
                    self.consumers.get(&key).map_or(0, |consumer| consumer.revision),
                ];
                self.streams.check_consumer(
                    &key,
                    definition,
                    revisions,
                    &self.consumers,
                    self.max_consumers(),
                )?;
                self.consumers
                    .import(&key, definition, position, now.into_env(&self.topics));
                self.streams.consumers_revision = now.log_index;
            }
            ImportOp::End { last_us } => {
                self.require_running_import(name, None)?;
                self.streams.end_import_pass(name, *last_us);
            }
        }
        Ok(())
    }
}
