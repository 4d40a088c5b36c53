//! What a record says about a participant: a person in a topic, with a read marker.

use crate::{codec::Compact, wire};

/// The log format in which participants are rows of the state.
pub const PARTICIPANTS_FORMAT: u32 = 7;
/// A message with this header is never unread, and is never the last line of a conversation.
pub const HEADER_QUIET: &str = "wiber-quiet";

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
    /// A user has no access to the topic. Nothing was stored.
    Denied,
    /// The node was too far behind when it checked the request. Nothing was stored.
    Outdated,
}

wire! { Compact:
    enum ChatOp {
        0 => Send { is_user, seen },
        1 => Read { person, offset, created },
        2 => Adopt { side, record, read, created },
    }
    struct Seen { offset, created, searched, searched_ms }
    enum ChatOutcome { 0 => Read(offset), 1 => Denied, 2 => Outdated }
}
