//! Converts between the messages of a conversation and the records of its topic.

use wiber_api::service::{MessageView, PublishRequest, ServiceError};
use wiber_client::{DirectMessage, Publish, RecordDetails};
use wiber_protocol::chat::{
    conversation::{HEADER_SENDER, people_of, side_of},
    data::with_sender,
    message::Event,
    op::{HEADER_DELETED, HEADER_QUIET, deleted_offset},
};

fn sender(request: &PublishRequest) -> Option<&str> {
    request
        .sender
        .as_deref()
        .map(str::trim)
        .filter(|sender| !sender.is_empty())
}

/// Builds the `Publish` for a request that has its `exact` flag set. `text` comes from [`stored_text`].
pub(super) fn exact_publish(convo: &str, text: &str, request: &PublishRequest) -> Publish {
    // A browser submits each line break of a form as CR LF.
    let publish = Publish::new(convo, text.replace("\r\n", "\n"));
    match sender(request) {
        Some(sender) => publish.header(HEADER_SENDER, sender),
        None => publish,
    }
}

/// Returns the message of a request from a messenger, if `convo` is a room or a conversation of its sender.
pub(super) fn direct_message(convo: &str, request: &PublishRequest) -> Option<DirectMessage> {
    let (from, text) = (sender(request)?, request.message.replace("\r\n", "\n"));
    if request.in_room {
        return DirectMessage::in_room(from, convo, &text).ok();
    }
    let to = &people_of(convo)?[1 - side_of(convo, from)?];
    let message = request.seen.and(DirectMessage::new(from, to, &text).ok())?;
    Some(message.in_topic(convo))
}

/// Returns the size of a binary message, or `None` for a text message. A message counts as binary if it is not UTF-8,
/// or if it contains control characters other than white space and escape.
fn binary_bytes(record: &RecordDetails) -> Option<u64> {
    if let Some(base64) = &record.data {
        return Some(base64.trim_end_matches('=').len() as u64 * 3 / 4);
    }
    let is_binary = |byte: u8| byte.is_ascii_control() && !byte.is_ascii_whitespace() && byte != 0x1b;
    record
        .text
        .bytes()
        .any(is_binary)
        .then_some(record.text.len() as u64)
}

/// Returns the text that is stored for a message: `<sender>: <message>`, or the message alone if it has no sender.
pub(super) fn stored_text(request: &PublishRequest) -> Result<String, ServiceError> {
    let message = if request.exact {
        &request.message
    } else {
        request.message.trim()
    };
    if message.trim().is_empty() {
        return Err(ServiceError::Invalid("The message is empty.".to_owned()));
    }
    let text = sender(request).map_or_else(|| message.to_owned(), |sender| with_sender(sender, message));
    if !request.exact && text.contains('\n') {
        return Err(ServiceError::Invalid(
            "The message contains a line break: it must be a single line.".to_owned(),
        ));
    }
    Ok(text)
}

pub(crate) fn message_view(kind: &str, record: RecordDetails) -> MessageView {
    let timestamp = record.ts_secs();
    let event = Event::of_line(&record);
    MessageView {
        event: event.map(|event| event.kind.name().to_owned()),
        target: event.map(|event| event.target),
        sender: record.headers.get(HEADER_SENDER).cloned(),
        binary_bytes: binary_bytes(&record),
        quiet: record.headers.contains_key(HEADER_QUIET),
        deletes: deleted_offset(&record.id, record.headers.get(HEADER_DELETED).map(String::as_str)),
        kind: kind.to_owned(),
        offset: record.offset,
        timestamp,
        corrected_ts: record.corrected_secs(),
        logical_time: record.logical_time,
        display: format!("[{timestamp:.3}] {}", record.text),
        topic: record.topic,
        message_id: record.id,
        clock_type: record.clock_type,
        text: record.text,
    }
}
