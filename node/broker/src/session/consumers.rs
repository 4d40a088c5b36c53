//! Gives a user access to the messages of NATS consumers, including consumers that other users have created.

use std::sync::Arc;

use super::Session;
use crate::{
    broker::consumers::NatsConsumer,
    jetstream::{config::ConsumerConfig, stream_target::StreamTarget},
    rights::{Forbidden, Rights, SubjectUse, TopicRight},
};

/// The rights of a user who is limited to some subjects of a stream. A waiting pull keeps this value, because the
/// consumer's filters can change during the wait. The pull then checks the new filters against these rights.
pub struct SubjectLimit {
    rights: Rights,
    stream: Arc<StreamTarget>,
    /// The last configuration that has passed the check.
    allowed: Option<Arc<ConsumerConfig>>,
}

impl SubjectLimit {
    /// Fails unless the user may read every subject that the filters in `config` select.
    pub fn check(&mut self, config: &Arc<ConsumerConfig>) -> Result<(), Forbidden> {
        if self
            .allowed
            .as_ref()
            .is_some_and(|allowed| Arc::ptr_eq(allowed, config))
        {
            return Ok(());
        }
        let check = |subject| {
            let used = SubjectUse::read(&self.stream.name, subject);
            self.rights.check_in_stream(used, &self.stream.subjects)
        };
        let mut subjects = config.subjects();
        check(subjects.next())?;
        subjects.try_for_each(|subject| check(Some(subject)))?;
        self.allowed = Some(config.clone());
        Ok(())
    }
}

impl Session {
    /// Returns the user's subject restrictions for `stream`. Returns `None` if no such restriction can apply to this
    /// user, or if the stream is unknown.
    pub fn subject_limit(&self, stream: &str) -> Option<SubjectLimit> {
        if !self.rights.depends_on_streams(SubjectUse::read(stream, None)) {
            return None;
        }
        Some(SubjectLimit {
            rights: self.rights.clone(),
            stream: self.broker.routes().stream_by_name(stream)?.clone(),
            allowed: None,
        })
    }

    /// Returns a handle for receiving the messages of the consumer `name`. Returns `None` if this node does not know
    /// the consumer.
    pub fn consumer(&self, stream: &str, name: &str) -> Result<Option<Arc<NatsConsumer>>, Forbidden> {
        self.rights.check_topic(TopicRight::Subscribe, stream)?;
        let Some(consumer) = self.broker.consumer(stream, name) else {
            return Ok(None);
        };
        self.check_consumer_subjects(stream, name)?;
        Ok(Some(consumer))
    }

    /// Fails unless the user has the right to read every message that the consumer `name` can deliver.
    pub fn check_consumer(&self, stream: &str, name: &str) -> Result<(), Forbidden> {
        self.rights.check_topic(TopicRight::Subscribe, stream)?;
        self.check_consumer_subjects(stream, name)
    }

    /// Checks that the user may read the subjects in a consumer's filters. If this node does not know the consumer, the
    /// user must be allowed to read all subjects of the stream.
    fn check_consumer_subjects(&self, stream: &str, name: &str) -> Result<(), Forbidden> {
        if !self.rights.depends_on_streams(SubjectUse::read(stream, None)) {
            return Ok(());
        }
        let Some(replica) = self.broker.replica() else {
            return Ok(());
        };
        let local = self.broker.consumers.local(stream, name);
        let local = local.and_then(|local| local.with_state(|consumer| consumer.definition.clone()));
        let state = replica.state.read();
        let definition =
            local.or_else(|| Some(state.consumers.nats_consumer(stream, name)?.definition.clone()));
        let filters = definition
            .as_ref()
            .map_or(&[][..], |definition| &definition.filters);
        self.rights.check_filters(stream, filters, &state.streams)
    }
}
