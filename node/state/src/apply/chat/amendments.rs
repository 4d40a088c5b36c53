//! Refuses edits and reactions that no longer fit, and deletes those whose messages are gone.

use std::sync::Arc;

use wiber_protocol::{
    chat::{
        message::Event,
        op::{AmendmentCheck, ChatOutcome, HEADER_SENDER},
        rooms::Right,
    },
    record::Record,
    upkeep::OrphanStep,
};

use crate::{
    State,
    mutant::{self, Mutant},
};

impl State {
    /// `ChatOutcome::Changed(false)` says that the target is gone, or is hidden from the sender.
    pub(super) fn amendment_refusal(&self, record: &Record, check: &AmendmentCheck) -> Option<ChatOutcome> {
        let name = &record.topic;
        let person = record.header(HEADER_SENDER).unwrap_or_default();
        let access = check.is_by_sender.then(|| self.rooms.access(name, person));
        if self.is_queue(name) || access.is_some_and(|access| !access.permits(Right::Publish, true)) {
            return Some(ChatOutcome::Denied);
        }
        let target = Event::of(record).and_then(Event::amended).unwrap_or(0);
        let topic = self
            .topics
            .existing(name)
            .filter(|topic| topic.created_index == check.created);
        let has = |offset| topic.is_some_and(|topic| topic.next_stored(offset) == Some(offset));
        let is_stored = has(target) && check.notice_target.is_none_or(has);
        if !is_stored && !mutant::is_broken(Mutant::AmendmentOutlivesTarget)
            || access.is_some_and(|access| target <= access.floor())
        {
            return Some(ChatOutcome::Changed(false));
        }
        let checked_end = check
            .reactions_end
            .filter(|_| !mutant::is_broken(Mutant::OutdatedReactionStored));
        checked_end
            .is_some_and(|end| self.offsets_sent_by(name, person).end > end + 1)
            .then_some(ChatOutcome::Outdated)
    }

    pub(crate) fn delete_orphans(&mut self, steps: &[OrphanStep], trimmed: &mut Vec<Arc<str>>) {
        let log_index = self.now().log_index;
        for step in steps {
            let name = &step.topic;
            if self
                .topics
                .existing(name)
                .is_some_and(|topic| topic.created_index == step.created_index)
            {
                self.consumers.update_deletion_counts(name, &self.topics);
                self.topics.delete_orphans(step, log_index);
                self.consumers.update_deletion_counts(name, &self.topics);
                trimmed.push(name.clone());
            }
        }
    }
}
