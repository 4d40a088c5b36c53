//! The pages and the news with which a node answers calls.

use std::sync::Arc;

use bytes::Bytes;

use super::Epoch;
use crate::chat::{
    conversation::{Conversation, LastMessage, people_of, sorted_topic},
    labels::Labels,
    people::{News, NewsPosition, Removal},
    rooms::{Access, RoomEvent, RoomSummary},
};

/// A page of history has at most this many messages, and about [`PAGE_BYTES`]. Python's SDK accepts no frame above 1 MiB.
pub const PAGE_MESSAGES: u64 = 300;
pub const PAGE_BYTES: usize = 256 << 10;
/// The sum of a person's unread messages stops at this number.
pub const MAX_UNREAD_TOTAL: u64 = 1_000;

/// The offsets that a topic stores for a user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Opened {
    pub access: Access,
    /// The newest log entry that the answer takes into account.
    pub log_index: u64,
    pub epoch: Epoch,
    pub log_start_offset: u64,
    pub high_watermark: u64,
    /// The offset of the newest record that still exists, or 0.
    pub newest: u64,
    /// Whether a client can go on from its saved position without missing a record.
    pub can_resume: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistoryPage {
    /// Oldest first.
    pub messages: Vec<StoredMessage>,
    pub epoch: Epoch,
    pub high_watermark: u64,
    /// `false` if the next page in the same direction would be empty.
    pub may_have_more: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredMessage {
    pub offset: u64,
    pub id: String,
    /// The cluster time, in microseconds since the Unix epoch.
    pub corrected_us: i64,
    pub logical_time: u64,
    pub headers: Vec<(String, String)>,
    pub body: Bytes,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListPage {
    pub rows: Vec<Conversation>,
    pub next_after: Option<String>,
    pub unread_total: u64,
}

/// A conversation as a list shows it. The arrays have an item for each [side](crate::chat::conversation::side_of).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    pub topic: Arc<str>,
    pub high_watermark: u64,
    pub read: [u64; 2],
    pub unread: [u64; 2],
    /// Whether the person blocks the other one.
    pub blocks: [bool; 2],
    pub last: Option<LastMessage>,
}

/// All that a gateway must tell its users.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// Each change of a conversation, and whether it is a quiet message. Those of the kind `Changed` can also
    /// be of a room.
    pub news: Vec<(News, bool)>,
    /// The conversations in `news` as they are now, sorted by topic. Deleted ones are missing.
    pub rows: Vec<Summary>,
    /// The changes of rooms and blocks, oldest first.
    pub events: Vec<RoomEvent>,
    /// The rooms in `events` as they were after their last event, sorted by topic. Deleted ones are missing.
    pub rooms: Vec<RoomSummary>,
    /// The topics that have become queues. With `lost`, all queues.
    pub queues: Vec<Arc<str>>,
    /// Whether earlier news are missing. Removals are never lost.
    pub lost: bool,
    /// Whether the cluster has any room or block, so that lost news may have changed what a subscriber may do.
    pub has_rooms: bool,
    pub removals: Vec<Removal>,
    pub next: NewsPosition,
    pub labels: Labels,
}

impl Summary {
    /// Returns the conversation as `person` sees it.
    pub fn for_person(&self, person: &str) -> Option<Conversation> {
        let people = people_of(&self.topic)?;
        let (own, other) = (usize::from(people[0] != person), usize::from(people[1] != person));
        Some(Conversation {
            topic: self.topic.to_string(),
            with: people[other].to_string(),
            sorted_topic: sorted_topic(&self.topic),
            high_watermark: self.high_watermark,
            read: self.read[own],
            read_by_other: if self.blocks[other] { 0 } else { self.read[other] },
            blocked: self.blocks[own],
            unread: self.unread[own],
            last: self.last.clone(),
            ..Conversation::default()
        })
    }
}
