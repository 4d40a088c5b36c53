//! Applies requests to create, configure, purge and delete topics.
//!
//! The dedup window stores the id of each request. So a retried request returns the original outcome, and deletes
//! nothing more.

use std::sync::Arc;

use wiber_protocol::{
    chat::rooms::RoomChange,
    job::JobRef,
    job_op::{Cancellable, JobOp},
    jobs::Whereabouts,
    record::{Origin, Record},
    rpc::PublishOutcome,
    settings::TopicSettings,
    topic_op::TopicAction,
};

use crate::{
    State, Topic, format_refusal,
    sweeps::{RemainingDeletions, SweepTask},
    topic::{Keys, Purge},
};

/// The namespace, within the dedup window, for the ids of requests that change a topic. Unlike message ids, these ids
/// outlive the topic. So a late retry of a delete request cannot delete a new topic with the same name.
const TOPIC_CHANGE_DEDUP_SCOPE: u64 = u64::MAX;

impl State {
    pub(super) fn change_topic(
        &mut self,
        log_index: u64,
        record: &Record,
        op: &TopicAction,
    ) -> PublishOutcome {
        if let Some(refusal) = format_refusal(record, self.format.number) {
            return refusal;
        }
        match self
            .ids
            .window
            .known_outcome(record, TOPIC_CHANGE_DEDUP_SCOPE)
            .filter(|_| record.client_id)
        {
            Some(PublishOutcome::Duplicate { offset: removed }) => {
                let is_unfinished = self.sweeps.has_unfinished(&record.topic, log_index);
                return self.change_outcome(removed, is_unfinished.then_some(0));
            }
            Some(refusal) => return refusal,
            None => {}
        }
        let name = &record.topic;
        if let (TopicAction::Cancel { id }, Some(JobOp::CancelIf(condition))) =
            (op, record.extras().job_op.as_deref())
            && !self.is_cancellable(name, id, condition)
        {
            return PublishOutcome::NotDelayed;
        }
        let before = self.record_count(name);
        let mut unfinished = match self.try_change(log_index, name, op) {
            Ok(unfinished) => unfinished,
            Err(refusal) => return refusal,
        };
        if let Some(jobs) = self.jobs_to_purge(record) {
            unfinished = unfinished.or(self.start_task(name, SweepTask::Cancellation(jobs)));
        }
        if matches!(op, TopicAction::Purge { .. } | TopicAction::Delete) && self.rooms.is_room(name) {
            self.note_room_change(name, RoomChange::Purged);
        }
        let removed = before - self.record_count(name);
        self.ids.remember(
            record,
            TOPIC_CHANGE_DEDUP_SCOPE,
            removed + unfinished.unwrap_or(0),
            self.clock_ms,
        );
        self.change_outcome(removed, unfinished)
    }

    /// Returns whether the topic change in `record` was already applied under the same id, so that applying it again
    /// would change nothing.
    pub fn is_repeated_change(&self, record: &Record) -> bool {
        record.client_id
            && self
                .ids
                .window
                .known_outcome(record, TOPIC_CHANGE_DEDUP_SCOPE)
                .is_some()
    }

    pub(super) fn try_change(
        &mut self,
        log_index: u64,
        name: &Arc<str>,
        op: &TopicAction,
    ) -> Result<RemainingDeletions, PublishOutcome> {
        if self.sweeps.is_deleting(name) && *op != TopicAction::Delete {
            return Err(PublishOutcome::TopicBusy);
        }
        match op {
            TopicAction::Create { settings, from_one } => {
                self.create_topic(log_index, name, settings, *from_one)?;
            }
            TopicAction::Set(changes) => {
                let topic = self.topics.existing(name).ok_or(PublishOutcome::NoSuchTopic)?;
                let (settings, deleted_done) = (
                    topic.effective_settings().clone().with(changes),
                    topic.deletes_done(),
                );
                if (settings.retention, settings.keep_done_ms)
                    != (
                        topic.effective_settings().retention,
                        topic.effective_settings().keep_done_ms,
                    )
                {
                    self.schedule_card_review(name);
                }
                self.consumers.update_deletion_counts(name, &self.topics);
                self.topics
                    .edit(name, log_index, |topic| topic.configure(settings));
                self.update_done_tracking(name, deleted_done);
            }
            TopicAction::Purge { before, key } => {
                self.check_purge(name)?;
                let keys = key.clone().map_or(Keys::All, Keys::One);
                return Ok(self.purge(name, Purge::new(keys, before.unwrap_or(u64::MAX), 0), false));
            }
            TopicAction::Delete => {
                if let Some(token) = self.restores.token_for_topic(name) {
                    self.abort_restore(token);
                } else if self.topics.existing(name).is_some() {
                    self.check_purge(name)?;
                }
                return Ok(self.start_task(name, SweepTask::Deletion));
            }
            TopicAction::Cancel { id } => {
                if !self.cancel_delayed(name, id) {
                    return Err(PublishOutcome::NotDelayed);
                }
            }
        }
        Ok(None)
    }

