//! The routes for the data of rooms, people's settings and blocks, reports, exports and imports. All of them are safe to repeat.

use axum::{Json, extract::State};
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::Value;
use wiber_client::{BlockPage, ExportPage, ImportSummary, Json as AnyJson, Report, Reported, SettingsChange};
use wiber_protocol::{
    chat::{
        conversation::check_person,
        rooms::{DEFAULT_PAGE, MAX_PAGE},
    },
    line::check_topic,
};

use super::{
    body::JsonBody,
    rooms::{ChatChanged, answer, change_error},
};
use crate::{
    openapi::{Routes, Section},
    request::{ApiError, FromParams, GatewayState, NoParams, Params, PathOf, QueryOf, from_params},
};

pub(super) fn routes() -> Routes<GatewayState> {
    Routes::new(Section::Messages)
        .for_publish("GET /api/rooms/{room}", room)
        .summary("get_room", "Read the data of a room")
        .errors(&[409])
        .for_operate("PUT /api/rooms/{room}", set_room)
        .summary("set_room", "Give a room data, such as a title")
        .details("Makes the topic a room. Each row of the room in a person's list has the data.")
        .errors(&[409, 504, 507])
        .for_publish("POST /api/chat/set", set)
        .summary("set_chat", "Mute or hide a person's row, or keep data for it")
        .details("A missing key keeps its value.")
        .errors(&[404, 409, 504, 507])
        .for_publish("GET /api/users/{user}/blocks", blocks)
        .summary("list_blocks", "List whom a user blocks")
        .errors(&[409])
        .for_publish("GET /api/users/{user}/unread_total", unread_total)
        .summary("get_unread_total", "Count a user's unread messages")
        .details("Leaves out muted and hidden rows, and stops at 1,000.")
        .errors(&[409])
        .for_operate("POST /api/chat/report", report)
        .summary("report_message", "Report a message")
        .details("Adds a job with all versions of the message to a queue.")
        .errors(&[404, 409, 504, 507])
        .for_operate("GET /api/chat/export", export)
        .summary("export_chats", "Export conversations and rooms")
        .details("Returns a page of the lines that `wiber chats export` writes.")
        .errors(&[400, 409])
        .for_operate("POST /api/chat/import", import)
        .summary("import_chats", "Import conversations and rooms")
        .details("Takes whole chats in the form of an export. Stores nothing if a line has a mistake.")
        .errors(&[409, 504, 507])
}

#[derive(Serialize, JsonSchema)]
struct RoomData {
    /// Up to 1 KiB. `null` for none.
    data: Option<AnyJson>,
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
struct NewChatSettings {
    /// A room, or the topic of a conversation.
    channel: String,
    user: String,
    /// A muted row keeps its `unread`, but does not add to `unread_total`.
    muted: Option<bool>,
    /// A hidden row leaves the user's list and `unread_total` until the next message.
    hidden: Option<bool>,
    /// Up to 256 bytes for the application. `null` removes them.
    #[expect(clippy::option_option, reason = "`null` removes the value")]
    own: Option<Option<AnyJson>>,
}

impl FromParams for NewChatSettings {
    const NAMES: &'static [&'static str] = &["channel", "user", "muted", "hidden", "own"];

    fn from_params(params: &Params) -> Result<Self, ApiError> {
        let switch = |name| params.parsed(name, "`true` or `false`", Value::as_bool);
        Ok(Self {
            channel: Params::given("channel", params.checked("channel", check_topic)?)?,
            user: Params::given("user", params.checked("user", check_person)?)?,
            muted: switch("muted")?,
            hidden: switch("hidden")?,
            own: params.has("own").then(|| params.any_json("own")),
        })
    }
}

async fn set(
    State(gateway): State<GatewayState>,
    JsonBody(new): JsonBody<NewChatSettings>,
) -> Result<Json<ChatChanged>, ApiError> {
    let mut change = SettingsChange::default();
    change.muted = new.muted;
    change.hidden = new.hidden;
    change.own = new.own;
    answer(
        gateway
            .messages
            .running_client()?
            .set_chat(&new.channel, &new.user, change)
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

#[derive(Serialize, JsonSchema)]
struct UnreadTotal {
    unread_total: u64,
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
struct NewReport {
    /// The queue that gets the job. It is declared if it is missing.
    queue: String,
    /// A room, or the topic of a conversation.
    channel: String,
    /// The offset of the message.
    offset: u64,
    /// The `epoch` of the page from which the offset comes.
    epoch: Option<String>,
    /// Who reports. They must be able to see the message.
    user: String,
    /// At most 1 KiB.
    reason: String,
}

from_params!(NewReport {
    queue: checked(check_topic) => given,
    channel: checked(check_topic) => given,
    offset: required_number(),
    epoch: text(),
    user: checked(check_person) => given,
    reason: required_text(),
});

async fn report(
    State(gateway): State<GatewayState>,
    JsonBody(new): JsonBody<NewReport>,
) -> Result<Json<Reported>, ApiError> {
    let mut report = Report::new(&new.queue, &new.channel, new.offset, &new.user, &new.reason);
    report.epoch = new.epoch.unwrap_or_default();
    let reported = gateway.messages.running_client()?.report_message(report).await;
    reported.map(Json).map_err(change_error)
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
struct ChatImport {
    /// Each is a JSON object, or its text. At most 1 MB, 10,000 lines and about 30 chats.
    #[schemars(with = "Vec<AnyJson>")]
    lines: Vec<String>,
    /// Returns all mistakes, and stores nothing.
    #[schemars(with = "Option<bool>")]
    dry_run: bool,
}

impl FromParams for ChatImport {
    const NAMES: &'static [&'static str] = &["lines", "dry_run"];

    fn from_params(params: &Params) -> Result<Self, ApiError> {
        Ok(Self {
            lines: Params::given("lines", params.import_lines()?)?,
            dry_run: params.flag("dry_run")?,
        })
    }
}

async fn import(
    State(gateway): State<GatewayState>,
    _: QueryOf<NoParams>,
    JsonBody(import): JsonBody<ChatImport>,
) -> Result<Json<ImportSummary>, ApiError> {
    let client = gateway.messages.running_client()?;
    let summary = if import.dry_run {
        client.check_chats(import.lines).await
    } else {
        client.import_chats(import.lines).await
    };
    summary.map(Json).map_err(change_error)
}
