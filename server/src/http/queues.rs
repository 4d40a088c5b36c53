//! The routes that declare, list, pause, purge and delete queues.

use axum::{Extension, Json, extract::State, http::StatusCode};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::Serialize;
use wiber_api::role::UserRole;
use wiber_client::queue_removal::{self, RemovalError};
use wiber_protocol::{
    dead_topic::dead_letter_topic,
    jobs::{JobsToRun, QUEUE_GROUP, Queue, QueueChanges, queue_defaults},
    line::{MAX_LISTED, check_topic},
    settings::{GroupChanges, GroupPolicy, MAX_KEEP_DONE_MS, TopicSettings},
};

use super::{
    body::{JsonBody, NoBody},
    queue_jobs::queue_error,
};
use crate::{
    openapi::{Routes, Section, schemas::TopicName},
    request::{
        ApiError, FromParams, GatewayState, IsRoutine, NoParams, Params, PathOf, QueryOf, from_params,
        settings,
    },
};

pub(super) fn routes() -> Routes<GatewayState> {
    Routes::new(Section::Queues)
        .for_publish("PUT /api/queues/{name}", declare)
        .summary("declare_queue", "Create or change a queue")
        .details(
            "Changes only the named settings; `null` restores a queue's default. Needs the role `operate`, unless it changes \
             nothing.",
        )
        .errors(&[504, 507])
        .for_look("GET /api/queues", list)
        .summary("list_queues", "List queues")
        .for_look("GET /api/queues/{name}", show)
        .summary("get_queue", "Get a queue")
        .for_operate("POST /api/queues/{queue}/pause", pause)
        .summary("pause_queue", "Pause a queue")
        .details("No further job starts. Running jobs end as usual, and new jobs are still accepted.")
        .errors(&[504])
        .for_operate("POST /api/queues/{queue}/resume", resume)
        .summary("resume_queue", "Resume a queue")
        .errors(&[504])
        .for_operate("POST /api/queues/{queue}/purge", purge)
        .summary("purge_queue", "Purge a queue")
        .details("Cancels all jobs, including running, delayed and dead ones, and deletes the done ones. Settings and schedules stay. A repeat also cancels the jobs that were added meanwhile.")
        .errors(&[409, 504])
        .for_operate("DELETE /api/queues/{name}", delete)
        .summary("delete_queue", "Delete a queue")
        .details("Deletes its jobs, settings and schedules. Stop its workers first, or they may create it again.")
        .errors(&[409, 504])
}

#[derive(JsonSchema)]
struct Declaration {
    /// A done job is kept for this long after its end. The default is an hour.
    #[schemars(range(max = "MAX_KEEP_DONE_MS"))]
    keep_done_ms: Option<u64>,
    #[schemars(flatten, schema_with = "changes_schema")]
    group: GroupChanges,
}

fn changes_schema(generator: &mut SchemaGenerator) -> Schema {
    settings::schema(GroupChanges::json_schema(generator), GroupPolicy::FIELDS)
}

impl FromParams for Declaration {
    const NAMES: &'static [&'static str] =
        &settings::body_keys::<{ 1 + GroupPolicy::FIELDS.len() }>(&["keep_done_ms"], GroupPolicy::FIELDS);
    const IS_OPTIONAL: bool = true;

    fn from_params(params: &Params) -> Result<Self, ApiError> {
        let kept = params.number_in("keep_done_ms", 0..=MAX_KEEP_DONE_MS)?;
        Ok(Self {
            keep_done_ms: params
                .has("keep_done_ms")
                .then(|| kept.unwrap_or(TopicSettings::DEFAULT.keep_done_ms)),
            group: (&settings::read(params, queue_defaults().all())?).into(),
        })
    }
}

async fn declare(
    State(gateway): State<GatewayState>,
    Extension(role): Extension<UserRole>,
    PathOf(name): PathOf<String>,
    _: QueryOf<NoParams>,
    JsonBody(declaration): JsonBody<Declaration>,
) -> Result<(Extension<IsRoutine>, Json<Queue>), ApiError> {
    let mut changes = QueueChanges::default();
    (changes.group, changes.keep_done_ms) = (declaration.group, declaration.keep_done_ms);
    check_topic(&name)?;
    let client = gateway.messages.running_client()?;
    let may_change = role == UserRole::Operate;
    // The gateway must check that the user's role allows changing queues. The nodes cannot, because they see only the
    // gateway's login.
    let queue = if may_change {
        client.declare_queue(&name, changes).await?
    } else {
        let known = client.find_queue(&name).await?;
        known.filter(|queue| queue.has_settings(&changes)).ok_or_else(|| {
            ApiError::new(
                StatusCode::FORBIDDEN,
                "This would create or change the queue. The role publish may only repeat a declaration: use a token of the \
                 role operate.",
            )
        })?
    };
    Ok((Extension(IsRoutine(!may_change)), Json(queue)))
}

/// Returns the queue without the parts that `role` must not see. The role `look` must not see message keys, so the
/// setting `keys` is hidden from it.
fn redact_for_role(role: UserRole, mut queue: Queue) -> Queue {
    if role == UserRole::Look {
        wiber_protocol::text::hide(&mut queue.settings.keys);
    }
    queue
}

