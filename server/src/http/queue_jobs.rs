//! The routes below `/api/queues/{queue}/jobs`, which name jobs by their ids, and the routes for steps. This file has the
//! routes for a single stored job.

mod enqueue;
mod filtered;
mod page_actions;
mod page_reads;
mod step_reads;
mod step_writes;

use std::{sync::Arc, time::Duration};

use axum::{Extension, Json, extract::State, http::StatusCode};
use schemars::JsonSchema;
use tokio::time::timeout;
use wiber_client::{JobHandle, JobRecord, Steered, WorkError};

use super::body::{JsonBody, NoKeys};
use crate::{
    connections::{Connection, Waiting},
    messages::CHANGE_TIMEOUT,
    openapi::{Routes, Section},
    request::{ApiError, FromParams, GatewayState, NoParams, Params, PathOf, QueryOf, from_params},
};

const MAX_WAIT_MS: u64 = 300_000;

pub(super) fn routes() -> Routes<GatewayState> {
    let mut routes = Routes::new(Section::Queues)
        .for_publish("GET /api/queues/{queue}/jobs/{id}", show)
        .summary("get_job", "Get a job, or wait for its end")
        .details("The id names its newest job. When `wait_ms` is over, the answer has the job as it is then.")
        .for_operate("POST /api/queues/{queue}/jobs/{id}/retry", retry)
        .summary("retry_job", "Retry a job")
        .details("Runs a delayed or retrying job now, and a dead one again.")
        .errors(&[409, 504])
        .for_operate("POST /api/queues/{queue}/jobs/{id}/cancel", cancel)
        .summary("cancel_job", "Cancel a job")
        .errors(&[409, 504]);
    // A job's id can be `retry` or `cancel`, which gives it the same path as a bulk route. Add a `GET` route for both
    // paths, so that such a job can still be read.
    for id in ["retry", "cancel"] {
        let show_it = move |gateway, connection, PathOf(queue), query| {
            show(gateway, connection, PathOf((queue, id.to_owned())), query)
        };
        routes = routes
            .for_publish(&format!("GET /api/queues/{{queue}}/jobs/{id}"), show_it)
            .summary(
                &format!("get_job_with_id_{id}"),
                "Get the job that has this word as its id",
            )
            .function(None);
    }
    enqueue::routes()
        .merge(filtered::routes())
        .merge(page_reads::routes())
        .merge(page_actions::routes())
        .merge(step_writes::routes())
        .merge(step_reads::routes())
        .merge(routes)
}

pub(super) fn queue_error(error: WorkError) -> ApiError {
    ApiError::from(error).for_queue()
}

fn no_job() -> ApiError {
    let detail = "The queue has no job with this id. An ended job stays for the queue's `keep_done_ms`, or as long as its result.";
    ApiError::new(StatusCode::NOT_FOUND, detail).code("no_job")
}

#[derive(JsonSchema)]
struct ShowQuery {
    /// How long to wait for the job's end. The job need not be stored yet. The default is 0.
    #[schemars(with = "Option<u64>", range(max = "MAX_WAIT_MS"))]
    wait_ms: u64,
}

from_params!(ShowQuery {
    wait_ms: number_in(0..=MAX_WAIT_MS).unwrap_or(0)
});

async fn show(
    State(gateway): State<GatewayState>,
    Extension(connection): Extension<Arc<Connection>>,
    PathOf((queue, id)): PathOf<(String, String)>,
    QueryOf(ShowQuery { wait_ms }): QueryOf<ShowQuery>,
) -> Result<Json<JobRecord>, ApiError> {
    let messages = gateway.messages.metered(connection.clone());
    let job = messages.running_client()?.job(&queue, &id).ahead();
    let place = (wait_ms > 0)
        .then(|| connection.acquire_waiting_slot(Waiting::JobResult))
        .transpose();
    let mut ended = None;
    if matches!(place, Ok(Some(_)))
        && let Ok(end) = timeout(Duration::from_millis(wait_ms), job.ended()).await
    {
        ended = end.map_err(queue_error)?;
    }
    let job = job.with_serial(ended.as_ref().and_then(|ended| ended.serial));
    let found = match Box::pin(job.get()).await {
        // The job ended while this request waited for it, but its queue has been deleted since. Answer with the outcome
        // that the wait returned.
        Ok(None) | Err(WorkError::NoSuchGroup) if ended.is_some() => Ok(ended),
        found => found,
    };
    // If the request could not wait because too many clients are waiting, report that error. Ignore the error if the
    // job has already ended, because no wait was needed.
    if !matches!(&found, Ok(Some(record)) if record.state.has_ended()) {
        place?;
    }
    found.map_err(queue_error)?.map(Json).ok_or_else(no_job)
}

async fn retry(
    State(gateway): State<GatewayState>,
    PathOf(names): PathOf<(String, String)>,
    _: QueryOf<NoParams>,
    _: JsonBody<NoKeys>,
) -> Result<Json<Steered>, ApiError> {
    steered_response(job_handle(&gateway, &names)?.retry().await)
}

/// How to cancel a job.
#[derive(JsonSchema)]
struct CancelOptions {
    /// Asks the worker to kill the process that runs the handler. Only for Python workers that run handlers in separate
    /// processes. The default is false.
    #[schemars(with = "Option<bool>")]
    kill: bool,
}

impl FromParams for CancelOptions {
    const NAMES: &'static [&'static str] = &["kill"];
    const IS_OPTIONAL: bool = true;

    fn from_params(params: &Params) -> Result<Self, ApiError> {
        Ok(Self {
            kill: params.flag("kill")?,
        })
    }
}

async fn cancel(
    State(gateway): State<GatewayState>,
    PathOf(names): PathOf<(String, String)>,
    _: QueryOf<NoParams>,
    JsonBody(CancelOptions { kill }): JsonBody<CancelOptions>,
) -> Result<Json<Steered>, ApiError> {
    let job = job_handle(&gateway, &names)?;
    steered_response(if kill {
        job.kill().await
    } else {
        job.cancel().await
    })
}

fn job_handle(gateway: &GatewayState, (queue, id): &(String, String)) -> Result<JobHandle, ApiError> {
    Ok(gateway
        .messages
        .running_client()?
        .job(queue, id)
        .deadline(CHANGE_TIMEOUT))
}

fn steered_response(steered: Result<Steered, WorkError>) -> Result<Json<Steered>, ApiError> {
    let steered = steered.map_err(queue_error)?;
    steered.state.map(|_| Json(steered)).ok_or_else(no_job)
}
