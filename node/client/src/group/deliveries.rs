//! Keeps a member from acknowledging records of a replaced cluster or topic. After the replacement, the same offsets
//! belong to new records. Acknowledging these offsets would make the group skip the new records.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use wiber_protocol::line::RecordDetails;

use crate::dialer::ClusterId;

/// Maximum number of remembered deliveries: four times the number of records that a member can hold. Beyond this limit,
/// the offset that is farthest from the newest delivery is forgotten and can no longer be acknowledged.
const MAX_REMEMBERED: usize = 4_096;

/// Tracks which records a group member has received since the cluster or topic was last replaced, which this file calls
/// a *restart*. Shared by the member, its task and its handles.
#[derive(Clone, Debug, Default)]
pub(super) struct Deliveries(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    cluster: Option<ClusterId>,
    /// Counts the times that the cluster or topic was replaced and the program has not been told yet. While this is
    /// above 0, the program is still reading old records, which must not be acknowledged.
    untold: usize,
    /// The ids of the records that the program has received since the cluster or topic was last replaced, by offset.
    /// `None` if neither was ever replaced, because then no offset needs checking.
    taken: Option<BTreeMap<u64, String>>,
}

impl Deliveries {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Stores the cluster id of a new connection. If `is_restart` is true, the records received earlier can no longer
    /// be acknowledged.
    pub(super) fn on_connected(&self, cluster: Option<ClusterId>, is_restart: bool) {
        let mut state = self.lock();
        state.cluster = cluster.or(state.cluster.take());
        if is_restart {
            state.untold += 1;
            state.taken = Some(BTreeMap::new());
        }
    }

    /// Records that the program has received the event that reports a restart.
    pub(super) fn on_restart_reported(&self) {
        self.lock().untold -= 1;
    }

    /// Records that the program has received `record`.
    pub(super) fn on_record_taken(&self, record: &RecordDetails) {
        let mut state = self.lock();
        let (0, Some(taken)) = (state.untold, &mut state.taken) else {
            return;
        };
        taken.insert(record.offset, record.id.clone());
        if taken.len() > MAX_REMEMBERED {
            let ends = [taken.keys().next(), taken.keys().next_back()];
            let farthest = ends
                .into_iter()
                .flatten()
                .max_by_key(|end| end.abs_diff(record.offset));
            if let Some(offset) = farthest.copied() {
                taken.remove(&offset);
            }
        }
    }

    /// Returns the id of the cluster to send the acknowledgement for `offset` to. `id` is the record's id, if known.
    ///
    /// After the cluster or topic was replaced, fails for a record that the program has not received since the
    /// replacement.
    pub(super) fn cluster_for_ack(
        &self,
        offset: u64,
        id: Option<&str>,
    ) -> Result<Option<ClusterId>, Outdated> {
        let state = self.lock();
        let is_it = |known: &String| id.is_none_or(|id| id == known);
        match &state.taken {
            Some(taken) if !taken.get(&offset).is_some_and(is_it) => Err(Outdated { offset }),
            _ => Ok(state.cluster.clone()),
        }
    }
}

/// The error for acknowledging an outdated record: the cluster or topic was replaced, and no record at `offset` has
/// been delivered since then.
pub(super) struct Outdated {
    pub(super) offset: u64,
}
