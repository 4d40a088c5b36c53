//! Conversations between two people: the topic name `dm:<a>:<b>`, how to find a message's sender, and the documents
//! that list a person's conversations.

use std::{borrow::Cow, fmt::Write as _};

use serde::{Deserialize, Deserializer, Serialize};

use crate::{
    chat::{data::Data, grant::RightSet, json::Json, raw::RawJson},
    line::{Consistency, LineError, decode_header},
    record::MAX_TOPIC_BYTES,
    topic_op::CONVERSATION_PREFIX,
};

pub use super::{data::split_sender, op::HEADER_SENDER};

/// The hidden topic that stores read markers in log format 6. Clients cannot access this topic, because its name
/// contains a space, which is invalid in their commands.
pub const MARKERS_TOPIC: &str = "read markers";
/// The log format that read markers need. From this format on, every node hides [`MARKERS_TOPIC`] from its clients.
pub const MARKERS_FORMAT: u32 = 6;
/// The number of conversations on a page if the request sets no limit.
pub const DEFAULT_CONVERSATIONS: u64 = 20;
/// Maximum number of conversations on a page. A higher limit is reduced to this one.
pub const MAX_CONVERSATIONS: u64 = 200;
/// Maximum number of markers in one `MARK`, and of people in one `REMOVED`. A longer command is refused.
pub const MAX_AT_ONCE: usize = 256;

const PREVIEW_CHARS: usize = 200;
const MAX_LAST_BYTES: usize = 1 << 10;

const BAD_NAME: LineError = LineError::Usage("a person's name has 1 to 244 bytes and no control characters");
const NAMES_TOO_LONG: LineError = LineError::Usage(
    "the two names have at most 245 bytes together; each byte of white space and of % : * > counts as three",
);

/// Checks that `name` can be the name of a person.
pub fn check_person(name: &str) -> Result<(), LineError> {
    let fits = (1..=MAX_TOPIC_BYTES - "dm::a".len()).contains(&name.len());
    let has_control = name.contains(|c: char| c.is_control() && !c.is_whitespace());
    (fits && !has_control).then_some(()).ok_or(BAD_NAME)
}

/// Returns the topic of the conversation between two people. The order of the two names does not matter.
pub fn topic_of(one: &str, other: &str) -> Result<String, LineError> {
    let mut topic = String::with_capacity(CONVERSATION_PREFIX.len() + one.len() + 1 + other.len());
    topic.push_str(CONVERSATION_PREFIX);
    for (name, end) in [(one.min(other), ":"), (one.max(other), "")] {
        check_person(name)?;
        for c in name.chars() {
            if c.is_whitespace() || "%:*>".contains(c) {
                for byte in c.encode_utf8(&mut [0; 4]).bytes() {
                    // Writing to a string cannot fail.
                    _ = write!(topic, "%{byte:02X}");
                }
            } else {
                topic.push(c);
            }
        }
        topic.push_str(end);
    }
    (topic.len() <= MAX_TOPIC_BYTES)
        .then_some(topic)
        .ok_or(NAMES_TOO_LONG)
}

/// Returns the two people named in a topic `dm:<a>:<b>`, in that order. Also accepts a topic that [`topic_of`] would
/// not produce, such as `dm:bob:ada`.
pub fn people_of(topic: &str) -> Option<[Cow<'_, str>; 2]> {
    let (first, second) = topic.strip_prefix(CONVERSATION_PREFIX)?.split_once(':')?;
    let are_two = !first.is_empty() && !second.is_empty() && !second.contains(':');
    are_two.then(|| {
        [first, second].map(|name| match name.contains('%').then(|| decode_header(name)) {
            Some(Ok(decoded)) => Cow::Owned(decoded),
            _ => Cow::Borrowed(name),
        })
    })
}

/// Returns the position of `person` among the topic's two people ([`people_of`]): 0, 1, or `None` for anyone else.
pub fn side_of(topic: &str, person: &str) -> Option<usize> {
    people_of(topic)?.iter().position(|name| name == person)
}

