//! Why a node has declined a call.

use crate::{chat::op::ChatRefusal, codec::Compact, wire};

/// Why a node has declined a call. The call has changed nothing, and another node would not help.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Declined {
    #[error("the person is blocked, is no participant, or lacks the right")]
    Denied,
    #[error("the offset is not of this history")]
    LostPosition,
    #[error("messages after `seen` are deleted")]
    CannotTell,
    #[error("the message would create a topic")]
    NeedsTopic,
    #[error("the message needs a search of the log")]
    NeedsSearch,
    #[error("this needs a newer log format: upgrade all nodes, and run `wiber switch-format`")]
    NeedsFormat,
    #[error("the node is overloaded: try again later")]
    Overloaded,
    #[error("the topic is no room; its first participant makes it one")]
    NotARoom,
    #[error(
        "no conversation or room has a message at this offset; the notice of a deletion, an edit or a reaction is no message"
    )]
    NoSuchMessage,
    #[error("the topic has the setting deny_delete")]
    DeleteDenied,
    #[error("the queue does not exist")]
    NoQueue,
    #[error(transparent)]
    Refused(ChatRefusal),
    #[error("a message takes 50 different reactions, and 20 of each person")]
    TooManyReactions,
    #[error("a person edits only their own messages")]
    ForeignMessage,
    #[error("the conversation has no message yet")]
    NoSuchChat,
    #[error("`after` is the `next_after` of the previous page")]
    BadCursor,
}

impl Declined {
    /// Returns the word by which programs tell the causes apart.
    pub fn code(self) -> &'static str {
        match self {
            Self::Denied | Self::ForeignMessage => "not_permitted",
            Self::LostPosition | Self::CannotTell => "unknown_seen",
            Self::NoSuchChat => "no_such_chat",
            Self::BadCursor => "bad_cursor",
            Self::NeedsFormat => "needs_upgrade",
            Self::TooManyReactions => "too_many_reactions",
            Self::NeedsTopic | Self::NeedsSearch | Self::Overloaded => "unavailable",
            Self::NotARoom => "not_a_room",
            Self::NoSuchMessage => "no_such_message",
            Self::DeleteDenied => "delete_denied",
            Self::NoQueue => "no_such_queue",
            Self::Refused(ChatRefusal::CannotBeRoom | ChatRefusal::IsRoom) => "cannot_be_room",
            Self::Refused(ChatRefusal::TooManyParticipants) => "too_many_participants",
            Self::Refused(ChatRefusal::TooManyRooms) => "too_many_rooms",
            Self::Refused(ChatRefusal::TooManyBlocks) => "too_many_blocks",
            Self::Refused(ChatRefusal::TooManyRows) => "too_many_rows",
            Self::Refused(ChatRefusal::TooManyQueues) => "too_many_queues",
        }
    }

    /// Returns the error line of the line protocol, without its end.
    pub fn line(self) -> String {
        format!("ERR {} {self}", self.code())
    }
}

wire! { Compact:
    enum Declined {
        0 => Denied, 1 => LostPosition, 2 => CannotTell, 3 => NeedsTopic, 4 => NeedsSearch, 5 => NeedsFormat, 6 => Overloaded,
        7 => NotARoom, 8 => NoSuchMessage, 9 => DeleteDenied, 10 => NoQueue, 11 => Refused(refusal),
        13 => TooManyReactions, 14 => ForeignMessage, 16 => NoSuchChat, 17 => BadCursor,
    }
}
