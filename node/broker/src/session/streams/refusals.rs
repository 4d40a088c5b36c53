//! Converts the `PublishOutcome` of a refused message or change into a `JetStream` error.

use wiber_protocol::{
    chat::op::ChatOutcome, revocation::REVOKED_REASON, rpc::PublishOutcome, stream_op::StreamRefusal,
    work_op::WorkOutcome,
};
use wiber_state::{MAX_STREAM_SUBJECTS, State};

use crate::{
    jetstream::error::{ApiError, static_error},
    session::Session,
};

impl Session {
    /// Returns the error for a message or a change that the log has refused.
    pub(super) fn refusal(&self, stream: &str, outcome: PublishOutcome) -> ApiError {
        let replica = self.broker.replica();
        match outcome {
            PublishOutcome::NoSuchTopic => ApiError::NO_STREAM,
            PublishOutcome::NoSuchGroup => ApiError::NO_CONSUMER,
            PublishOutcome::SenderRevoked => ApiError::unavailable(REVOKED_REASON),
            PublishOutcome::TopicBusy => ApiError::OUTDATED,
            PublishOutcome::OffsetMismatch { end: last } | PublishOutcome::KeyMismatch { offset: last } => {
                ApiError::new(400, 10071, format!("wrong last sequence: {last}"))
            }
            PublishOutcome::Chat(ChatOutcome::Refused(refusal)) => {
                ApiError::new(400, 10052, refusal.to_string())
            }
            PublishOutcome::DeleteDenied => {
                static_error(500, 10110, "the stream's topic has the setting deny_delete")
            }
            PublishOutcome::TooManyTopics => static_error(
                400,
                10027,
                "maximum number of topics reached: raise limits.max_topics in cluster.yaml",
            ),
            PublishOutcome::NoMemory => ApiError::new(500, 10028, self.memory_refusal()),
            PublishOutcome::TooManyTracked => static_error(
                503,
                10077,
                "maximum messages of the cluster exceeded: use fewer subjects, delete some, or raise limits.max_tracked_records in cluster.yaml",
            ),
            PublishOutcome::Work(WorkOutcome::Expired(expiry)) => {
                ApiError::new(409, 10003, format!("receipt_expired: {expiry}"))
            }
            PublishOutcome::NeedsFormat(format) => ApiError::unavailable(&self.format_refusal(format)),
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
        state?.streams.get(stream)?.last_id()
    });
    match refusal {
        StreamRefusal::Outdated => ApiError::OUTDATED,
        StreamRefusal::SubjectsOverlap => {
            static_error(400, 10065, "subjects overlap with an existing stream")
        }
        StreamRefusal::TooManyStreams => ApiError::new(
            400,
            10027,
            format!(
                "maximum number of streams reached: {max_streams} streams with {MAX_STREAM_SUBJECTS} subjects in all"
            ),
        ),
        StreamRefusal::TooManyConsumers => ApiError::TOO_MANY_CONSUMERS,
        StreamRefusal::FiltersOverlap => {
            static_error(400, 10100, "filtered consumer not unique on workqueue stream")
        }
        StreamRefusal::NoSuchMessage => ApiError::NO_SEQUENCE,
        StreamRefusal::MessageHasNoKey => static_error(
            500,
            10057,
            "a record without a key can only be deleted from the start of its stream",
        ),
        StreamRefusal::WideWildcard => static_error(
            400,
            10003,
            "the wildcard of an expectation or a rollup covers more than 1024 subjects",
        ),
        StreamRefusal::WorkQueueNeedsKeys => static_error(
            500,
            10052,
            "a work queue cannot take over a topic that has records without a key",
        ),
        StreamRefusal::TopicHasOtherLimits => static_error(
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
        StreamRefusal::MaxMessages => static_error(503, 10077, "maximum messages exceeded"),
        StreamRefusal::MaxBytes => static_error(503, 10077, "maximum bytes exceeded"),
        StreamRefusal::MaxMessagesOfSubject => {
            static_error(503, 10077, "maximum messages per subject exceeded")
        }
    }
}
