//! The lines of an export of chats. An import reads the same form.

use std::ops::Not;

use serde::{Serialize, Serializer, ser::Error as _};

use crate::{
    chat::{
        data::Data,
        labels::Json,
        raw::RawJson,
        rooms::{History, RightSet},
    },
    codec::Compact,
    wire,
};

/// A page that ends within a chat ends with the first of these, and the next page begins with the second. So an import
/// notices a chat that lacks a page.
pub const PAUSE_LINE: &str = r#"{"type":"pause"}"#;
pub const RESUME_LINE: &str = r#"{"type":"resume"}"#;

#[derive(Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Line<'a> {
    Room(ChatLine<'a>),
    Conversation(ChatLine<'a>),
    Participant(ParticipantLine<'a>),
    Message(MessageLine<'a>),
    Block { user: &'a str, other: &'a str },
}

#[derive(Serialize)]
pub struct ChatLine<'a> {
    pub channel: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub data: Option<&'a Json>,
    /// The newest offset.
    pub end: u64,
    /// Lists show a higher number first.
    pub order: u64,
}

#[derive(Default, Serialize)]
pub struct ParticipantLine<'a> {
    pub channel: &'a str,
    pub user: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub allow: Option<RightSet>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub history: Option<History>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub joined_after: Option<u64>,
    pub read: u64,
    #[serde(skip_serializing_if = "Not::not")]
    pub muted: bool,
    #[serde(skip_serializing_if = "Not::not")]
    pub hidden: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub own: Option<&'a Json>,
    /// Replaces the room's `order` for a person who has joined after its last message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub order: Option<u64>,
}

#[derive(Serialize)]
pub struct MessageLine<'a> {
    pub channel: &'a str,
    pub offset: u64,
    pub id: &'a str,
    pub user: Option<&'a str>,
    pub time: i64,
    pub data: &'a Data,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encoding: Option<&'static str>,
    #[serde(skip_serializing_if = "Not::not")]
    pub quiet: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub edited: Option<i64>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub reactions: Vec<NamedReaction>,
}

#[derive(Serialize)]
pub struct NamedReaction {
    pub key: String,
    pub count: usize,
    pub users: Vec<String>,
}

/// A part of an export.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ExportPage {
    /// Each is one JSON object. A page can have none although more follow.
    #[serde(serialize_with = "as_objects")]
    #[cfg_attr(feature = "schema", schemars(with = "Vec<Json>"))]
    pub lines: Vec<String>,
    /// The value of `after` in the request for the next page. `null` on the last page.
    pub next_after: Option<String>,
}

fn as_objects<S: Serializer>(lines: &[String], to: S) -> Result<S::Ok, S::Error> {
    let objects: Result<Vec<RawJson>, _> = lines.iter().map(|line| serde_json::from_str(line)).collect();
    objects.map_err(S::Error::custom)?.serialize(to)
}

wire! { Compact: struct ExportPage { lines, next_after } }
