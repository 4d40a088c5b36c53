//! The error answers of the HTTP API, and the HTTP status for each error of the client library.

use std::collections::BTreeMap;

use axum::{
    Extension, Json,
    http::StatusCode,
    response::{IntoResponse, Response},
};
use serde::Serialize;
use serde_json::Value;
use wiber_api::service::ServiceError;
use wiber_client::{
    AckError, BatchError, LineError, PublishError, ReadError, Refusal, RequestError, ResultError,
    ScheduleError, TopicError, WorkError, WorkRefusal, queue_removal::RemovalError,
};

use super::{ErrorCode, ErrorKind};
use crate::messages::{PublishFailure, outcome_unknown};

/// An error answer: an HTTP status and the JSON object `{"detail": text}`. Some errors add more keys for scripts, such
/// as the message's id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ApiError {
    status: StatusCode,
    detail: String,
    code: Option<ErrorCode>,
    /// The keys of the JSON object besides `detail`.
    fields: BTreeMap<&'static str, Value>,
}

impl ApiError {
    pub(crate) fn new(status: StatusCode, detail: impl Into<String>) -> Self {
        Self {
            status,
            detail: detail.into(),
            code: None,
            fields: BTreeMap::new(),
        }
    }

    /// Sets a `code` that is more specific than the status's default code. Only answers under `/api/` show it.
    pub(crate) fn code(mut self, code: &'static str) -> Self {
        self.code = Some(ErrorCode(code));
        self
    }

    pub(crate) fn no_queue() -> Self {
        Self::new(StatusCode::NOT_FOUND, "There is no such queue.").code("no_queue")
    }

    /// Replaces the error for a missing group with the error for a missing queue. Other errors stay as they are.
    pub(crate) fn for_queue(self) -> Self {
        match self.code {
            Some(ErrorCode("no_such_group")) => Self::no_queue(),
            _ => self,
        }
    }

    /// Returns whether the error's `detail` contains `text`.
    pub(crate) fn mentions(&self, text: &str) -> bool {
        self.detail.contains(text)
    }

    /// Adds a key to the JSON object of the answer.
    pub(crate) fn with(mut self, key: &'static str, value: impl Into<Value>) -> Self {
        self.fields.insert(key, value.into());
        self
    }

    /// Returns the specific `code`, or else the status's default code.
    pub(crate) fn code_word(&self) -> &'static str {
        self.code.map_or(
            ErrorKind::from_status(self.status.as_u16()).code,
            |ErrorCode(code)| code,
        )
    }

    pub(crate) fn status(&self) -> StatusCode {
        self.status
    }

    pub(crate) fn into_detail(self) -> String {
        self.detail
    }

    /// Creates the error answer for an invalid request, with the status 422.
    pub(crate) fn invalid(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::UNPROCESSABLE_ENTITY, detail)
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        #[derive(Serialize)]
        struct Body {
            detail: String,
            #[serde(flatten)]
            fields: BTreeMap<&'static str, Value>,
        }
        let Self {
            status,
            detail,
            code,
            fields,
        } = self;
        (status, code.map(Extension), Json(Body { detail, fields })).into_response()
    }
}

impl From<ServiceError> for ApiError {
    fn from(error: ServiceError) -> Self {
        let status = StatusCode::from_u16(error.http_status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        Self::new(status, error.detail())
    }
}

/// Returns the error answer for a failed publish. `id` is the id of the message.
pub(crate) fn publish_error(error: PublishError, id: &str) -> ApiError {
    let detail = format!("Not published: {error}.");
    match error {
        PublishError::IdConflict { .. } => ApiError::new(StatusCode::CONFLICT, detail).code("id_conflict"),
        PublishError::IdExpired { .. } => ApiError::new(StatusCode::CONFLICT, detail).code("id_expired"),
        PublishError::OffsetMismatch { end } => ApiError::new(StatusCode::CONFLICT, detail)
            .code("offset_mismatch")
            .with("end", end),
        PublishError::TooLarge { max_bytes } => {
            ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, detail).with("max_bytes", max_bytes)
        }
        PublishError::TooManyTopics { max } => at_limit("too_many_topics", max, detail),
        PublishError::Rejected(reason) => rejected(&reason),
        PublishError::Unavailable(_) => ApiError::new(StatusCode::SERVICE_UNAVAILABLE, detail),
        PublishError::Unknown(reason) => outcome_unknown_error(outcome_unknown(&reason, id)).with("id", id),
    }
}

/// Returns the error answer for a failed batch. `ids` are the ids of its messages.
pub(crate) fn batch_error(failure: BatchError, ids: &[String]) -> ApiError {
    let error = match failure.error {
        PublishError::Unknown(reason) => outcome_unknown_error(format!(
            "It is unknown whether the batch was published: {reason}. Send it again with the ids of this answer."
        )).with("ids", ids),
        // Nothing was stored, so the answer needs no id.
        error => publish_error(error, ""),
    };
    match failure.index {
        Some(index) => error.with("index", index),
        None => error,
    }
}

