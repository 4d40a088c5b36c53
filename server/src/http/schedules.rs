//! The routes that declare, list and delete schedules.

use std::collections::BTreeMap;

use axum::{Json, extract::State};
use schemars::JsonSchema;
use serde::Serialize;
use wiber_client::{Overlap, Schedule, ScheduleDetails, ScheduleError, SchedulePage, Times};
use wiber_protocol::{
    line::{MAX_LISTED, check_key, check_listed_schedule_name, check_topic},
    schedule::EVERY_MS,
};

use super::body::JsonBody;
use crate::{
    openapi::{
        Routes, Section,
        schemas::{ScheduleName, TopicName},
    },
    request::{ApiError, GatewayState, NoParams, PathOf, QueryOf, from_params},
};

pub(super) fn routes() -> Routes<GatewayState> {
    Routes::new(Section::Messages)
        .for_publish("GET /api/schedules", list)
        .summary("list_schedules", "List schedules")
        .for_publish("GET /api/schedules/{name}", show)
        .summary("get_schedule", "Show a schedule")
        .errors(&[404])
        .for_operate("PUT /api/schedules/{name}", set)
        .summary("put_schedule", "Declare a schedule")
        .details("Creates or replaces the whole schedule. Its next run moves only if `cron`, `zone` or `every_ms` changes.")
        .errors(&[504, 507])
        .for_operate("DELETE /api/schedules/{name}", delete)
        .summary("delete_schedule", "End a schedule")
        .errors(&[404, 504])
}

#[derive(JsonSchema)]
pub(super) struct SchedulesQuery {
    /// Lists only the schedules whose names sort after this one.
    #[schemars(with = "Option<ScheduleName>")]
    pub after: Option<String>,
    /// Maximum number of schedules. An answer never has more than 1,000, and fewer if they are large.
    #[schemars(range(min = 1))]
    pub limit: u64,
}

from_params!(SchedulesQuery {
    after: checked(check_listed_schedule_name),
    limit: number_in(1..=u64::MAX).unwrap_or(MAX_LISTED),
});

async fn list(
    State(gateway): State<GatewayState>,
    QueryOf(SchedulesQuery { after, limit }): QueryOf<SchedulesQuery>,
) -> Result<Json<SchedulePage>, ApiError> {
    let client = gateway.messages.running_client()?;
    Ok(Json(client.schedules_page(after.as_deref(), limit).await?))
}

async fn show(
    State(gateway): State<GatewayState>,
    PathOf(name): PathOf<String>,
    _: QueryOf<NoParams>,
) -> Result<Json<ScheduleDetails>, ApiError> {
    let found = gateway.messages.running_client()?.schedule(&name).await?;
    Ok(Json(found.ok_or(ScheduleError::NoSuchSchedule)?))
}

#[derive(JsonSchema)]
struct Declaration {
    /// The topic or queue that gets each run.
    #[schemars(with = "TopicName")]
    topic: String,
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
    topic: checked(check_topic) => given,
    cron: text(),
    zone: text(),
    every_ms: number_in(EVERY_MS),
    text: text(),
    key: checked(check_key),
    headers: texts_by_name(),
    overlap: one_of(&Overlap::WORDS),
});

pub(super) fn times(
    cron: Option<String>,
    zone: Option<String>,
    every_ms: Option<u64>,
) -> Result<Times, ApiError> {
    if cron.is_some() == every_ms.is_some() {
        return Err(ApiError::invalid("Expected either `cron` or `every_ms`."));
    }
    Ok(Times::of(cron, zone, every_ms)?)
}

async fn set(
    State(gateway): State<GatewayState>,
    PathOf(name): PathOf<String>,
    _: QueryOf<NoParams>,
    JsonBody(declared): JsonBody<Declaration>,
) -> Result<Json<ScheduleDetails>, ApiError> {
    let times = times(declared.cron, declared.zone, declared.every_ms)?;
    let mut schedule = Schedule::new(declared.topic, times)
        .text(declared.text.unwrap_or_default())
        .overlap(declared.overlap.unwrap_or_default());
    (schedule.key, schedule.headers) = (declared.key, declared.headers.unwrap_or_default());
    let client = gateway.messages.running_client()?;
    Ok(Json(client.set_schedule(&name, &schedule).await?))
}

#[derive(Serialize, JsonSchema)]
pub(super) struct DeletedSchedule {
    pub name: String,
    /// Always `deleted`.
    pub action: &'static str,
}

async fn delete(
    State(gateway): State<GatewayState>,
    PathOf(name): PathOf<String>,
    _: QueryOf<NoParams>,
) -> Result<Json<DeletedSchedule>, ApiError> {
    gateway.messages.running_client()?.delete_schedule(&name).await?;
    let action = "deleted";
    Ok(Json(DeletedSchedule { name, action }))
}
