//! Creates, configures, purges and deletes topics, and cancels delayed messages.
//!
//! Every change has an id. So a retry cannot delete records that were published after the first attempt.

use std::time::Duration;

use tokio::time::Instant;
use wiber_protocol::{
    command::Command,
    line::{Reply, TopicCommand},
};

use crate::{
    Client, DEFAULT_PUBLISH_DEADLINE, Inner, Setting, TopicAction, TopicSettings,
    attempts::{GaveUp, Idempotency, Outcome},
    link::Answer,
    refusal::explain_answer,
};

/// A change to a topic, for [`Client::change_topic`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicChange {
    topic: String,
    op: TopicAction,
    id: Option<String>,
    deadline: Duration,
    /// See [`TopicCommand::is_flagged`].
    is_flagged: bool,
}

impl TopicChange {
    /// Creates a change without a fixed id: the client generates a new id for each call.
    pub fn new(topic: impl Into<String>, op: TopicAction) -> Self {
        Self {
            topic: topic.into(),
            op,
            id: None,
            deadline: DEFAULT_PUBLISH_DEADLINE,
            is_flagged: false,
        }
    }

    /// Sets the id, like [`crate::Publish::id`]. Repeating the change with the same id has no effect and returns the
    /// original result.
    #[must_use]
    pub fn id(mut self, id: impl Into<String>) -> Self {
        self.id = Some(id.into());
        self
    }

    /// If `only_own` is true, the client cannot cancel another user's job, even if it has the right to manage the
    /// queue.
    #[must_use]
    pub fn only_own(mut self, only_own: bool) -> Self {
        self.is_flagged = only_own && matches!(self.op, TopicAction::Cancel { .. });
        self
    }

    /// Returns a purge of `queue` that also cancels its running and delayed jobs.
    #[must_use]
    pub fn purge_with_jobs(queue: &str) -> Self {
        Self {
            is_flagged: true,
            ..Self::new(
                queue,
                TopicAction::Purge {
                    before: None,
                    key: None,
                },
            )
        }
    }

    /// Sets how long the client retries. The default is [`DEFAULT_PUBLISH_DEADLINE`].
    #[must_use]
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.deadline = deadline;
        self
    }
}

/// Why a change to a topic failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TopicError {
    /// The topic exists with other settings, or without settings.
    #[error("topic_exists: the topic exists, but not with these settings; set them instead")]
    Exists,
    /// The topic does not exist.
    #[error("no_topic: there is no such topic; check the name, or create the topic")]
    NoSuchTopic,
    /// The topic has the setting `deny_delete`.
    #[error("delete_denied: the topic is protected; turn off its setting deny-delete first")]
    DeleteDenied,
    /// No delayed message with this id waits in the topic.
    #[error(
        "not_delayed: no message with this id waits in the topic; it may be delivered or cancelled already"
    )]
    NotDelayed,
    /// The cluster already has the maximum number of topics.
    #[error("too_many_topics: there are {max} already; delete some or raise the limit")]
    TooManyTopics {
        /// The maximum number of topics.
        max: u64,
    },
    /// The id was already used for another change to this topic.
    #[error("id_conflict: the id was used for another change; choose a new one")]
    IdConflict,
    /// The id has expired, so the cluster no longer knows whether it already applied this change. This call changed
    /// nothing.
    #[error("id_expired: the id is too old to tell whether the change was made; check the topic")]
    IdExpired,
    /// The request is invalid, access was denied, or the node's release is too old.
    #[error("{0}")]
    Rejected(String),
    /// The outcome is unknown: the change might have been applied, or might be applied later. It is safe to retry with
    /// the same id.
    #[error("it is not known whether the topic was changed: {0}")]
    Unknown(String),
    /// The deadline passed, and the topic was certainly not changed.
    #[error("no node could change the topic: {0}")]
    Unavailable(String),
}

impl From<GaveUp> for TopicError {
    fn from(why: GaveUp) -> Self {
        match why {
            GaveUp::Denied(reason) => Self::Rejected(reason),
            GaveUp::Unknown(reason) => Self::Unknown(reason),
            GaveUp::Unavailable(reason) => Self::Unavailable(reason),
        }
    }
}