/// Returns the error answer for a failed change of a topic. `id` is the id of the change.
pub(crate) fn topic_error(error: TopicError, id: &str) -> ApiError {
    let detail = format!("Not done: {error}.");
    let (status, code) = match error {
        TopicError::NoSuchTopic => (StatusCode::NOT_FOUND, "no_topic"),
        TopicError::NotDelayed => (StatusCode::NOT_FOUND, "not_delayed"),
        TopicError::Exists => (StatusCode::CONFLICT, "topic_exists"),
        TopicError::DeleteDenied => (StatusCode::CONFLICT, "delete_denied"),
        TopicError::IdConflict => (StatusCode::CONFLICT, "id_conflict"),
        TopicError::IdExpired => (StatusCode::CONFLICT, "id_expired"),
        TopicError::TooManyTopics { max } => return at_limit("too_many_topics", max, detail),
        TopicError::Rejected(reason) => return rejected(&reason),
        TopicError::Unknown(reason) => {
            let detail = format!(
                "It is unknown whether the topic was changed: {reason}. Repeat the request with the id {id}."
            );
            return outcome_unknown_error(detail).with("id", id);
        }
        _ => (StatusCode::SERVICE_UNAVAILABLE, "unavailable"),
    };
    ApiError::new(status, detail).code(code)
}

/// Returns the 507 error answer for a request that hits a limit of the cluster. The status is not 429, because waiting
/// and retrying might not help.
fn at_limit(code: &'static str, max: u64, detail: String) -> ApiError {
    ApiError::new(StatusCode::INSUFFICIENT_STORAGE, detail)
        .code(code)
        .with("max", max)
}

impl From<Refusal> for ApiError {
    fn from(refusal: Refusal) -> Self {
        let detail = format!("Refused: {refusal}.");
        match refusal {
            Refusal::KeyMismatch { offset } => Self::new(StatusCode::CONFLICT, detail)
                .code("key_mismatch")
                .with("offset", offset),
            Refusal::AlreadyStored => Self::new(StatusCode::CONFLICT, detail).code("already_stored"),
            Refusal::UnknownSeen => Self::new(StatusCode::CONFLICT, detail).code("unknown_seen"),
            Refusal::NotPermitted => Self::new(StatusCode::FORBIDDEN, detail).code("not_permitted"),
            Refusal::NotARoom => Self::new(StatusCode::NOT_FOUND, detail).code("not_a_room"),
            Refusal::NoQueue => Self::new(
                StatusCode::NOT_FOUND,
                "There is no such queue. Declare it with a token of the role operate.",
            )
            .code("no_queue"),
            Refusal::TopicFull => Self::new(StatusCode::INSUFFICIENT_STORAGE, detail),
            Refusal::TooManyTracked { max } => at_limit("too_many_tracked", max, detail),
            Refusal::TooManyDelayed { max } => at_limit("too_many_delayed", max, detail),
            _ => Self::new(StatusCode::SERVICE_UNAVAILABLE, detail),
        }
    }
}

/// The older route `POST /dm/{topic}` answers 503 if it is unknown whether the message was stored. The newer routes
/// answer 504.
impl From<PublishFailure> for ApiError {
    fn from(reason: PublishFailure) -> Self {
        match reason {
            PublishFailure::Rejected(error) => error.into(),
            PublishFailure::OutcomeUnknown { id, detail } => {
                Self::new(StatusCode::SERVICE_UNAVAILABLE, detail)
                    .with("unknown", true)
                    .with("message_id", id)
            }
        }
    }
}

/// Returns the 504 error answer for a change whose outcome is unknown.
fn outcome_unknown_error(detail: String) -> ApiError {
    ApiError::new(StatusCode::GATEWAY_TIMEOUT, detail).with("unknown", true)
}

/// Returns the 507 error answer if a node's answer `line` says that the cluster is short of memory.
pub(crate) fn memory_error(line: &str) -> Option<ApiError> {
    let detail = format!("Refused: {}.", line.strip_prefix("ERR memory ")?);
    Some(ApiError::new(StatusCode::INSUFFICIENT_STORAGE, detail).code("memory"))
}

