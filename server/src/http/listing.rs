//! The routes that list topics, consumer groups and delayed messages.

use axum::{Json, extract::State};
use schemars::JsonSchema;
use serde::Serialize;
use wiber_client::{DelayedRecord, GroupDetails, TopicDetails};
use wiber_protocol::line::{MAX_LISTED, check_id, check_pattern, check_topic};

use crate::{
    openapi::{
        Routes, Section,
        schemas::{MessageId, TopicName},
    },
    request::{ApiError, GatewayState, PathOf, QueryOf, from_params},
};

pub(super) fn routes() -> Routes<GatewayState> {
    Routes::new(Section::Topics)
        .for_look("GET /api/topics", topics)
        .summary("list_topics", "List topics")
        .section(Section::Groups)
        .for_look("GET /api/groups", groups)
        .summary("list_groups", "List groups")
        .section(Section::Messages)
        .for_publish("GET /api/topics/{topic}/delayed", delayed)
        .summary("list_delayed", "List delayed messages")
}

#[derive(JsonSchema)]
struct TopicsQuery {
    /// Lists only the topics that match this pattern.
    #[schemars(with = "Option<TopicName>")]
    pattern: Option<String>,
    /// Lists only the topics whose names sort after this one.
    #[schemars(with = "Option<TopicName>")]
    after: Option<String>,
    /// Maximum number of topics. An answer never has more than 1,000.
    #[schemars(range(min = 1))]
    limit: u64,
}

from_params!(TopicsQuery {
    pattern: checked(check_pattern),
    after: checked(check_topic),
    // A limit of 0 is rejected, because an empty page would look like the last page.
    limit: number_in(1..=u64::MAX).unwrap_or(MAX_LISTED),
});

#[derive(Serialize, JsonSchema)]
struct Topics {
    topics: Vec<TopicDetails>,
    /// The value of `after` in the request for the next page. `null` on the last page.
    next_after: Option<String>,
}

async fn topics(
    State(gateway): State<GatewayState>,
    QueryOf(query): QueryOf<TopicsQuery>,
) -> Result<Json<Topics>, ApiError> {
    let limit = query.limit.min(MAX_LISTED);
    let client = gateway.messages.running_client()?;
    let topics = client.topics_page(query.pattern.as_deref(), query.after.as_deref(), limit);
    let topics = topics.await?;
    let is_full = topics.len() as u64 >= limit;
    let next_after = topics.last().filter(|_| is_full).map(|last| last.topic.clone());
    Ok(Json(Topics { topics, next_after }))
}

#[derive(JsonSchema)]
struct GroupsQuery {
    /// Lists only the groups of the topics that match this pattern.
    #[schemars(with = "Option<TopicName>")]
    pattern: Option<String>,
}

from_params!(GroupsQuery {
    pattern: checked(check_pattern),
});

#[derive(Serialize, JsonSchema)]
struct Groups {
    groups: Vec<GroupDetails>,
}

async fn groups(
    State(gateway): State<GatewayState>,
    QueryOf(query): QueryOf<GroupsQuery>,
) -> Result<Json<Groups>, ApiError> {
    let groups = gateway
        .messages
        .running_client()?
        .groups(query.pattern.as_deref())
        .await?;
    Ok(Json(Groups { groups }))
}

#[derive(JsonSchema)]
struct DelayedQuery {
    /// Lists only the messages whose ids sort after this one.
    #[schemars(with = "Option<MessageId>")]
    after: Option<String>,
    /// Maximum number of messages. An answer never has more than 1,000.
    #[schemars(range(min = 1))]
    limit: u64,
}

from_params!(DelayedQuery {
    after: checked(check_id),
    limit: number_in(1..=u64::MAX).unwrap_or(MAX_LISTED).min(MAX_LISTED),
});

#[derive(Serialize, JsonSchema)]
struct DelayedRecords {
    /// Sorted by id.
    records: Vec<DelayedRecord>,
    /// The value of `after` in the request for the next page. `null` on the last page.
    next_after: Option<String>,
}

async fn delayed(
    State(gateway): State<GatewayState>,
    PathOf(topic): PathOf<String>,
    QueryOf(DelayedQuery { after, limit }): QueryOf<DelayedQuery>,
) -> Result<Json<DelayedRecords>, ApiError> {
    let records = gateway
        .messages
        .running_client()?
        .delayed(&topic, after.as_deref(), limit)
        .await?;
    let next_after = records
        .last()
        .filter(|_| records.len() as u64 >= limit)
        .map(|last| last.id.clone());
    Ok(Json(DelayedRecords { records, next_after }))
}
