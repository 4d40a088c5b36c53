//! Keeps a follower's count of unread messages exact where a room's summary does not reach back to their marker.
//!
//! The gateway then asks a node once, and adds the later messages itself. It asks again when the marker has moved, or
//! when the room has lost records.

use std::{collections::BTreeMap, ops::Deref, sync::Arc};

use wiber_protocol::chat::{
    calls::Changes,
    people::NewsKind,
    rooms::{EXACT_UNREAD, Participation, RoomSummary},
};

/// A page of news, with the counts that a node has made for it.
#[derive(Default)]
pub struct NewsPage {
    pub changes: Changes,
    /// By room and person. Each holds for the room's summary in this page.
    pub(crate) counts: BTreeMap<(Arc<str>, Arc<str>), Counted>,
}

impl From<Changes> for NewsPage {
    fn from(changes: Changes) -> Self {
        Self {
            changes,
            counts: BTreeMap::new(),
        }
    }
}

impl Deref for NewsPage {
    type Target = Changes;

    fn deref(&self) -> &Changes {
        &self.changes
    }
}

impl NewsPage {
    /// Returns the rooms and conversations that have lost records, with their newest offsets.
    pub(super) fn shrunk(&self) -> BTreeMap<&str, u64> {
        let changed = self
            .news
            .iter()
            .filter(|(news, _)| news.kind == NewsKind::Changed);
        changed.map(|(news, _)| (&*news.channel, news.offset)).collect()
    }
}

/// How many messages after the marker `read` were unread when the room ended at the offset `end`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Counted {
    pub read: u64,
    pub end: u64,
    pub unread: u64,
}

/// Counts a participant's unread messages in `room`. Returns `None` if a node must count them.
pub(super) fn count(room: &RoomSummary, row: &Participation, earlier: Option<Counted>) -> Option<u64> {
    let after = |offset| room.tally.count_after(row, offset, room.high_watermark);
    match after(row.read) {
        Ok(unread) => Some(unread),
        Err(EXACT_UNREAD..) => Some(room.tally.unread(row, room.high_watermark)),
        Err(_) => {
            let earlier =
                earlier.filter(|earlier| earlier.read == row.read && earlier.end <= room.high_watermark)?;
            Some(earlier.unread + after(earlier.end.max(row.read)).ok()?)
        }
    }
}