/// Returns the error answer for a command that a node rejected.
fn rejected(reason: &str) -> ApiError {
    if let Some(error) = memory_error(reason) {
        return error;
    }
    if let Some(refusal) = Refusal::of(reason) {
        return refusal.into();
    }
    if let Some((refusal @ (WorkRefusal::TooManyCancelled | WorkRefusal::NeedsUpgrade), cause)) =
        WorkRefusal::parse(reason)
    {
        return WorkError::Refused(refusal, cause.to_owned()).into();
    }
    if let Some(cause) = reason.strip_prefix("ERR bad_priority ") {
        return ApiError::invalid(format!("`priority`: {cause}."));
    }
    crate::node_login::access_denied_error(reason)
        .map_or_else(|| ApiError::invalid(with_parameter_names(reason)), ApiError::from)
}

/// Replaces the options in a node's error text with the parameters of the HTTP API: `--max-in-flight` becomes
/// `max_in_flight`.
pub(super) fn with_parameter_names(reason: &str) -> String {
    let reason = reason.strip_prefix("ERR usage: ").unwrap_or(reason);
    let words = reason.split(' ').map(|word| {
        let option = word.strip_prefix("--").unwrap_or_default();
        match option.trim_end_matches(|c: char| !c.is_ascii_alphanumeric()) {
            "" => word.to_owned(),
            name @ ("ttl" | "delay") => format!("`{name}_ms`{}", &option[name.len()..]),
            name => format!("`{}`{}", name.replace('-', "_"), &option[name.len()..]),
        }
    });
    words.collect::<Vec<_>>().join(" ")
}

impl From<LineError> for ApiError {
    fn from(error: LineError) -> Self {
        Self::invalid(with_parameter_names(&error.to_string()))
    }
}

impl From<ReadError> for ApiError {
    fn from(error: ReadError) -> Self {
        let detail = format!("Not read: {error}.");
        match error {
            ReadError::Rejected(reason) => rejected(&reason),
            ReadError::OffsetOutOfRange { start, end } => {
                let detail = if start > end {
                    format!("This offset was deleted; the topic is empty and continues at offset {start}.")
                } else {
                    format!("This offset was deleted; offsets {start} to {end} can be read.")
                };
                Self::new(StatusCode::GONE, detail)
                    .with("start", start)
                    .with("end", end)
            }
            ReadError::Unavailable(_) => Self::new(StatusCode::SERVICE_UNAVAILABLE, detail),
        }
    }
}

impl From<AckError> for ApiError {
    fn from(error: AckError) -> Self {
        let detail = format!("Not done: {error}.");
        match error {
            AckError::NotDelivered { offset } => Self::new(StatusCode::CONFLICT, detail)
                .code("not_delivered")
                .with("offset", offset),
            AckError::NoSuchGroup => Self::new(StatusCode::NOT_FOUND, detail).code("no_such_group"),
            AckError::Rejected(reason) => rejected(&reason),
            AckError::Unavailable(_) => Self::new(StatusCode::SERVICE_UNAVAILABLE, detail),
            AckError::Unknown(reason) => {
                outcome_unknown_error(format!("It is unknown whether the change was made: {reason}."))
            }
        }
    }
}

impl From<WorkError> for ApiError {
    fn from(error: WorkError) -> Self {
        let detail = format!("Not done: {error}.");
        match error {
            WorkError::ReceiptExpired(_) => Self::new(StatusCode::CONFLICT, detail).code("receipt_expired"),
            WorkError::Cancelled => Self::new(StatusCode::CONFLICT, detail).code("cancelled"),
            WorkError::NoSuchGroup => AckError::NoSuchGroup.into(),
            WorkError::TooManyTopics(max) => at_limit("too_many_topics", max, detail),
            WorkError::TooManyGroups(max) => at_limit("too_many_groups", max, detail),
            WorkError::Refused(WorkRefusal::BadSettings, _) => Self::invalid(detail),
            WorkError::Refused(refusal, _) => {
                let status = match refusal {
                    WorkRefusal::NoDeadLetter => StatusCode::NOT_FOUND,
                    WorkRefusal::NeedsUpgrade => StatusCode::SERVICE_UNAVAILABLE,
                    _ => StatusCode::CONFLICT,
                };
                Self::new(status, detail).code(refusal.word())
            }
            WorkError::Message(error) => batch_error(error, &[]),
            WorkError::Rejected(reason) => rejected(&reason),
            WorkError::Unknown(reason) => AckError::Unknown(reason).into(),
            _ => Self::new(StatusCode::SERVICE_UNAVAILABLE, detail),
        }
    }
}

