//! The steps into which an import turns its file. A node skips those that have been done, so each can be repeated.
//!
//! ```text
//! chat   = begin · (record | gap)* · participant* · end
//! import = (chat | block)* · place*
//! ```

use std::sync::Arc;

use serde::Serialize;

pub use crate::chat::update::{ImportedParticipant, Place};
use crate::{
    chat::{
        conversation::{check_person, people_of, sorted_topic, topic_of},
        data::Data,
        labels::Json,
        message::{Action, MAX_KEY_BYTES, Reacted},
        raw::RawJson,
        rooms::{EXACT_UNREAD, check_room},
    },
    codec::Compact,
    line::{LineError, check_id, check_topic, words::ensure},
    wire,
};

/// All offsets of a topic must fit one segment of the index.
pub const MAX_OFFSET: u64 = 2_000_000_000;
/// A request has at most this many steps.
pub const MAX_STEPS: usize = 1_000;
/// A longer gap between two offsets needs a commit of its own.
pub const MAX_FILLERS: u64 = 16;
/// See [`ImportedParticipant::own`]. With more runs, the count of unread messages is beyond its limit anyway.
#[expect(clippy::cast_possible_truncation, reason = "a small constant")]
pub const MAX_OWN_RUNS: usize = 2 * EXACT_UNREAD as usize;

/// The limits of [`ImportLines`].
const MAX_LINES: usize = 10_000;
const MAX_LINES_BYTES: usize = 1_000_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    pub channel: Arc<str>,
    pub kind: StepKind,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StepKind {
    Begin {
        data: Option<Json>,
        /// Whether the chat gets no offset. It then stays as it is if it exists, because it may have been imported before.
        is_empty: bool,
    },
    /// Stores a record. The offsets since the previous one stay empty.
    Record(ImportedRecord),
    /// Leaves the offsets up to `last` empty.
    Gap {
        last: u64,
    },
    Participant(ImportedParticipant),
    End,
    Place(Place),
    /// The channel is the conversation of the two people.
    Block {
        blocker: Arc<str>,
        blocked: Arc<str>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportedRecord {
    pub offset: u64,
    pub user: Option<String>,
    pub time_ms: i64,
    pub content: Content,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content {
    Message {
        id: String,
        data: Data,
        is_quiet: bool,
        /// Whether it lies after its sender's marker.
        is_behind: bool,
    },
    Amendment {
        target: u64,
        action: Action,
    },
}

/// What a request has done with its messages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Imported {
    pub stored: u64,
    /// An earlier attempt has stored them.
    pub skipped: u64,
    /// These chats existed already, and their participants and data stay as they are.
    pub kept_chats: Vec<Arc<str>>,
}

/// Whole chats in the form of an export, which the node itself turns into steps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportLines {
    pub lines: Vec<String>,
    /// Only checks the lines.
    pub is_dry_run: bool,
}

/// What an import of lines has found and done.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ImportSummary {
    /// The number of conversations and rooms in the lines.
    pub chats: u64,
    /// The number of messages in the lines.
    pub messages: u64,
    /// The cluster had passed the offsets of this many of them.
    pub skipped: u64,
    /// These chats existed already, and stay as they are.
    pub kept: Vec<String>,
    /// Only a dry run has any.
    pub mistakes: Vec<ImportMistake>,
}

/// A line that cannot be imported.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ImportMistake {
    /// The first line has the number 1.
    pub line: u64,
    pub cause: String,
}

impl ImportLines {
    /// Reads an array, whose items are objects or their texts. Each keeps its spelling.
    pub fn lines_from_json(array: &str) -> Option<Vec<String>> {
        let items: Vec<RawJson> = serde_json::from_str(array).ok()?;
        let text = |item: RawJson| item.string().unwrap_or_else(|| item.into_text());
        Some(items.into_iter().map(text).collect())
    }

    pub fn check(&self) -> Result<(), LineError> {
        let bytes: usize = self.lines.iter().map(String::len).sum();
        let rule =
            "one call imports at most 10000 lines and 1 MB; pass fewer chats, or use `wiber chats import`";
        ensure(
            self.lines.len() <= MAX_LINES && bytes <= MAX_LINES_BYTES,
            LineError::Usage(rule),
        )
    }
}

/// Checks that `name` is a room, or a conversation in the spelling that users have a right to.
pub fn check_chat(name: &str) -> Result<(), LineError> {
    let Some([one, other]) = people_of(name) else {
        return check_room(name);
    };
    check_topic(name)?;
    topic_of(&one, &other)?;
    let rule = "the two names of a conversation are sorted and percent-encoded";
    ensure(sorted_topic(name).is_none(), LineError::Usage(rule))
}

fn check_offset(offset: u64) -> Result<(), LineError> {
    ensure(
        offset <= MAX_OFFSET,
        LineError::Usage("an offset is at most 2000000000"),
    )
}

impl StepKind {
    pub fn check(&self) -> Result<(), LineError> {
        match self {
            Self::Begin { data, .. } => data.iter().try_for_each(Json::check_as_room_data),
            Self::Record(record) => record.check(),
            Self::Gap { last } => check_offset(*last),
            Self::Participant(row) => {
                let too_many = LineError::Usage("a participant has too many runs of own messages");
                ensure(row.own.len() <= MAX_OWN_RUNS, too_many)?;
                check_person(&row.person).and(row.settings.check())
            }
            Self::End | Self::Place(_) => Ok(()),
            Self::Block { blocker, blocked } => {
                ensure(
                    blocker != blocked,
                    LineError::Usage("a person cannot block themselves"),
                )?;
                topic_of(blocker, blocked).map(drop)
            }
        }
    }
}

impl ImportedRecord {
    pub fn check(&self) -> Result<(), LineError> {
        check_offset(self.offset)?;
        self.user.as_deref().map_or(Ok(()), check_person)?;
        match &self.content {
            Content::Message { id, .. } => check_id(id),
            Content::Amendment {
                action: Action::Edit(_),
                ..
            } => Ok(()),
            Content::Amendment {
                action: Action::React(Reacted { key, .. }),
                ..
            } => ensure(
                (1..=MAX_KEY_BYTES).contains(&key.len()),
                LineError::Usage("a reaction's `key` has 1 to 64 bytes"),
            ),
        }
    }
}

wire! { Compact:
    struct Step { channel, kind }
    enum StepKind {
        0 => Begin { data, is_empty },
        1 => Record(record),
        2 => Gap { last },
        3 => Participant(row),
        4 => End,
        5 => Place(place),
        6 => Block { blocker, blocked },
    }
    struct ImportedRecord { offset, user, time_ms, content }
    enum Content { 0 => Message { id, data, is_quiet, is_behind }, 1 => Amendment { target, action } }
    struct Imported { stored, skipped, kept_chats }
    struct ImportLines { lines, is_dry_run }
    struct ImportSummary { chats, messages, skipped, kept, mistakes }
    struct ImportMistake { line, cause }
}
