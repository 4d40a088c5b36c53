//! The chat rows of the newest log entries, until a locator has them.

use std::{collections::VecDeque, sync::Arc};

use parking_lot::RwLock;
use wiber_protocol::{record::Record, rpc::PublishOutcome};
use wiber_state::{State, mutant};

use super::{ChatRows, TopicKey};

/// Rows are dropped in generations of about this many.
fn generation_rows() -> usize {
    if mutant::has_tiny_steps() { 8 } else { 16_384 }
}
/// If the scans fall behind, the oldest generation is dropped, and readers wait for its locator. The generations then
/// take about 50 MB.
const MAX_GENERATIONS: usize = 32;

#[derive(Default)]
pub(crate) struct RecentChatRows {
    /// The generations have all rows of the entries from `first_index` to just before `next_index`.
    first_index: u64,
    next_index: u64,
    /// Each has the index of its last entry. A reader keeps the generations that it has begun with.
    generations: VecDeque<(u64, Arc<RwLock<ChatRows>>)>,
}

impl RecentChatRows {
    /// Takes the entry that `state` has just applied. Must be called for each entry, while the state is still locked.
    pub(crate) fn add_entry(&mut self, state: &State, records: &[Record], outcomes: &[PublishOutcome]) {
        let log_index = state.next_index() - 1;
        if self.next_index != log_index {
            self.generations.clear();
            self.first_index = log_index;
        }
        self.next_index = log_index + 1;
        for (record, outcome) in records.iter().zip(outcomes) {
            if let PublishOutcome::Published { offset, .. } = *outcome
                && ChatRows::are_needed_for(record, offset)
                && let Some(topic) = state.topics.get(&record.topic)
            {
                let key = TopicKey::new(&record.topic, topic.created_index);
                self.generation_for(log_index)
                    .write()
                    .add(&key, record, offset, log_index);
            }
        }
    }

    fn generation_for(&mut self, log_index: u64) -> &RwLock<ChatRows> {
        let has_room = |(last, rows): &(u64, Arc<RwLock<ChatRows>>)| {
            *last == log_index || rows.read().0.len() < generation_rows()
        };
        if !self.generations.back().is_some_and(has_room) {
            self.generations.push_back((log_index, Arc::default()));
        }
        let (last, rows) = self.generations.back_mut().expect("one was just added");
        *last = log_index;
        rows
    }

    /// Removes the generations that locators have by now. `located_end` returns the entry after the newest locator.
    pub(crate) fn take_located(&mut self, located_end: impl Fn() -> u64) -> Vec<Arc<RwLock<ChatRows>>> {
        let mut taken = Vec::new();
        while let Some((last, _)) = self.generations.front()
            && (self.generations.len() > MAX_GENERATIONS || *last < located_end())
        {
            self.first_index = last + 1;
            taken.extend(self.generations.pop_front().map(|(_, rows)| rows));
        }
        taken
    }

    /// Returns the rows of the entries from the returned index up to the last one of `state`.
    pub(crate) fn up_to(&self, state: &State) -> (u64, Vec<Arc<RwLock<ChatRows>>>) {
        if self.next_index != state.next_index() {
            return (state.next_index(), Vec::new());
        }
        (
            self.first_index,
            self.generations.iter().map(|(_, rows)| rows.clone()).collect(),
        )
    }
}
