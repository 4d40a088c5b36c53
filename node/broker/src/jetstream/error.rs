//! The errors of `JetStream`. Clients compare their numbers, and some of their texts, with those of `nats-server`.

use std::borrow::Cow;

use crate::{Broker, GrantError, NO_LEADER, read::fetch::FetchError, write::PublishResult};
use serde::Serialize;
use wiber_protocol::{
    rpc::PublishOutcome,
    stream_op::StreamRefusal,
    work_op::{Expiry, WorkOutcome},
};
use wiber_state::{MAX_STREAM_SUBJECTS, State};

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ApiError {
    /// Like the status code of HTTP.
    pub code: u16,
    pub err_code: u16,
    pub description: Cow<'static, str>,
}

const fn fixed(code: u16, err_code: u16, description: &'static str) -> ApiError {
    ApiError {
        code,
        err_code,
        description: Cow::Borrowed(description),
    }
}

impl ApiError {
    pub const BAD_REQUEST: Self = fixed(400, 10003, "bad request");
    pub const NO_STREAM: Self = fixed(404, 10059, "stream not found");
    pub const NO_CONSUMER: Self = fixed(404, 10014, "consumer not found");
    pub const NO_MESSAGE: Self = fixed(404, 10037, "no message found");
    pub const NO_SEQUENCE: Self = fixed(400, 10043, "sequence not found");
    pub const OTHER_STREAM: Self = fixed(400, 10056, "stream name in subject does not match request");
    pub const SEALED: Self = fixed(400, 10109, "invalid operation on sealed stream");
    pub const TOO_MANY_CONSUMERS: Self = fixed(400, 10026, "maximum consumers limit reached");
    pub const OUTDATED: Self = fixed(
        503,
        10008,
        "another client changed the stream or consumer at the same time: try again",
    );
    pub const ALREADY_STORED: Self = fixed(
        409,
        10003,
        "already_stored: the stream has a message with this Nats-Msg-Id, so nothing was acknowledged",
    );
    pub const UNKNOWN_RESULT: Self = fixed(
        503,
        10008,
        "the leader did not confirm the change, which may still take effect",
    );

    pub fn new(code: u16, err_code: u16, description: impl Into<Cow<'static, str>>) -> Self {
        let description = description.into();
        Self {
            code,
            err_code,
            description,
        }
    }

    pub fn unavailable(reason: &str) -> Self {
        Self::new(
            503,
            10008,
            format!("JetStream system temporarily unavailable: {reason}"),
        )
    }

    pub fn expired(expiry: Expiry) -> Self {
        Self::new(409, 10003, format!("receipt_expired: {expiry}"))
    }

    pub fn forbidden(reason: String) -> Self {
        Self::new(403, 10003, reason)
    }

    pub fn invalid_json(error: &dyn std::fmt::Display) -> Self {
        Self::new(400, 10025, format!("invalid JSON: {error}"))
    }

    /// Returns the outcomes of a submission, or why it has none.
    pub fn unless_committed(result: PublishResult) -> Result<Vec<PublishOutcome>, Self> {
        match result {
            PublishResult::Committed(outcomes) | PublishResult::Forwarded(outcomes) => Ok(outcomes),
            PublishResult::NotLeader | PublishResult::Unreachable(_) => {
                Err(Self::unavailable(&format!("{NO_LEADER}, so nothing was stored")))
            }
            PublishResult::NoRoom => Err(fixed(503, 10077, "a node's disk is full, so nothing was stored")),
            PublishResult::Unknown => Err(Self::UNKNOWN_RESULT),
        }
    }
}

/// Like [`require`], for a text that is made only if it is needed.
pub fn require_with(
    condition: bool,
    (code, err_code): (u16, u16),
    text: std::fmt::Arguments<'_>,
) -> Result<(), ApiError> {
    if condition {
        Ok(())
    } else {
        Err(ApiError::new(code, err_code, text.to_string()))
    }
}

/// Fails with the error of these numbers and this text unless `condition` holds.
pub fn require(condition: bool, (code, err_code): (u16, u16), text: &'static str) -> Result<(), ApiError> {
    condition.then_some(()).ok_or(fixed(code, err_code, text))
}

impl From<GrantError> for ApiError {
    fn from(error: GrantError) -> Self {
        Self::unavailable(&error.to_string())
    }
}

