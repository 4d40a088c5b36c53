//! What a record says about conversations, rooms and the people in them.

mod offset_runs;

use std::sync::Arc;

pub use self::offset_runs::OffsetRuns;
use super::update::ChatUpdate;
use crate::{
    chat::grant::Grant,
    codec::{Compact, Fixed},
    wire,
};

/// The log format in which participants are rows of the state.
pub const PARTICIPANTS_FORMAT: u32 = 7;
/// The log format from which old messages take no memory.
pub const HISTORY_FORMAT: u32 = 8;
/// The header that names the sender of a message.
pub const HEADER_SENDER: &str = "sender";
/// A message with this header is never unread, and is never the last line of a conversation.
pub const HEADER_QUIET: &str = "wiber-quiet";
/// The notice that a message was deleted has that message's offset in this header. See [`deleted_offset`].
pub const HEADER_DELETED: &str = "wiber-deleted";
/// The notice of an erasure also has this header, with the number of messages that it deletes. [`HEADER_DELETED`] names
/// only the newest of them, so a reader must load again what it has kept of the room.
pub const HEADER_ERASED: &str = "wiber-erased";
/// The id of a notice has this prefix, and then `NOTICE_ID_HEX_DIGITS` of a hash.
pub const NOTICE_ID_PREFIX: &str = "deleted:";
pub const NOTICE_ID_HEX_DIGITS: usize = 32;
/// The name of the jobs that announce messages.
pub const ANNOUNCEMENT_JOB: &str = "message";
/// Maximum number of queues in which messages are announced. A further one is refused.
pub const MAX_APP_QUEUES: usize = 8;

/// Returns the offset of the deleted message, if a record with this id and this [`HEADER_DELETED`] is a notice.
///
/// The header alone makes no notice. Any publisher can set it in an ordinary topic, and old conversations can have it, too.
pub fn deleted_offset(id: &str, header: Option<&str>) -> Option<u64> {
    let hash = id.strip_prefix(NOTICE_ID_PREFIX)?;
    let is_hash = hash.len() == NOTICE_ID_HEX_DIGITS && hash.bytes().all(|digit| digit.is_ascii_hexdigit());
    header.filter(|_| is_hash)?.parse().ok()
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChatOp {
    /// The record is a message of the person in its header `sender`, and moves that person's marker.
    Send {
        /// Whether the sender is a user of an application, to whom queues are closed.
        is_user: bool,
        seen: Option<Seen>,
    },
    /// Moves the marker of `person` forward, if the topic was created by the log entry `created`.
    Read {
        person: String,
        offset: u64,
        created: Option<u64>,
    },
    /// Moves a marker of log format 6 into its row. `record` is the marker's offset in the hidden topic, and `read` and
    /// `created` are its body.
    Adopt {
        side: u8,
        record: u64,
        read: u64,
        created: u64,
    },
    /// The record is a notice that deletes messages.
    Delete(Notice),
    /// The record is the job for the message just before [`Advance::to`].
    Announce(Advance),
    Change(ChatChange),
    /// The record is an edit or a reaction.
    Amend(AmendmentCheck),
    Update(ChatUpdate),
}

impl ChatOp {
    /// Returns whether the record deletes messages, and tells readers so.
    pub fn is_notice(&self) -> bool {
        matches!(self, Self::Delete(_))
    }

    /// Returns the oldest log format that can store the operation.
    pub(crate) fn log_format(&self) -> u32 {
        match self {
            Self::Amend(_) | Self::Update(_) | Self::Delete(Notice { erasure: Some(_), .. }) => {
                HISTORY_FORMAT
            }
            _ => PARTICIPANTS_FORMAT,
        }
    }
}

/// Deletes the message at `target`, if the topic was created by the log entry `created`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    pub target: u64,
    pub created: u64,
    pub erasure: Option<Erasure>,
}

/// Makes a [`Notice`] that of an erasure in a room. It then also deletes the messages at the offsets
/// `earlier`, and the room's previous notice of an erasure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Erasure {
    pub earlier: OffsetRuns,
    /// A hash of the erased person's name. The name itself must not stay in the log.
    pub author: u64,
}

