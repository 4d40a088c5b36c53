//! Caches the ids of *older jobs*: those enqueued before their queue began to store job details.
//!
//! The replicated state does not contain these ids. Without the cache, each request for an unknown id would reread all
//! older jobs from the log.

use std::collections::{BTreeMap, BTreeSet};

use wiber_state::WakeupHash;

/// A cache of the ids of older jobs: those enqueued before their queue began to store job details. Keyed by `(queue
/// name, group id)`. A queue's entry is removed when it has no older jobs left.
pub(crate) type OlderIds = BTreeMap<(String, u64), CachedJobIds>;

pub(crate) struct CachedJobIds {
    /// `(hash of the job's id, serial number that identifies the job in its queue)` for each job.
    pub serials: BTreeSet<(WakeupHash, u64)>,
    /// The ids of the jobs below this offset have not been read from the log yet.
    pub unread_below: u64,
}
