//! A message as people see it, and the events that change it: deletions, edits and reactions.
//!
//! An event is a quiet record whose header names its *target*, an earlier offset of its topic. Edits and reactions are
//! *amendments*: they belong to their target, and are deleted with it.

use serde::{Deserialize, Serialize, Serializer};

use crate::{
    chat::{
        conversation::{HEADER_SENDER, check_person, split_sender},
        data::Data,
        op::{HEADER_DELETED, HEADER_QUIET, NOTICE_ID_PREFIX, deleted_offset},
    },
    codec::Compact,
    job_op::HEADER_CONTENT_TYPE,
    line::RecordDetails,
    record::Record,
    wire,
};

/// The log format that edits and reactions need.
pub const AMENDMENTS_FORMAT: u32 = 8;
pub const MAX_KEY_BYTES: usize = 64;
/// A reaction with a further key is refused. Reactions that arrive together can exceed the limit.
pub const MAX_KEYS_OF_MESSAGE: usize = 50;
pub const MAX_KEYS_OF_PERSON: usize = 20;

/// A message with its newest data and its reactions.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Message {
    pub offset: u64,
    /// The id that the sender has given.
    pub id: String,
    pub user: Option<String>,
    /// When the message was sent, in Unix milliseconds of cluster time.
    pub time: i64,
    pub data: Data,
    /// The time of the newest edit.
    pub edited: Option<i64>,
    /// Sorted by their keys.
    pub reactions: Vec<Reaction>,
}

/// The reactions with one key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Reaction {
    pub key: String,
    /// How many people have reacted with this key.
    pub count: u64,
    /// Whether the user who asks is one of them.
    pub mine: bool,
}

/// A page of messages, without quiet records.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "ChatPage"))]
#[non_exhaustive]
pub struct MessagePage {
    /// Oldest first.
    #[cfg_attr(feature = "schema", schemars(with = "Vec<MessageJson<'static>>"))]
    pub messages: Vec<Message>,
    pub more_before: bool,
    pub more_after: bool,
    /// Tells this history from others of the same name. Pass it back with each of its offsets.
    pub epoch: String,
    /// The page has the effects of all events up to this offset, and of no later edit or reaction.
    pub offset: u64,
}

wire! { Compact:
    struct Message { offset, id, user, time, data, edited, reactions }
    struct Reaction { key, count, mine }
    struct MessagePage { messages, more_before, more_after, epoch, offset }
}

/// A message with its newest data and its reactions.
#[derive(Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "ChatMessage"))]
struct MessageJson<'a> {
    offset: u64,
    id: &'a str,
    user: Option<&'a str>,
    /// When the message was sent, in Unix milliseconds.
    time: i64,
    data: &'a Data,
    /// `base64` if `data` stands for bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    encoding: Option<&'static str>,
    /// The time of the newest edit.
    #[serde(skip_serializing_if = "Option::is_none")]
    edited: Option<i64>,
    /// Sorted by their keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    reactions: Option<&'a [Reaction]>,
}

impl Serialize for Message {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let json = MessageJson {
            offset: self.offset,
            id: &self.id,
            user: self.user.as_deref(),
            time: self.time,
            data: &self.data,
            encoding: self.data.encoding(),
            edited: self.edited,
            reactions: Some(&*self.reactions).filter(|reactions| !reactions.is_empty()),
        };
        json.serialize(to)
    }
}

#[cfg(feature = "user-ids")]
impl Message {
    /// Decodes a record as a message without edits and reactions.
    pub fn new(offset: u64, record: &Record) -> Self {
        let envelope = Envelope::from(record);
        Self {
            offset,
            id: envelope.given_id().to_owned(),
            user: envelope.user().map(str::to_owned),
            time: record.corrected_us / 1_000,
            data: envelope.data(),
            edited: None,
            reactions: Vec::new(),
        }
    }
}

/// The data of the event `reacted`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reacted {
    pub key: String,
    /// `false` if the person takes the reaction back.
    pub on: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    Edit(Data),
    React(Reacted),
}

wire! { Compact:
    struct Reacted { key, on }
    enum Action { 0 => Edit(data), 1 => React(reacted) }
}

impl Reacted {
    pub fn from_body(body: &[u8]) -> Option<Self> {
        serde_json::from_slice(body).ok()
    }

    pub fn to_data(&self) -> Data {
        Data::Json(serde_json::json!(self).to_string())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum EventKind {
    Deleted,
    Edited,
    Reacted,
}

impl EventKind {
    /// Returns the value of the tag `event`.
    pub fn name(self) -> &'static str {
        self.id_prefix().trim_end_matches(':')
    }

    /// Returns the name of the header with the target.
    pub fn header(self) -> &'static str {
        match self {
            Self::Deleted => HEADER_DELETED,
            Self::Edited => "wiber-edited",
            Self::Reacted => "wiber-reacted",
        }
    }

