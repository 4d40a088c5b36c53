//! Tells whether a client of this node waits for new entries. A follower without such *readers* gets its commit notices
//! later (`raft/commit_notices.rs`).

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use wiber_protocol::ids::RaftId;

use super::Replica;

/// A client counts as a reader for this long after each request. That covers a wait for its own write, and the gap
/// between two requests that wait for news.
const AFTER_REQUEST: Duration = Duration::from_millis(500);

/// When this node last served a client's request.
#[derive(Default)]
pub(crate) struct LastRequest(Mutex<Option<Instant>>);

impl LastRequest {
    pub(crate) fn note(&self) {
        *self.0.lock() = Some(Instant::now());
    }

    fn is_recent(&self) -> bool {
        self.0.lock().is_some_and(|at| at.elapsed() < AFTER_REQUEST)
    }
}

impl Replica {
    pub(crate) fn has_readers(&self) -> bool {
        self.last_request.is_recent()
            || !self.local_members.is_empty()
            || self.deliveries.has_mailboxes()
            || self.watermarks.is_watched()
    }

    /// Releases the commit notice that waits for `follower`, whose client needs it for a strong read.
    pub(crate) fn note_reader_at(&self, follower: RaftId) {
        let link = self.raft.state(|state| {
            let (_, member) = state.members().find(|(id, _)| *id == follower)?;
            self.links.get(member)
        });
        if let Some(link) = link {
            link.note_reader(self.clock.monotonic_us());
        }
    }
}
