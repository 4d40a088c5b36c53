//! Turns a user's data into a record, and a record into a publication.
//!
//! A record stores only bytes, so its kind is inferred from the content: JSON, text or binary. Text in a conversation is
//! stored as `<sender>: <text>`, as on the other ports.

use std::{borrow::Cow, collections::BTreeMap};

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use serde_json::Value;
use wiber_client::RecordLine;
use wiber_protocol::{
    chat::{
        calls::StoredMessage,
        conversation::{HEADER_SENDER, split_sender},
        op::{HEADER_DELETED, HEADER_QUIET, deleted_offset},
    },
    job_op::HEADER_CONTENT_TYPE,
    topic_op::CONVERSATION_PREFIX,
};

use super::{
    refusal::Refusal,
    wire::{
        Codec,
        reply::{ClientInfo, Publication},
    },
};

/// Maximum nesting depth of JSON. Deeper JSON is treated as text. It could overflow a client's parser, and that failure
/// would repeat each time the client recovers the record.
const MAX_DEPTH: usize = 64;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Payload<'a> {
    Json(&'a str),
    Text(Cow<'a, str>),
    Binary(&'a [u8]),
}

/// Parses JSON that every SDK can read. Returns `None` for invalid JSON, too deep nesting, huge numbers and unpaired
/// surrogates.
pub(super) fn parse_portable_json(text: &[u8]) -> Option<Value> {
    fn depth(value: &Value) -> usize {
        match value {
            Value::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
            Value::Object(fields) => 1 + fields.values().map(depth).max().unwrap_or(0),
            _ => 0,
        }
    }
    serde_json::from_slice(text)
        .ok()
        .filter(|value| depth(value) <= MAX_DEPTH)
}

impl<'a> Payload<'a> {
    /// Reads the `data` of a client.
    pub(super) fn from_client_data(codec: Codec, data: &'a [u8]) -> Result<Self, Refusal> {
        Ok(match (codec, str::from_utf8(data), parse_portable_json(data)) {
            _ if data.is_empty() => return Err(Refusal::bad_request("`data` is missing")),
            (Codec::Json, _, Some(Value::String(text))) => Self::Text(text.into()),
            (_, Ok(json), Some(_)) => Self::Json(json),
            (Codec::Json, ..) => {
                return Err(Refusal::bad_request(
                    "`data` has over 64 levels, a huge number or broken Unicode",
                ));
            }
            (Codec::Protobuf, Ok(text), None) => Self::Text(text.into()),
            (Codec::Protobuf, Err(_), _) => Self::Binary(data),
        })
    }

    /// Decodes the body of a record. `header` is the value of the record's header `sender`. Returns `(sender, payload)`.
    pub(super) fn from_record_body(
        body: &'a [u8],
        topic: &str,
        header: Option<&'a str>,
    ) -> (Option<&'a str>, Self) {
        match str::from_utf8(body) {
            Err(_) => (header, Self::Binary(body)),
            Ok(json) if parse_portable_json(body).is_some() => (header, Self::Json(json)),
            Ok(text) => {
                let (sender, text) = split_sender(text, topic, header);
                (sender, Self::Text(text.into()))
            }
        }
    }

    pub(super) fn bytes(&self) -> &[u8] {
        match self {
            Self::Json(json) => json.as_bytes(),
            Self::Text(text) => text.as_bytes(),
            Self::Binary(bytes) => bytes,
        }
    }

    /// Returns the body to store. A text gets the prefix `<sender>: ` in a conversation. In other topics it gets the
    /// prefix only to avoid a misreading: a bare `42`, for example, would be read as JSON.
    pub(super) fn body(&self, sender: &str, topic: &str) -> Vec<u8> {
        let is_misread = || Payload::from_record_body(self.bytes(), topic, Some(sender)).1 != *self;
        match self {
            Self::Text(text) if topic.starts_with(CONVERSATION_PREFIX) || is_misread() => {
                format!("{sender}: {text}").into()
            }
            _ => self.bytes().to_vec(),
        }
    }

    /// Returns the `data` for a client.
    pub(super) fn data(&self, codec: Codec) -> Vec<u8> {
        match (codec, self) {
            (Codec::Json, Self::Text(text)) => Value::from(&**text).to_string().into(),
            (Codec::Json, Self::Binary(bytes)) => format!("\"{}\"", BASE64.encode(bytes)).into(),
            _ => self.bytes().to_vec(),
        }
    }

    fn encoding(&self, codec: Codec) -> Option<&'static str> {
        match (self, codec) {
            (Self::Json(_), _) => None,
            (Self::Text(_), _) => Some("text"),
            (Self::Binary(_), Codec::Json) => Some("base64"),
            (Self::Binary(_), Codec::Protobuf) => Some("binary"),
        }
    }
}

/// Returns the prefix for the stored message ids of `user`. Each user has a different prefix, so one user's ids cannot
/// collide with another's.
pub(super) fn id_prefix(user: &str) -> String {
    format!("{}:", &blake3::hash(user.as_bytes()).to_hex()[..24])
}

fn is_plain_text(record: &StoredMessage) -> bool {
    record.headers.iter().any(|(name, value)| {
        let media_type = value.split(';').next().unwrap_or_default().trim();
        name.eq_ignore_ascii_case(HEADER_CONTENT_TYPE) && media_type.eq_ignore_ascii_case("text/plain")
    })
}

/// Converts a record to the form that users receive. It omits the record's key and all headers but the sender, which
/// are for the backend only.
pub(super) fn publication(codec: Codec, record: &RecordLine) -> Publication {
    let body = record.body().unwrap_or_else(|error| {
        tracing::error!(%error, record.topic, record.offset, "delivering a record as the text that its node has sent");
        record.text.clone().into()
    });
    let message = StoredMessage {
        offset: record.offset,
        id: record.id.clone(),
        corrected_us: record.corrected_us,
        logical_time: record.logical_time,
        headers: record.headers.clone().into_iter().collect(),
        body: body.into(),
    };
    stored_publication(codec, &record.topic, &message)
}

/// Like [`publication`], for a message from a page of history.
pub(super) fn stored_publication(codec: Codec, topic: &str, record: &StoredMessage) -> Publication {
    let find = |wanted| {
        record
            .headers
            .iter()
            .find(|(name, _)| name == wanted)
            .map(|(_, value)| value.as_str())
    };
    let header = find(HEADER_SENDER);
    let (sender, mut payload) = Payload::from_record_body(&record.body, topic, header);
    // Objects and arrays stay JSON, because backends send serialised JSON as a string, which a library marks as text.
    if let Payload::Json(text) = payload
        && !text.trim_start().starts_with(['{', '['])
        && is_plain_text(record)
    {
        payload = Payload::Text(text.into());
    }
    let given_id = header.and_then(|user| record.id.strip_prefix(&id_prefix(user)));
    let mut tags = BTreeMap::from([
        ("id".to_owned(), given_id.unwrap_or(&record.id).to_owned()),
        ("time".to_owned(), (record.corrected_us / 1_000).to_string()),
        ("lamport".to_owned(), record.logical_time.to_string()),
    ]);
    tags.extend(
        payload
            .encoding(codec)
            .map(|name| ("encoding".to_owned(), name.to_owned())),
    );
    tags.extend(find(HEADER_QUIET).map(|_| ("quiet".to_owned(), "true".to_owned())));
    if let Some(target) = deleted_offset(&record.id, find(HEADER_DELETED)) {
        tags.insert("event".to_owned(), "deleted".to_owned());
        tags.insert("target".to_owned(), target.to_string());
    }
    Publication {
        data: payload.data(codec),
        info: sender.map(|user| ClientInfo {
            user: user.to_owned(),
            ..ClientInfo::default()
        }),
        offset: record.offset,
        tags,
    }
}
