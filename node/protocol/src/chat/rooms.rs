//! Rooms: topics with a list of participants. In a room only that list decides what a person may do.

mod counts;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use self::counts::{EXACT_UNREAD, MAX_RUNS, Participation, RoomSummary, Tally};
pub use crate::chat::grant::{Access, Grant, GrantChange, History, Right, RightSet};
use crate::{
    codec::Compact,
    jobs::RESULTS_PREFIX,
    line::{LineError, check_topic},
    pattern::Pattern,
    topic_op::CONVERSATION_PREFIX,
    wire,
};

/// Beyond these limits, a further participant or block is refused.
pub const MAX_PARTICIPANTS: u64 = 20_000;
pub const MAX_ROOMS_OF_PERSON: u64 = 20_000;
pub const MAX_BLOCKS_OF_PERSON: u64 = 10_000;
/// The size of a page of participants or of rooms, unless the request names one. A higher limit than `MAX_PAGE` is reduced.
pub const DEFAULT_PAGE: u64 = 100;
pub const MAX_PAGE: u64 = 1_000;
/// The prefix of a user's personal channel, `#<user>`. This channel is not a topic.
pub const PERSONAL_PREFIX: &str = "#";
/// The topic that the dashboard's faults write to.
pub const FAULTS_TOPIC: &str = "fault-studio";
/// The prefixes of the topics that Wiber creates itself. The names of hidden topics are invalid anyway.
const SYSTEM_TOPIC_PREFIXES: [&str; 6] = ["dead.", RESULTS_PREFIX, "_inbox.", "_INBOX.", "sample.", "scene."];

const BAD_ROOM: LineError = LineError::Usage(
    "a room's name is a topic without wildcards. It is not fault-studio, and does not begin with dm: # -- dead. results. \
     _inbox. _INBOX. sample. or scene.",
);

/// Returns whether an application's users can be granted a topic of this name.
pub fn is_open_to_users(channel: &str) -> bool {
    check_topic(channel).is_ok()
        && Pattern::new(channel).is_ok_and(|pattern| pattern.is_literal())
        && !SYSTEM_TOPIC_PREFIXES.iter().any(|prefix| channel.starts_with(prefix))
        // A node would parse a name that starts with `--` as an option.
        && !channel.starts_with("--")
        && !channel.starts_with(PERSONAL_PREFIX)
        && channel != FAULTS_TOPIC
}

/// Checks that `name` can be the name of a room.
pub fn check_room(name: &str) -> Result<(), LineError> {
    check_topic(name)?;
    (is_open_to_users(name) && !name.starts_with(CONVERSATION_PREFIX))
        .then_some(())
        .ok_or(BAD_ROOM)
}

/// A person in a room.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Participant {
    pub user: String,
    #[cfg_attr(feature = "schema", schemars(with = "Vec<Right>"))]
    pub allow: RightSet,
    pub history: History,
    /// The room's newest offset when the person joined.
    pub joined_after: u64,
    /// The offset up to which the person has read.
    pub read: u64,
    /// Whether the person has a subscription to the room. Only gateways know that, so it is missing in a node's answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub present: Option<bool>,
}

impl Participant {
    pub fn new(user: &str, row: &Participation) -> Self {
        Self {
            user: user.to_owned(),
            allow: row.grant.allow,
            history: row.grant.history,
            joined_after: row.joined_after,
            read: row.read,
            present: None,
        }
    }
}

/// One page of a room's participants.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ParticipantPage {
    /// Sorted by name.
    pub participants: Vec<Participant>,
    /// The number of all participants of the room.
    pub count: u64,
    /// The value of `after` in the request for the next page. `null` on the last page.
    pub next_after: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ListedRoom {
    pub room: String,
    pub participants: u64,
    pub high_watermark: u64,
}

/// One page of the rooms whose topics exist.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct RoomPage {
    /// Sorted by name.
    pub rooms: Vec<ListedRoom>,
    /// The value of `after` in the request for the next page. `null` on the last page.
    pub next_after: Option<String>,
}

/// One page of the people whom a person blocks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct BlockPage {
    /// Their names, sorted.
    pub blocks: Vec<String>,
    /// The value of `after` in the request for the next page. `null` on the last page.
    pub next_after: Option<String>,
}

/// What the erasure of a person has removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Erased {
    /// The number of rooms that the person has left.
    pub rooms: u64,
    /// The number of blocks by and against the person.
    pub blocks: u64,
    /// The number of deleted messages in rooms.
    pub messages: u64,
    /// Whether the request must be repeated.
    pub more: bool,
}

/// A change that gateways must know of, beside the news of conversations.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoomEvent {
    pub log_index: u64,
    pub topic: Arc<str>,
    /// The topic's newest offset after the change.
    pub end: u64,
    pub change: RoomChange,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RoomChange {
    /// The topic has become a room. This follows the `Joined` of its first participant.
    Founded,
    /// The message at the offset `end`.
    Message {
        sender: Option<String>,
        is_quiet: bool,
    },
    /// A person has joined, or has other rights now.
    Joined {
        person: Arc<str>,
        row: Participation,
    },
    /// A person's marker has moved, or the person has sent a message beyond it.
    Read {
        person: Arc<str>,
        row: Participation,
    },
    Left {
        person: Arc<str>,
    },
    /// The topic was purged or deleted.
    Purged,
    /// The topic is the conversation of the two people, in its sorted spelling.
    Block {
        blocker: Arc<str>,
        blocked: Arc<str>,
        holds: bool,
    },
}

wire! { Compact:
    struct Participant { user, allow, history, joined_after, read; present }
    struct ParticipantPage { participants, count, next_after }
    struct ListedRoom { room, participants, high_watermark }
    struct RoomPage { rooms, next_after }
    struct BlockPage { blocks, next_after }
    struct Erased { rooms, blocks, messages, more }
    struct RoomEvent { log_index, topic, end, change }
    enum RoomChange {
        0 => Founded,
        1 => Message { sender, is_quiet },
        2 => Joined { person, row },
        3 => Read { person, row },
        4 => Left { person },
        5 => Purged,
        6 => Block { blocker, blocked, holds },
    }
}
