//! Parses what a worker reports about itself and about its attempts, over HTTP and on a WebSocket.

use wiber_client::{Group, JobFailure, JobValue, Publish, Published, WorkError, WorkerInfo};

use crate::{messages::Messages, request::ApiError};

/// Makes `messages` identify itself as the worker that the request describes, in the parameters `worker`,
/// `worker_version`, `worker_host` and `steps`. Returns `messages` unchanged if none of them is set.
pub(crate) fn messages_for_worker(
    messages: Messages,
    name: Option<String>,
    version: Option<String>,
    host: Option<String>,
    knows_steps: bool,
) -> Result<Messages, ApiError> {
    let mut worker = WorkerInfo::default();
    worker.knows_steps = knows_steps;
    (worker.name, worker.version, worker.host) = match name {
        Some(name) => (name, version, host),
        None if knows_steps => return Err(ApiError::invalid("`steps` needs `worker`.")),
        None if host.is_some() => return Err(ApiError::invalid("`worker_host` needs `worker`.")),
        None if version.is_none() => return Ok(messages),
        None => return Err(ApiError::invalid("`worker_version` needs `worker`.")),
    };
    Ok(messages.as_worker(worker)?)
}

/// Builds a job's result from the request keys `result`, `result_base64` and `result_type`.
pub(crate) fn parse_job_result(
    text: Option<String>,
    bytes: Option<Vec<u8>>,
    content_type: Option<String>,
) -> Result<Option<JobValue>, ApiError> {
    let (body, usual_type) = match (text, bytes) {
        (Some(text), None) => (text.into_bytes(), "text/plain"),
        (None, Some(bytes)) => (bytes, "application/octet-stream"),
        (None, None) if content_type.is_none() => return Ok(None),
        _ => {
            return Err(ApiError::invalid(
                "Expected either `result` or `result_base64`, perhaps with `result_type`.",
            ));
        }
    };
    // Give an empty result a default content type. An empty body without a content type would mean that the job has no
    // result.
    let content_type = content_type.or_else(|| body.is_empty().then(|| usual_type.to_owned()));
    Ok(Some(
        content_type
            .into_iter()
            .fold(JobValue::new(body), JobValue::content_type),
    ))
}

/// Builds a `JobFailure` from the request keys `error`, `error_kind` and `join`.
pub(crate) fn parse_job_failure(error: Option<String>, kind: Option<&str>, join: Option<&str>) -> JobFailure {
    join.into_iter().fold(
        JobFailure::new(error.unwrap_or_default()).kind(kind),
        JobFailure::join,
    )
}

/// Acknowledges a job, with its result and its messages.
pub(crate) async fn finish(
    group: &Group,
    receipt: &str,
    value: Option<JobValue>,
    messages: &[Publish],
) -> Result<Vec<Published>, WorkError> {
    match value {
        Some(value) => group.done(receipt, &value, messages, None).await,
        None => group.finish(receipt, messages).await,
    }
}