    /// Returns whether the delayed message `id` meets `condition`.
    pub fn is_cancellable(&self, name: &Arc<str>, id: &str, condition: &Cancellable) -> bool {
        match condition {
            &Cancellable::At { log_index, ordinal } => self
                .delayed
                .get(name, id)
                .is_some_and(|waiting| waiting.origin == Origin { log_index, ordinal }),
            Cancellable::Own(user) => self
                .user_of_delayed(name, id)
                .is_none_or(|owner| Some(owner) == user.as_deref()),
        }
    }

    /// Cancels the delayed message with `id`. Returns whether that message existed.
    pub(super) fn cancel_delayed(&mut self, name: &Arc<str>, id: &str) -> bool {
        let was_delayed = self.remove_delayed(name, id);
        if was_delayed {
            let (mark, scope) = self.cancellation_dedup_key(name, id);
            self.ids.remember(&mark, scope, 0, self.clock_ms);
        }
        was_delayed
    }

    /// Returns whether the newest message with `id` is delayed, stored or cancelled. Returns `None` if the state alone
    /// cannot tell.
    pub fn message_status(&self, name: &Arc<str>, id: &str) -> Option<Whereabouts> {
        if self.delayed.get(name, id).is_some() {
            return Some(Whereabouts::Delayed);
        }
        let job = JobRef {
            id: id.to_owned(),
            serial: None,
        };
        if let Some(view) = self
            .known_job(name, &job, self.clock_ms)
            .filter(|view| view.details.id == id)
        {
            return Some(
                view.details
                    .offset
                    .map_or(Whereabouts::Cancelled, |offset| Whereabouts::Stored { offset }),
            );
        }
        let (mut record, scope) = self.cancellation_dedup_key(name, id);
        id.clone_into(&mut record.id);
        match self.ids.window.find(&record, scope).map(|seen| seen.offset) {
            Some(offset @ 1..) => Some(Whereabouts::Stored { offset }),
            _ => self.is_cancelled(name, id).then_some(Whereabouts::Cancelled),
        }
    }

    /// Returns whether a delayed record with this id was cancelled within the dedup window.
    pub(super) fn is_cancelled(&self, name: &Arc<str>, id: &str) -> bool {
        let (mark, scope) = self.cancellation_dedup_key(name, id);
        self.ids.window.known_outcome(&mark, scope).is_some()
    }

    /// Returns the key under which the dedup window remembers that the message `id` was cancelled.
    ///
    /// The key is a dummy record plus the topic's id scope. The dummy's id contains a space, so it cannot collide with
    /// a real message id.
    fn cancellation_dedup_key(&self, name: &Arc<str>, id: &str) -> (Record, u64) {
        let mark = Record {
            topic: name.clone(),
            id: format!("cancelled {id}"),
            client_id: true,
            ..Record::default()
        };
        (mark, self.topics.get(name).map_or(0, Topic::id_scope))
    }

    fn create_topic(
        &mut self,
        log_index: u64,
        name: &Arc<str>,
        settings: &TopicSettings,
        from_one: bool,
    ) -> Result<(), PublishOutcome> {
        if let Some(topic) = self.topics.existing(name) {
            return (topic.settings() == Some(settings))
                .then_some(())
                .ok_or(PublishOutcome::TopicExists);
        }
        if self.topics.len() as u64 >= self.cluster_limits().topics {
            return Err(PublishOutcome::TooManyTopics);
        }
        if let Some(deleted) = self.topics.get(name).filter(|_| from_one) {
            // Refuse if the current entry has already written records to this topic. Deleting the topic restarts its
            // offsets. That must not happen within an entry, because readers derive offsets by counting the entry's
            // records.
            if deleted.last_log_index == log_index {
                return Err(PublishOutcome::TopicBusy);
            }
            self.topics
                .edit(name, log_index, |topic| topic.restart(log_index));
            self.restart_groups(name);
        }
        self.topics.edit(name, log_index, |topic| {
            topic.undelete();
            topic.configure(settings.clone());
        });
        Ok(())
    }

    /// Moves the groups of a deleted topic to offset 1, because the topic's offsets begin at 1 again.
    pub(super) fn restart_groups(&mut self, name: &Arc<str>) {
        self.groups.restart_topic(name);
        self.consumers
            .restart_groups(name, self.now().into_env(&self.topics));
    }

    /// Fails if deleting the topic's records is not allowed now, for example because of `deny_delete`.
    pub(super) fn check_purge(&self, name: &str) -> Result<(), PublishOutcome> {
        let topic = self.topics.existing(name).ok_or(PublishOutcome::NoSuchTopic)?;
        if topic.effective_settings().deny_delete {
            return Err(PublishOutcome::DeleteDenied);
        }
        if self.sweeps.is_full() {
            return Err(PublishOutcome::TopicBusy);
        }
        Ok(())
    }
}