impl Client {
    /// Creates a topic. Also succeeds if the topic exists with the same settings.
    pub async fn create_topic(&self, topic: &str, settings: TopicSettings) -> Result<(), TopicError> {
        let op = TopicAction::Create {
            settings,
            from_one: false,
        };
        self.change_topic(&TopicChange::new(topic, op)).await.map(drop)
    }

    /// Changes the given settings of a topic. Returns the number of records that the new bounds deleted at once.
    pub async fn set_topic(&self, topic: &str, settings: &[Setting]) -> Result<u64, TopicError> {
        self.change_topic(&TopicChange::new(
            topic,
            TopicAction::set(settings.iter().cloned()),
        ))
        .await
    }

    /// Deletes the records that have this `key` and an offset below `before`. Returns how many were deleted. If
    /// `before` or `key` is `None`, that filter is not applied.
    pub async fn purge_topic(
        &self,
        topic: &str,
        before: Option<u64>,
        key: Option<&str>,
    ) -> Result<u64, TopicError> {
        let key = key.map(str::to_owned);
        self.change_topic(&TopicChange::new(topic, TopicAction::Purge { before, key }))
            .await
    }

    /// Deletes a topic with its consumer groups, and returns the number of deleted records. Also succeeds if there is
    /// no such topic.
    pub async fn delete_topic(&self, topic: &str) -> Result<u64, TopicError> {
        self.change_topic(&TopicChange::new(topic, TopicAction::Delete))
            .await
    }

    /// Deletes a delayed message before it is delivered.
    pub async fn cancel(&self, topic: &str, message_id: &str) -> Result<(), TopicError> {
        let id = message_id.to_owned();
        self.change_topic(&TopicChange::new(topic, TopicAction::Cancel { id }))
            .await
            .map(drop)
    }

    /// Makes any change to a topic, with retries until its deadline. Returns the number of deleted records.
    pub async fn change_topic(&self, change: &TopicChange) -> Result<u64, TopicError> {
        let until = Instant::now() + change.deadline;
        let id = change.id.clone().unwrap_or_else(|| self.make_id());
        let command = Command::Topic(TopicCommand {
            topic: &change.topic,
            op: change.op.clone(),
            id: Some(&id),
            is_flagged: change.is_flagged,
        });
        let mut line = Vec::new();
        command
            .write(&mut line)
            .map_err(|error| TopicError::Rejected(error.to_string()))?;
        let judge = |answer: &Answer, may_be_made| self.inner.judge_change(&answer.reply, may_be_made);
        self.inner
            .retry_until(&line.into(), Idempotency::Idempotent, until, judge)
            .await?
    }
}

impl Inner {
    fn judge_change(&self, line: &str, may_be_made: bool) -> Outcome<Result<u64, TopicError>> {
        let error = match Reply::parse(line) {
            Some(Reply::TopicCreated { .. }) => return Outcome::Done(Ok(0)),
            Some(Reply::Cancelled { .. }) => return Outcome::Done(Ok(1)),
            Some(
                Reply::TopicSet { removed, .. }
                | Reply::TopicPurged { removed, .. }
                | Reply::TopicDeleted { removed, .. },
            ) => return Outcome::Done(Ok(removed)),
            Some(Reply::TopicExists { .. }) => TopicError::Exists,
            Some(Reply::NoSuchTopic { .. }) => TopicError::NoSuchTopic,
            Some(Reply::DeleteDenied { .. }) => TopicError::DeleteDenied,
            Some(Reply::NotDelayed { .. }) => TopicError::NotDelayed,
            Some(Reply::TooManyTopics { max }) => TopicError::TooManyTopics { max },
            Some(Reply::IdConflict { .. }) => TopicError::IdConflict,
            Some(Reply::IdExpired { .. }) => TopicError::IdExpired,
            Some(Reply::Refused { .. }) => TopicError::Rejected(explain_answer(line)),
            _ => return self.judge_failure(line),
        };
        // This attempt was refused, but an earlier unanswered attempt could still reach the node and succeed. If there
        // was one, report the outcome as unknown.
        Outcome::Done(Err(if may_be_made {
            TopicError::Unknown(error.to_string())
        } else {
            error
        }))
    }
}
