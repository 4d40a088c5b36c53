//! Decides who may cancel a delayed message.
//!
//! `apply` cancels whatever has the id. So if the right depends on the message, an unknown id is refused here. Otherwise
//! another user could publish a message with that id before the cancellation is applied.

use wiber_protocol::{line::TopicCommand, topic_op::TopicAction};

use super::{WriteError, Writer};
use crate::{
    refusal::AccessError,
    rights::{Forbidden, SubjectUse, TopicRight},
    session::Session,
};

impl Session {
    /// Returns whether the user may cancel only some of a topic's delayed messages: those with certain subjects, or
    /// those that are no other user's jobs.
    async fn cancels_only_some(&self, topic: &str, only_own: bool) -> Result<bool, AccessError> {
        match self.authorize(SubjectUse::publish(topic, Some(">"))).await {
            Err(AccessError::Forbidden(Forbidden::Subjects { .. })) => return Ok(true),
            checked => checked?,
        }
        if self.check_cancels_for_others(topic, only_own).is_ok() {
            return Ok(false);
        }
        Ok(self.confirmed_replica().await?.state.read().jobs.has_queue(topic))
    }

    fn check_cancels_for_others(&self, queue: &str, only_own: bool) -> Result<(), Forbidden> {
        self.rights.check_name(TopicRight::Manage, queue)?;
        if only_own {
            Err(Forbidden::JobOfOther)
        } else {
            Ok(())
        }
    }

    async fn check_cancel(
        &self,
        change: &TopicCommand<'_>,
        id: &str,
        only_own: bool,
    ) -> Result<(), WriteError> {
        let topic = change.topic;
        if !self.cancels_only_some(topic, only_own).await? {
            return Ok(());
        }
        let replica = self.confirmed_anew().await?;
        let delayed = replica.delayed_record(topic, id).await?;
        let stamper = self.broker.stamper();
        let request = stamper.topic_op(&stamper.moment(), topic.into(), change.id, change.op.clone());
        if replica.state.read().is_repeated_change(&request) {
            return Ok(());
        }
        let delayed = delayed.ok_or_else(|| WriteError::NotDelayed(id.to_owned()))?;
        let key = delayed.extras().key.as_deref();
        self.authorize(SubjectUse::publish(topic, key)).await?;
        let state = replica.state.read();
        if state
            .user_of_delayed(topic, id)
            .is_some_and(|user| Some(user) != self.user())
        {
            self.check_cancels_for_others(topic, only_own)
                .map_err(AccessError::from)?;
        }
        Ok(())
    }
}

impl Writer {
    /// Returns whether [`Self::cancel`] may read the message. The caller must then await its earlier publishes first.
    pub async fn reads_to_cancel(&self, topic: &str, only_own: bool) -> bool {
        !matches!(self.session.cancels_only_some(topic, only_own).await, Ok(false))
    }

    /// Cancels the delayed message `id`. With `only_own`, another user's job is refused even if this user may manage the queue.
    pub async fn cancel(
        &mut self,
        change: &TopicCommand<'_>,
        id: &str,
        only_own: bool,
    ) -> Result<(), WriteError> {
        let allowed = self.session.check_cancel(change, id, only_own).await;
        let entry = self.session.audit_topic_change(change.topic, &change.op);
        self.audit_next(entry, allowed, false)?;
        self.add_change(change.topic, change.id, TopicAction::Cancel { id: id.to_owned() });
        Ok(())
    }
}
