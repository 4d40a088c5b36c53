//! Reads one line of an import. `docs/chat/moving-chats.md` has the form.

use anyhow::{Context as _, anyhow, bail, ensure};
use serde::{Deserialize, Deserializer, de::DeserializeOwned, de::Error as _};
use serde_json::Value;
use wiber_protocol::chat::{
    calls::parse_arguments,
    data::Data,
    labels::Json,
    raw::RawJson,
    rooms::{History, RightSet},
};

use crate::times::parse_recorded_time;

/// These two enclose an export, so that an import notices a file that was cut off.
pub const START_LINE: &str = r#"{"type":"export"}"#;
pub const END_LINE: &str = r#"{"type":"end"}"#;

const TYPES: &str = "`type` must be room, conversation, participant, message or block";

/// The start of 1980. An earlier time is probably a number of another kind, such as a spreadsheet's days.
const EARLIEST_MS: i64 = 315_532_800_000;

pub(crate) enum Line {
    Start,
    End,
    Pause,
    Resume,
    Room(Chat),
    Conversation(Chat),
    Participant(Participant),
    Message(Message),
    Block(Block),
}

/// Unix milliseconds.
#[derive(Clone, Copy)]
pub(crate) struct Time(pub i64);

impl<'de> Deserialize<'de> for Time {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let value = Value::deserialize(from)?;
        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let ms = parse_recorded_time(&text).map(|us| us / 1_000);
        ms.filter(|ms| *ms >= EARLIEST_MS).map(Self).ok_or_else(|| {
            D::Error::custom(format!(
                "invalid time {value}, expected one from 1980 on, such as \"2026-11-27 14:38:30Z\" or a Unix time"
            ))
        })
    }
}

/// A name or an id, which a database can have as a number.
pub(crate) struct Name(pub String);

impl<'de> Deserialize<'de> for Name {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        match Value::deserialize(from)? {
            Value::String(text) => Ok(Self(text)),
            Value::Number(number) if !number.is_f64() => Ok(Self(number.to_string())),
            other => Err(D::Error::custom(format!(
                "invalid name {other}, expected a string or a whole number"
            ))),
        }
    }
}

/// A boolean, which a database can have as 0 or 1.
#[derive(Clone, Copy)]
pub(crate) struct Flag(pub bool);

impl<'de> Deserialize<'de> for Flag {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        match Value::deserialize(from)? {
            Value::Bool(is_set) => Ok(Self(is_set)),
            number if number == 0 || number == 1 => Ok(Self(number == 1)),
            other => Err(D::Error::custom(format!(
                "invalid value {other}, expected true or false"
            ))),
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Chat {
    #[serde(rename = "type")]
    _kind: String,
    pub channel: Name,
    pub data: Option<Json>,
    pub end: Option<u64>,
    pub order: Option<i64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Participant {
    #[serde(rename = "type")]
    _kind: String,
    pub channel: Name,
    pub user: Name,
    pub allow: Option<RightSet>,
    pub history: Option<History>,
    pub joined_after: Option<u64>,
    pub read: Option<u64>,
    pub muted: Option<Flag>,
    pub hidden: Option<Flag>,
    pub own: Option<Json>,
    pub order: Option<i64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Message {
    #[serde(rename = "type")]
    _kind: String,
    pub channel: Name,
    pub offset: Option<u64>,
    pub id: Option<Name>,
    pub user: Option<Name>,
    pub time: Time,
    data: RawJson,
    encoding: Option<String>,
    pub quiet: Option<Flag>,
    pub edited: Option<Time>,
    pub reactions: Option<Vec<Reaction>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Reaction {
    pub key: String,
    pub users: Vec<Name>,
    #[serde(rename = "count")]
    _count: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Block {
    #[serde(rename = "type")]
    _kind: String,
    pub user: Name,
    pub other: Name,
}

impl Message {
    pub(crate) fn data(&self) -> anyhow::Result<Data> {
        Ok(Data::from_stored_json(self.data.get(), self.encoding.as_deref())?)
    }
}

#[derive(Deserialize)]
struct Kind {
    #[serde(rename = "type")]
    name: Option<String>,
}

fn keys<T: DeserializeOwned>(text: &str) -> anyhow::Result<T> {
    parse_arguments(text.as_bytes()).map_err(|error| {
        let reason = error
            .rsplit_once(" at line 1 column ")
            .map_or(&*error, |(reason, _)| reason);
        anyhow!("{}", reason.replace(char::is_control, " "))
    })
}

impl Line {
    pub(crate) fn parse(text: &str) -> anyhow::Result<Self> {
        ensure!(text.starts_with('{'), "expected one JSON object on each line");
        let kind: Kind = serde_json::from_str(text).map_err(|error| {
            anyhow!(
                "expected one JSON object on each line; the mistake is at column {}",
                error.column().max(1)
            )
        })?;
        Ok(match &*kind.name.context(TYPES)? {
            "export" => Self::Start,
            "end" => Self::End,
            "pause" => Self::Pause,
            "resume" => Self::Resume,
            "room" => Self::Room(keys(text)?),
            "conversation" => Self::Conversation(keys(text)?),
            "participant" => Self::Participant(keys(text)?),
            "message" => Self::Message(keys(text)?),
            "block" => Self::Block(keys(text)?),
            _ => bail!(TYPES),
        })
    }
}
