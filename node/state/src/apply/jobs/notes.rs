//! Stores the results and errors of jobs.
//!
//! A result or an error is sent as a *note*: a record that directly follows the worker's answer in the same log entry.
//! The note is stored only if the answer has taken effect. The answer takes effect even if the note is refused, so a
//! job can always end.
//!
//! Libraries before version 0.3.0 send no note, and publish the result to the topic `results.<queue>` instead. The same
//! rules apply to such a *released result*.

use std::sync::Arc;

use wiber_protocol::{
    job::FLOWS_FORMAT,
    job_op::{JobOutcome, NOTES_TOPIC},
    jobs::{HEADER_RESULT_ERROR, JobState},
    record::Record,
    rpc::PublishOutcome,
    settings::{Retention, TopicSettings},
    work_op::{Receipt, WorkOutcome},
};

use crate::{
    State,
    apply::admission::NeededCapacity,
    jobs::{Slot, StoredResult},
    topic::Topic,
};

/// The queue and the receipt of an answer that has just taken effect.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct AppliedAnswer<'a>(&'a Arc<str>, Receipt);

impl<'a> AppliedAnswer<'a> {
    pub(crate) fn from_outcome(record: &'a Record, outcome: PublishOutcome) -> Option<Self> {
        let (receipt, _) = record.extras().work_op.as_ref()?.answer()?;
        matches!(outcome, PublishOutcome::Work(WorkOutcome::Done(_))).then_some(Self(&record.topic, receipt))
    }
}

impl State {
    /// Stores `record`, which holds a job's result or error. `answered` is the worker's accepted answer that precedes
    /// `record` in the log entry. If `record` does not belong to that answer, it is dropped.
    pub(in crate::apply) fn apply_note(
        &mut self,
        record: &Record,
        answered: Option<AppliedAnswer<'_>>,
    ) -> PublishOutcome {
        let own = record
            .extras()
            .note()
            .filter(|(queue, receipt)| answered == Some(AppliedAnswer(queue, *receipt)));
        let stored = own.and_then(|(queue, receipt)| {
            if *record.topic == *NOTES_TOPIC {
                self.store_note(
                    self.jobs.register_number(queue)?,
                    Slot::Offset(receipt.offset),
                    record,
                )
            } else {
                self.store_legacy_result(queue, receipt.offset, record)
            }
        });
        stored.unwrap_or(PublishOutcome::Job(JobOutcome::NoteDropped))
    }

    fn store_note(&mut self, number: u64, slot: Slot, record: &Record) -> Option<PublishOutcome> {
        let (offset, mut is_used, mut replaced) = (self.topics.next_offset(NOTES_TOPIC), true, None);
        let card =
            self.jobs
                .cards
                .edit(number, slot, |card| match (&mut card.end, card.runs.last_mut()) {
                    // Make `record` the job's result, even if the job already has one in `results.<queue>`. A result in
                    // that topic can expire early, whereas `record` is kept as long as the job's stored state.
                    (Some(end), _) if end.state == JobState::Done && end.result_note_offset().is_none() => {
                        end.result = StoredResult::Note(offset);
                    }
                    (None, Some(run)) => replaced = run.error.replace(offset),
                    _ => is_used = false,
                })?;
        self.jobs.unused_notes.extend(replaced);
        self.blame_join(number, slot, &card, record);
        self.mark_empty_result(number, slot, record);
        is_used.then(|| self.add_note(record))
    }

    /// If the result in `record` has no body and no error header, marks it as empty in the job's stored state. This
    /// tells an empty result from a missing one.
    ///
    /// Call this after the stored state points to `record`, and before [`Self::add_note`] appends the record.
    pub(super) fn mark_empty_result(&mut self, number: u64, slot: Slot, record: &Record) {
        let is_empty =
            record.body.is_empty() && record.headers.iter().all(|(name, _)| name != HEADER_RESULT_ERROR);
        if is_empty && self.format.at_least(FLOWS_FORMAT) {
            let offset = self.topics.next_offset(NOTES_TOPIC);
            self.jobs.cards.edit(number, slot, |card| {
                if let Some(end) = card
                    .end
                    .as_mut()
                    .filter(|end| end.result_note_offset() == Some(offset))
                {
                    end.result = StoredResult::EmptyNote(offset);
                }
            });
        }
    }

    /// Appends a job's result, error or step value to the hidden topic that holds them. The caller must save the
    /// record's offset in the job's stored state.
    pub(super) fn add_note(&mut self, record: &Record) -> PublishOutcome {
        if self.topics.next_offset(NOTES_TOPIC) == 1 {
            // Create the hidden topic with `retention: done`. Such a topic indexes every record, so its records can be
            // deleted one by one.
            let mut settings = TopicSettings::DEFAULT;
            settings.retention = Retention::Done;
            self.topics
                .edit_or_create(&record.topic, self.now(), |topic| topic.configure(settings));
        }
        self.store(record)
    }

    /// Stores `record` in `results.<queue>` as the result of the done job at `offset`, as libraries before 0.3.0
    /// expect. Returns `None` if storing it would exceed a limit.
    pub(in crate::apply) fn store_legacy_result(
        &mut self,
        queue: &str,
        offset: u64,
        record: &Record,
    ) -> Option<PublishOutcome> {
        let number = self.jobs.register_number(queue)?;
        let has_room = self
            .refusal(record, &mut NeededCapacity::for_job_result())
            .is_none();
        let result = if has_room {
            StoredResult::Released(self.topics.next_offset(&record.topic))
        } else {
            StoredResult::NoRoom
        };
        self.jobs.cards.edit(number, Slot::Offset(offset), |card| {
            let is_own = card.id.is_empty() || record.extras().key.as_ref() == Some(&card.id);
            if let Some(end) = card
                .end
                .as_mut()
                .filter(|end| is_own && end.result == StoredResult::None)
            {
                end.result = result;
            }
        });
        // Give the topic its own settings, equal to the defaults. The cluster-wide retention skips topics with their
        // own settings, so it will not delete the results.
        if has_room && self.topics.get(&record.topic).and_then(Topic::settings).is_none() {
            self.topics.edit_or_create(&record.topic, self.now(), |topic| {
                topic.configure(TopicSettings::DEFAULT);
            });
        }
        has_room.then(|| self.store_message_or_result(record, true))
    }

    /// Deletes the stored results, errors and step values that no job refers to any more.
    pub(crate) fn delete_unused_notes(&mut self) {
        if !self.jobs.unused_notes.is_empty() {
            let offsets = std::mem::take(&mut self.jobs.unused_notes);
            self.topics
                .edit_as_consumption(&NOTES_TOPIC.into(), |topic| topic.remove_all(&offsets));
        }
    }
}
