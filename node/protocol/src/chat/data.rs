//! What a person sends, and how a record stores it. All ports use this encoder and this decoder.
//!
//! A record has only bytes, so the content decides the kind: JSON, text or bytes. The stored form cannot change, because
//! a late repeat is compared with it. The libraries for Python and TypeScript repeat the decoder, and
//! `node/sdk/tests/messages.json` tests all of them.

use std::borrow::Cow;

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bytes::Bytes;
use serde::{Serialize, Serializer};
use serde_json::Value;

use crate::{
    chat::{
        portable::{NotPortable, check_portable},
        raw::embed,
    },
    codec::{Compact, Fixed},
    line::decode_header,
    topic_op::CONVERSATION_PREFIX,
    wire,
};

/// The `encoding` of bytes in JSON.
pub const BASE64_ENCODING: &str = "base64";

/// The content of a message. In JSON, a text is a string, and bytes are a string in base64.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Data {
    /// A JSON value, as its sender has written it.
    Json(String),
    Text(String),
    /// Bytes that are not UTF-8.
    Bytes(Bytes),
}

wire! { Compact: enum Data { 0 => Json(json), 1 => Text(text), 2 => Bytes(bytes as Fixed) } }

/// Why a value cannot be the data of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidData {
    #[error("`data` is missing or has no bytes")]
    Missing,
    #[error("`data` has over 64 levels, a huge number or broken Unicode")]
    NotPortable,
    #[error("an object in `data` has a key twice")]
    KeyTwice,
    #[error("`encoding` can only be `base64`, and `data` must then be a string of valid base64")]
    Encoding,
}

/// Puts the sender in front of a text, so that even a reader without headers sees it.
pub fn with_sender(sender: &str, text: &str) -> String {
    format!("{sender}: {text}")
}

/// Splits a record's text into the sender and the message. `header` is the record's header `sender`. If it is set, it
/// is the sender. Otherwise the sender comes from a prefix `<name>: ` in the text, but only if that name is one of the
/// people in `topic`.
pub fn split_sender<'a>(text: &'a str, topic: &str, header: Option<&'a str>) -> (Option<&'a str>, &'a str) {
    let behind = |name: &str| text.strip_prefix(name)?.strip_prefix(": ");
    if let Some(sender) = header {
        return (header, behind(sender).unwrap_or(text));
    }
    let names = topic
        .strip_prefix(CONVERSATION_PREFIX)
        .unwrap_or_default()
        .split(':');
    let found = names.filter(|name| !name.is_empty()).find_map(|name| {
        let message = behind(name).or_else(|| behind(&decode_header(name).ok()?))?;
        Some((Some(&text[..text.len() - message.len() - ": ".len()]), message))
    });
    found.unwrap_or((None, text))
}

impl Data {
    /// Reads the key `data` of a request, with its key `encoding`.
    pub fn from_json(json: &str, encoding: Option<&str>) -> Result<Self, InvalidData> {
        if json.is_empty() {
            return Err(InvalidData::Missing);
        }
        let text = check_portable(json.as_bytes())
            .map(|()| serde_json::from_str::<String>(json).ok())
            .map_err(|fault| match fault {
                NotPortable::Unreadable => InvalidData::NotPortable,
                NotPortable::KeyTwice => InvalidData::KeyTwice,
            })?;
        match (text, encoding) {
            (Some(text), None) => Ok(Self::Text(text)),
            (None, None) => Ok(Self::Json(json.to_owned())),
            (Some(text), Some(BASE64_ENCODING)) => {
                Self::from_bytes(&BASE64.decode(text).map_err(|_| InvalidData::Encoding)?)
            }
            (_, Some(_)) => Err(InvalidData::Encoding),
        }
    }

    /// Like [`Self::from_json`], for a message that has been stored before. JSON with a key twice becomes a text.
    pub fn from_stored_json(json: &str, encoding: Option<&str>) -> Result<Self, InvalidData> {
        match Self::from_json(json, encoding) {
            Err(InvalidData::KeyTwice) if encoding.is_none() => Ok(Self::Text(json.to_owned())),
            other => other,
        }
    }

