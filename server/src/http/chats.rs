//! The calls of the chat that also have a route in the manner of REST. All of them are safe to repeat.

use axum::{Json, extract::State};
use schemars::JsonSchema;
use wiber_client::{BlockPage, ExportPage, MessagePage, MessagesQuery, Window};
use wiber_protocol::{
    chat::{
        calls::{ChatChanged, DEFAULT_MESSAGES, PAGE_MESSAGES, RoomData, UnreadTotal},
        conversation::check_person,
        rooms::{DEFAULT_PAGE, MAX_PAGE},
    },
    line::check_topic,
};

use super::{body::JsonBody, rooms::answer};
use crate::{
    openapi::{Routes, Section},
    request::{ApiError, FromParams, GatewayState, NoParams, Params, PathOf, QueryOf, from_params},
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
        .for_publish("GET /api/rooms/{room}", room)
        .summary("get_room", "Read the data of a room")
        .errors(&[409])
        .for_operate("PUT /api/rooms/{room}", set_room)
        .summary("set_room", "Give a room data, such as a title")
        .details("Makes the topic a room. Each row of the room in a person's list has the data.")
        .errors(&[409, 504, 507])
        .for_publish("GET /api/users/{user}/blocks", blocks)
        .summary("list_blocks", "List whom a user blocks")
        .errors(&[409])
        .for_publish("GET /api/users/{user}/unread_total", unread_total)
        .summary("get_unread_total", "Count a user's unread messages")
        .details("Leaves out muted and hidden rows, and stops at 1,000.")
        .errors(&[409])
        .for_operate("GET /api/chat/export", export)
        .summary("export_chats", "Export conversations and rooms")
        .details("Returns a page of the lines that `wiber chats export` writes.")
        .errors(&[400, 409])
}

impl FromParams for RoomData {
    const NAMES: &'static [&'static str] = &["data"];

    fn from_params(params: &Params) -> Result<Self, ApiError> {
        let data = params.has("data").then(|| params.any_json("data"));
        Ok(Self {
            data: Params::given("data", data)?,
        })
    }
}

async fn room(
    State(gateway): State<GatewayState>,
    PathOf(room): PathOf<String>,
    _: QueryOf<NoParams>,
) -> Result<Json<RoomData>, ApiError> {
    let data = gateway.messages.running_client()?.room_data(&room).await?;
    Ok(Json(RoomData { data }))
}

async fn set_room(
    State(gateway): State<GatewayState>,
    PathOf(room): PathOf<String>,
    _: QueryOf<NoParams>,
    JsonBody(new): JsonBody<RoomData>,
) -> Result<Json<ChatChanged>, ApiError> {
    answer(
        gateway
            .messages
            .running_client()?
            .set_room_data(&room, new.data)
            .await,
    )
}

#[derive(JsonSchema)]
struct BlocksQuery {
    /// The `next_after` of the previous page.
    after: Option<String>,
    /// Maximum number of names. The default is 100.
    #[schemars(range(min = 1, max = 1_000))]
    limit: u64,
}

from_params!(BlocksQuery {
    after: checked(check_person),
    limit: number_in(1..=MAX_PAGE).unwrap_or(DEFAULT_PAGE),
});

async fn blocks(
    State(gateway): State<GatewayState>,
    PathOf(user): PathOf<String>,
    QueryOf(query): QueryOf<BlocksQuery>,
) -> Result<Json<BlockPage>, ApiError> {
    let client = gateway.messages.running_client()?;
    Ok(Json(
        client.blocks(&user, query.after.as_deref(), query.limit).await?,
    ))
}

async fn unread_total(
    State(gateway): State<GatewayState>,
    PathOf(user): PathOf<String>,
    _: QueryOf<NoParams>,
) -> Result<Json<UnreadTotal>, ApiError> {
    let unread_total = gateway.messages.running_client()?.unread_total(&user).await?;
    Ok(Json(UnreadTotal { unread_total }))
}

#[derive(JsonSchema)]
struct ChatExportQuery {
    /// Exports only what this person can see.
    user: Option<String>,
    /// The `next_after` of the previous page.
    after: Option<String>,
}

from_params!(ChatExportQuery {
    user: checked(check_person),
    after: text(),
});

async fn export(
    State(gateway): State<GatewayState>,
    QueryOf(query): QueryOf<ChatExportQuery>,
) -> Result<Json<ExportPage>, ApiError> {
    let client = gateway.messages.running_client()?;
    Ok(Json(
        client
            .export_chats(query.user.as_deref(), query.after.as_deref())
            .await?,
    ))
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
