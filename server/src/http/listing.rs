//! The routes `/api/topics` and `/api/groups`, which list topics and consumer groups, and the routes that change a
//! group.

use axum::{Json, extract::State};
use schemars::JsonSchema;
use serde::Serialize;
use wiber_client::{GroupLine, TopicDetails};
use wiber_protocol::line::{MAX_LISTED, check_pattern, check_topic};

use super::body::JsonBody;
use crate::{
    messages::CHANGE_TIMEOUT,
    openapi::{Route, Routes, Section, schemas::TopicName},
    request::{ApiError, GatewayState, NoParams, PathOf, QueryOf, from_params},
};

pub(super) fn routes() -> Routes<GatewayState> {
    Routes::new()
        .add(
            topics,
            Route::get("/api/topics", "list_topics").summary(Section::Topics, "List topics"),
        )
        .add(
            groups,
            Route::get("/api/groups", "list_groups")
                .summary(Section::Groups, "List groups")
                .details("A group is created by its first member, on `/live/records/{pattern}`."),
        )
        .add(
            ack,
            Route::post("/api/groups/{topic}/{group}/ack", "ack")
                .summary(Section::Groups, "Acknowledge records")
                .details("Repeating an acknowledgement is harmless.")
                .errors(&[409, 504]),
        )
        .add(
            seek,
            Route::post("/api/groups/{topic}/{group}/seek", "seek_group")
                .summary(Section::Groups, "Move a group")
                .errors(&[504]),
        )
        .add(
            delete_group,
            Route::delete("/api/groups/{topic}/{group}", "delete_group")
                .summary(Section::Groups, "Delete a group")
                .errors(&[504]),
        )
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
    let topics = client.topics_page_detailed(query.pattern.as_deref(), query.after.as_deref(), limit);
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
    groups: Vec<GroupLine>,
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

/// The answer to a successful change of a group.
#[derive(Serialize, JsonSchema)]
struct Changed {
    topic: String,
    group: String,
    /// `acked`, `moved` or `deleted`.
    action: &'static str,
    /// After a seek, the next offset that the group delivers. After an acknowledgement, the last acknowledged offset.
    #[serde(skip_serializing_if = "Option::is_none")]
    offset: Option<u64>,
}

type GroupPath = PathOf<(String, String)>;

async fn delete_group(
    State(gateway): State<GatewayState>,
    PathOf((topic, group)): GroupPath,
    _: QueryOf<NoParams>,
) -> Result<Json<Changed>, ApiError> {
    let client = gateway.messages.running_client()?;
    client.delete_group(&topic, &group, CHANGE_TIMEOUT).await?;
    Ok(Json(Changed {
        topic,
        group,
        action: "deleted",
        offset: None,
    }))
}

#[derive(JsonSchema)]
struct Seek {
    /// The offset at which the group continues.
    next_offset: u64,
}

from_params!(Seek {
    next_offset: required_number(),
});

async fn seek(
    State(gateway): State<GatewayState>,
    PathOf((topic, group)): GroupPath,
    _: QueryOf<NoParams>,
    JsonBody(Seek { next_offset }): JsonBody<Seek>,
) -> Result<Json<Changed>, ApiError> {
    let client = gateway.messages.running_client()?;
    client
        .seek_group(&topic, &group, next_offset, CHANGE_TIMEOUT)
        .await?;
    Ok(Json(Changed {
        topic,
        group,
        action: "moved",
        offset: Some(next_offset),
    }))
}

#[derive(JsonSchema)]
struct Ack {
    /// The offset to acknowledge.
    offset: u64,
    /// If set, every offset from `offset` to this one is acknowledged, both included. Otherwise only `offset` is
    /// acknowledged.
    through: Option<u64>,
}

from_params!(Ack {
    offset: required_number(),
    through: number(),
});

async fn ack(
    State(gateway): State<GatewayState>,
    PathOf((topic, group)): GroupPath,
    _: QueryOf<NoParams>,
    JsonBody(Ack { offset, through }): JsonBody<Ack>,
) -> Result<Json<Changed>, ApiError> {
    let last = through.unwrap_or(offset);
    let client = gateway.messages.running_client()?;
    client.ack(&topic, &group, offset..=last, CHANGE_TIMEOUT).await?;
    Ok(Json(Changed {
        topic,
        group,
        action: "acked",
        offset: Some(last),
    }))
}
