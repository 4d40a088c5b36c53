//! `GET /api/trace/message`: reads a record, and looks for its steps in the trace.

use axum::{Extension, Json, extract::State, http::StatusCode};
use schemars::JsonSchema;
use wiber_api::{
    message::{FollowedMessage, MessagePlace, MessageTrace},
    role::UserRole,
};
use wiber_client::{Consistency, Read, ReadError, ReadFrom, RecordDetails};
use wiber_protocol::line::check_topic;

use super::search;
use crate::{
    openapi::schemas::TopicName,
    request::{ApiError, GatewayState, QueryOf, from_params},
    trace::TracedMessage,
};

/// Maximum number of traced messages to try, newest first. More than one is tried, because some can already be deleted.
const MAX_ATTEMPTS: usize = 5;
const EXCERPT_CHARS: usize = 28;

#[derive(JsonSchema)]
pub(super) struct MessageQuery {
    /// The topic of the message.
    #[schemars(with = "Option<TopicName>")]
    topic: Option<String>,
    /// The offset in `topic`. The default is the newest one.
    offset: Option<u64>,
}

from_params!(MessageQuery {
    topic: checked(check_topic),
    offset: number(),
});

pub(super) async fn follow(
    State(gateway): State<GatewayState>,
    Extension(role): Extension<UserRole>,
    QueryOf(query): QueryOf<MessageQuery>,
) -> Result<Json<MessageTrace>, ApiError> {
    let cluster = gateway.cluster.clone();
    let trace = move || cluster.with_archive(|archive, _| archive.excerpt_for_messages());
    let newest = {
        let trace = trace.clone();
        move || trace().newest_complete(MAX_ATTEMPTS)
    };
    let is_named = query.topic.is_some();
    let wanted = if let Some(topic) = query.topic {
        vec![(topic, query.offset)]
    } else {
        search(newest)
            .await?
            .into_iter()
            .map(|place| (place.topic, Some(place.offset)))
            .collect()
    };
    for (topic, offset) in wanted {
        let message = match read(&gateway, topic, offset, role).await {
            Ok(Some(message)) => message,
            Err(error) if is_named || error.status() != StatusCode::FORBIDDEN => return Err(error),
            // Try the next message if this message is deleted or access is denied. The gateway's login might be
            // restricted to some topics.
            Ok(None) | Err(_) => continue,
        };
        let subject = TracedMessage::from(&message);
        let (way, nearest) = search(move || trace().trace_message(&subject)).await?;
        return Ok(Json(MessageTrace {
            message: Some(message),
            way,
            nearest,
        }));
    }
    Ok(Json(MessageTrace::default()))
}

/// Reads the record with a local read, so that following a message also works without a majority.
pub(super) async fn read(
    gateway: &GatewayState,
    topic: String,
    offset: Option<u64>,
    role: UserRole,
) -> Result<Option<FollowedMessage>, ApiError> {
    let read = Read::new(topic, offset.map_or(ReadFrom::Last, ReadFrom::Offset))
        .limit(1)
        .consistency(Consistency::Local);
    let mut page = match gateway.messages.running_client()?.read_page(&read).await {
        Err(ReadError::OffsetOutOfRange { .. }) => return Ok(None),
        page => page?,
    };
    let record = page.records.pop();
    let record = record.filter(|record| offset.is_none_or(|offset| offset == record.offset));
    Ok(record.map(|record| FollowedMessage {
        excerpt: excerpt(&record).filter(|_| role >= UserRole::Publish),
        previous: (record.offset > page.log_start_offset.max(1)).then(|| record.offset - 1),
        next: (record.offset < page.high_watermark).then(|| record.offset + 1),
        place: MessagePlace {
            topic: record.topic,
            offset: record.offset,
        },
        id: record.id,
        node: record.node,
        log_index: record.log_index,
        lamport: record.logical_time,
        received_us: record.corrected_us,
        bound_us: record.bound_us,
    }))
}

fn excerpt(record: &RecordDetails) -> Option<String> {
    let text = record.text.trim();
    let start: String = text
        .chars()
        .take_while(|letter| !letter.is_control())
        .take(EXCERPT_CHARS)
        .collect();
    let rest = if start.len() < text.len() { "…" } else { "" };
    (record.data.is_none() && !start.is_empty()).then(|| start + rest)
}
