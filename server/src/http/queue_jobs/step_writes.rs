//! The routes that a running job's handler calls, each with the job's receipt. They store a step, report progress, or
//! wait for a signal or for child jobs. This module also has the route that sends a signal.

use std::{sync::Arc, time::Duration};

use axum::{
    Json,
    extract::{FromRequestParts, State},
    http::request::Parts,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use wiber_api::role::UserRole;
use wiber_client::{
    Group, JobHandle, JobProgress, JobSignal, JobStep, Piece, Publish, QUEUE_GROUP, Step, StepKind, Stepped,
};
use wiber_protocol::{job::MAX_WAIT_MS, line::check_name};

use super::{
    enqueue::{FurtherJob, replaces_only_own},
    job_handle, no_job, queue_error,
};
use crate::{
    batch_message::BatchMessage,
    connections::Connection,
    http::{body::JsonBody, groups::GroupPath, receipt_errors::ReceiptErrors, trace_context::TraceContext},
    messages::CHANGE_TIMEOUT,
    openapi::{Describe, Operation, Routes, Section},
    request::{ApiError, GatewayState, NoParams, PathOf, QueryOf, from_params},
};

pub(super) fn routes() -> Routes<GatewayState> {
    Routes::new(Section::Queues)
        .for_publish("POST /api/queues/{queue}/step", |errors: ReceiptErrors, handler, body| errors.explain(step(handler, body)))
        .summary("store_job_step", "Store the value of a step")
        .details("The value, the jobs and the messages are one commit. If the job has this step already, nothing is stored.")
        .errors(&[409, 504, 507])
        .for_publish("POST /api/queues/{queue}/wait", |errors: ReceiptErrors, handler, body| errors.explain(wait(handler, body)))
        .summary("wait_for_job_signal", "Take a signal, or put the job to sleep")
        .details("The request does not wait. A job that sleeps is delivered again when it has its signal or its timeout is over.")
        .errors(&[409, 504])
        .for_publish("POST /api/queues/{queue}/join", |errors: ReceiptErrors, handler, body| errors.explain(join(handler, body)))
        .summary("join_job_children", "Add children, and sleep until they have ended")
        .details("Each run must list the same children in the same order, until one gets past the join. Otherwise the job is dead.")
        .errors(&[409, 504, 507])
        .for_publish("POST /api/queues/{queue}/progress", |errors: ReceiptErrors, handler, body| errors.explain(progress(handler, body)))
        .summary("report_job_progress", "Report how far a job has come")
        .errors(&[409, 504])
        .for_publish("POST /api/groups/{topic}/{group}/step", step)
        .summary("store_step", "Store the value of a step")
        .other_way_of("POST /api/queues/{queue}/step")
        .errors(&[409, 504, 507])
        .for_publish("POST /api/groups/{topic}/{group}/wait", wait)
        .summary("wait_for_signal", "Take a signal, or put the job to sleep")
        .other_way_of("POST /api/queues/{queue}/wait")
        .errors(&[409, 504])
        .for_publish("POST /api/groups/{topic}/{group}/join", join)
        .summary("join_children", "Add children, and sleep until they have ended")
        .other_way_of("POST /api/queues/{queue}/join")
        .errors(&[409, 504, 507])
        .for_publish("POST /api/groups/{topic}/{group}/progress", progress)
        .summary("report_progress", "Report how far a job has come")
        .other_way_of("POST /api/queues/{queue}/progress")
        .errors(&[409, 504])
        .for_publish("POST /api/queues/{queue}/jobs/{id}/signal", signal)
        .summary("signal_job", "Send a signal to a job")
        .details("The job keeps a signal that comes before its wait. A repeat with the same data changes nothing.")
        .errors(&[409, 504])
}

/// The variables of a path that names a queue, or a topic and a group.
#[derive(Deserialize)]
struct Address {
    #[serde(alias = "topic")]
    queue: String,
    group: Option<String>,
}

/// The queue or group in a request's path, with a client that has the rights of the request's role.
pub(super) struct Handler {
    pub(super) group: Group,
    queue: String,
    trace: TraceContext,
    only_own: bool,
}

impl FromRequestParts<GatewayState> for Handler {
    type Rejection = ApiError;

    async fn from_request_parts(request: &mut Parts, gateway: &GatewayState) -> Result<Self, ApiError> {
        let PathOf(Address { queue, group }) = PathOf::from_request_parts(request, gateway).await?;
        let group = group.as_deref().unwrap_or(QUEUE_GROUP);
        QueryOf::<NoParams>::from_request_parts(request, gateway).await?;
        let Ok(trace) = TraceContext::from_request_parts(request, gateway).await;
        // Allow only operators to create a queue. The gateway must enforce this, because the nodes see only the
        // gateway's login.
        let mut client = gateway
            .messages
            .running_client()?
            .creating_queues(request.extensions.get() == Some(&UserRole::Operate));
        if let Some(connection) = request.extensions.get::<Arc<Connection>>() {
            client = client.metered(connection.clone());
        }
        Ok(Self {
            group: client.group(&queue, group).deadline(CHANGE_TIMEOUT),
            queue,
            trace,
            only_own: replaces_only_own(*request.extensions.get().unwrap_or(&UserRole::Publish)),
        })
    }
}

impl Describe for Handler {
    fn describe(operation: &mut Operation<'_>) {
        GroupPath::describe(operation);
    }
}

impl Handler {
    fn to_publishes(&self, jobs: Vec<FurtherJob>) -> impl Iterator<Item = Publish> {
        jobs.into_iter()
            .map(|job| self.trace.add_to(job.into_publish(&self.queue, self.only_own)))
    }

    async fn write(&self, receipt: &str, step: Step) -> Result<Json<StepAnswer>, ApiError> {
        let status = self.group.step(receipt, &step).await?;
        Ok(Json(StepAnswer { status, step: None }))
    }

    async fn read(&self, receipt: &str, kind: StepKind, name: &str) -> Result<Option<JobStep>, ApiError> {
        let mut next = Some(0);
        while let Some(from) = next {
            let page = self.group.steps(receipt, Some(name), from).await?;
            if let Some(step) = page.steps.into_iter().find(|step| step.kind == kind) {
                return Ok(Some(step));
            }
            next = page.next;
        }
        Ok(None)
    }
}

/// The answer to a request of a running handler.
#[derive(Serialize, JsonSchema)]
struct StepAnswer {
    status: Stepped,
    /// The step's stored outcome. Present if the step was stored earlier (status `known`), or if the step was waiting
    /// for something and has finished waiting.
    #[serde(skip_serializing_if = "Option::is_none")]
    step: Option<JobStep>,
}

fn text_or_bytes(text: Option<String>, bytes: Option<Vec<u8>>) -> Result<Vec<u8>, ApiError> {
    if text.is_some() && bytes.is_some() {
        return Err(ApiError::invalid("`text` and `base64` exclude each other."));
    }
    Ok(text.map(String::into_bytes).or(bytes).unwrap_or_default())
}

#[derive(JsonSchema)]
struct StepToStore {
    receipt: String,
    name: String,
    /// The step's value. Without `text` and `base64`, it is empty.
    text: Option<String>,
    /// The value in base64, instead of `text`.
    #[schemars(with = "Option<String>")]
    base64: Option<Vec<u8>>,
    /// The type of the value, such as `application/json`.
    content_type: Option<String>,
    /// How long the step took.
    ran_ms: Option<u64>,
    /// Jobs to enqueue in the same commit as the step. A step can have up to 1,000 jobs and messages in total.
    jobs: Option<Vec<FurtherJob>>,
    /// Messages for the same commit, as in `/api/batch`.
    messages: Option<Vec<BatchMessage>>,
}

from_params!(StepToStore {
    receipt: required_text(),
    name: checked(check_name) => given,
    text: text(),
    base64: base64(),
    content_type: checked(check_name),
    ran_ms: number(),
    jobs: optional_objects(),
    messages: optional_objects(),
});

async fn step(
    handler: Handler,
    JsonBody(asked): JsonBody<StepToStore>,
) -> Result<Json<StepAnswer>, ApiError> {
    let messages = asked.messages.into_iter().flatten();
    let step = Step::value(&asked.name, text_or_bytes(asked.text, asked.base64)?)
        .ran(Duration::from_millis(asked.ran_ms.unwrap_or(0)))
        .messages(handler.to_publishes(asked.jobs.unwrap_or_default()))
        .messages(messages.map(|message| handler.trace.add_to(message.into_publish())));
    let step = asked.content_type.into_iter().fold(step, Step::content_type);
    let mut answer = handler.write(&asked.receipt, step).await?;
    if answer.status == Stepped::Known {
        answer.step = handler.read(&asked.receipt, StepKind::Step, &asked.name).await?;
    }
    Ok(answer)
}

#[derive(JsonSchema)]
struct Wait {
    receipt: String,
    /// The name of the signal.
    name: String,
    /// How long the job waits for the signal. Without a timeout, it waits for ever. If the job runs again and repeats
    /// this request, the first request's timeout still applies.
    #[schemars(range(max = "MAX_WAIT_MS"))]
    timeout_ms: Option<u64>,
}

from_params!(Wait {
    receipt: required_text(),
    name: checked(check_name) => given,
    timeout_ms: number_in(0..=MAX_WAIT_MS),
});

async fn wait(handler: Handler, JsonBody(asked): JsonBody<Wait>) -> Result<Json<StepAnswer>, ApiError> {
    let step = Step::wait(&asked.name, asked.timeout_ms.map(Duration::from_millis));
    let mut answer = handler.write(&asked.receipt, step).await?;
    if answer.status != Stepped::Sleeping {
        answer.step = handler.read(&asked.receipt, StepKind::Wait, &asked.name).await?;
    }
    Ok(answer)
}

#[derive(JsonSchema)]
struct Join {
    receipt: String,
    name: String,
    /// Up to 1,000 children with at most 2 MiB together. A child cannot be delayed or unique.
    children: Vec<FurtherJob>,
    /// The position of this request's first child in the whole list of children, which can span several requests. The
    /// default is 0.
    from: Option<u64>,
    /// Whether another request continues the list.
    #[schemars(with = "Option<bool>")]
    more: bool,
    /// If true, the job does not wait for its children, and they keep running after it has ended.
    #[schemars(with = "Option<bool>")]
    no_wait: bool,
}

from_params!(Join {
    receipt: required_text(),
    name: checked(check_name) => given,
    children: objects(),
    from: number(),
    more: flag(),
    no_wait: flag(),
});

async fn join(handler: Handler, JsonBody(asked): JsonBody<Join>) -> Result<Json<StepAnswer>, ApiError> {
    let piece = Piece {
        from: asked.from.unwrap_or(0),
        has_more: asked.more,
        is_detached: asked.no_wait,
    };
    let step = Step::join(asked.name, piece, handler.to_publishes(asked.children));
    handler.write(&asked.receipt, step).await
}

#[derive(JsonSchema)]
struct Report {
    receipt: String,
    #[schemars(range(min = 0, max = 1))]
    fraction: f64,
    /// Up to 256 bytes.
    text: Option<String>,
    /// Marks the last report of a run, which is exempt from the rate limit. Without this flag, a report within a second
    /// of the previous one is refused as `too_soon`.
    #[schemars(with = "Option<bool>")]
    last: bool,
}

from_params!(Report {
    receipt: required_text(),
    fraction: parsed("a number from 0 to 1", Value::as_f64) => given,
    text: text().filter(|text| !text.is_empty()),
    last: flag(),
});

async fn progress(
    handler: Handler,
    JsonBody(Report {
        receipt,
        fraction,
        text,
        last,
    }): JsonBody<Report>,
) -> Result<Json<StepAnswer>, ApiError> {
    handler
        .write(&receipt, Step::progress(JobProgress { fraction, text }, last))
        .await
}

#[derive(JsonSchema)]
struct Signal {
    /// The name of the wait.
    name: String,
    /// The signal's data, up to 256 KiB.
    text: Option<String>,
    /// The data in base64, instead of `text`.
    #[schemars(with = "Option<String>")]
    base64: Option<Vec<u8>>,
    /// The type of the data, such as `application/json`.
    content_type: Option<String>,
}

from_params!(Signal {
    name: checked(check_name) => given,
    text: text(),
    base64: base64(),
    content_type: checked(check_name),
});

/// The answer after a signal was stored for the job.
#[derive(Serialize, JsonSchema)]
pub(super) struct Signalled {
    /// Always `signalled`.
    status: &'static str,
}

async fn signal(
    State(gateway): State<GatewayState>,
    PathOf(names): PathOf<(String, String)>,
    _: QueryOf<NoParams>,
    JsonBody(asked): JsonBody<Signal>,
) -> Result<Json<Signalled>, ApiError> {
    let signal = JobSignal {
        name: asked.name,
        data: text_or_bytes(asked.text, asked.base64)?.into(),
        content_type: asked.content_type,
    };
    Signalled::send(&job_handle(&gateway, &names)?, &signal).await
}

impl Signalled {
    pub(super) async fn send(job: &JobHandle, signal: &JobSignal) -> Result<Json<Self>, ApiError> {
        let is_known = job.signal(signal).await.map_err(queue_error)?;
        is_known
            .then_some(Json(Self { status: "signalled" }))
            .ok_or_else(no_job)
    }
}
