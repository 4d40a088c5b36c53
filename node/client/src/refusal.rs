//! The causes of [`crate::PublishError::Rejected`] that a program can act on. They are not variants of
//! [`crate::PublishError`], because programs match that enum exhaustively, and a new variant would break them. Instead,
//! the cause is parsed from the error's text, which has the form `<node's answer>: <explanation>`.

use wiber_protocol::line::Reply;

pub(crate) const UNKNOWN_SEEN: &str = "ERR unknown_seen";
pub(crate) const NOT_PERMITTED: &str = "ERR not_permitted";
pub(crate) const NOT_A_ROOM: &str = "ERR not_a_room";
const NO_MEMORY_PREFIX: &str = "ERR memory ";
const UNSUPPORTED_TEXT: &str = "ERR unsupported";

/// Why the cluster refused a valid command; see [`crate::PublishError::refusal`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Refusal {
    /// The key's current value is not at the offset that [`crate::Publish::expect_key`] expected.
    #[error("{}", describe_key_value(*.offset))]
    KeyMismatch {
        /// The offset of the key's value; 0 if the key has no value.
        offset: u64,
    },
    /// The message would exceed a bound of its topic.
    #[error("the message does not fit into the topic; raise its bounds, or purge it if it is full")]
    TopicFull,
    /// The cluster already stores the maximum number of records that have a key or a time to live.
    #[error("the cluster takes no more records with a key or a time to live; purge some or raise the limit")]
    TooManyTracked {
        /// The maximum number of records that have a key or a time to live.
        max: u64,
    },
    /// The cluster has the maximum number of delayed records.
    #[error("the cluster takes no more delayed records; cancel some or raise the limit")]
    TooManyDelayed {
        /// The maximum number of delayed records.
        max: u64,
    },
    /// One message of the batch is a duplicate: it was stored earlier, but the other messages of the batch were not.
    #[error(
        "this message was stored earlier without the rest of the batch; leave it out or give it a new id"
    )]
    AlreadyStored,
    /// The node runs a release that lacks the command or one of its options.
    #[error("the node's release is too old for this request; upgrade all nodes")]
    Unsupported,
    /// The queue of a job does not exist.
    #[error("the queue does not exist; declare it")]
    NoQueue,
    /// The cluster cannot tell whether a message with [`crate::DirectMessage::seen`] is a repeat. This call stored nothing.
    #[error(
        "`seen` is past the end, or messages after it are deleted; read the conversation, and \
         send the message with its newest offset if it is missing"
    )]
    UnknownSeen,
    /// The sender of a [`crate::DirectMessage`] is blocked, is not in the room, or lacks the right `pub` there.
    #[error("the sender is blocked, is not in the room, or lacks the right `pub` there")]
    NotPermitted,
    /// The topic of [`crate::DirectMessage::in_room`] is no room.
    #[error("the topic is no room; add a participant first")]
    NotARoom,
    /// A node is short of memory, so the cluster refuses new topics, conversations, rooms, participants and blocks. The
    /// text of the error names the node.
    #[error("a node is short of memory; add memory, or delete topics")]
    NoMemory,
}

fn describe_key_value(offset: u64) -> String {
    match offset {
        0 => "the key has no value".to_owned(),
        offset => format!("the key's value has offset {offset}"),
    }
}

impl Refusal {
    /// Parses the cause from the text of one of this library's `Rejected` errors. Returns `None` if the text names no
    /// known cause.
    pub fn of(text: &str) -> Option<Self> {
        let line = text.rsplit_once(": ").map_or(text, |(line, _)| line);
        Some(match Reply::parse(line)? {
            Reply::KeyMismatch { offset } => Self::KeyMismatch { offset },
            Reply::TopicFull { .. } => Self::TopicFull,
            Reply::TooManyTracked { max } => Self::TooManyTracked { max },
            Reply::TooManyDelayed { max } => Self::TooManyDelayed { max },
            Reply::Refused { text } if text.starts_with("already_stored ") => Self::AlreadyStored,
            Reply::NoSuchGroup { .. } => Self::NoQueue,
            _ if line.starts_with(NO_MEMORY_PREFIX) => Self::NoMemory,
            _ if line == UNSUPPORTED_TEXT => Self::Unsupported,
            _ if line == NOT_PERMITTED => Self::NotPermitted,
            _ if line == NOT_A_ROOM => Self::NotARoom,
            _ if line == UNKNOWN_SEEN => Self::UnknownSeen,
            _ => return None,
        })
    }
}

/// Builds the text of a `Rejected` error from the node's answer `line`.
pub(crate) fn explain_answer(line: &str) -> String {
    let line = if is_from_old_node(line) {
        UNSUPPORTED_TEXT
    } else {
        line
    };
    match Refusal::of(line) {
        Some(Refusal::NoMemory) | None => line.to_owned(),
        Some(refusal) => format!("{line}: {refusal}"),
    }
}

/// Returns whether `line` shows that the node is too old for a command.
pub(crate) fn is_from_old_node(line: &str) -> bool {
    line == "ERR unknown"
}
