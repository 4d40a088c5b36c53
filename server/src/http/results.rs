//! The routes that wait for the result of a job. One of them publishes the job first.

use std::{sync::Arc, time::Duration};

use axum::{Extension, Json, extract::State};
use schemars::JsonSchema;
use wiber_client::{Client, Publish, PublishOptions, RecordDetails};
use wiber_protocol::line::{check_group, check_id, check_key};

use super::{message::Message, trace_context::TraceContext};
use crate::{
    connections::{Connection, Waiting},
    messages::CHANGE_TIMEOUT,
    openapi::{Routes, Section, schemas::MessageId},
    request::{self, ApiError, GatewayState, PathOf, QueryOf, from_params},
};

const DEFAULT_TIMEOUT_MS: u64 = 30_000;
const MAX_TIMEOUT_MS: u64 = 300_000;

pub(super) fn routes() -> Routes<GatewayState> {
    Routes::new(Section::Messages)
        .for_publish("POST /api/topics/{topic}/result", publish)
        .summary("publish_for_result", "Publish a job and wait for its result")
        .other_way_of("POST /api/queues/{queue}/jobs")
        .details(
            "The body is the job. Its result is kept for an hour, or for the job's header `result-ttl-ms`. \
             An error after the publish has the job's `id` and `offset`.",
        )
        .errors(&[404, 409, 504, 507])
        .for_publish("GET /api/topics/{topic}/result/{message_id}", wait)
        .summary("await_result", "Wait for the result of a job")
        .other_way_of("GET /api/queues/{queue}/jobs/{id}")
        .details("Answers at once if the result is stored. The job must have the header `result-ttl-ms`.")
        .errors(&[404, 409, 504])
}

#[derive(JsonSchema)]
struct JobQuery {
    /// The id of the job. A request that repeats an id within ten minutes stores no new job, and only waits for the
    /// first job's result. If omitted, the gateway generates an id.
    #[schemars(with = "Option<MessageId>")]
    id: Option<String>,
    /// The key of the job: any text of 1 to 256 bytes.
    key: Option<String>,
    /// The job is deleted after this many milliseconds, even if it has not run.
    #[schemars(range(min = 1))]
    ttl_ms: Option<u64>,
    /// The group that does the job. The default is `workers`, or else the topic's only group.
    group: Option<String>,
    /// How long to wait for the result, in milliseconds. The default is 30,000.
    #[schemars(with = "Option<u64>", range(min = 1, max = "MAX_TIMEOUT_MS"))]
    timeout_ms: u64,
}

from_params!(JobQuery {
    id: checked(check_id),
    key: checked(check_key),
    ttl_ms: number_in(1..=u64::MAX),
    group: checked(check_group),
    timeout_ms: number_in(1..=MAX_TIMEOUT_MS).unwrap_or(DEFAULT_TIMEOUT_MS),
});

async fn publish(
    State(gateway): State<GatewayState>,
    PathOf(topic): PathOf<String>,
    Extension(connection): Extension<Arc<Connection>>,
    QueryOf(query): QueryOf<JobQuery>,
    trace: TraceContext,
    Message { body, headers }: Message,
) -> Result<Json<RecordDetails>, ApiError> {
    Client::check_result_topic(&topic)?;
    let messages = gateway.messages.metered(connection.clone());
    let client = messages.running_client()?;
    let _place = connection.acquire_waiting_slot(Waiting::JobResult)?;
    let id = query.id.unwrap_or_else(|| client.make_id());
    // Publish in a block of its own, so that the job's body is freed before the wait for its result.
    let published = {
        let options = PublishOptions {
            key: query.key,
            ttl_ms: query.ttl_ms,
            ..PublishOptions::default()
        };
        let job = Publish::new(&topic, body)
            .id(&id)
            .options(options)
            .deadline(CHANGE_TIMEOUT);
        let job = headers
            .into_iter()
            .fold(job, |job, (key, value)| job.header(key, value));
        client.send(&trace.add_to(job.ask_result())).await
    };
    let query = WaitQuery {
        offset: published
            .map_err(|error| request::publish_error(error, &id))?
            .offset,
        group: query.group,
        timeout_ms: query.timeout_ms,
    };
    result(client, &topic, &id, query).await
}

#[derive(JsonSchema)]
struct WaitQuery {
    /// The offset of the job. If it is given, the wait ends early when the job is dead, cancelled or lost.
    offset: Option<u64>,
    /// The group that does the job. The default is `workers`, or else the topic's only group.
    group: Option<String>,
    /// How long to wait for the result, in milliseconds. The default is 30,000.
    #[schemars(with = "Option<u64>", range(min = 1, max = "MAX_TIMEOUT_MS"))]
    timeout_ms: u64,
}

from_params!(WaitQuery {
    offset: number(),
    group: checked(check_group),
    timeout_ms: number_in(1..=MAX_TIMEOUT_MS).unwrap_or(DEFAULT_TIMEOUT_MS),
});

async fn wait(
    State(gateway): State<GatewayState>,
    PathOf((topic, id)): PathOf<(String, String)>,
    Extension(connection): Extension<Arc<Connection>>,
    QueryOf(query): QueryOf<WaitQuery>,
) -> Result<Json<RecordDetails>, ApiError> {
    let messages = gateway.messages.metered(connection.clone());
    let client = messages.running_client()?;
    let _place = connection.acquire_waiting_slot(Waiting::JobResult)?;
    result(client, &topic, &id, query).await
}

async fn result(
    client: &Client,
    topic: &str,
    id: &str,
    query: WaitQuery,
) -> Result<Json<RecordDetails>, ApiError> {
    let mut awaited = client.result_of(topic, id).offset(query.offset);
    if let Some(group) = query.group {
        awaited = awaited.group(group);
    }
    let waited = awaited.wait(Duration::from_millis(query.timeout_ms)).await;
    waited.map(Json).map_err(|error| {
        let error = ApiError::from(error).with("id", id);
        query
            .offset
            .into_iter()
            .fold(error, |error, offset| error.with("offset", offset))
    })
}
