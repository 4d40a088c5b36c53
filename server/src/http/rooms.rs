//! The routes for the participants of rooms, for blocks, and for deleting one message. All of them are safe to repeat.
//!
//! Most HTTP clients drop the names `.` and `..` from a path. The routes' server functions take every name.

use axum::{Json, extract::State, http::StatusCode};
use schemars::JsonSchema;
use serde::Deserialize as _;
use wiber_client::{
    Declined, GrantChange, History, Participant, ParticipantPage, Right, RightSet, RoomError, RoomPage,
};
use wiber_protocol::{
    chat::{
        calls::ChatChanged,
        conversation::check_person,
        rooms::{DEFAULT_PAGE, MAX_PAGE},
    },
    line::check_topic,
};

use super::body::{JsonBody, NoBody};
use crate::{
    node_login::access_denied_error,
    openapi::{Routes, Section},
    request::{ApiError, GatewayState, NoParams, PathOf, QueryOf, from_params, memory_error},
};

pub(super) fn routes() -> Routes<GatewayState> {
    Routes::new(Section::Messages)
        .for_look("GET /api/rooms", list)
        .summary("list_rooms", "List the rooms")
        .for_look("GET /api/rooms/{room}/participants", participants)
        .summary("list_participants", "List the participants of a room")
        .details("Sorted by name, with their read markers and presence.")
        .for_operate("PUT /api/rooms/{room}/participants/{user}", add)
        .summary("add_participant", "Add or change a participant")
        .details(
            "The first participant makes the topic a room, in which tokens grant nothing. \
             A missing key stays as it is, and gets its default for a newcomer.",
        )
        .errors(&[409, 504, 507])
        .for_operate("DELETE /api/rooms/{room}/participants/{user}", remove)
        .summary("remove_participant", "Remove a participant")
        .details("The user gets no later message on any gateway.")
        .errors(&[409, 504])
        .for_operate("PUT /api/users/{user}/blocks/{other}", block)
        .summary("block_user", "Block a user")
        .details("`other` can no longer write to `user` in their conversation. Rooms are not affected.")
        .errors(&[409, 504, 507])
        .for_operate("DELETE /api/users/{user}/blocks/{other}", unblock)
        .summary("unblock_user", "Unblock a user")
        .errors(&[409, 504])
        .for_operate("DELETE /api/topics/{topic}/records/{offset}", delete_message)
        .summary("delete_message", "Delete one message of a conversation or a room")
        .details("Also appends a quiet notice with the header `wiber-deleted`, which tells readers of the deletion.")
        .errors(&[409, 504])
}

impl From<RoomError> for ApiError {
    fn from(error: RoomError) -> Self {
        let detail = format!("Not done: {error}.");
        match error {
            RoomError::Invalid(error) => error.into(),
            RoomError::Declined(cause) => {
                let status = match cause {
                    Declined::Denied | Declined::ForeignMessage => StatusCode::FORBIDDEN,
                    Declined::NotARoom | Declined::NoSuchMessage | Declined::NoSuchChat => {
                        StatusCode::NOT_FOUND
                    }
                    Declined::BadCursor => StatusCode::BAD_REQUEST,
                    Declined::NeedsFormat => StatusCode::SERVICE_UNAVAILABLE,
                    _ => StatusCode::CONFLICT,
                };
                Self::new(status, detail).code(cause.code())
            }
            RoomError::Rejected(line) if let Some(error) = memory_error(&line) => error,
            RoomError::Rejected(line) => access_denied_error(&line).map_or_else(
                || Self::new(StatusCode::CONFLICT, detail).code("not_stored"),
                Self::from,
            ),
            _ => Self::new(StatusCode::SERVICE_UNAVAILABLE, detail),
        }
    }
}

/// Unlike a read, a change that no node has confirmed may have taken effect.
pub(super) fn change_error(error: RoomError) -> ApiError {
    let RoomError::Unconfirmed(reasons) = error else {
        return error.into();
    };
    let detail = format!("It is unknown whether the change was made: {reasons}. Repeat the request.");
    ApiError::new(StatusCode::GATEWAY_TIMEOUT, detail).with("unknown", true)
}

#[derive(JsonSchema)]
struct RoomsQuery {
    /// The `next_after` of the previous page.
    after: Option<String>,
    /// Maximum number of rooms. The default is 100.
    #[schemars(range(min = 1, max = 1_000))]
    limit: u64,
}

