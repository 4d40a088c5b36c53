//! Follows some keys of a topic.
//!
//! Only a record with a followed key wakes the reader, and the watch keeps the offset of the first such record. So the
//! reader skips all other records without a search, and is not disturbed if they are deleted while it waits.

use wiber_protocol::line::Keys;
use wiber_state::Committed;

use super::{PAGE_BYTES, TopicCursor};
use crate::{
    applied::patterns::{PatternWatch, Scope},
    read::fetch::FetchError,
    replica::Replica,
};

/// The keys that a cursor is limited to.
pub(super) struct FollowedKeys {
    pub keys: Keys,
    pub watch: PatternWatch,
    /// Whether the last read has reached the end of the topic. Then `watch` knows the next wanted offset.
    pub is_at_end: bool,
}

impl FollowedKeys {
    pub(super) fn new(replica: &Replica, topic: &str, keys: Keys) -> Self {
        // Turn `keys` into a pattern for the watch. A literal key is normally a pattern that matches itself. But `>`
        // must be the last part of a pattern, so cut the key after its first `>` part.
        let mut parts: Vec<&str> = keys.as_str().split('.').collect();
        if let Some(at) = parts.iter().position(|part| *part == ">") {
            parts.truncate(at + 1);
        }
        let watched = (Scope::Keys(topic.into()), parts.join("."));
        Self {
            watch: replica.watermarks.patterns(vec![watched]),
            keys,
            is_at_end: false,
        }
    }
}

impl TopicCursor {
    /// Returns the next records with the followed keys. Returns none at the end of the topic.
    pub(super) async fn keyed_records(&mut self, replica: &Replica) -> Result<Vec<Committed>, FetchError> {
        if let Some(followed) = &mut self.keys {
            let first = followed.watch.take_first();
            if followed.is_at_end {
                if first == u64::MAX {
                    return Ok(Vec::new());
                }
                followed.is_at_end = false;
                self.skip_to(first);
            }
        }
        loop {
            let (records, unread) = replica.query(&self.query(), PAGE_BYTES).await?;
            self.move_to(&unread);
            let is_at_end = unread.next_offset() > unread.high_watermark;
            if let Some(followed) = &mut self.keys {
                followed.is_at_end = is_at_end;
            }
            if is_at_end || !records.is_empty() {
                return Ok(records);
            }
        }
    }
}
