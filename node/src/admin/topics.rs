//! `/topics` and `/groups`: an overview of all topics, and the details of one topic's consumer groups.

use std::sync::Arc;

use axum::{
    Extension, Json,
    extract::{Query, State},
    http::StatusCode,
};
use serde::Deserialize;
use wiber_broker::{
    Replica,
    rights::{Rights, SubjectUse, TopicRight},
};
use wiber_protocol::{
    group_report::GroupList,
    group_report::TopicGroups,
    life::Life,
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

pub(super) async fn group_list(
    State(admin): State<Admin>,
    Query(query): Query<OverviewQuery>,
) -> Result<Json<GroupList>, Refusal> {
    let replica = serving(&admin)?;
    Ok(Json(admin.broker.group_list(&replica, &query.filter).await))
}

#[derive(Deserialize)]
pub(super) struct LifeQuery {
    topic: String,
    offset: u64,
}

/// The errors of workers may quote the message, so the user must be allowed to read it.
pub(super) async fn life(
    State(admin): State<Admin>,
    Extension(rights): Extension<Rights>,
    Query(LifeQuery { topic, offset }): Query<LifeQuery>,
) -> Result<Json<Life>, Refusal> {
    let replica = serving(&admin)?;
    rights
        .check_topic(TopicRight::Subscribe, &topic)
        .and_then(|()| rights.check_subjects(SubjectUse::read(&topic, None), &replica.state().streams))
        .map_err(|_| (StatusCode::FORBIDDEN, "this user may not read the topic\n"))?;
    Ok(Json(replica.life(&topic, offset).await))
}