from_params!(RoomsQuery {
    after: checked(check_topic),
    limit: number_in(1..=MAX_PAGE).unwrap_or(DEFAULT_PAGE),
});

async fn list(
    State(gateway): State<GatewayState>,
    QueryOf(query): QueryOf<RoomsQuery>,
) -> Result<Json<RoomPage>, ApiError> {
    let client = gateway.messages.running_client()?;
    Ok(Json(client.rooms(query.after.as_deref(), query.limit).await?))
}

#[derive(JsonSchema)]
struct ParticipantsQuery {
    /// The `next_after` of the previous page.
    after: Option<String>,
    /// Maximum number of participants. The default is 100.
    #[schemars(range(min = 1, max = 1_000))]
    limit: u64,
}

from_params!(ParticipantsQuery {
    after: checked(check_person),
    limit: number_in(1..=MAX_PAGE).unwrap_or(DEFAULT_PAGE),
});

async fn participants(
    State(gateway): State<GatewayState>,
    PathOf(room): PathOf<String>,
    QueryOf(query): QueryOf<ParticipantsQuery>,
) -> Result<Json<ParticipantPage>, ApiError> {
    let client = gateway.messages.running_client()?;
    let mut page = client
        .participants(&room, query.after.as_deref(), query.limit)
        .await?;
    gateway.presence.add_presence(&room, &mut page).await;
    Ok(Json(page))
}

#[derive(JsonSchema)]
struct NewParticipant {
    /// The user's rights in the room. A newcomer gets all four by default.
    allow: Option<Vec<Right>>,
    /// Which messages the user may read. A newcomer gets `since_joining` by default.
    history: Option<History>,
}

from_params!(NewParticipant {
    allow: parsed("an array of `sub`, `pub`, `hst` and `prs`", |names| Vec::deserialize(names).ok()),
    history: one_of(&[History::All, History::SinceJoining].map(|history| (history.name(), history))),
} with IS_OPTIONAL);

async fn add(
    State(gateway): State<GatewayState>,
    PathOf((room, user)): PathOf<(String, String)>,
    _: QueryOf<NoParams>,
    JsonBody(new): JsonBody<NewParticipant>,
) -> Result<Json<Participant>, ApiError> {
    let change = GrantChange {
        allow: new.allow.map(RightSet::from),
        history: new.history,
    };
    let client = gateway.messages.running_client()?;
    let added = client.add_participant(&room, &user, change).await;
    added.map(Json).map_err(change_error)
}

pub(super) fn answer(result: Result<bool, RoomError>) -> Result<Json<ChatChanged>, ApiError> {
    result
        .map(|changed| Json(ChatChanged { changed }))
        .map_err(change_error)
}

async fn remove(
    State(gateway): State<GatewayState>,
    PathOf((room, user)): PathOf<(String, String)>,
    _: QueryOf<NoParams>,
    _: NoBody,
) -> Result<Json<ChatChanged>, ApiError> {
    answer(
        gateway
            .messages
            .running_client()?
            .remove_participant(&room, &user)
            .await,
    )
}

async fn block(
    State(gateway): State<GatewayState>,
    PathOf((user, other)): PathOf<(String, String)>,
    _: QueryOf<NoParams>,
    _: NoBody,
) -> Result<Json<ChatChanged>, ApiError> {
    answer(gateway.messages.running_client()?.block(&user, &other).await)
}

async fn unblock(
    State(gateway): State<GatewayState>,
    PathOf((user, other)): PathOf<(String, String)>,
    _: QueryOf<NoParams>,
    _: NoBody,
) -> Result<Json<ChatChanged>, ApiError> {
    answer(gateway.messages.running_client()?.unblock(&user, &other).await)
}

async fn delete_message(
    State(gateway): State<GatewayState>,
    PathOf((topic, offset)): PathOf<(String, String)>,
    _: QueryOf<NoParams>,
    _: NoBody,
) -> Result<Json<ChatChanged>, ApiError> {
    let offset = offset
        .parse()
        .map_err(|_| ApiError::invalid("The offset in the path must be a whole number."))?;
    answer(
        gateway
            .messages
            .running_client()?
            .delete_message(&topic, offset)
            .await,
    )
}
