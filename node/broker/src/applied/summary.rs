//! Cached statistics of the consumers whose backlog is expensive to count. `delivery/summaries.rs` refreshes them.

use wiber_protocol::line::GroupDetails;
use wiber_state::Key;

/// Statistics about the records that a consumer has not delivered yet.
#[derive(Clone, Copy, Default)]
pub(crate) struct Backlog {
    /// The consumer's revision.
    pub revision: u64,
    /// The offset where the consumer's next search for records starts.
    pub next: u64,
    /// The offset of the first undelivered record, or the end of the topic if there is no such record.
    pub first: u64,
    pub count: u64,
    /// The topic's `(high watermark, number of records)` when the backlog was counted.
    pub topic: (u64, u64),
}

pub(crate) struct ConsumerStats {
    pub key: Key,
    pub line: GroupDetails,
    pub backlog: Backlog,
}

#[derive(Default)]
pub(crate) struct Summary {
    /// The NATS consumers and the groups with a filter, sorted by key.
    pub rows: Vec<ConsumerStats>,
    /// The `GroupDetails` of each consumer in `rows`, largest lag first. If `has_all_groups` is set, also includes the
    /// groups that have no filter.
    pub most_lagging: Vec<GroupDetails>,
    pub has_all_groups: bool,
}

impl Summary {
    pub(crate) fn row(&self, key: &Key) -> Option<&ConsumerStats> {
        let at = self.rows.binary_search_by(|row| row.key.cmp(key)).ok()?;
        Some(&self.rows[at])
    }
}