async fn show(
    State(gateway): State<GatewayState>,
    Extension(role): Extension<UserRole>,
    PathOf(name): PathOf<String>,
    _: QueryOf<NoParams>,
) -> Result<Json<Queue>, ApiError> {
    check_topic(&name)?;
    let queue = gateway.messages.running_client()?.find_queue(&name).await?;
    queue
        .map(|queue| Json(redact_for_role(role, queue)))
        .ok_or_else(ApiError::no_queue)
}

#[derive(JsonSchema)]
struct QueuesQuery {
    /// Lists only the queues whose names sort after this one.
    #[schemars(with = "Option<TopicName>")]
    after: Option<String>,
    /// Maximum number of queues. An answer never has more than 1,000.
    #[schemars(range(min = 1))]
    limit: u64,
}

from_params!(QueuesQuery {
    after: checked(check_topic),
    limit: number_in(1..=u64::MAX).unwrap_or(MAX_LISTED).min(MAX_LISTED),
});

#[derive(Serialize, JsonSchema)]
struct Queues {
    /// Sorted by name.
    queues: Vec<Queue>,
    /// The value of `after` in the request for the next page. `null` on the last page.
    next_after: Option<String>,
}

async fn list(
    State(gateway): State<GatewayState>,
    Extension(role): Extension<UserRole>,
    QueryOf(QueuesQuery { after, limit }): QueryOf<QueuesQuery>,
) -> Result<Json<Queues>, ApiError> {
    let client = gateway.messages.running_client()?;
    let queues = client.queues_page(after.as_deref(), limit).await?;
    let next_after = queues
        .last()
        .filter(|_| queues.len() as u64 >= limit)
        .map(|last| last.name.clone());
    let queues = queues
        .into_iter()
        .map(|queue| redact_for_role(role, queue))
        .collect();
    Ok(Json(Queues { queues, next_after }))
}

#[derive(Serialize, JsonSchema)]
struct ChangedQueue {
    queue: String,
    /// `paused`, `resumed`, `purged` or `deleted`.
    action: &'static str,
}

async fn pause(
    State(gateway): State<GatewayState>,
    PathOf(queue): PathOf<String>,
    _: QueryOf<NoParams>,
) -> Result<Json<ChangedQueue>, ApiError> {
    let group = gateway.messages.group(&queue, QUEUE_GROUP)?;
    group.pause().await.map_err(queue_error)?;
    Ok(Json(ChangedQueue {
        queue,
        action: "paused",
    }))
}

#[derive(JsonSchema)]
struct Resume {
    /// Also ends the deferrals that workers have set for the queue and its lanes, and runs all retrying jobs now.
    #[schemars(with = "Option<bool>")]
    now: bool,
}

from_params!(Resume { now: flag() } with IS_OPTIONAL);

async fn resume(
    State(gateway): State<GatewayState>,
    PathOf(queue): PathOf<String>,
    _: QueryOf<NoParams>,
    JsonBody(Resume { now }): JsonBody<Resume>,
) -> Result<Json<ChangedQueue>, ApiError> {
    let group = gateway.messages.group(&queue, QUEUE_GROUP)?;
    group.resume().await.map_err(queue_error)?;
    if now {
        group.run(JobsToRun::All).await.map_err(queue_error)?;
    }
    Ok(Json(ChangedQueue {
        queue,
        action: "resumed",
    }))
}

async fn purge(
    State(gateway): State<GatewayState>,
    PathOf(queue): PathOf<String>,
    _: QueryOf<NoParams>,
    _: NoBody,
) -> Result<Json<ChangedQueue>, ApiError> {
    check_topic(&queue)?;
    let (client, name) = (gateway.messages.running_client()?.clone(), queue.clone());
    run_to_end(async move { queue_removal::purge(&client, &name).await }).await?;
    Ok(Json(ChangedQueue {
        queue,
        action: "purged",
    }))
}

async fn delete(
    State(gateway): State<GatewayState>,
    PathOf(queue): PathOf<String>,
    _: QueryOf<NoParams>,
    _: NoBody,
) -> Result<Json<ChangedQueue>, ApiError> {
    check_topic(&queue)?;
    let (client, name) = (gateway.messages.running_client()?.clone(), queue.clone());
    let dead_topic = dead_letter_topic(&name, QUEUE_GROUP);
    run_to_end(async move { queue_removal::delete(&client, &name, &dead_topic).await }).await?;
    Ok(Json(ChangedQueue {
        queue,
        action: "deleted",
    }))
}

/// Runs `removal` in a task of its own, so that it does not stop between two commits if the HTTP client disconnects.
async fn run_to_end(
    removal: impl Future<Output = Result<(), RemovalError>> + Send + 'static,
) -> Result<(), ApiError> {
    let ended = tokio::spawn(removal).await;
    Ok(ended.map_err(|error| {
        ApiError::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            format!("The request was aborted: {error}."),
        )
    })??)
}
