//! The routes that edit a message, react to it, and page through messages as people see them. Their keys are those of the
//! users' calls, and `user` names the person for whom the backend acts.

use axum::{Extension, Json, extract::State, http::StatusCode};
use schemars::JsonSchema;
use wiber_api::role::UserRole;
use wiber_client::{Amendment, Data, MessagePage, MessagesQuery, Stored, Window};
use wiber_protocol::{
    chat::{calls::PAGE_MESSAGES, conversation::check_person, requests::DEFAULT_MESSAGES},
    line::check_topic,
};

use super::{body::JsonBody, rooms::change_error};
use crate::{
    openapi::{Routes, Section},
    request::{ApiError, FromParams, GatewayState, IsRoutine, Params, QueryOf, from_params},
};

pub(super) fn routes() -> Routes<GatewayState> {
    Routes::new(Section::Messages)
        .for_publish("GET /api/chat/messages", messages)
        .summary(
            "read_chat_messages",
            "Read messages with their edits and reactions",
        )
        .details(
            "Oldest first, and without quiet records. Give at most one of `before`, `after` and `around`.",
        )
        .errors(&[404, 409])
        .for_publish("POST /api/chat/edit", edit)
        .summary("edit_message", "Replace the data of a message")
        .details("Without `user`, this edits anybody's message, and needs the role `operate`.")
        .errors(&[404, 409, 504, 507])
        .for_publish("POST /api/chat/react", react)
        .summary("react_to_message", "Add a reaction, or take it back")
        .errors(&[404, 409, 504, 507])
}

#[derive(JsonSchema)]
struct ChatQuery {
    /// A room, or the topic of a conversation.
    channel: String,
    /// Shows what this person may see, and marks their reactions as `mine`.
    user: Option<String>,
    /// Maximum number of messages. The default is 50.
    #[schemars(range(min = 1, max = 300))]
    limit: u64,
    /// Returns the messages below this offset.
    before: Option<u64>,
    /// Returns the messages above this offset.
    after: Option<u64>,
    /// Returns the message at this offset, in the middle of its neighbours.
    around: Option<u64>,
    /// The `epoch` of the page from which the offset comes.
    epoch: Option<String>,
}

from_params!(ChatQuery {
    channel: checked(check_topic) => given,
    user: checked(check_person),
    limit: number_in(1..=PAGE_MESSAGES).unwrap_or(DEFAULT_MESSAGES),
    before: number(),
    after: number(),
    around: number(),
    epoch: text(),
});

async fn messages(
    State(gateway): State<GatewayState>,
    QueryOf(asked): QueryOf<ChatQuery>,
) -> Result<Json<MessagePage>, ApiError> {
    let mut query = MessagesQuery::new(&asked.channel);
    query.window = Window::from_keys(asked.before, asked.after, asked.around)?;
    query.limit = asked.limit;
    query.epoch = asked.epoch.unwrap_or_default();
    let query = asked
        .user
        .as_deref()
        .into_iter()
        .fold(query, MessagesQuery::seen_by);
    Ok(Json(gateway.messages.running_client()?.messages(query).await?))
}

/// The keys that edits and reactions share.
#[derive(JsonSchema)]
struct Change {
    /// A room, or the topic of a conversation.
    channel: String,
    /// The offset of the message.
    offset: u64,
    /// A change is stored once per id.
    id: Option<String>,
    /// The newest offset that was known when the change was made. A repeat with the same `id` and `seen` is recognised
    /// however late it comes.
    seen: Option<u64>,
    /// The `epoch` of the page from which the offset comes.
    epoch: Option<String>,
}

from_params!(Change {
    channel: checked(check_topic) => given,
    offset: required_number(),
    id: text(),
    seen: number(),
    epoch: text(),
});

impl Change {
    async fn store(self, gateway: &GatewayState, mut amendment: Amendment) -> Result<Json<Stored>, ApiError> {
        amendment.id = self.id.unwrap_or_default();
        amendment.seen = self.seen;
        amendment.epoch = self.epoch.unwrap_or_default();
        let stored = gateway.messages.running_client()?.amend(amendment).await;
        stored.map(Json).map_err(change_error)
    }
}

#[derive(JsonSchema)]
struct NewEdit {
    #[serde(flatten)]
    change: Change,
    /// The sender of the message.
    user: Option<String>,
    data: Data,
    /// `base64` if `data` stands for bytes.
    #[expect(dead_code, reason = "it is read with `data`")]
    encoding: Option<String>,
}

impl FromParams for NewEdit {
    const NAMES: &'static [&'static str] = &[
        "channel", "offset", "id", "seen", "epoch", "user", "data", "encoding",
    ];

    fn from_params(params: &Params) -> Result<Self, ApiError> {
        Ok(Self {
            change: Change::from_params(params)?,
            user: params.checked("user", check_person)?,
            data: Params::given("data", params.message_data("data")?)?,
            encoding: None,
        })
    }
}

async fn edit(
    State(gateway): State<GatewayState>,
    Extension(role): Extension<UserRole>,
    JsonBody(new): JsonBody<NewEdit>,
) -> Result<(Extension<IsRoutine>, Json<Stored>), ApiError> {
    let is_own = new.user.is_some();
    if !is_own && role != UserRole::Operate {
        return Err(ApiError::new(
            StatusCode::FORBIDDEN,
            "The role publish edits only in the name of the message's sender: give `user`, or use a token of the role operate.",
        ));
    }
    let mut amendment = Amendment::edit(&new.change.channel, new.change.offset, new.data);
    amendment.person = new.user;
    Ok((
        Extension(IsRoutine(is_own)),
        new.change.store(&gateway, amendment).await?,
    ))
}

#[derive(JsonSchema)]
struct NewReaction {
    #[serde(flatten)]
    change: Change,
    /// The person who reacts.
    user: String,
    /// Such as an emoji. It has at most 64 bytes.
    key: String,
    /// `false` takes the reaction back. The default is `true`.
    on: Option<bool>,
}

impl FromParams for NewReaction {
    const NAMES: &'static [&'static str] = &["channel", "offset", "id", "seen", "epoch", "user", "key", "on"];

    fn from_params(params: &Params) -> Result<Self, ApiError> {
        Ok(Self {
            change: Change::from_params(params)?,
            user: Params::given("user", params.checked("user", check_person)?)?,
            key: params.required_text("key")?,
            on: params.parsed("on", "`true` or `false`", serde_json::Value::as_bool)?,
        })
    }
}

async fn react(
    State(gateway): State<GatewayState>,
    JsonBody(new): JsonBody<NewReaction>,
) -> Result<Json<Stored>, ApiError> {
    let Change { channel, offset, .. } = &new.change;
    let amendment = Amendment::react(channel, *offset, &new.user, &new.key, new.on.unwrap_or(true));
    new.change.store(&gateway, amendment).await
}
