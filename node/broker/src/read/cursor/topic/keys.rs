//! Lets a topic cursor read only the records with certain keys.
//!
//! The cursor registers a *watch* for its keys. When the first record with a matching key arrives, the watch stores the
//! record's offset and wakes the cursor. The cursor then jumps straight to that offset. So it needs no search, and is
//! not affected if the skipped records were deleted.

use wiber_protocol::line::Keys;
use wiber_state::Committed;

use super::TopicCursor;
use crate::{
    applied::patterns::{PatternWatch, Scope},
    read::{fetch::FetchError, render::PAGE_BYTES},
    replica::Replica,
};

/// The keys that a cursor is limited to.
pub(crate) struct FollowedKeys {
    pub keys: Keys,
    pub watch: PatternWatch,
    /// Whether the last read has reached the end of the topic. If so, `watch` stores the offset of the next record with
    /// a matching key.
    pub is_at_end: bool,
}

impl FollowedKeys {
    pub(super) fn new(replica: &Replica, topic: &str, keys: Keys) -> Self {
        // Turn `keys` into a pattern for the watch. A literal key is normally a pattern that matches itself. But `>` is
        // only valid at the end of a pattern, so the key `a.>.b` is watched as `a.>`.
        let mut parts: Vec<&str> = keys.as_str().split('.').collect();
        if let Some(at) = parts.iter().position(|part| *part == ">") {
            parts.truncate(at + 1);
        }
        let watched = (Scope::Keys(topic.into()), parts.join("."));
        Self {
            watch: replica.watermarks.watch_patterns(vec![watched]),
            keys,
            is_at_end: false,
        }
    }
}

impl TopicCursor {
    /// Returns the next records whose keys match the subscription. At the end of the topic, returns an empty list.
    pub(super) async fn keyed_records(&mut self, replica: &Replica) -> Result<Vec<Committed>, FetchError> {
        if let Some(followed) = &mut self.keys {
            let first = followed.watch.take_first_match();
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