/// Returns the canonical topic for the two people of `topic`, if it differs from `topic`: `dm:ada:bob` for `dm:bob:ada`.
pub fn sorted_topic(topic: &str) -> Option<String> {
    let [first, second] = people_of(topic)?;
    topic_of(&first, &second).ok().filter(|sorted| sorted != topic)
}

/// Returns the key in [`MARKERS_TOPIC`] for one [side](side_of) of a conversation.
pub fn marker_key(topic: &str, side: usize) -> String {
    format!("{side} {topic}")
}

/// Returns the topic and the side that a [`marker_key`] names.
pub fn marked_side(key: &str) -> Option<(&str, usize)> {
    let (side, topic) = key.split_once(' ')?;
    Some((topic, usize::from(side != "0")))
}

/// A request to record that `person` has read `topic` up to `offset`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mark {
    pub topic: String,
    pub person: String,
    pub offset: u64,
}

/// One page of a person's conversations.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ConversationPage {
    /// The conversation with the newest message comes first.
    pub conversations: Vec<Conversation>,
    /// The value of `after` in the request for the next page. `null` on the last page.
    pub next_after: Option<String>,
    pub consistency: Consistency,
}

impl ConversationPage {
    pub fn empty(consistency: Consistency) -> Self {
        Self {
            conversations: Vec::new(),
            next_after: None,
            consistency,
        }
    }
}

/// A conversation or a room, as one person in it sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
#[expect(
    clippy::struct_excessive_bools,
    reason = "they are independent keys of its JSON"
)]
pub struct Conversation {
    pub topic: String,
    /// The other person. Empty for a room.
    pub with: String,
    /// The standard name of these two people's topic, with their names sorted. Only present if it differs from `topic`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sorted_topic: Option<String>,
    pub high_watermark: u64,
    /// The offset up to which the person has read, or 0.
    pub read: u64,
    /// The offset up to which the other person has read, or 0. It is 0 in a room, and for a blocked person.
    pub read_by_other: u64,
    /// The number of stored messages after `read`, without quiet ones and those that the person has sent.
    pub unread: u64,
    /// The newest stored message that is not quiet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last: Option<LastMessage>,
    /// Whether the topic is a room.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub room: bool,
    /// The number of a room's participants.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub participants: Option<u64>,
    /// The person's rights in a room.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schemars(with = "Option<Vec<crate::chat::grant::Right>>"))]
    pub allow: Option<RightSet>,
    /// Whether the person blocks the other person.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub blocked: bool,
    /// A room's data, such as its title.
    #[cfg_attr(
        not(target_arch = "wasm32"),
        serde(default, skip_serializing_if = "Option::is_none")
    )]
    #[cfg_attr(target_arch = "wasm32", serde(skip))]
    pub data: Option<Json>,
    /// Whether the person has muted the row.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub muted: bool,
    /// Whether the person has hidden the row since its last message. Only the backend's lists have such a row.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub hidden: bool,
    /// What the application keeps for this person and row.
    #[cfg_attr(
        not(target_arch = "wasm32"),
        serde(default, skip_serializing_if = "Option::is_none")
    )]
    #[cfg_attr(target_arch = "wasm32", serde(skip))]
    pub own: Option<Json>,
}

/// A conversation's newest message, or its beginning.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(!from))]
#[serde(from = "LastMessageJson")]
#[non_exhaustive]
pub struct LastMessage {
    pub offset: u64,
    pub sender: Option<String>,
    /// At most 200 characters and an ellipsis, without the sender. `null` if the message is not UTF-8.
    pub text: Option<String>,
    /// The publish time in cluster time, in Unix milliseconds.
    pub at_ms: i64,
    pub logical_time: u64,
    /// The whole content, if it has at most 1 KiB as JSON.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub data: Option<Data>,
    /// `base64` if `data` stands for bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) encoding: Option<String>,
    /// The time of the newest edit, whose content `text` and `data` have.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub edited: Option<i64>,
}

