//! The routes behind the actions on a job's dashboard page. They take the job's serial number, so that they never
//! affect a newer job with the same id.

use axum::{Extension, Json, extract::State, http::StatusCode};
use schemars::JsonSchema;
use wiber_api::role::UserRole;
use wiber_client::{JobOptions, JobSignal, NewJob, OnDuplicate, Steered};
use wiber_protocol::{
    job::Enqueued,
    job_op::HEADER_CONTENT_TYPE,
    line::{check_id, check_name},
};

use super::{
    enqueue::replaces_only_own,
    job_handle,
    page_reads::{fetch_full_job, take_values},
    steered_response,
    step_writes::Signalled,
};
use crate::{
    http::body::JsonBody,
    messages::CHANGE_TIMEOUT,
    openapi::{Routes, Section},
    request::{ApiError, GatewayState, NoParams, PathOf, QueryOf, from_params, publish_error},
};

pub(super) fn routes() -> Routes<GatewayState> {
    Routes::new(Section::Dashboard)
        .for_operate("POST /api/queues/{queue}/job/retry", retry)
        .summary("retry_shown_job", "Retry the job with an id and a serial")
        .errors(&[409, 503, 504])
        .for_operate("POST /api/queues/{queue}/job/cancel", cancel)
        .summary("cancel_shown_job", "Cancel the job with an id and a serial")
        .errors(&[409, 503, 504])
        .for_publish("POST /api/queues/{queue}/job/signal", signal)
        .summary("signal_shown_job", "Signal the job with an id and a serial")
        .errors(&[409, 503, 504])
        .for_publish("POST /api/queues/{queue}/job/again", again)
        .summary("enqueue_job_again", "Enqueue a copy of a job")
        .details("The copy has the job's name, key, headers, priority, limit of attempts and unique name. It has no delay, steps or parent.")
        .errors(&[409, 503, 504, 507])
}

#[derive(JsonSchema)]
struct ShownJob {
    id: String,
    serial: Option<u64>,
}

from_params!(ShownJob {
    id: checked(check_id) => given,
    serial: number(),
});

async fn retry(
    State(gateway): State<GatewayState>,
    PathOf(queue): PathOf<String>,
    _: QueryOf<NoParams>,
    JsonBody(ShownJob { id, serial }): JsonBody<ShownJob>,
) -> Result<Json<Steered>, ApiError> {
    steered_response(
        job_handle(&gateway, &(queue, id))?
            .with_serial(serial)
            .retry()
            .await,
    )
}

async fn cancel(
    State(gateway): State<GatewayState>,
    PathOf(queue): PathOf<String>,
    _: QueryOf<NoParams>,
    JsonBody(ShownJob { id, serial }): JsonBody<ShownJob>,
) -> Result<Json<Steered>, ApiError> {
    steered_response(
        job_handle(&gateway, &(queue, id))?
            .with_serial(serial)
            .cancel()
            .await,
    )
}

#[derive(JsonSchema)]
struct TypedSignal {
    id: String,
    serial: Option<u64>,
    /// The name of the wait.
    name: String,
    /// The signal's data, up to 256 KiB.
    text: Option<String>,
    content_type: Option<String>,
}

from_params!(TypedSignal {
    id: checked(check_id) => given,
    serial: number(),
    name: checked(check_name) => given,
    text: text(),
    content_type: checked(check_name),
});

async fn signal(
    State(gateway): State<GatewayState>,
    PathOf(queue): PathOf<String>,
    _: QueryOf<NoParams>,
    JsonBody(asked): JsonBody<TypedSignal>,
) -> Result<Json<Signalled>, ApiError> {
    let signal = JobSignal {
        name: asked.name,
        data: asked.text.unwrap_or_default().into(),
        content_type: asked.content_type,
    };
    Signalled::send(
        &job_handle(&gateway, &(queue, asked.id))?.with_serial(asked.serial),
        &signal,
    )
    .await
}

#[derive(JsonSchema)]
struct JobCopy {
    id: String,
    serial: Option<u64>,
    /// The id of the copy. A request that is sent again stores no second copy.
    new_id: String,
    /// Replaces the job's data.
    text: Option<String>,
    /// If an unfinished job has the same unique name, whether the copy takes that name from it.
    #[schemars(with = "Option<bool>")]
    replaces: bool,
}

from_params!(JobCopy {
    id: checked(check_id) => given,
    serial: number(),
    new_id: checked(check_id) => given,
    text: text(),
    replaces: flag(),
});

async fn again(
    Extension(role): Extension<UserRole>,
    State(gateway): State<GatewayState>,
    PathOf(queue): PathOf<String>,
    _: QueryOf<NoParams>,
    JsonBody(asked): JsonBody<JobCopy>,
) -> Result<Json<Enqueued>, ApiError> {
    let client = gateway.messages.running_client()?.creating_queues(false);
    let mut old = fetch_full_job(&client.job(&queue, &asked.id).with_serial(asked.serial)).await?;
    let [Some(data), _] = take_values(&mut old)? else {
        let detail = "The job cannot be copied, because its data, key and headers have gone.";
        return Err(ApiError::new(StatusCode::NOT_FOUND, detail));
    };
    let mut options = JobOptions::default();
    if asked.replaces && old.unique.is_some() && !old.state.has_ended() {
        options.on_duplicate = OnDuplicate::Replace;
        options.only_own = replaces_only_own(role);
    }
    (options.name, options.priority) = (old.name, old.priority.unwrap_or(0));
    (options.max_deliveries, options.unique) = (old.max_deliveries, old.unique);
    options.keep_result_ms = old.keeps_no_result.then_some(0);
    let mut copy = NewJob::new(asked.text.map_or(data, String::into_bytes)).options(options);
    old.headers.extend(
        old.content_type
            .map(|value| (HEADER_CONTENT_TYPE.to_owned(), value)),
    );
    for (name, value) in old.headers {
        copy = copy.header(name, value);
    }
    let copy = old
        .key
        .into_iter()
        .fold(copy, NewJob::key)
        .id(&asked.new_id)
        .deadline(CHANGE_TIMEOUT);
    let stored = client
        .enqueue(&queue, copy)
        .await
        .map_err(|error| publish_error(error, &asked.new_id))?;
    let mut enqueued = Enqueued::default();
    // A different id means that another job already has the unique name, so report a duplicate. The same id means that
    // this request stored the job, now or in an earlier attempt.
    (enqueued.id, enqueued.duplicate) = (stored.id().to_owned(), stored.id() != asked.new_id);
    enqueued.serial = stored.serial();
    Ok(Json(enqueued))
}
