//! Reads the read markers of log format 6, which a cluster has until they have moved into the rows of format 7.
//!
//! Such a marker is a record of [`MARKERS_TOPIC`]. Its key is `<side> <topic>`, where the side (0 or 1) picks one of the
//! conversation's two people. Its body is `<created> <offset>`. The first number changes when the topic's offsets restart.

use std::io;

use wiber_protocol::chat::{
    conversation::{MARKERS_TOPIC, marked_side},
    op::ChatOp,
};
use wiber_state::Committed;

use super::fetch::FetchError;
use crate::replica::Replica;

#[derive(Clone, Copy)]
pub(crate) struct OldMarker {
    side: u8,
    /// The marker's own offset in the hidden topic.
    pub record: u64,
    created: u64,
    read: u64,
}

impl OldMarker {
    /// Returns the conversation and its marker.
    pub(crate) fn parse(stored: &Committed) -> Option<(&str, Self)> {
        let (topic, side) = marked_side(stored.record.extras().key.as_deref()?)?;
        let (created, read) = str::from_utf8(&stored.record.body).ok()?.split_once(' ')?;
        let marker = Self {
            side: side.try_into().ok()?,
            record: stored.offset,
            created: created.parse().ok()?,
            read: read.parse().ok()?,
        };
        Some((topic, marker))
    }

    /// Returns how far the person has read in the topic that the log entry `created` has created.
    pub(crate) fn read_in(self, created: u64) -> u64 {
        if self.created == created { self.read } else { 0 }
    }

    pub(crate) fn adoption(self) -> ChatOp {
        let Self {
            side,
            record,
            created,
            read,
        } = self;
        ChatOp::Adopt {
            side,
            record,
            read,
            created,
        }
    }
}

impl Replica {
    pub(crate) fn has_old_markers(&self) -> bool {
        (self.state.read().topics.get(MARKERS_TOPIC)).is_some_and(|topic| topic.records() > 0)
    }

    /// Returns the markers that the hidden topic has for the two sides of a conversation.
    pub(crate) async fn old_markers(&self, topic: &str) -> Result<[Option<OldMarker>; 2], FetchError> {
        let mut missed = None;
        loop {
            let offsets = {
                let state = self.state.read();
                [0, 1].map(|side| state.old_marker(topic, side))
            };
            if offsets == [None; 2] {
                return Ok([None; 2]);
            }
            let loaded =
                Box::pin(self.load_all(MARKERS_TOPIC, offsets.into_iter().flatten().collect())).await?;
            let markers = offsets.map(|at| Some(OldMarker::parse(loaded.get(&at?)?)?.1));
            // A marker is missing if it was replaced or has moved during the read.
            if markers.map(|marker| Some(marker?.record)) == offsets {
                return Ok(markers);
            }
            if missed.replace(offsets) == Some(offsets) {
                return Err(io::Error::other("a read marker is missing from the log").into());
            }
        }
    }
}
