//! Follows a topic or a pattern with a cursor, which waits for new records and reads them page by page.

mod pattern;
mod topic;

use std::sync::Arc;

use tokio::sync::watch;
use wiber_state::Committed;

use super::{
    fetch::FetchError,
    render::{Page, Renderer},
};
use crate::replica::Replica;

pub(super) use self::{
    pattern::PatternCursor,
    topic::{TopicCursor, table::TableRest},
};

/// Limits of a page: the number of records, and the total size of their bodies or lines in bytes.
const PAGE_RECORDS: usize = 1_024;

/// The position of a subscription. Cursors are created in `read/start.rs`.
pub struct Cursor {
    pub(super) replica: Arc<Replica>,
    pub(super) of: CursorKind,
}

pub(super) enum CursorKind {
    Topic(TopicCursor),
    Pattern(PatternCursor),
}

/// What a cursor reads next.
pub enum NextRead {
    /// The records of a topic from this offset on.
    Offset(u64),
    /// A topic's table: the newest record of each key between the offsets `first` and `last`.
    Table { first: u64, last: u64 },
    /// The records of a pattern after this Lamport time.
    After(u64),
}

impl Cursor {
    pub fn next_read(&self) -> NextRead {
        match &self.of {
            CursorKind::Topic(cursor) => cursor.next_read(),
            CursorKind::Pattern(cursor) => NextRead::After(cursor.lamport()),
        }
    }

    /// Returns a log index up to which a read that begins now finds all records.
    pub fn announced_index(&self) -> u64 {
        self.replica.announced_index()
    }

    /// Marks all applied entries as seen. Call it before a read, so that [`Self::changed`] notices a record that
    /// arrives during the read.
    pub fn mark_unchanged(&mut self) {
        self.changes().mark_unchanged();
    }

    /// Waits for a change that might have added records. Returns `None` if the node stops.
    pub async fn changed(&mut self) -> Option<()> {
        self.changes().changed().await.ok()
    }

    fn changes(&mut self) -> &mut watch::Receiver<u64> {
        match &mut self.of {
            CursorKind::Topic(cursor) => &mut cursor.changed,
            CursorKind::Pattern(cursor) => &mut cursor.watch.changed,
        }
    }

    /// Returns whether another read might find more records. This check is cheap, because it does not search the index.
    pub fn has_more(&self) -> bool {
        match &self.of {
            CursorKind::Topic(cursor) => cursor.unread_count(&self.replica) > 0,
            CursorKind::Pattern(cursor) => cursor.has_more(),
        }
    }

    /// Returns the number of unread records. The number may be an estimate if the cursor follows a pattern or selected
    /// keys.
    pub fn unread_count(&self) -> u64 {
        match &self.of {
            CursorKind::Topic(cursor) => cursor.unread_count(&self.replica),
            CursorKind::Pattern(cursor) => cursor.unread_count(&self.replica),
        }
    }

    /// Makes `deleted_after` report records that were deleted before this cursor read them. Only deletions from the log
    /// index `first_index` on count. Does nothing unless the cursor follows a topic pattern.
    pub(crate) fn report_deletions(&mut self, first_index: u64) {
        if let CursorKind::Pattern(cursor) = &mut self.of {
            cursor.unchecked_index = Some(first_index);
        }
    }

    /// Checks whether unread records might have been deleted since the last call. If so, returns a Lamport time: the
    /// missing records are newer than this time.
    ///
    /// Call this after each read. Report a deletion to the client before sending it the records of that read.
    pub(crate) async fn deleted_after(&mut self) -> Option<u64> {
        match &mut self.of {
            CursorKind::Topic(_) => None,
            CursorKind::Pattern(cursor) => cursor.deleted_after(&self.replica).await,
        }
    }

    /// Describes the position, for logs and traces.
    pub fn describe_position(&self) -> String {
        match &self.of {
            CursorKind::Topic(cursor) => cursor.describe_position(),
            CursorKind::Pattern(cursor) => cursor.describe_position(),
        }
    }

    /// Returns the next records and moves past them. Returns no records at the end.
    pub(crate) async fn records(&mut self) -> Result<Vec<Committed>, FetchError> {
        match &mut self.of {
            CursorKind::Topic(cursor) => cursor.records(&self.replica).await,
            CursorKind::Pattern(cursor) => cursor.records(&self.replica).await,
        }
    }

    /// Returns the next lines and moves the cursor past them. Returns `None` if there are no more records for now.
    ///
    /// A cursor can start by listing the newest record of each key. It then also returns `None` once, to mark the end
    /// of that list.
    pub(crate) async fn page(&mut self, renderer: &Renderer) -> Result<Option<Page>, FetchError> {
        match &mut self.of {
            CursorKind::Topic(cursor) => cursor.page(&self.replica, renderer).await,
            CursorKind::Pattern(cursor) => cursor.page(&self.replica, renderer).await,
        }
    }
}
