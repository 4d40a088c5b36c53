//! Decides who is allowed to cancel or replace a delayed message.
//!
//! If the permission depends on the message's subject or owner, the node reads the message first, and refuses an
//! unknown id. A different message could take over the id between this check and the commit. So
//! the cancellation names the exact message that was checked, and `apply` cancels no other.

use wiber_protocol::{
    job_op::{Cancellable, JobOp, Replaceable},
    line::TopicCommand,
    record::Origin,
    topic_op::TopicAction,
};

use super::{WriteError, Writer};
use crate::{
    refusal::AccessError,
    rights::{Forbidden, SubjectUse, TopicRight},
    session::Session,
};

/// A user's rights to cancel the delayed messages of one topic. Pass this value to [`Writer::cancel`].
pub struct CancelPermission<'a> {
    change: &'a TopicCommand<'a>,
    id: &'a str,
    /// Whether the user may cancel the jobs of other users.
    for_others: Result<(), Forbidden>,
    /// Whether the message must be read to check the user's right. That is the case if the right depends on the
    /// message's subject, or on the user who has enqueued the message.
    reads: Result<bool, AccessError>,
}

impl CancelPermission<'_> {
    /// Returns whether [`Writer::cancel`] must read the message to check the user's permission. If so, the caller must
    /// first wait for its earlier publishes to finish, because the message could be one of them.
    pub fn reads_message(&self) -> bool {
        matches!(self.reads, Ok(true))
    }
}

impl Session {
    /// Checks the user's right to cancel a delayed message. Returns a condition that the message must still meet when
    /// `apply` cancels it, or `None` if the cancellation is unconditional.
    async fn check_cancel(&self, request: CancelPermission<'_>) -> Result<Option<Cancellable>, WriteError> {
        let CancelPermission {
            change,
            id,
            for_others,
            reads,
        } = request;
        let (topic, own) = (change.topic, Cancellable::Own(self.user().map(Into::into)));
        if !reads? {
            return Ok(for_others.is_err().then_some(own));
        }
        let replica = self.freshly_confirmed_replica().await?;
        let delayed = replica.delayed_record(topic, id).await?;
        let stamper = self.broker.stamper();
        let record = stamper.topic_op(&stamper.moment(), topic.into(), change.id, change.op.clone());
        // A repeated request must cancel nothing, and only get the answer of its first attempt. So skip the checks, and
        // return a condition that matches no message.
        let origin = if replica.state.read().is_repeated_change(&record) {
            None
        } else {
            let delayed = delayed.ok_or_else(|| WriteError::NotDelayed(id.to_owned()))?;
            self.authorize(SubjectUse::publish(topic, delayed.extras().key.as_deref()))
                .await?;
            if !replica.state.read().is_cancellable(&record.topic, id, &own) {
                for_others.map_err(AccessError::from)?;
            }
            delayed.extras().releases
        };
        let Origin { log_index, ordinal } = origin.unwrap_or_default();
        Ok(Some(Cancellable::At { log_index, ordinal }))
    }

    /// Decides which existing jobs this user can replace by enqueuing a job with a unique name. Replacing
    /// another user's job requires the right to manage `queue`. With `only_own`, another user's delayed job is never
    /// replaced.
    pub(super) async fn replaceable_jobs(
        &self,
        queue: &str,
        only_own: bool,
    ) -> Result<Replaceable, AccessError> {
        match self.authorize(SubjectUse::manage(queue, None)).await {
            Err(AccessError::Forbidden(_)) => return Ok(Replaceable::None),
            checked => checked?,
        }
        Ok(if only_own {
            Replaceable::Undelayed
        } else {
            Replaceable::All
        })
    }
}

impl Writer {
    /// Prepares `change`, which cancels the delayed message `id`. With `--own`, cancelling another user's job is
    /// refused, even if this user has the right to manage the queue.
    pub async fn prepare_cancel<'a>(
        &self,
        change: &'a TopicCommand<'a>,
        id: &'a str,
    ) -> CancelPermission<'a> {
        let (session, topic) = (&self.session, change.topic);
        let for_others = match session.rights.check_name(TopicRight::Manage, topic) {
            Ok(()) if change.is_flagged => Err(Forbidden::JobOfOther),
            checked => checked,
        };
        let reads = match session.authorize(SubjectUse::publish(topic, Some(">"))).await {
            Err(AccessError::Forbidden(Forbidden::Subjects { .. })) => Ok(true),
            Ok(()) if for_others.is_err() => {
                let replica = session.confirmed_replica().await;
                replica.map(|replica| replica.state.read().jobs.has_queue(topic))
            }
            checked => checked.map(|()| false),
        };
        CancelPermission {
            change,
            id,
            for_others,
            reads,
        }
    }

    /// Adds the cancellation of a delayed message.
    pub async fn cancel(&mut self, request: CancelPermission<'_>) -> Result<(), WriteError> {
        let (change, id, mut condition) = (request.change, request.id.to_owned(), None);
        let allowed = self
            .session
            .check_cancel(request)
            .await
            .map(|checked| condition = checked);
        self.audit_next(
            self.session.audit_topic_change(change.topic, &change.op),
            allowed,
            false,
        )?;
        self.add(change.topic, |stamper, moment, topic| {
            let mut record = stamper.topic_op(moment, topic, change.id, TopicAction::Cancel { id });
            record.extras.get_or_insert_default().job_op = condition.map(|of| JobOp::CancelIf(of).into());
            record
        });
        Ok(())
    }
}
