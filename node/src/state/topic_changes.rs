//! Applies requests to create, configure, purge and delete topics.

use std::sync::Arc;

use wiber_protocol::{
    record::Record,
    rpc::PublishOutcome,
    topic_op::{TopicOp, TopicSettings},
};

use super::{State, Table, Topic};

/// The scope in which the ids of changes are remembered. Unlike message ids, they outlive a deletion, so that a
/// late retry cannot delete the topic's successor.
const CHANGES: u64 = u64::MAX;

impl State {
    pub(super) fn change_topic(&mut self, log_index: u64, record: &Record, op: &TopicOp) -> PublishOutcome {
        if !self.is_format_2() {
            return PublishOutcome::NeedsFormat2;
        }
        match self
            .dedup
            .known_outcome(record, CHANGES)
            .filter(|_| record.client_id)
        {
            Some(PublishOutcome::Duplicate { offset: removed }) => {
                return PublishOutcome::TopicChanged { removed };
            }
            Some(refusal) => return refusal,
            None => {}
        }
        let name = &record.topic;
        let count =
            |state: &Self| state.topics.get(name).map_or(0, Topic::records) + state.delayed.count_in(name);
        let before = count(self);
        if let Err(refusal) = self.try_change(log_index, name, op) {
            return refusal;
        }
        let removed = before - count(self);
        self.remember(record, CHANGES, removed);
        PublishOutcome::TopicChanged { removed }
    }

    pub(super) fn try_change(
        &mut self,
        log_index: u64,
        name: &Arc<str>,
        op: &TopicOp,
    ) -> Result<(), PublishOutcome> {
        match op {
            TopicOp::Create { settings, from_one } => self.create(log_index, name, settings, *from_one)?,
            TopicOp::Set(changes) => {
                let topic = self.topics.existing(name).ok_or(PublishOutcome::NoSuchTopic)?;
                let settings = topic
                    .bounds()
                    .chosen()
                    .into_iter()
                    .chain(changes.iter().cloned())
                    .collect();
                self.topics
                    .edit(name, log_index, |topic| topic.configure(settings));
            }
            TopicOp::Purge { before, key } => self.purge(name, before.unwrap_or(u64::MAX), key.as_deref())?,
            TopicOp::Delete => {
                if self.topics.existing(name).is_some() {
                    self.purge(name, u64::MAX, None)?;
                    self.topics
                        .edit(name, log_index, |topic| topic.delete(self.clock_ms));
                }
                self.delayed.remove_topic(name);
                self.groups.delete_topic(name);
                self.streams.remove(log_index, name);
            }
            TopicOp::Cancel { id } => {
                if !self.delayed.remove(&(name.clone(), id.as_str().into())) {
                    return Err(PublishOutcome::NotDelayed);
                }

                let (mark, scope) = self.cancellation(name, id);
                self.remember(&mark, scope, 0);
            }
        }
        Ok(())
    }

    /// Returns whether a delayed record with this id was cancelled within the dedup window.
    pub(super) fn is_cancelled(&self, name: &Arc<str>, id: &str) -> bool {
        let (mark, scope) = self.cancellation(name, id);
        self.dedup.known_outcome(&mark, scope).is_some()
    }

    /// Returns the record and the scope by which the dedup window remembers a cancellation. No message id has a space.
    fn cancellation(&self, name: &Arc<str>, id: &str) -> (Record, u64) {
        let mark = Record {
            topic: name.clone(),
            id: format!("cancelled {id}"),
            client_id: true,
            ..Record::default()
        };
        (mark, self.topics.get(name).map_or(0, Topic::id_scope))
    }

    fn create(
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
            // Readers count the offsets within an entry, so these must be consecutive.
            if deleted.last_log_index == log_index {
                return Err(PublishOutcome::TopicBusy);
            }
            self.topics
                .edit(name, log_index, |topic| topic.restart(log_index));
            self.groups.restart_topic(name);
        }
        self.topics.edit(name, log_index, |topic| {
            topic.revive();
            topic.configure(settings.clone());
        });
        Ok(())
    }

    fn purge(&mut self, name: &Arc<str>, before: u64, key: Option<&str>) -> Result<(), PublishOutcome> {
        if self
            .topics
            .existing(name)
            .ok_or(PublishOutcome::NoSuchTopic)?
            .bounds()
            .deny_delete
        {
            return Err(PublishOutcome::DeleteDenied);
        }
        let table = self.topics.edit(name, 0, |topic| topic.purge(before, key));
        self.garbage.extend(table.map(|table| *table));
        Ok(())
    }

    /// Returns the tables of purged topics. Freeing millions of rows takes seconds, so it must not hold the lock.
    pub fn take_garbage(&mut self) -> Vec<Table> {
        std::mem::take(&mut self.garbage)
    }
}