impl From<FetchError> for ApiError {
    fn from(error: FetchError) -> Self {
        Self::new(500, 10051, format!("cannot read the stream: {error}"))
    }
}

impl Broker {
    /// Returns the error for a message or a change that the log has refused.
    pub fn refusal(&self, stream: &str, outcome: PublishOutcome) -> ApiError {
        let replica = self.replica();
        match outcome {
            PublishOutcome::NoSuchTopic => ApiError::NO_STREAM,
            PublishOutcome::NoSuchGroup => ApiError::NO_CONSUMER,
            PublishOutcome::TopicBusy => ApiError::OUTDATED,
            PublishOutcome::OffsetMismatch { end: last } | PublishOutcome::KeyMismatch { offset: last } => {
                ApiError::new(400, 10071, format!("wrong last sequence: {last}"))
            }
            PublishOutcome::DeleteDenied => {
                fixed(500, 10110, "the stream's topic has the setting deny_delete")
            }
            PublishOutcome::TooManyTopics => fixed(
                400,
                10027,
                "maximum number of topics reached: raise limits.max_topics in cluster.yaml",
            ),
            PublishOutcome::TooManyTracked => fixed(
                503,
                10077,
                "maximum messages of the cluster exceeded: use fewer subjects, delete some, or raise limits.max_tracked_records in cluster.yaml",
            ),
            PublishOutcome::Work(WorkOutcome::Expired(expiry)) => ApiError::expired(expiry),
            PublishOutcome::NeedsFormat2 | PublishOutcome::NeedsFormat3 => ApiError::unavailable(
                &replica
                    .map(|replica| {
                        replica.format_refusal(if outcome == PublishOutcome::NeedsFormat2 {
                            2
                        } else {
                            3
                        })
                    })
                    .unwrap_or_default(),
            ),
            PublishOutcome::Stream(refusal) => stream_refusal(
                refusal,
                stream,
                replica.as_ref().map(|replica| replica.state()).as_deref(),
            ),
            other => ApiError::new(500, 10051, format!("unexpected result: {other:?}")),
        }
    }
}

fn stream_refusal(refusal: StreamRefusal, stream: &str, state: Option<&State>) -> ApiError {
    let (max_streams, last_id) = (state.map_or(0, State::max_streams), || {
        Some(&*state?.streams.get(stream)?.last_id)
    });
    match refusal {
        StreamRefusal::Outdated => ApiError::OUTDATED,
        StreamRefusal::SubjectsOverlap => fixed(400, 10065, "subjects overlap with an existing stream"),
        StreamRefusal::TooManyStreams => ApiError::new(
            400,
            10027,
            format!(
                "maximum number of streams reached: {max_streams} streams with {MAX_STREAM_SUBJECTS} subjects in all"
            ),
        ),
        StreamRefusal::TooManyConsumers => ApiError::TOO_MANY_CONSUMERS,
        StreamRefusal::FiltersOverlap => {
            fixed(400, 10100, "filtered consumer not unique on workqueue stream")
        }
        StreamRefusal::NoSuchMessage => ApiError::NO_SEQUENCE,
        StreamRefusal::MessageHasNoKey => fixed(
            500,
            10057,
            "a record without a key can only be deleted from the start of its stream",
        ),
        StreamRefusal::WideWildcard => fixed(
            400,
            10003,
            "the wildcard of an expectation or a rollup covers more than 1024 subjects",
        ),
        StreamRefusal::WorkQueueNeedsKeys => fixed(
            500,
            10052,
            "a work queue cannot take over a topic that has records without a key",
        ),
        StreamRefusal::TopicHasOtherLimits => fixed(
            400,
            10058,
            "a topic of this name has records and other limits: give the stream the same limits, or another name",
        ),
        StreamRefusal::Sealed => ApiError::SEALED,
        StreamRefusal::WrongLastId => ApiError::new(
            400,
            10070,
            format!("wrong last msg ID: {}", last_id().unwrap_or_default()),
        ),
        StreamRefusal::MaxMessages => fixed(503, 10077, "maximum messages exceeded"),
        StreamRefusal::MaxBytes => fixed(503, 10077, "maximum bytes exceeded"),
        StreamRefusal::MaxMessagesOfSubject => fixed(503, 10077, "maximum messages per subject exceeded"),
    }
}