impl From<RemovalError> for ApiError {
    fn from(error: RemovalError) -> Self {
        match error {
            RemovalError::OtherReader { .. } => {
                Self::new(StatusCode::CONFLICT, format!("Refused: {error}.")).code("other_reader")
            }
            RemovalError::NoQueue | RemovalError::Change(TopicError::NoSuchTopic) => Self::no_queue(),
            RemovalError::Lookup(error) => error.into(),
            RemovalError::Listing(error) => error.into(),
            RemovalError::Change(TopicError::Unknown(reason)) => outcome_unknown_error(format!(
                "It is unknown whether the queue was changed: {reason}. Repeat the request."
            )),
            // The id appears only in the text for an unknown outcome.
            RemovalError::Change(error) => topic_error(error, ""),
            RemovalError::DeadTopicLeft {
                error: TopicError::DeleteDenied | TopicError::Rejected(_),
                ..
            }
            | RemovalError::JobsLeft(WorkError::Rejected(_) | WorkError::Refused(..)) => {
                Self::new(StatusCode::CONFLICT, format!("Done in part: {error}."))
            }
            RemovalError::JobsLeft(_) | RemovalError::DeadTopicLeft { .. } => {
                outcome_unknown_error(format!("Done in part: {error}."))
            }
        }
    }
}

impl From<ScheduleError> for ApiError {
    fn from(error: ScheduleError) -> Self {
        let detail = format!("Not done: {error}.");
        let (status, code) = match error {
            ScheduleError::Invalid(_) => return Self::invalid(detail),
            ScheduleError::Rejected(reason) => return rejected(&reason),
            ScheduleError::Unknown(reason) => {
                return outcome_unknown_error(format!(
                    "It is unknown whether the schedule was changed: {reason}. Repeat the request."
                ));
            }
            ScheduleError::NoSuchSchedule => (StatusCode::NOT_FOUND, "no_schedule"),
            ScheduleError::NoSuchQueue => (StatusCode::NOT_FOUND, "no_queue"),
            ScheduleError::RunRefused(_) => (StatusCode::INSUFFICIENT_STORAGE, "run_refused"),
            ScheduleError::TooMany(_) => (StatusCode::INSUFFICIENT_STORAGE, "too_many_schedules"),
            ScheduleError::NeedsUpgrade(_) => (StatusCode::SERVICE_UNAVAILABLE, "needs_upgrade"),
            _ => (StatusCode::SERVICE_UNAVAILABLE, "unavailable"),
        };
        Self::new(status, detail).code(code)
    }
}

impl From<RequestError> for ApiError {
    fn from(error: RequestError) -> Self {
        let detail = format!("{error}.");
        match error {
            // The message was not stored, so the answer needs no id.
            RequestError::NotPublished(error) => publish_error(error, ""),
            RequestError::NoReply => Self::new(
                StatusCode::GATEWAY_TIMEOUT,
                "No reply came in time; the request may still be answered.",
            )
            .code("no_reply"),
            RequestError::NoInbox(_) => Self::new(
                StatusCode::SERVICE_UNAVAILABLE,
                format!("Not published: {detail}"),
            ),
        }
    }
}

impl From<ResultError> for ApiError {
    fn from(error: ResultError) -> Self {
        let detail = format!("Not answered: {error}.");
        match error {
            ResultError::TimedOut(_) => Self::new(StatusCode::GATEWAY_TIMEOUT, detail).code("result_timeout"),
            ResultError::Dead(error) => Self::new(StatusCode::CONFLICT, detail)
                .code("job_dead")
                .with("error", error.unwrap_or_default()),
            ResultError::Cancelled => Self::new(StatusCode::CONFLICT, detail).code("job_cancelled"),
            ResultError::Lost => Self::new(StatusCode::CONFLICT, detail).code("job_lost"),
            ResultError::Missing | ResultError::NoSuchJob => {
                Self::new(StatusCode::NOT_FOUND, detail).code("no_result")
            }
            ResultError::Rejected(reason) => rejected(&reason),
            _ => Self::new(StatusCode::SERVICE_UNAVAILABLE, detail),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn protocol_options_are_named_as_parameters() {
        let check = |reason: &str, expected: &str| assert_eq!(with_parameter_names(reason), expected);
        check(
            "ERR usage: --from and --group need a single topic; with a pattern, use --after, --since or --start",
            "`from` and `group` need a single topic; with a pattern, use `after`, `since` or `start`",
        );
        check(
            "ERR usage: --max-in-flight is 1 to 1024 records",
            "`max_in_flight` is 1 to 1024 records",
        );
        check("a topic has 1 to 249 bytes", "a topic has 1 to 249 bytes");
        check(
            "what begins with --, as its options do",
            "what begins with --, as its options do",
        );
    }

    #[test]
    fn a_purge_that_the_cluster_refuses_halfway_asks_for_no_repeat() {
        let status = |error| ApiError::from(RemovalError::JobsLeft(error)).status();
        let refused = WorkError::Refused(WorkRefusal::NeedsUpgrade, String::new());
        assert_eq!(status(refused), StatusCode::CONFLICT);
        assert_eq!(
            status(WorkError::Unknown(String::new())),
            StatusCode::GATEWAY_TIMEOUT
        );
    }
}