#[derive(Deserialize)]
struct LastMessageJson {
    offset: u64,
    sender: Option<String>,
    text: Option<String>,
    at_ms: i64,
    logical_time: u64,
    #[serde(default, deserialize_with = "given")]
    data: Option<RawJson>,
    encoding: Option<String>,
    edited: Option<i64>,
}

/// Deserialises an optional key, so that `null` is a value.
fn given<'de, D: Deserializer<'de>>(from: D) -> Result<Option<RawJson>, D::Error> {
    RawJson::deserialize(from).map(Some)
}

impl From<LastMessageJson> for LastMessage {
    fn from(json: LastMessageJson) -> Self {
        let mut last = Self {
            offset: json.offset,
            sender: json.sender,
            text: json.text,
            at_ms: json.at_ms,
            logical_time: json.logical_time,
            edited: json.edited,
            ..Self::default()
        };
        last.set_data(
            json.data
                .and_then(|data| Data::from_stored_json(data.get(), json.encoding.as_deref()).ok()),
        );
        last
    }
}

impl LastMessage {
    /// Sets `text` and `data`.
    pub fn set_content(&mut self, data: Data) {
        self.text = data
            .as_text()
            .map(|text| match text.char_indices().nth(PREVIEW_CHARS) {
                Some((end, _)) => format!("{}…", &text[..end]),
                None => text.to_owned(),
            });
        let fits =
            |data: &Data| data.as_bytes().len() <= MAX_LAST_BYTES && data.to_json().len() <= MAX_LAST_BYTES;
        self.set_data(Some(data).filter(fits));
    }

    pub(super) fn set_data(&mut self, data: Option<Data>) {
        self.encoding = data.as_ref().and_then(Data::encoding).map(str::to_owned);
        self.data = data;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{line::check_topic, pattern::Pattern};

    proptest! {
        #[test]
        fn two_people_have_one_literal_topic_that_names_them(a in "[a2%:*>. \n\u{a0}é]{1,8}", b in "[a5%:*>. ]{1,8}") {
            let topic = topic_of(&a, &b).unwrap();
            prop_assert_eq!(&topic, &topic_of(&b, &a).unwrap());
            prop_assert!(check_topic(&topic).is_ok() && Pattern::new(&topic).unwrap().is_literal());
            prop_assert_eq!(people_of(&topic).unwrap(), [a.as_str().min(&b), a.as_str().max(&b)]);
            prop_assert_eq!(sorted_topic(&topic), None);
        }
    }

    #[test]
    fn empty_and_long_names_are_refused() {
        assert_eq!(topic_of("", "a"), Err(BAD_NAME));
        assert_eq!(topic_of(&"b".repeat(244), "a").unwrap().len(), MAX_TOPIC_BYTES);
        assert_eq!(topic_of(&"b".repeat(243), " "), Err(NAMES_TOO_LONG));
    }

    #[test]
    fn other_spellings_lead_to_the_sorted_topic() {
        assert_eq!(sorted_topic("dm:bob:ada").unwrap(), "dm:ada:bob");
        assert_eq!(sorted_topic("dm:%61:100%").unwrap(), "dm:100%25:a");
        assert_eq!(sorted_topic("dm:c:b:a"), None);
    }

    #[test]
    fn the_header_wins_over_a_prefix() {
        let split = |text, header| split_sender(text, "dm:ada:b%20c", header);
        assert_eq!(split("ada: hi", Some("bob")), (Some("bob"), "ada: hi"));
        assert_eq!(split("bob: ada: hi", Some("bob")), (Some("bob"), "ada: hi"));
        assert_eq!(split("b c: ada: hi", None), (Some("b c"), "ada: hi"));
        assert_eq!(split("Traceback: line 3", None), (None, "Traceback: line 3"));
    }
}
