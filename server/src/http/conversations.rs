//! The routes of a messenger: a person's conversations, sending, paging back and read markers.
//!
//! Names are passed as parameters rather than in the path, because a name can be `..`.

use std::sync::Arc;

use axum::{Extension, Json, extract::State, http::StatusCode};
use schemars::JsonSchema;
use serde::Serialize;
use wiber_api::{role::UserRole, service::MessageView};
use wiber_client::{ConversationPage, Data, DirectMessage, ReadError, RecordDetails};
use wiber_protocol::{
    chat::{
        conversation::{check_person, topic_of},
        message::Envelope,
        rooms::check_room,
    },
    line::{Consistency, check_id, check_topic},
};

use super::body::JsonBody;
use crate::{
    connections::Connection,
    messages::{CHANGE_TIMEOUT, message_view},
    openapi::{Routes, Section},
    request::{
        ApiError, GatewayState, QueryOf,
        conversations::{ConversationsQuery, redact_for_role},
        from_params, publish_error,
    },
};

pub(super) fn routes() -> Routes<GatewayState> {
    Routes::new(Section::Messages)
        .for_look("GET /api/conversations", list)
        .summary("list_conversations", "List a person's conversations and rooms")
        .details(
            "Newest first. Without a majority, returns what one node has. The role `look` gets no `last`, `data` and `own`.",
        )
        .for_publish("POST /api/conversations/messages", send)
        .summary("send_direct_message", "Send a message to a person or a room")
        .errors(&[404, 409, 507])
        .for_publish("GET /api/conversations/messages", messages)
        .summary(
            "read_direct_messages",
            "Page back through a conversation or a room",
        )
        .details("Oldest first. An empty page means that there is no earlier message.")
        .for_publish("POST /api/conversations/read", mark_read)
        .summary("mark_read", "Mark a conversation or a room as read")
        .errors(&[409])
}

async fn list(
    State(gateway): State<GatewayState>,
    Extension(role): Extension<UserRole>,
    QueryOf(query): QueryOf<ConversationsQuery>,
) -> Result<Json<ConversationPage>, ApiError> {
    Ok(Json(redact_for_role(
        role,
        gateway.messages.conversations(query.into()).await?,
    )))
}

#[derive(JsonSchema)]
struct NewDirectMessage {
    from: String,
    /// The other person.
    to: Option<String>,
    /// A room of the sender. Give it instead of `to`.
    room: Option<String>,
    text: Option<String>,
    /// Any JSON value. Give it instead of `text`.
    data: Option<Data>,
    /// `base64` if `data` stands for bytes.
    encoding: Option<String>,
    /// A message is stored once per id.
    id: Option<String>,
    /// The newest offset that the sender had read when writing. Later messages stay unread, and a repeat with the same
    /// `id` and `seen` is recognised however late it comes.
    seen: Option<u64>,
    /// A quiet message is never unread, and is never the last line of the list.
    #[schemars(default)]
    quiet: bool,
}

from_params!(NewDirectMessage {
    from: checked(check_person) => given,
    to: checked(check_person),
    room: checked(check_room),
    text: text(),
    data: message_data(),
    encoding: text(),
    id: checked(check_id),
    seen: number(),
    quiet: flag(),
});

#[derive(Serialize, JsonSchema)]
struct SentDirectMessage {
    topic: String,
    id: String,
    offset: Option<u64>,
    /// `null` if an earlier attempt has stored the message.
    logical_time: Option<u64>,
    duplicate: bool,
}

async fn send(
    State(gateway): State<GatewayState>,
    JsonBody(new): JsonBody<NewDirectMessage>,
) -> Result<Json<SentDirectMessage>, ApiError> {
    let data = match (new.text, new.data) {
        (Some(text), None) if new.encoding.is_none() => Data::Text(text),
        (None, Some(data)) => data,
        (None, None) => {
            return Err(ApiError::invalid(
                "`text` is missing: it must be a string. For other JSON, give `data` instead.",
            ));
        }
        _ => {
            return Err(ApiError::invalid(
                "Give either `text`, or `data` with its `encoding`.",
            ));
        }
    };
    let channel = match (&new.to, new.room) {
        (Some(to), None) => topic_of(&new.from, to)?,
        (None, Some(room)) => room,
        (None, None) => {
            return Err(ApiError::invalid(
                "`to` is missing. For a room, give `room` instead.",
            ));
        }
        (Some(_), Some(_)) => return Err(ApiError::invalid("Give either `to` or `room`, not both.")),
    };
    let message = DirectMessage::with_data(&new.from, &channel, data)?;
    let client = gateway.messages.running_client()?;
    let id = new.id.clone().unwrap_or_else(|| client.make_id());
    let message = message.id(&id).deadline(CHANGE_TIMEOUT).quiet(new.quiet);
    let message = new.seen.into_iter().fold(message, DirectMessage::seen);
    let sent = client
        .send_direct(&message)
        .await
        .map_err(|error| publish_error(error, &id))?;
    Ok(Json(SentDirectMessage {
        topic: message.topic().to_owned(),
        id,
        offset: sent.offset,
        logical_time: sent.logical_time,
        duplicate: sent.duplicate && new.id.is_some(),
    }))
}

