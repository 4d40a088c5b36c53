//! The routes for the schedules that belong to a queue.

use std::collections::BTreeMap;

use axum::{Json, extract::State};
use schemars::JsonSchema;
use wiber_client::{Overlap, QueueSchedules, Schedule, ScheduleDetails, ScheduleError, SchedulePage};
use wiber_protocol::{
    job::Enqueued,
    line::{check_key, check_name},
    schedule::EVERY_MS,
};

use super::{
    body::JsonBody,
    schedules::{DeletedSchedule, SchedulesQuery, times},
};
use crate::{
    openapi::{Routes, Section},
    request::{ApiError, GatewayState, NoParams, PathOf, QueryOf, from_params},
};

/// Every reader of JSON keeps the whole numbers up to this one apart.
const MAX_TOKEN: u64 = (1 << 53) - 1;

pub(super) fn routes() -> Routes<GatewayState> {
    Routes::new(Section::Queues)
        .for_publish("GET /api/queues/{queue}/schedules", list)
        .summary("list_queue_schedules", "List a queue's schedules")
        .errors(&[404])
        .for_publish("GET /api/queues/{queue}/schedules/{name}", show)
        .summary("get_queue_schedule", "Show a queue's schedule")
        .errors(&[404])
        .for_operate("PUT /api/queues/{queue}/schedules/{name}", set)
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

fn schedules(gateway: &GatewayState, queue: &str) -> Result<QueueSchedules, ApiError> {
    Ok(gateway.messages.running_client()?.queue_schedules(queue))
}

async fn list(
    State(gateway): State<GatewayState>,
    PathOf(queue): PathOf<String>,
    QueryOf(SchedulesQuery { after, limit }): QueryOf<SchedulesQuery>,
) -> Result<Json<SchedulePage>, ApiError> {
    let page = schedules(&gateway, &queue)?.page(after.as_deref(), limit).await?;
    Ok(Json(page))
}

async fn show(
    State(gateway): State<GatewayState>,
    PathOf((queue, name)): PathOf<(String, String)>,
    _: QueryOf<NoParams>,
) -> Result<Json<ScheduleDetails>, ApiError> {
    let found = schedules(&gateway, &queue)?.get(&name).await?;
    Ok(Json(found.ok_or(ScheduleError::NoSuchSchedule)?))
}

#[derive(JsonSchema)]
struct Declaration {
    /// The name of each run's job.
    job_name: Option<String>,
    /// Minute, hour, day of the month, month and day of the week. With six fields, the second comes first.
    cron: Option<String>,
    /// The time zone of `cron`, such as `Europe/Berlin`. The default is `UTC`.
    zone: Option<String>,
    /// Instead of `cron`, the interval between runs: 100 milliseconds to 366 days.
    #[schemars(range(min = 100))]
    every_ms: Option<u64>,
    /// The message of each run, with up to 65,536 bytes. The default is empty.
    text: Option<String>,
    /// The key of each run: any text of 1 to 256 bytes.
    key: Option<String>,
    headers: Option<BTreeMap<String, String>>,
    /// `skip` leaves a run out while a group has not ended the previous one. The default is `allow`.
    overlap: Option<Overlap>,
}

from_params!(Declaration {
    job_name: checked(check_name),
    cron: text(),
    zone: text(),
    every_ms: number_in(EVERY_MS),
    text: text(),
    key: checked(check_key),
    headers: texts_by_name(),
    overlap: one_of(&Overlap::WORDS),
});

async fn set(
    State(gateway): State<GatewayState>,
    PathOf((queue, name)): PathOf<(String, String)>,
    _: QueryOf<NoParams>,
    JsonBody(declared): JsonBody<Declaration>,
) -> Result<Json<ScheduleDetails>, ApiError> {
    let times = times(declared.cron, declared.zone, declared.every_ms)?;
    let mut schedule = Schedule::new(&queue, times)
        .text(declared.text.unwrap_or_default())
        .overlap(declared.overlap.unwrap_or_default());
    (schedule.key, schedule.headers) = (declared.key, declared.headers.unwrap_or_default());
    if let Some(job_name) = declared.job_name {
        schedule = schedule.job_name(job_name);
    }
    Ok(Json(schedules(&gateway, &queue)?.set(&name, &schedule).await?))
}

async fn delete(
    State(gateway): State<GatewayState>,
    PathOf((queue, name)): PathOf<(String, String)>,
    _: QueryOf<NoParams>,
) -> Result<Json<DeletedSchedule>, ApiError> {
    schedules(&gateway, &queue)?.delete(&name).await?;
    let action = "deleted";
    Ok(Json(DeletedSchedule { name, action }))
}

async fn pause(
    State(gateway): State<GatewayState>,
    PathOf((queue, name)): PathOf<(String, String)>,
    _: QueryOf<NoParams>,
) -> Result<Json<ScheduleDetails>, ApiError> {
    Ok(Json(schedules(&gateway, &queue)?.pause(&name).await?))
}

async fn resume(
    State(gateway): State<GatewayState>,
    PathOf((queue, name)): PathOf<(String, String)>,
    _: QueryOf<NoParams>,
) -> Result<Json<ScheduleDetails>, ApiError> {
    Ok(Json(schedules(&gateway, &queue)?.resume(&name).await?))
}

#[derive(JsonSchema)]
struct RunNow {
    /// Makes it safe to repeat the request: those with the same number enqueue one job.
    token: Option<u64>,
}

from_params!(RunNow { token: number_in(0..=MAX_TOKEN) } with IS_OPTIONAL);

async fn run(
    State(gateway): State<GatewayState>,
    PathOf((queue, name)): PathOf<(String, String)>,
    _: QueryOf<NoParams>,
    JsonBody(RunNow { token }): JsonBody<RunNow>,
) -> Result<Json<Enqueued>, ApiError> {
    let schedules = schedules(&gateway, &queue)?;
    Ok(Json(match token {
        Some(token) => schedules.run_once(&name, token).await?,
        None => schedules.run_now(&name).await?,
    }))
}
