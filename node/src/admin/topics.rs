//! `/topics` and `/groups`: an overview of all topics, and the details of one topic's consumer groups.

use std::sync::Arc;

use axum::{
    Json,
    extract::{Query, State},
    http::StatusCode,
};
use serde::Deserialize;
use wiber_broker::Replica;
use wiber_protocol::{
    group_report::TopicGroups,
    overview::{Overview, OverviewQuery},
};

use super::Admin;

type Refusal = (StatusCode, &'static str);

fn serving(admin: &Admin) -> Result<Arc<Replica>, Refusal> {
    admin
        .broker
        .serving()
        .map_err(|_| (StatusCode::SERVICE_UNAVAILABLE, "this node is not in service\n"))
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct GroupsQuery {
    topic: String,
    /// Reports only this group, with its members and events.
    group: Option<String>,
}

pub(super) async fn overview(
    State(admin): State<Admin>,
    Query(query): Query<OverviewQuery>,
) -> Result<Json<Overview>, Refusal> {
    let replica = serving(&admin)?;
    Ok(Json(admin.broker.overview(&replica, query).await))
}

pub(super) async fn groups(
    State(admin): State<Admin>,
    Query(GroupsQuery { topic, group }): Query<GroupsQuery>,
) -> Result<Json<TopicGroups>, Refusal> {
    let replica = serving(&admin)?;
    Ok(Json(
        admin
            .broker
            .topic_groups(&replica, &topic, group.as_deref())
            .await,
    ))
}
