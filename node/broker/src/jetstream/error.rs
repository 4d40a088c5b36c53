//! The errors of `JetStream`. Their codes, and some of their texts, must match those of `nats-server`, because clients
//! test for them.

use std::borrow::Cow;

use serde::Serialize;
use wiber_protocol::rpc::PublishOutcome;

use crate::{read::fetch::FetchError, refusal::Unavailable, rights::Forbidden, write::PublishResult};

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ApiError {
    /// Like the status code of HTTP.
    pub code: u16,
    pub err_code: u16,
    pub description: Cow<'static, str>,
}

pub(crate) const fn static_error(code: u16, err_code: u16, description: &'static str) -> ApiError {
    ApiError {
        code,
        err_code,
        description: Cow::Borrowed(description),
    }
}

impl ApiError {
    pub const API_LEVEL: Self = static_error(412, 10185, "JetStream minimum api level required");
    pub const BAD_REQUEST: Self = static_error(400, 10003, "bad request");
    pub const NO_STREAM: Self = static_error(404, 10059, "stream not found");
    pub const NO_CONSUMER: Self = static_error(404, 10014, "consumer not found");
    pub const NO_MESSAGE: Self = static_error(404, 10037, "no message found");
    pub const NO_SEQUENCE: Self = static_error(400, 10043, "sequence not found");
    pub const OTHER_STREAM: Self = static_error(400, 10056, "stream name in subject does not match request");
    pub const SEALED: Self = static_error(400, 10109, "invalid operation on sealed stream");
    pub const TOO_MANY_CONSUMERS: Self = static_error(400, 10026, "maximum consumers limit reached");
    pub const OUTDATED: Self = static_error(
        503,
        10008,
        "another client changed the stream or consumer at the same time: try again",
    );
    pub const ALREADY_STORED: Self = static_error(
        409,
        10003,
        "already_stored: the stream has a message with this Nats-Msg-Id, so nothing was acknowledged",
    );
    pub const UNKNOWN_RESULT: Self = static_error(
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

    pub fn unavailable(reason: &(impl std::fmt::Display + ?Sized)) -> Self {
        Self::new(
            503,
            10008,
            format!("JetStream system temporarily unavailable: {reason}"),
        )
    }

    pub fn invalid_json(error: &dyn std::fmt::Display) -> Self {
        Self::new(400, 10025, format!("invalid JSON: {error}"))
    }

    /// Returns the outcome of each record if the submission was committed. Otherwise returns an error with the reason.
    pub(crate) fn require_committed(result: PublishResult) -> Result<Vec<PublishOutcome>, Self> {
        match result {
            PublishResult::Committed(outcomes) | PublishResult::Forwarded(outcomes) => Ok(outcomes),
            PublishResult::NotLeader | PublishResult::Unreachable(_) => Err(Self::unavailable(
                "this node reaches no leader with a majority, so nothing was stored",
            )),
            PublishResult::NoRoom => Err(static_error(
                503,
                10077,
                "a node's disk is full, so nothing was stored",
            )),
            PublishResult::Unknown => Err(Self::UNKNOWN_RESULT),
        }
    }
}

/// Like [`require`], but formats the error's text only if the condition fails.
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

/// Fails unless `condition` holds. The error has the given `code`, `err_code` and `text`.
pub fn require(condition: bool, (code, err_code): (u16, u16), text: &'static str) -> Result<(), ApiError> {
    condition.then_some(()).ok_or(static_error(code, err_code, text))
}

impl From<FetchError> for ApiError {
    fn from(error: FetchError) -> Self {
        Self::new(500, 10051, format!("cannot read the stream: {error}"))
    }
}

impl From<Unavailable> for ApiError {
    fn from(error: Unavailable) -> Self {
        Self::unavailable(&error)
    }
}

impl From<Forbidden> for ApiError {
    fn from(error: Forbidden) -> Self {
        Self::new(403, 10003, error.to_string())
    }
}
