//! Tracks the deliveries that the log has counted as attempts, but that have not been sent to a client yet.
//!
//! If a worker leaves before its record is sent, the next worker gets the record with the same attempt number. So no
//! attempt is wasted. This is tracked only in the leader's memory, so an unsent delivery does use up an attempt if the
//! leader changes.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use wiber_state::GroupState;

use super::DeliveredRecord;

/// Maps the offset of each unsent record to its attempt number. The group's coordinator shares this map with the
/// members' connections.
#[derive(Clone, Debug, Default)]
pub(super) struct UnsentDeliveries(Arc<Mutex<BTreeMap<u64, u32>>>);

impl UnsentDeliveries {
    pub(super) fn add(&self, record: DeliveredRecord) {
        self.0.lock().insert(record.offset, record.delivery);
    }

    pub(super) fn contains(&self, record: DeliveredRecord) -> bool {
        self.0.lock().get(&record.offset) == Some(&record.delivery)
    }

    pub(super) fn remove(&self, record: DeliveredRecord) {
        let mut unsent = self.0.lock();
        if unsent.get(&record.offset) == Some(&record.delivery) {
            unsent.remove(&record.offset);
        }
    }

    /// Removes the outdated deliveries: the record was acknowledged, or the group was moved to another offset.
    pub(super) fn remove_outdated(&self, group: &GroupState) {
        let mut unsent = self.0.lock();
        unsent.retain(|offset, delivery| group.deliveries(*offset) == *delivery);
    }
}
