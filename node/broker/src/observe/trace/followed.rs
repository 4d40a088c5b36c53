//! Chooses the publishes that every node traces in full, whatever the load. These are called *followed*.
//!
//! The node that receives a publish makes the choice. It tells the leader by marking the `Forward` RPC as traced. The
//! leader tells all nodes with a flag in the log entry.

use std::ops::RangeInclusive;

use wiber_protocol::{
    event::{EventKind, RpcKind, TraceEvent},
    rpc::PublishOutcome,
};

use super::Trace;

/// How many fully traced log entries a node remembers. Once an entry is forgotten, its events are sampled like all
/// others.
const FOLLOWED_ENTRIES: usize = 256;

impl Trace {
    /// Decides whether the next submission of a client is sampled for tracing ("followed").
    pub fn follow_submission(&self) -> bool {
        self.0.permits.allow_following(self.monotonic_us())
    }

    /// Marks the log entry at `index` to be traced step by step. Removes the marks of all higher indexes, because the
    /// append at `index` has replaced those entries.
    pub(crate) fn follow_entry(&self, index: u64) {
        let mut followed = self.0.followed.lock();
        let earlier = followed.partition_point(|known| *known < index);
        followed.truncate(earlier);
        if followed.len() == FOLLOWED_ENTRIES {
            followed.pop_front();
        }
        followed.push_back(index);
    }

    /// Returns whether any log entry in `entries` is sampled for tracing.
    pub fn is_any_entry_followed(&self, entries: &RangeInclusive<u64>) -> bool {
        let followed = self.0.followed.lock();
        let newest = followed.iter().rfind(|index| *index <= entries.end());
        newest.is_some_and(|index| index >= entries.start())
    }

    /// Like [`Self::allow_local_event`], but has a higher limit if the event belongs to a publish that is traced
    /// step by step (`is_followed`). That trace then stays complete while other events are dropped.
    pub fn allow_step(&self, kind: EventKind, is_followed: bool) -> bool {
        (is_followed && self.0.permits.allow_followed_local(kind, self.monotonic_us()))
            || self.allow_local_event(kind)
    }

    /// Like [`Self::sample_rpc`], but has a higher limit if the RPC belongs to a publish that is traced step by step
    /// (`is_followed`). That trace then stays complete while other RPCs are dropped.
    pub(crate) fn sample_step(&self, kind: RpcKind, is_followed: bool) -> bool {
        (is_followed && self.0.permits.allow_followed_rpc(self.monotonic_us())) || self.sample_rpc(kind)
    }

    /// Records an event about log entries, unless sampling omits it.
    pub fn record_entries_event(
        &self,
        kind: EventKind,
        term: u64,
        entries: RangeInclusive<u64>,
        fill: impl FnOnce(&mut TraceEvent),
    ) {
        if !entries.is_empty() && self.allow_step(kind, self.is_any_entry_followed(&entries)) {
            self.record_local_event(kind, term, |event| {
                (event.first_index, event.log_index) = (Some(*entries.start()), Some(*entries.end()));
                fill(event);
            });
        }
    }
}

/// Returns the Lamport times of the first and the last record that was stored.
pub fn lamport_range(outcomes: &[PublishOutcome]) -> Option<[u64; 2]> {
    let mut stored = outcomes.iter().filter_map(|outcome| match outcome {
        PublishOutcome::Published { lamport, .. } => Some(*lamport),
        _ => None,
    });
    let first = stored.next()?;
    Some([first, stored.next_back().unwrap_or(first)])
}