    pub fn id_prefix(self) -> &'static str {
        match self {
            Self::Deleted => NOTICE_ID_PREFIX,
            Self::Edited => "edited:",
            Self::Reacted => "reacted:",
        }
    }
}

/// What a record does to an earlier message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Event {
    pub kind: EventKind,
    pub target: u64,
}

impl Event {
    /// Returns the event of a record with this id. `header` returns the value of one of its headers.
    ///
    /// A header alone makes no event, because any publisher could set it before Wiber used it.
    pub fn find<'a>(id: &str, header: impl FnOnce(&str) -> Option<&'a str>) -> Option<Self> {
        let kinds = [EventKind::Deleted, EventKind::Edited, EventKind::Reacted];
        let kind = kinds.into_iter().find(|kind| id.starts_with(kind.id_prefix()))?;
        let value = header(kind.header());
        let target = match kind {
            EventKind::Deleted => deleted_offset(id, value)?,
            _ => value?.parse().ok()?,
        };
        Some(Self { kind, target })
    }

    pub fn of(record: &Record) -> Option<Self> {
        Self::find(&record.id, |name| record.header(name))
    }

    pub fn of_line(record: &RecordDetails) -> Option<Self> {
        Self::find(&record.id, |name| record.headers.get(name).map(String::as_str))
    }

    /// Returns the target of an edit or a reaction.
    pub fn amended(self) -> Option<u64> {
        (self.kind != EventKind::Deleted).then_some(self.target)
    }

    /// Returns the headers that make a record this event.
    pub fn headers(self) -> Vec<(String, String)> {
        vec![
            (HEADER_QUIET.to_owned(), "true".to_owned()),
            (self.kind.header().to_owned(), self.target.to_string()),
        ]
    }
}

/// The parts of a record that say what it is in a chat.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Envelope<'a> {
    topic: &'a str,
    #[cfg_attr(
        not(feature = "user-ids"),
        expect(dead_code, reason = "only `given_id` reads it")
    )]
    id: &'a str,
    body: &'a [u8],
    sender: Option<&'a str>,
    content_type: Option<&'a str>,
    pub is_quiet: bool,
    pub event: Option<Event>,
}

impl<'a> From<&'a Record> for Envelope<'a> {
    fn from(record: &'a Record) -> Self {
        let headers = record.headers.iter().map(|(name, value)| (name, value));
        Self::new(&record.topic, &record.id, &record.body, headers)
    }
}

impl<'a> Envelope<'a> {
    pub fn new(
        topic: &'a str,
        id: &'a str,
        body: &'a [u8],
        mut headers: impl Iterator<Item = (&'a String, &'a String)> + Clone,
    ) -> Self {
        let find = |wanted: &str| Some(headers.clone().find(|(name, _)| *name == wanted)?.1.as_str());
        Self {
            topic,
            id,
            body,
            sender: find(HEADER_SENDER),
            is_quiet: find(HEADER_QUIET).is_some(),
            event: Event::find(id, find),
            content_type: (headers.find(|(name, _)| name.eq_ignore_ascii_case(HEADER_CONTENT_TYPE)))
                .map(|(_, value)| value.as_str()),
        }
    }

    /// Returns the sender: the header `sender`, or else one of a conversation's two people who begins the text.
    pub fn user(&self) -> Option<&'a str> {
        (self.sender).or_else(|| split_sender(str::from_utf8(self.body).ok()?, self.topic, None).0)
    }

    /// Like [`Self::user`], but only a valid name counts.
    pub fn person(&self) -> Option<&'a str> {
        self.user().filter(|name| check_person(name).is_ok())
    }

    pub fn data(&self) -> Data {
        let data = Data::from_body(self.body, self.topic, self.sender, self.content_type);
        match &data {
            // See `Data::body_without_sender`.
            Data::Json(json) if self.event.is_some() && json.starts_with('"') => {
                Data::from_json(json, None).unwrap_or(data)
            }
            _ => data,
        }
    }

    /// Returns the id as the sender has given it.
    #[cfg(feature = "user-ids")]
    pub fn given_id(&self) -> &'a str {
        let amendment = self.event.filter(|event| event.amended().is_some());
        let id = &self.id[amendment.map_or(0, |event| event.kind.id_prefix().len())..];
        (self.sender.and_then(|user| id.strip_prefix(&id_prefix(user)))).unwrap_or(id)
    }
}

/// Returns the prefix for the stored ids of a user's messages, so that one user's ids cannot collide with another's.
#[cfg(feature = "user-ids")]
pub fn id_prefix(user: &str) -> String {
    format!("{}:", &blake3::hash(user.as_bytes()).to_hex()[..24])
}
