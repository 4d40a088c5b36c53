//! The ids of the jobs that are older than their queue's records, as far as this node has read them.
//!
//! The state cannot know these ids. Without this list, each request for an unknown id would read all such jobs again.

use std::collections::{BTreeMap, BTreeSet};

use wiber_state::Signal;

/// By the name of the queue and the id of its group. A list goes when its queue has no such jobs left.
pub(crate) type OlderIds = BTreeMap<(String, u64), ReadIds>;

pub(crate) struct ReadIds {
    /// The hash of each id, and the serial of its job.
    pub serials: BTreeSet<(Signal, u64)>,
    /// The jobs below this offset are not read yet.
    pub unread_below: u64,
}
