//! The routes that show, create, configure, purge and delete a topic, and cancel a delayed message.

use axum::{Extension, Json, extract::State, http::StatusCode};
use schemars::JsonSchema;
use serde::Serialize;
use wiber_api::role::UserRole;
use wiber_client::{TopicAction, TopicChange, TopicDetails, TopicSettings};
use wiber_protocol::line::check_topic;

use super::{
    body::JsonBody,
    topic_params::{ChangeQuery, CreateQuery, Purge, Settings},
};
use crate::{
    messages::CHANGE_TIMEOUT,
    openapi::{Routes, Section},
    request::{ApiError, GatewayState, NoParams, PathOf, QueryOf, topic_error},
};

pub(super) fn routes() -> Routes<GatewayState> {
    Routes::new(Section::Topics)
        .for_look("GET /api/topics/{topic}", show)
        .summary("get_topic", "Get a topic")
        .for_operate("PUT /api/topics/{topic}", create)
        .summary("create_topic", "Create a topic")
        .details("Also succeeds if the topic exists with the same settings.")
        .errors(&[409, 504, 507])
        .for_operate("PATCH /api/topics/{topic}", set)
        .summary("set_topic", "Change settings")
        .details("Changes only the named settings. `null` restores the default.")
        .errors(&[409, 504])
        .for_operate("DELETE /api/topics/{topic}", delete)
        .summary("delete_topic", "Delete a topic")
        .details("Deletes its records, settings and groups. Also succeeds if there is no such topic.")
        .errors(&[409, 504])
        .for_operate("POST /api/topics/{topic}/purge", purge)
        .summary("purge_topic", "Delete records")
        .details("Without a body, deletes all records. Settings, groups and delayed messages stay.")
        .errors(&[409, 504])
        .section(Section::Messages)
        .for_publish("DELETE /api/topics/{topic}/delayed/{message_id}", cancel)
        .summary("cancel_delayed", "Cancel a delayed message")
        .details("A job that another user than the gateway's has enqueued needs the role `operate`.")
        .errors(&[409, 504])
}

/// The answer to a successful change of a topic.
#[derive(Serialize, JsonSchema)]
pub(super) struct TopicChanged {
    topic: String,
    /// `created`, `set`, `purged`, `deleted` or `cancelled`.
    action: &'static str,
    /// The number of records that the change deleted at once.
    removed: u64,
}

/// Returns the topic with this name, or the error 404.
pub(super) async fn find(gateway: &GatewayState, name: &str) -> Result<TopicDetails, ApiError> {
    check_topic(name)?;
    let topic = gateway.messages.running_client()?.topic(name).await?;
    topic.ok_or_else(|| ApiError::new(StatusCode::NOT_FOUND, "There is no such topic.").code("no_topic"))
}

/// Applies a change to a topic. A repeated request with the same `id` has no further effect.
pub(super) async fn change_topic(
    gateway: &GatewayState,
    topic: String,
    op: TopicAction,
    id: Option<String>,
) -> Result<TopicChanged, ApiError> {
    change_topic_as_role(UserRole::Operate, gateway, topic, op, id).await
}

async fn change_topic_as_role(
    role: UserRole,
    gateway: &GatewayState,
    topic: String,
    op: TopicAction,
    id: Option<String>,
) -> Result<TopicChanged, ApiError> {
    let action = op.done_word();
    let client = gateway.messages.running_client()?;
    let id = id.unwrap_or_else(|| client.make_id());
    let change = TopicChange::new(&topic, op).id(&id).deadline(CHANGE_TIMEOUT);
    let removed = client
        .change_topic(&change.only_own(role < UserRole::Operate))
        .await
        .map_err(|error| topic_error(error, &id))?;
    Ok(TopicChanged {
        topic,
        action,
        removed,
    })
}

async fn show(
    State(gateway): State<GatewayState>,
    PathOf(topic): PathOf<String>,
    _: QueryOf<NoParams>,
) -> Result<Json<TopicDetails>, ApiError> {
    find(&gateway, &topic).await.map(Json)
}

async fn create(
    State(gateway): State<GatewayState>,
    PathOf(topic): PathOf<String>,
    QueryOf(query): QueryOf<CreateQuery>,
    JsonBody(Settings { named }): JsonBody<Settings>,
) -> Result<Json<TopicChanged>, ApiError> {
    let op = TopicAction::Create {
        settings: TopicSettings::DEFAULT.with(&named),
        from_one: query.from_one,
    };
    change_topic(&gateway, topic, op, query.id).await.map(Json)
}

async fn set(
    State(gateway): State<GatewayState>,
    PathOf(topic): PathOf<String>,
    QueryOf(ChangeQuery { id }): QueryOf<ChangeQuery>,
    JsonBody(Settings { named }): JsonBody<Settings>,
) -> Result<Json<TopicChanged>, ApiError> {
    if named.0.is_empty() {
        return Err(ApiError::invalid(
            r#"The body needs at least one setting, such as {"max_records":1000}."#,
        ));
    }
    change_topic(&gateway, topic, TopicAction::Set(named), id)
        .await
        .map(Json)
}

async fn delete(
    State(gateway): State<GatewayState>,
    PathOf(topic): PathOf<String>,
    QueryOf(ChangeQuery { id }): QueryOf<ChangeQuery>,
) -> Result<Json<TopicChanged>, ApiError> {
    change_topic(&gateway, topic, TopicAction::Delete, id)
        .await
        .map(Json)
}

async fn purge(
    State(gateway): State<GatewayState>,
    PathOf(topic): PathOf<String>,
    QueryOf(ChangeQuery { id }): QueryOf<ChangeQuery>,
    JsonBody(Purge { before, key }): JsonBody<Purge>,
) -> Result<Json<TopicChanged>, ApiError> {
    change_topic(&gateway, topic, TopicAction::Purge { before, key }, id)
        .await
        .map(Json)
}

async fn cancel(
    State(gateway): State<GatewayState>,
    Extension(role): Extension<UserRole>,
    PathOf((topic, message_id)): PathOf<(String, String)>,
    QueryOf(ChangeQuery { id }): QueryOf<ChangeQuery>,
) -> Result<Json<TopicChanged>, ApiError> {
    change_topic_as_role(role, &gateway, topic, TopicAction::Cancel { id: message_id }, id)
        .await
        .map(Json)
}
