//! The routes for a queue's workers. Each route calls the matching route of the queue's consumer group, and rewords the
//! answer in terms of jobs.

use std::{collections::BTreeMap, sync::Arc};

use axum::{Extension, Json, extract::State};
use schemars::JsonSchema;
use serde::Serialize;
use wiber_client::RecordDetails;
use wiber_protocol::{job::HEADER_JOB_NAME, jobs::DeferScope, line::check_name, work::MAX_DELAY_MS};

use super::{Ack, Defer, Pull};
use crate::{
    batch_message::{BatchMessage, StoredResult},
    connections::Connection,
    http::{
        body::JsonBody,
        groups::{Changed, group_of_queue, with_queue_errors},
        receipt_errors::ReceiptErrors,
    },
    openapi::{Routes, Section},
    request::{ApiError, GatewayState, NoParams, PathOf, QueryOf, from_params},
};

pub(super) fn routes() -> Routes<GatewayState> {
    Routes::new(Section::Queues)
        .for_publish("POST /api/queues/{queue}/pull", pull)
        .summary("pull_jobs", "Take jobs as a worker")
        .details("A long poll: the list is empty when the time is over. Answer each job with its `receipt`.")
        .for_publish("POST /api/queues/{queue}/ack", ack)
        .summary("ack_job", "Report that a job is done")
        .details(
            "The job's end, its result and the `messages` are one commit. A repeat gets the first answer.",
        )
        .errors(&[409, 504, 507])
        .for_publish(
            "POST /api/queues/{queue}/nack",
            |errors, gateway, queue, query, body| {
                job_answer(errors, super::nack(gateway, group_of_queue(queue), query, body))
            },
        )
        .summary("nack_job", "Report a failed attempt")
        .details("The job runs again after the delay. After its last attempt, it is dead.")
        .errors(&[409, 504])
        .for_publish("POST /api/queues/{queue}/defer", defer)
        .summary("defer_job", "Put a job off")
        .details("The job runs again after the delay, and this attempt does not count.")
        .errors(&[409, 504])
        .for_publish(
            "POST /api/queues/{queue}/extend",
            |errors, gateway, queue, query, body| {
                job_answer(errors, super::extend(gateway, group_of_queue(queue), query, body))
            },
        )
        .summary("extend_job", "Extend a job's deadline")
        .details("The worker has `ack_timeout_ms` again to answer.")
        .errors(&[409, 504])
        .for_publish(
            "POST /api/queues/{queue}/reject",
            |errors, gateway, queue, query, body| {
                job_answer(errors, super::reject(gateway, group_of_queue(queue), query, body))
            },
        )
        .summary("reject_job", "Reject a job")
        .details("The job is dead at once, even if it has attempts left.")
        .errors(&[409, 504])
}

#[derive(Serialize, JsonSchema)]
struct PulledJobs {
    jobs: Vec<PulledJob>,
}

/// One attempt of a job, as its worker receives it.
#[derive(Serialize, JsonSchema)]
struct PulledJob {
    id: String,
    name: Option<String>,
    key: Option<String>,
    /// The job's data, or `null` if the job has `base64`.
    text: Option<String>,
    /// The job's data, if it is binary.
    #[serde(skip_serializing_if = "Option::is_none")]
    base64: Option<String>,
    /// The job's headers, such as `content-type` and `traceparent`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    headers: BTreeMap<String, String>,
    /// The number of this attempt, from 1.
    attempt: Option<u32>,
    /// Whether this is the last attempt, so that a failure makes the job dead.
    last: bool,
    /// Whether the job may have stored steps. If not, the worker need not ask for them.
    steps: bool,
    /// Identifies this attempt. Send it with every request about the job.
    receipt: Option<String>,
    /// The attempt fails unless the worker answers or extends the job within this time.
    ack_timeout_ms: Option<u64>,
    /// The time until the next attempt, if this one fails without a `delay_ms`.
    #[serde(skip_serializing_if = "Option::is_none")]
    backoff_ms: Option<u64>,
}

impl From<RecordDetails> for PulledJob {
    fn from(mut record: RecordDetails) -> Self {
        Self {
            id: record.id,
            name: record.headers.remove(HEADER_JOB_NAME),
            key: record.key,
            text: record.data.is_none().then_some(record.text),
            base64: record.data,
            headers: record.headers,
            attempt: record.delivery,
            last: record.last,
            steps: record.steps,
            receipt: record.receipt,
            ack_timeout_ms: record.ack_timeout_ms,
            backoff_ms: record.backoff_ms,
        }
    }
}

