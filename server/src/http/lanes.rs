//! The routes that list the lanes of a queue or a group, and change the settings of one.

use axum::{Json, extract::State};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use wiber_protocol::{
    jobs::QUEUE_GROUP,
    lanes::{LISTED_LANES, LaneList},
    line::check_key,
    settings::{LaneChanges, LaneConfig, LanePolicy},
};

use super::{
    body::JsonBody,
    groups::{GroupPath, group_of_queue, with_queue_errors},
};
use crate::{
    openapi::{Routes, Section},
    request::{ApiError, FromParams, GatewayState, NoParams, Params, PathOf, QueryOf, from_params, settings},
};

const LIST_DETAILS: &str =
    "Each lane that has jobs or settings of its own, with its counts and why it waits.";
const SET_DETAILS: &str =
    "Changes only the named settings. `null` restores the default. The lane need not have jobs yet.";
const RESET_DETAILS: &str = "The lane becomes like the others. Its jobs stay.";

pub(super) fn routes() -> Routes<GatewayState> {
    Routes::new(Section::Groups)
        .for_publish("GET /api/groups/{topic}/{group}/lanes", list)
        .summary("list_lanes", "List lanes")
        .details(LIST_DETAILS)
        .for_operate("PUT /api/groups/{topic}/{group}/lanes/{lane}", set)
        .summary("set_lane", "Change a lane")
        .details(SET_DETAILS)
        .errors(&[504, 507])
        .for_operate("DELETE /api/groups/{topic}/{group}/lanes/{lane}", reset)
        .summary("reset_lane", "Reset a lane")
        .details(RESET_DETAILS)
        .errors(&[504, 507])
        .section(Section::Queues)
        .for_publish("GET /api/queues/{queue}/lanes", |gateway, queue, query| {
            with_queue_errors(list(gateway, group_of_queue(queue), query))
        })
        .summary("list_queue_lanes", "List a queue's lanes")
        .details(LIST_DETAILS)
        .for_operate(
            "PUT /api/queues/{queue}/lanes/{lane}",
            |gateway, lane, query, body| with_queue_errors(set(gateway, lane_of_queue(lane), query, body)),
        )
        .summary("set_queue_lane", "Change a queue's lane")
        .details(SET_DETAILS)
        .errors(&[504, 507])
        .for_operate(
            "DELETE /api/queues/{queue}/lanes/{lane}",
            |gateway, lane, query| with_queue_errors(reset(gateway, lane_of_queue(lane), query)),
        )
        .summary("reset_queue_lane", "Reset a queue's lane")
        .details(RESET_DETAILS)
        .errors(&[504, 507])
}

type LanePath = PathOf<(String, String, String)>;

/// Turns the path parameters `(queue, lane)` into `(queue, group, lane)`, using the consumer group that every queue
/// has.
fn lane_of_queue(PathOf((queue, lane)): PathOf<(String, String)>) -> LanePath {
    PathOf((queue, QUEUE_GROUP.to_owned(), lane))
}

#[derive(JsonSchema)]
struct LanesQuery {
    /// Lists only the lanes whose names sort after this one.
    after: Option<String>,
    /// Maximum number of lanes. An answer never has more than 1,000.
    #[schemars(with = "Option<u64>", range(min = 1))]
    limit: u64,
}

from_params!(LanesQuery {
    after: checked(check_key),
    limit: number_in(1..=u64::MAX).unwrap_or(LISTED_LANES).min(LISTED_LANES),
});

async fn list(
    State(gateway): State<GatewayState>,
    PathOf((topic, group)): GroupPath,
    QueryOf(LanesQuery { after, limit }): QueryOf<LanesQuery>,
) -> Result<Json<LaneList>, ApiError> {
    let group = gateway.messages.group(&topic, &group)?;
    Ok(Json(group.lanes(after.as_deref(), limit).await?))
}

#[derive(JsonSchema)]
struct LaneSettings {
    #[schemars(flatten, schema_with = "changes_schema")]
    changes: LaneChanges,
}

fn changes_schema(generator: &mut SchemaGenerator) -> Schema {
    settings::schema(LaneChanges::json_schema(generator), LanePolicy::FIELDS)
}

impl FromParams for LaneSettings {
    const NAMES: &'static [&'static str] =
        &settings::body_keys::<{ LanePolicy::FIELDS.len() }>(&[], LanePolicy::FIELDS);
    const IS_OPTIONAL: bool = true;

    fn from_params(params: &Params) -> Result<Self, ApiError> {
        let changes = (&settings::read(params, LanePolicy::DEFAULT.all())?).into();
        Ok(Self { changes })
    }
}

async fn set(
    State(gateway): State<GatewayState>,
    PathOf((topic, group, lane)): LanePath,
    _: QueryOf<NoParams>,
    JsonBody(LaneSettings { changes }): JsonBody<LaneSettings>,
) -> Result<Json<LaneConfig>, ApiError> {
    let group = gateway.messages.group(&topic, &group)?;
    Ok(Json(group.set_lane(&lane, changes).await?))
}

async fn reset(
    gateway: State<GatewayState>,
    path: LanePath,
    query: QueryOf<NoParams>,
) -> Result<Json<LaneConfig>, ApiError> {
    let changes = (&LanePolicy::DEFAULT.all()).into();
    set(gateway, path, query, JsonBody(LaneSettings { changes })).await
}