/// Returns the conversation's topic. A request names either the topic or the two people.
fn conversation_topic(
    topic: Option<String>,
    person: Option<&str>,
    with: Option<&str>,
) -> Result<String, ApiError> {
    match (topic, person, with) {
        (Some(topic), _, None) => Ok(topic),
        (None, Some(person), Some(with)) => Ok(topic_of(person, with)?),
        _ => Err(ApiError::invalid(
            "Name the conversation either by `person` and `with`, or by `topic`.",
        )),
    }
}

#[derive(JsonSchema)]
struct DirectMessagesQuery {
    /// One of the two people.
    person: Option<String>,
    /// The other person.
    with: Option<String>,
    /// The conversation's topic or a room, in place of the two people.
    topic: Option<String>,
    /// Returns only messages below this offset.
    before: Option<u64>,
    /// Maximum number of messages. The default is 50.
    #[schemars(range(min = 1, max = 1_000))]
    limit: u64,
}

from_params!(DirectMessagesQuery {
    person: checked(check_person),
    with: checked(check_person),
    topic: checked(check_topic),
    before: number(),
    limit: number_in(1..=1_000).unwrap_or(50),
});

#[derive(Serialize, JsonSchema)]
struct DirectRecord {
    #[serde(flatten)]
    view: MessageView,
    data: Data,
    /// `base64` if `data` stands for bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    encoding: Option<&'static str>,
}

#[derive(Serialize, JsonSchema)]
struct DirectRecordPage {
    messages: Vec<DirectRecord>,
    consistency: Consistency,
}

impl TryFrom<RecordDetails> for DirectRecord {
    type Error = ApiError;

    fn try_from(record: RecordDetails) -> Result<Self, ApiError> {
        let body = (record.body()).map_err(|error| {
            ApiError::new(
                StatusCode::BAD_GATEWAY,
                format!("A node has sent a broken record: {error}."),
            )
        })?;
        let data = Envelope::new(&record.topic, &record.id, &body, record.headers.iter()).data();
        Ok(Self {
            view: message_view("HISTORY", record),
            encoding: data.encoding(),
            data,
        })
    }
}

async fn messages(
    State(gateway): State<GatewayState>,
    Extension(connection): Extension<Arc<Connection>>,
    QueryOf(query): QueryOf<DirectMessagesQuery>,
) -> Result<Json<DirectRecordPage>, ApiError> {
    let topic = conversation_topic(query.topic, query.person.as_deref(), query.with.as_deref())?;
    let messages = gateway.messages.metered(connection);
    let page = messages.read_last(&topic, query.before, query.limit).await?;
    Ok(Json(DirectRecordPage {
        messages: page
            .records
            .into_iter()
            .map(DirectRecord::try_from)
            .collect::<Result<_, _>>()?,
        consistency: page.consistency,
    }))
}

#[derive(JsonSchema)]
struct NewReadMarker {
    /// The person who has read the messages.
    person: String,
    /// The other person.
    with: Option<String>,
    /// The conversation's topic, or a room. Give it instead of the field `with`.
    topic: Option<String>,
    /// The last message that was read. The default is the newest one.
    offset: Option<u64>,
}

from_params!(NewReadMarker {
    person: checked(check_person) => given,
    with: checked(check_person),
    topic: checked(check_topic),
    offset: number(),
});

#[derive(Serialize, JsonSchema)]
struct ReadMarker {
    topic: String,
    /// The offset of the last message that is now marked as read.
    read: u64,
}

async fn mark_read(
    State(gateway): State<GatewayState>,
    JsonBody(new): JsonBody<NewReadMarker>,
) -> Result<Json<ReadMarker>, ApiError> {
    let topic = conversation_topic(new.topic, Some(&new.person), new.with.as_deref())?;
    let client = gateway.messages.running_client()?;
    match client
        .mark_read(&topic, &new.person, new.offset.unwrap_or(u64::MAX))
        .await
    {
        Ok(read) => Ok(Json(ReadMarker { topic, read })),
        Err(ReadError::Unavailable(reason)) => Err(ApiError::new(
            StatusCode::SERVICE_UNAVAILABLE,
            format!("Cannot mark as read: {reason}."),
        )),
        Err(ReadError::Rejected(ref line)) if let Some(reason) = line.strip_prefix("ERR not_marked ") => Err(
            ApiError::new(StatusCode::CONFLICT, format!("Not marked as read: {reason}.")).code("not_marked"),
        ),
        Err(error) => Err(error.into()),
    }
}
