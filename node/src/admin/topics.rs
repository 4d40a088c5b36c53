//! `/topics` and `/groups`: an overview of all topics, and the details of one topic's consumer groups.

use axum::{Json, extract::Query, http::StatusCode};
use serde::Deserialize;
use wiber_broker::AccessError;
use wiber_protocol::{
    group_report::{GroupList, GroupSummary, TopicGroups},
    life::Life,
    overview::{Overview, OverviewQuery},
    queue_list::{QueueList, QueueQuery},
};

use super::login::MonitorAccess;

type Answer<T> = Result<Json<T>, (StatusCode, &'static str)>;

fn answer<T>(document: Result<T, impl Into<AccessError>>) -> Answer<T> {
    document.map(Json).map_err(|error| match error.into() {
        AccessError::Forbidden(_) => (StatusCode::FORBIDDEN, "this user may not read the topic\n"),
        _ => (StatusCode::SERVICE_UNAVAILABLE, "this node is not in service\n"),
    })
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct GroupsQuery {
    topic: String,
    /// Reports only this group, with its members and events.
    group: Option<String>,
}

#[derive(Deserialize)]
pub(super) struct LifeQuery {
    topic: String,
    offset: u64,
}

pub(super) async fn overview(
    MonitorAccess(report): MonitorAccess,
    Query(query): Query<OverviewQuery>,
) -> Answer<Overview> {
    answer(report.overview(query).await)
}

pub(super) async fn groups(
    MonitorAccess(report): MonitorAccess,
    Query(query): Query<GroupsQuery>,
) -> Answer<TopicGroups> {
    answer(report.topic_groups(&query.topic, query.group.as_deref()).await)
}

pub(super) async fn group_list(
    MonitorAccess(report): MonitorAccess,
    Query(query): Query<OverviewQuery>,
) -> Answer<GroupList> {
    answer(report.group_list(&query.filter).await)
}

pub(super) async fn queue_list(
    MonitorAccess(report): MonitorAccess,
    Query(query): Query<QueueQuery>,
) -> Answer<QueueList> {
    answer(report.queue_list(&query).await)
}

pub(super) async fn progress(MonitorAccess(report): MonitorAccess) -> Json<Vec<GroupSummary>> {
    Json(report.troubled_groups().busiest.clone())
}

pub(super) async fn life(
    MonitorAccess(report): MonitorAccess,
    Query(query): Query<LifeQuery>,
) -> Answer<Life> {
    answer(report.message_lifecycle(&query.topic, query.offset).await)
}
