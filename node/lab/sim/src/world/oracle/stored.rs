//! A stored record, as all oracles see it.

use bytes::Bytes;
use wiber_protocol::line::RecordDetails;

/// A record in the oracle's log: its `RECORD` line, and properties that are not in this line.
pub(super) struct Stored {
    pub(super) line: RecordDetails,
    pub(super) body: Bytes,
    pub(super) binary_safe: bool,
    /// The replicated clock when the record got its offset.
    pub(super) clock_ms: u64,
}

impl Stored {
    pub(super) fn key(&self) -> Option<&str> {
        self.line.key.as_deref()
    }

    /// Returns whether this is a later record with the key of `old`.
    pub(super) fn replaces(&self, old: &Self) -> bool {
        self.line.offset > old.line.offset && self.key().is_some() && self.key() == old.key()
    }
}