    /// Takes bytes as JSON if they are JSON, and otherwise as text if they are UTF-8.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, InvalidData> {
        let Ok(text) = str::from_utf8(bytes) else {
            return Ok(Self::Bytes(Bytes::copy_from_slice(bytes)));
        };
        match check_portable(bytes) {
            _ if text.is_empty() => Err(InvalidData::Missing),
            Ok(()) => Ok(Self::Json(text.to_owned())),
            Err(NotPortable::KeyTwice) => Err(InvalidData::KeyTwice),
            Err(NotPortable::Unreadable) => Ok(Self::Text(text.to_owned())),
        }
    }

    /// Decodes a record's body. `sender` and `content_type` are its headers.
    pub fn from_body(body: &[u8], topic: &str, sender: Option<&str>, content_type: Option<&str>) -> Self {
        let Ok(text) = str::from_utf8(body) else {
            return Self::Bytes(Bytes::copy_from_slice(body));
        };
        let media_type = content_type.and_then(|value| value.split(';').next());
        // Objects and arrays stay JSON, because backends send serialised JSON as a string, which a library marks as text.
        let is_marked_as_text = media_type.is_some_and(|name| name.trim().eq_ignore_ascii_case("text/plain"))
            && !text.trim_start().starts_with(['{', '[']);
        if !is_marked_as_text && check_portable(body).is_ok() {
            Self::Json(text.to_owned())
        } else {
            Self::Text(split_sender(text, topic, sender).1.to_owned())
        }
    }

    /// Returns the body for a message that the backend sends as `sender`. A text gets the prefix `<sender>: `.
    pub fn body_from_backend(&self, sender: &str) -> Bytes {
        match self {
            Self::Text(text) => with_sender(sender, text).into(),
            _ => Bytes::copy_from_slice(self.as_bytes()),
        }
    }

    /// Returns the body for a user's message. Outside a conversation, a text gets the prefix only if it would be misread
    /// without it, as `42` would.
    pub fn body_from_user(&self, sender: &str, topic: &str) -> Bytes {
        // With a key twice, the text would be JSON to any other reader.
        let is_read_rightly = || {
            Self::from_body(self.as_bytes(), topic, Some(sender), None) == *self
                && check_portable(self.as_bytes()) != Err(NotPortable::KeyTwice)
        };
        if matches!(self, Self::Text(_)) && !topic.starts_with(CONVERSATION_PREFIX) && is_read_rightly() {
            Bytes::copy_from_slice(self.as_bytes())
        } else {
            self.body_from_backend(sender)
        }
    }

    /// Returns the body for a record that names no sender. A text that would be misread becomes a string in JSON.
    pub fn body_without_sender(&self, topic: &str) -> Bytes {
        if Self::from_body(self.as_bytes(), topic, None, None) == *self {
            Bytes::copy_from_slice(self.as_bytes())
        } else {
            self.to_json().into_owned().into()
        }
    }

    pub fn as_bytes(&self) -> &[u8] {
        match self {
            Self::Json(text) | Self::Text(text) => text.as_bytes(),
            Self::Bytes(bytes) => bytes,
        }
    }

    /// Returns a text, or JSON as it is written. `None` for bytes.
    pub fn as_text(&self) -> Option<&str> {
        match self {
            Self::Json(text) | Self::Text(text) => Some(text),
            Self::Bytes(_) => None,
        }
    }

    /// Returns the value of the key `data`, on one line.
    pub fn to_json(&self) -> Cow<'_, str> {
        match self {
            // A line break can only lie between two tokens.
            Self::Json(json) if json.contains(['\r', '\n']) => json.replace(['\r', '\n'], " ").into(),
            Self::Json(json) => json.into(),
            Self::Text(text) => Value::from(&**text).to_string().into(),
            Self::Bytes(bytes) => format!("\"{}\"", BASE64.encode(bytes)).into(),
        }
    }

    /// Returns the value of the key `encoding`, which only bytes have.
    pub fn encoding(&self) -> Option<&'static str> {
        matches!(self, Self::Bytes(_)).then_some(BASE64_ENCODING)
    }
}

impl From<&str> for Data {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

impl From<String> for Data {
    fn from(text: String) -> Self {
        Self::Text(text)
    }
}

impl From<Value> for Data {
    fn from(value: Value) -> Self {
        match value {
            Value::String(text) => Self::Text(text),
            value => Self::Json(value.to_string()),
        }
    }
}

impl Serialize for Data {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Text(text) => to.serialize_str(text),
            _ => embed(&self.to_json(), to),
        }
    }
}

#[cfg(feature = "schema")]
impl schemars::JsonSchema for Data {
    fn schema_name() -> Cow<'static, str> {
        "MessageData".into()
    }

    fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
        schemars::json_schema!({"description": "Any JSON value. A text is a string, and bytes are a string in base64."})
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn examples(key: &str) -> Vec<Value> {
        let mut all: Value = serde_json::from_str(include_str!("../../../sdk/tests/messages.json")).unwrap();
        serde_json::from_value(all[key].take()).unwrap()
    }

    #[test]
    fn each_example_is_decoded_as_it_was_sent() {
        for value in examples("sent") {
            let data = Data::from(value);
            for topic in ["room", "dm:ada:bob"] {
                for body in [data.body_from_user("ada", topic), data.body_from_backend("ada")] {
                    assert_eq!(Data::from_body(&body, topic, Some("ada"), None), data);
                }
                let anonymous = Data::from_body(&data.body_without_sender(topic), topic, None, None);
                assert_eq!(anonymous.to_json(), data.to_json());
            }
        }
    }

    #[test]
    fn an_ordinary_text_without_a_sender_gets_no_quotes() {
        assert_eq!(Data::from("hi").body_without_sender("room"), "hi");
    }

    #[test]
    fn each_stored_example_has_its_data() {
        for example in examples("stored") {
            let body = example["body"].as_str().unwrap();
            let encoding = example["encoding"].as_str();
            let body = encoding.map_or_else(|| body.into(), |_| BASE64.decode(body).unwrap());
            let data = Data::from_body(
                &body,
                "room",
                example["sender"].as_str(),
                example["type"].as_str(),
            );
            assert_eq!(data.to_json().parse::<Value>().unwrap(), example["data"]);
            assert_eq!(data.encoding(), encoding);
        }
    }
}
