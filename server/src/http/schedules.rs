//! The routes for schedules. A schedule can be addressed in two ways: as `/api/schedules/{name}`, or by its name below
//! the path of its queue.

mod declaration;

use axum::{Json, extract::State};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use wiber_client::{ScheduleDetails, ScheduleError, SchedulePage, Schedules};
use wiber_protocol::{
    job::Enqueued,
    line::{MAX_LISTED, check_listed_schedule_name},
};

use self::declaration::{ForQueue, ForTopic};
use super::body::JsonBody;
use crate::{
    openapi::{Routes, Section, schemas::ScheduleName},
    request::{ApiError, GatewayState, NoParams, PathOf, QueryOf, from_params},
};

/// Maximum value of `RunNow::token`. Every JSON parser represents all integers up to this value exactly.
const MAX_TOKEN: u64 = (1 << 53) - 1;

pub(super) fn routes() -> Routes<GatewayState> {
    Routes::new(Section::Messages)
        .for_publish("GET /api/schedules", |gateway, query| {
            list(gateway, PathOf(Address::default()), query)
        })
        .summary("list_schedules", "List schedules")
        .for_publish("GET /api/schedules/{name}", show)
        .summary("get_schedule", "Show a schedule")
        .errors(&[404])
        .for_operate("PUT /api/schedules/{name}", set_for_topic)
        .summary("put_schedule", "Declare a schedule")
        .details("Creates or replaces the whole schedule. Its next run moves only if `cron`, `zone` or `every_ms` changes.")
        .errors(&[504, 507])
        .for_operate("DELETE /api/schedules/{name}", delete)
        .summary("delete_schedule", "End a schedule")
        .errors(&[404, 504])
        .section(Section::Queues)
        .for_publish("GET /api/queues/{queue}/schedules", list)
        .summary("list_queue_schedules", "List a queue's schedules")
        .errors(&[404])
        .for_publish("GET /api/queues/{queue}/schedules/{name}", show)
        .summary("get_queue_schedule", "Show a queue's schedule")
        .errors(&[404])
        .for_operate("PUT /api/queues/{queue}/schedules/{name}", set_for_queue)
        .summary("put_queue_schedule", "Declare a queue's schedule")
        .details("Replaces the whole schedule. Its next run moves only if its times change.")
        .errors(&[404, 504, 507])
        .for_operate("DELETE /api/queues/{queue}/schedules/{name}", delete)
        .summary("delete_queue_schedule", "End a queue's schedule")
        .errors(&[404, 504])
        .for_operate("POST /api/queues/{queue}/schedules/{name}/pause", pause)
        .summary("pause_schedule", "Pause a schedule")
        .errors(&[404, 504])
        .for_operate("POST /api/queues/{queue}/schedules/{name}/resume", resume)
        .summary("resume_schedule", "Resume a schedule")
        .errors(&[404, 504])
        .for_operate("POST /api/queues/{queue}/schedules/{name}/run", run)
        .summary("run_schedule", "Run a schedule now")
        .details("Enqueues one extra run, also during a pause or an open run.")
        .errors(&[404, 504, 507])
}

/// The variables of a path. `name` is empty in the path of a list.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Address {
    queue: Option<String>,
    name: String,
}

impl Address {
    fn schedules(&self, gateway: &GatewayState) -> Result<Schedules, ApiError> {
        Ok(gateway
            .messages
            .running_client()?
            .schedules_of(self.queue.as_deref()))
    }
}

#[derive(JsonSchema)]
struct SchedulesQuery {
    /// Lists only the schedules whose names sort after this one.
    #[schemars(with = "Option<ScheduleName>")]
    after: Option<String>,
    /// Maximum number of schedules. An answer never has more than 1,000, and fewer if they are large.
    #[schemars(range(min = 1))]
    limit: u64,
}

from_params!(SchedulesQuery {
    after: checked(check_listed_schedule_name),
    limit: number_in(1..=u64::MAX).unwrap_or(MAX_LISTED),
});

async fn list(
    State(gateway): State<GatewayState>,
    PathOf(at): PathOf<Address>,
    QueryOf(SchedulesQuery { after, limit }): QueryOf<SchedulesQuery>,
) -> Result<Json<SchedulePage>, ApiError> {
    Ok(Json(at.schedules(&gateway)?.page(after.as_deref(), limit).await?))
}

async fn show(
    State(gateway): State<GatewayState>,
    PathOf(at): PathOf<Address>,
    _: QueryOf<NoParams>,
) -> Result<Json<ScheduleDetails>, ApiError> {
    let found = at.schedules(&gateway)?.get(&at.name).await?;
    Ok(Json(found.ok_or(ScheduleError::NoSuchSchedule)?))
}

async fn set_for_topic(
    State(gateway): State<GatewayState>,
    PathOf(at): PathOf<Address>,
    _: QueryOf<NoParams>,
    JsonBody(ForTopic { topic, runs }): JsonBody<ForTopic>,
) -> Result<Json<ScheduleDetails>, ApiError> {
    let schedule = runs.into_schedule(&topic)?;
    Ok(Json(at.schedules(&gateway)?.set(&at.name, &schedule).await?))
}

async fn set_for_queue(
    State(gateway): State<GatewayState>,
    PathOf(at): PathOf<Address>,
    _: QueryOf<NoParams>,
    JsonBody(ForQueue { job_name, runs }): JsonBody<ForQueue>,
) -> Result<Json<ScheduleDetails>, ApiError> {
    let mut schedule = runs.into_schedule(at.queue.as_deref().expect("the path has a queue"))?;
    if let Some(job_name) = job_name {
        schedule = schedule.job_name(job_name);
    }
    Ok(Json(at.schedules(&gateway)?.set(&at.name, &schedule).await?))
}

#[derive(Serialize, JsonSchema)]
struct DeletedSchedule {
    name: String,
    /// Always `deleted`.
    action: &'static str,
}

async fn delete(
    State(gateway): State<GatewayState>,
    PathOf(at): PathOf<Address>,
    _: QueryOf<NoParams>,
) -> Result<Json<DeletedSchedule>, ApiError> {
    at.schedules(&gateway)?.delete(&at.name).await?;
    let (name, action) = (at.name, "deleted");
    Ok(Json(DeletedSchedule { name, action }))
}

async fn pause(
    State(gateway): State<GatewayState>,
    PathOf(at): PathOf<Address>,
    _: QueryOf<NoParams>,
) -> Result<Json<ScheduleDetails>, ApiError> {
    Ok(Json(at.schedules(&gateway)?.pause(&at.name).await?))
}

async fn resume(
    State(gateway): State<GatewayState>,
    PathOf(at): PathOf<Address>,
    _: QueryOf<NoParams>,
) -> Result<Json<ScheduleDetails>, ApiError> {
    Ok(Json(at.schedules(&gateway)?.resume(&at.name).await?))
}

#[derive(JsonSchema)]
struct RunNow {
    /// Makes it safe to repeat the request: requests with the same token enqueue only one job.
    token: Option<u64>,
}

from_params!(RunNow { token: number_in(0..=MAX_TOKEN) } with IS_OPTIONAL);

async fn run(
    State(gateway): State<GatewayState>,
    PathOf(at): PathOf<Address>,
    _: QueryOf<NoParams>,
    JsonBody(RunNow { token }): JsonBody<RunNow>,
) -> Result<Json<Enqueued>, ApiError> {
    let schedules = at.schedules(&gateway)?;
    Ok(Json(match token {
        Some(token) => schedules.run_once(&at.name, token).await?,
        None => schedules.run_now(&at.name).await?,
    }))
}