/// What the node has relied on when it checked an edit or a reaction. `apply` refuses the record if that no longer holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AmendmentCheck {
    /// The index of the log entry that created the topic.
    pub created: u64,
    /// Whether the person in the header `sender` acts, and so needs the rights. Otherwise the backend does.
    pub is_by_sender: bool,
    pub seen: Option<Seen>,
    /// The node has seen all reactions of the sender up to this offset.
    pub reactions_end: Option<u64>,
    /// An erasure takes a reaction back only together with its notice, which needs a record at this offset.
    pub notice_target: Option<u64>,
}

/// A change that gets no offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChatChange {
    /// Adds a participant or replaces their grant, and makes the topic a room.
    Join {
        person: Arc<str>,
        grant: Grant,
    },
    Leave {
        person: Arc<str>,
    },
    /// The topic is the conversation of the two people.
    Block {
        blocker: Arc<str>,
        blocked: Arc<str>,
        holds: bool,
    },
    /// Takes a person out of some rooms, and drops some blocks by and against them. The record has no topic.
    Erase {
        person: Arc<str>,
    },
    /// Notes that the messages of a former participant below this offset are deleted.
    Wiped {
        person: Arc<str>,
        below: u64,
        created: u64,
    },
    /// From now on, messages wait for their jobs in the queue that is the record's topic.
    BeginAnnouncing,
    /// Moves that queue's position over offsets that get no job.
    Pass(Advance),
}

/// Moves a queue's position in `channel` from one offset to a later one. It is refused if the position is elsewhere, so
/// no message gets two jobs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Advance {
    pub channel: Arc<str>,
    /// The index of the log entry that created the channel's topic.
    pub created: u64,
    pub from: u64,
    pub to: u64,
}

/// Why a room, a participant, a block or a queue's position was not added.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChatRefusal {
    #[error("a queue or a stream cannot be a room")]
    CannotBeRoom,
    #[error("the topic is a room, so it cannot be a queue or a stream")]
    IsRoom,
    #[error("a room has at most 20000 participants")]
    TooManyParticipants,
    #[error("a person is in at most 20000 rooms")]
    TooManyRooms,
    #[error("a person blocks at most 10000 people")]
    TooManyBlocks,
    #[error("the cluster has too many rooms, participants and blocks: raise limits.max_tracked_records")]
    TooManyRows,
    #[error("messages are announced in 8 queues already: delete one that is no longer used")]
    TooManyQueues,
}

/// What a sender had read, and how far the node has looked for an earlier copy of the message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seen {
    pub offset: u64,
    /// The index of the log entry that created the topic, as the node knew it.
    pub created: Option<u64>,
    /// The topic's newest offset, as the node knew it. No copy lies at or below it.
    pub searched: u64,
    /// The replicated clock of the node's state. No later record has an earlier time.
    pub searched_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChatOutcome {
    /// The marker is now at this offset.
    Read(u64),
    /// A person has no access to the topic. Nothing was stored.
    Denied,
    /// The node was too far behind when it checked the request. Nothing was stored.
    Outdated,
    /// The change is in effect. `false` if it already was.
    Changed(bool),
    /// The numbers of rooms that a person has left, and of dropped blocks.
    Erased {
        rooms: u64,
        blocks: u64,
    },
    Refused(ChatRefusal),
}

wire! { Compact:
    enum ChatOp {
        0 => Send { is_user, seen },
        1 => Read { person, offset, created },
        2 => Adopt { side, record, read, created },
        3 => Delete(notice),
        4 => Announce(advance),
        5 => Change(change),
        6 => Amend(check),
        7 => Update(update),
    }
    struct Notice { target, created; erasure }
    struct Erasure { earlier, author as Fixed }
    struct AmendmentCheck { created, is_by_sender, seen, reactions_end, notice_target }
    enum ChatChange {
        0 => Join { person, grant },
        1 => Leave { person },
        2 => Block { blocker, blocked, holds },
        3 => Erase { person },
        4 => Wiped { person, below, created },
        5 => BeginAnnouncing,
        6 => Pass(advance),
    }
    struct Advance { channel, created, from, to }
    enum ChatRefusal [CannotBeRoom, IsRoom, TooManyParticipants, TooManyRooms, TooManyBlocks, TooManyRows, TooManyQueues]
    struct Seen { offset, created, searched, searched_ms }
    enum ChatOutcome { 0 => Read(offset), 1 => Denied, 2 => Outdated, 3 => Changed(has_changed), 4 => Erased { rooms, blocks }, 5 => Refused(refusal) }
}
