//! The commands `REMOVE`, `REMOVED` and `RELAY`. Gateways use them to serve the users of an application.

use serde::{Deserialize, Serialize};

use crate::{
    chat::conversation::{MAX_AT_ONCE, check_person},
    line::{
        LineError,
        headers::push_encoded,
        push_fmt,
        words::{ensure, next_word, percent_decode},
    },
};

/// The hidden topic that stores when each user was last removed. Clients cannot access this topic, because its name
/// contains a space, which is invalid in their commands.
pub const REMOVALS_TOPIC: &str = "removed users";
/// Maximum length of a relayed text. A longer one is refused.
pub const MAX_RELAYED_BYTES: usize = 32 << 10;

const USAGE_REMOVE: LineError = LineError::Usage("REMOVE <person>");
const USAGE_REMOVED: LineError = LineError::Usage("REMOVED <person>…, with at most 256 people");
const USAGE_RELAY: LineError = LineError::Usage("RELAY [<text>], with one line of at most 32768 bytes");

/// What has happened in a conversation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum NewsKind {
    Message,
    Read,
    /// The conversation was deleted or purged.
    Deleted,
    /// A person has joined a room, or has other rights in it. This kind and the following ones reach only the users' port.
    Joined,
    Left,
    Blocked,
    Unblocked,
    /// The row of the list has changed without a message, as when messages expire.
    Changed,
}

/// A change of a conversation, without the text of any message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct News {
    #[serde(rename = "type")]
    pub kind: NewsKind,
    /// The topic of the conversation.
    pub channel: String,
    /// The offset of the message or of the read marker. 0 for a deletion.
    pub offset: u64,
    /// The person who sent the message or moved the read marker, if known.
    pub user: Option<String>,
}

/// The last removal of a user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removal {
    /// A hash of the user's name, in 32 hexadecimal digits. The log does not keep the name.
    pub key: String,
    /// The cluster time in Unix milliseconds, or 0 if the user was never removed.
    pub at_ms: i64,
}

/// A reader's position in the feed of conversation changes and user removals. The position is valid on every node of a
/// cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewsPosition {
    pub log_index: u64,
    /// An offset of [`REMOVALS_TOPIC`].
    pub removals: u64,
}

/// A command about the users of an application.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeopleCommand {
    Remove(String),
    /// Asks when these users were last removed.
    Removed(Vec<String>),
    /// Subscribes this connection to the texts that other connections relay through this node.
    Listen,
    Relay(String),
}

impl PeopleCommand {
    /// Parses a line without its end. Returns `None` for another verb.
    pub fn parse(line: &[u8]) -> Option<Result<Self, LineError>> {
        let (verb, rest) = next_word(str::from_utf8(line).ok()?);
        let words: Vec<_> = rest.split_whitespace().take(MAX_AT_ONCE + 1).collect();
        let command = match (verb, &words[..]) {
            ("REMOVE", [person]) => percent_decode(person).map(Self::Remove),
            ("REMOVE", _) => Err(USAGE_REMOVE),
            ("REMOVED", people) => (people.iter().copied().map(percent_decode))
                .collect::<Result<_, _>>()
                .map(Self::Removed),
            ("RELAY", []) => Ok(Self::Listen),
            ("RELAY", _) => Ok(Self::Relay(rest.trim().to_owned())),
            _ => return None,
        };
        Some(command.and_then(|command| command.check().map(|()| command)))
    }

    fn check(&self) -> Result<(), LineError> {
        match self {
            Self::Listen => Ok(()),
            Self::Remove(person) => check_person(person),
            Self::Removed(people) => {
                ensure((1..=MAX_AT_ONCE).contains(&people.len()), USAGE_REMOVED)?;
                people.iter().try_for_each(|person| check_person(person))
            }
            Self::Relay(text) => ensure(
                text.len() <= MAX_RELAYED_BYTES && !text.trim().is_empty() && !text.contains(['\r', '\n']),
                USAGE_RELAY,
            ),
        }
    }

    /// Returns the line, with its line end.
    pub fn line(&self) -> Result<Vec<u8>, LineError> {
        self.check()?;
        let (start, people): (_, &[String]) = match self {
            Self::Remove(person) => ("REMOVE".to_owned(), std::slice::from_ref(person)),
            Self::Removed(people) => ("REMOVED".to_owned(), people),
            Self::Listen => ("RELAY".to_owned(), &[]),
            Self::Relay(text) => (format!("RELAY {text}"), &[]),
        };
        let mut line = start.into_bytes();
        for person in people {
            line.push(b' ');
            push_encoded(&mut line, person);
        }
        line.push(b'\n');
        Ok(line)
    }
}

/// A line sent in reply to a [`PeopleCommand`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeopleReply {
    /// The last removal of each person named in the command.
    Removed(Vec<Removal>),
    /// The answer to both forms of `RELAY`.
    Relaying,
    /// A text from another connection.
    Relayed(String),
}

impl PeopleReply {
    /// Appends the line, with its line end.
    pub fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Removed(removals) => push_json(out, "OK removed", removals),
            Self::Relaying => out.extend_from_slice(b"OK relaying\n"),
            Self::Relayed(text) => push_fmt(out, format_args!("RELAYED {text}\n")),
        }
    }

    /// Returns `None` for any other line.
    pub fn parse(line: &str) -> Option<Self> {
        if let Some(text) = line.strip_prefix("RELAYED ") {
            return Some(Self::Relayed(text.to_owned()));
        }
        match next_word(line.strip_prefix("OK ")?) {
            ("removed", json) => serde_json::from_str(json).ok().map(Self::Removed),
            ("relaying", _) => Some(Self::Relaying),
            _ => None,
        }
    }
}

pub(crate) fn push_json(out: &mut Vec<u8>, start: &str, document: &impl Serialize) {
    let json = serde_json::to_string(document).expect("JSON can represent every reply");
    push_fmt(out, format_args!("{start} {json}\n"));
}
