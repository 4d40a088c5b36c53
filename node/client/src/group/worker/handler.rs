//! What a handler of the worker loop returns.

use std::{fmt, time::Duration};

use bytes::Bytes;
use wiber_protocol::{jobs::DeferScope, work::MAX_DELAY_MS};

use crate::Publish;

/// The error that a handler returns when its job fails. Any other error converts into a request for a retry, so a
/// handler can use `?`. The name of the converted error's type becomes the [kind](Self::kind).
#[derive(Clone, Debug, Eq)]
pub struct JobError {
    pub(super) text: String,
    pub(super) kind: Option<String>,
    pub(super) then: NextAction,
}

/// Equality ignores the kind. So a converted error equals a `JobError::retry` with the same text.
impl PartialEq for JobError {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text && self.then == other.then
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NextAction {
    Retry(Option<Duration>),
    Defer(Duration, DeferScope),
    Reject,
}

impl JobError {
    /// Asks for another attempt after the group's backoff. If the group has no backoff, the delays are 1 s, 5 s, 30 s,
    /// 2 min, 10 min, 30 min, and then an hour. If this was the last attempt, `text` becomes the dead letter's error.
    pub fn retry(text: impl fmt::Display) -> Self {
        Self {
            text: text.to_string(),
            kind: None,
            then: NextAction::Retry(None),
        }
    }

    /// Like [`Self::retry`], but waits for `delay` instead of the backoff. The maximum is 30 days.
    pub fn retry_after(delay: Duration, text: impl fmt::Display) -> Self {
        Self {
            text: text.to_string(),
            kind: None,
            then: NextAction::Retry(Some(delay.min(Duration::from_millis(MAX_DELAY_MS)))),
        }
    }

    /// Runs the job again after `delay`, at most 30 days, without costing an attempt. Use this when a service answers
    /// with `Retry-After`.
    pub fn defer(delay: Duration) -> Self {
        Self::deferred(delay, DeferScope::Job)
    }

    /// Like [`Self::defer`], and no other job of the group starts until then.
    pub fn defer_group(delay: Duration) -> Self {
        Self::deferred(delay, DeferScope::Group)
    }

    /// Like [`Self::defer`], but also holds back the other jobs in the same lane (a subdivision of the queue) for
    /// `delay`.
    pub fn defer_lane(delay: Duration) -> Self {
        Self::deferred(delay, DeferScope::Lane)
    }

    fn deferred(delay: Duration, scope: DeferScope) -> Self {
        Self {
            text: "deferred".to_owned(),
            kind: None,
            then: NextAction::Defer(delay.min(Duration::from_millis(MAX_DELAY_MS)), scope),
        }
    }

    /// Makes the job a dead letter now.
    pub fn reject(text: impl fmt::Display) -> Self {
        Self {
            text: text.to_string(),
            kind: None,
            then: NextAction::Reject,
        }
    }

    /// Sets the kind of the error, such as `NotFound`, which appears in the job's details. Only its first 256 bytes are
    /// kept.
    #[must_use]
    pub fn kind(mut self, kind: impl fmt::Display) -> Self {
        self.kind = Some(kind.to_string());
        self
    }
}

impl<E: std::error::Error> From<E> for JobError {
    fn from(error: E) -> Self {
        let path = std::any::type_name::<E>().split('<').next().unwrap_or_default();
        // Use the type's short name as the kind. If that name is just `Error`, use the full path, because many types
        // have this name.
        Self::retry(error).kind(
            path.rsplit("::")
                .next()
                .filter(|name| *name != "Error")
                .unwrap_or(path),
        )
    }
}

/// The messages and the result value that are stored together with a job's acknowledgement. A handler returns `()`, one
/// message, a list of messages, or a value as `String` or [`Bytes`].
///
/// The value is empty by default, and is stored only if the job [asks for its result](Publish::ask_result). If the
/// value is too large, the job still counts as done, but the value is not stored.
#[derive(Clone, Debug, Default)]
pub struct JobResults {
    pub(super) messages: Vec<Publish>,
    pub(super) value: Bytes,
}

impl JobResults {
    /// Sets the job's result value, which is stored in addition to the messages.
    #[must_use]
    pub fn value(mut self, value: impl Into<Bytes>) -> Self {
        self.value = value.into();
        self
    }
}

impl From<String> for JobResults {
    fn from(value: String) -> Self {
        Self::default().value(value)
    }
}

impl From<Bytes> for JobResults {
    fn from(value: Bytes) -> Self {
        Self::default().value(value)
    }
}

impl From<()> for JobResults {
    fn from((): ()) -> Self {
        Self::default()
    }
}

impl From<Publish> for JobResults {
    fn from(message: Publish) -> Self {
        vec![message].into()
    }
}

impl From<Vec<Publish>> for JobResults {
    fn from(messages: Vec<Publish>) -> Self {
        Self {
            messages,
            value: Bytes::new(),
        }
    }
}
