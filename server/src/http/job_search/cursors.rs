//! Stores paused searches under random names. A stored search never changes, so a client can repeat a request with the
//! same cursor.

use std::collections::VecDeque;

use parking_lot::Mutex;

use super::merge::MergedSearch;

/// Limits on the stored searches: their number, and the total number of queues that they have yet to search
/// (`MAX_QUEUES`, about 20 MB). Beyond either limit, the oldest searches are forgotten.
const MAX_SEARCHES: usize = 1_024;
const MAX_QUEUES: usize = 100_000;

#[derive(Default)]
pub(super) struct Cursors(Mutex<VecDeque<(String, MergedSearch)>>);

impl Cursors {
    pub(super) fn get(&self, name: &str) -> Option<MergedSearch> {
        let all = self.0.lock();
        all.iter()
            .find(|(known, _)| known == name)
            .map(|(_, merge)| merge.clone())
    }

    pub(super) fn put(&self, merge: MergedSearch) -> String {
        let (name, mut queues) = (format!("{:032x}", rand::random::<u128>()), merge.open_queues());
        let mut all = self.0.lock();
        all.truncate(MAX_SEARCHES - 1);
        all.retain(|(_, kept)| {
            queues += kept.open_queues();
            queues <= MAX_QUEUES
        });
        all.push_front((name.clone(), merge));
        name
    }
}