async fn pull(
    gateway: State<GatewayState>,
    connection: Extension<Arc<Connection>>,
    queue: PathOf<String>,
    query: QueryOf<NoParams>,
    body: JsonBody<Pull>,
) -> Result<Json<PulledJobs>, ApiError> {
    let pulling = super::pull(gateway, connection, group_of_queue(queue), query, body);
    let Json(pulled) = with_queue_errors(pulling).await?;
    let jobs = pulled.records.into_iter().map(PulledJob::from).collect();
    Ok(Json(PulledJobs { jobs }))
}

/// The reply to a worker's answer.
#[derive(Serialize, JsonSchema)]
struct AnsweredJob {
    queue: String,
    /// `acked`, `nacked`, `deferred`, `extended` or `rejected`.
    action: &'static str,
    /// After an extension, the time until the new deadline.
    #[serde(skip_serializing_if = "Option::is_none")]
    ack_timeout_ms: Option<u64>,
    /// The stored `messages`, in the order of the request.
    #[serde(skip_serializing_if = "Option::is_none")]
    messages: Option<Vec<StoredResult>>,
}

/// Awaits the handler of a group's route, and converts its `Changed` into an `AnsweredJob`.
async fn job_answer(
    errors: ReceiptErrors,
    handler: impl Future<Output = Result<Json<Changed>, ApiError>>,
) -> Result<Json<AnsweredJob>, ApiError> {
    let Json(changed) = errors.explain(handler).await?;
    Ok(Json(AnsweredJob {
        queue: changed.topic,
        action: changed.action,
        ack_timeout_ms: changed.ack_timeout_ms,
        messages: changed.messages,
    }))
}

#[derive(JsonSchema)]
struct AckJob {
    receipt: String,
    /// The job's result.
    result: Option<String>,
    /// The result in base64, instead of `result`.
    #[schemars(with = "Option<String>")]
    result_base64: Option<Vec<u8>>,
    /// The content type of the result, such as `application/json`.
    result_type: Option<String>,
    /// Up to 1,000 messages for the same commit, as in `/api/batch`.
    messages: Option<Vec<BatchMessage>>,
}

from_params!(AckJob {
    receipt: required_text(),
    result: text(),
    result_base64: base64(),
    result_type: checked(check_name),
    messages: optional_objects(),
});

async fn ack(
    errors: ReceiptErrors,
    gateway: State<GatewayState>,
    queue: PathOf<String>,
    query: QueryOf<NoParams>,
    JsonBody(job): JsonBody<AckJob>,
) -> Result<Json<AnsweredJob>, ApiError> {
    let ack = Ack {
        receipt: Some(job.receipt),
        result: job.result,
        result_base64: job.result_base64,
        result_type: job.result_type,
        messages: job.messages,
        offset: None,
        through: None,
    };
    job_answer(
        errors,
        super::ack(gateway, group_of_queue(queue), query, JsonBody(ack)),
    )
    .await
}

/// Which jobs are held back when a job is deferred: only that job, its whole lane, or its whole queue.
#[derive(Clone, Copy, JsonSchema)]
#[schemars(rename_all = "snake_case")]
enum DeferJobScope {
    Job,
    Lane,
    Queue,
}

#[derive(JsonSchema)]
struct DeferJob {
    receipt: String,
    /// The time until the job runs again.
    #[schemars(range(max = "MAX_DELAY_MS"))]
    delay_ms: u64,
    /// With `lane` or `queue`, no other job of the same lane or queue starts during the delay. The default is `job`.
    scope: Option<DeferJobScope>,
}

from_params!(DeferJob {
    receipt: required_text(),
    delay_ms: number_in(0..=MAX_DELAY_MS) => given,
    scope: one_of(&[("job", DeferJobScope::Job), ("lane", DeferJobScope::Lane), ("queue", DeferJobScope::Queue)]),
});

async fn defer(
    errors: ReceiptErrors,
    gateway: State<GatewayState>,
    queue: PathOf<String>,
    query: QueryOf<NoParams>,
    JsonBody(job): JsonBody<DeferJob>,
) -> Result<Json<AnsweredJob>, ApiError> {
    let defer = Defer {
        receipt: job.receipt,
        delay_ms: job.delay_ms,
        scope: job.scope.map(|scope| match scope {
            DeferJobScope::Job => DeferScope::Job,
            DeferJobScope::Lane => DeferScope::Lane,
            DeferJobScope::Queue => DeferScope::Group,
        }),
    };
    job_answer(
        errors,
        super::defer(gateway, group_of_queue(queue), query, JsonBody(defer)),
    )
    .await
}
