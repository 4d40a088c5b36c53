//! Queries on a consumer's dead letters. A letter is *open* at first, and *settled* once an operator has retried
//! (redriven) or dropped it.

use std::collections::BTreeSet;

use wiber_protocol::work_op::Letter;

use crate::{
    Topic, Topics,
    consumers::{consumer::Consumer, key::Key},
};

impl Consumer {
    /// Returns the number of dead letters that are neither redriven nor dropped, including deleted ones.
    pub fn unsettled_letter_count(&self) -> u64 {
        self.progress.exhausted.saturating_sub(self.marks.count())
    }

    /// Counts the dead letters that are not redriven or dropped yet. For a NATS consumer without dead letters, counts
    /// the messages that it has stopped redelivering.
    pub fn open_letter_count(&self, key: &Key, topics: &Topics) -> u64 {
        match self.unsettled_letter_count() {
            0 => 0,
            count if self.definition.rules.has_dead_letters => count.min(
                topics
                    .get(&key.dead_topic())
                    .map_or(0, |dead| self.marks.count_unsettled(dead)),
            ),
            count => count.min(self.kept_count()),
        }
    }

    pub fn parked_count(&self) -> u64 {
        self.pending().parked().len() as u64
    }

    /// Returns `(dead letter, key)` for each dead job that keeps its key locked.
    pub fn parked_jobs(&self) -> impl Iterator<Item = (Letter, &str)> {
        self.pending().parked().iter().map(|&offset| {
            let pending = &self.pending()[&offset];
            (
                Letter {
                    dead_offset: pending.copy.unwrap_or(0),
                    offset,
                },
                pending.key.as_deref().unwrap_or_default(),
            )
        })
    }

    /// Returns the dead letters of the jobs at `offsets`, except those already redriven or dropped. Also returns the
    /// `created_index` of the dead-letter topic.
    pub fn letters_of(&self, offsets: &[u64]) -> (Vec<Letter>, u64) {
        let letter = |&offset| {
            let known = self
                .ledger
                .as_ref()
                .and_then(|ledger| ledger.letters().get(&offset).copied());
            let parked = self
                .pending()
                .parked()
                .contains(&offset)
                .then(|| self.dead_letter_offset(offset).unwrap_or(0));
            if self.given_up_offsets(offset).next() == Some(offset) {
                return Some(Letter::given_up(offset));
            }
            Some(Letter {
                dead_offset: parked.or(known)?,
                offset,
            })
        };
        (
            offsets.iter().filter_map(letter).collect(),
            self.marks.topic_created_index(),
        )
    }

    /// Returns the offset of the first letter in the dead-letter topic `dead` that is not redriven or dropped, starting
    /// at `offset`. Skips letters that were stored before this consumer was created.
    pub fn next_unsettled(&self, dead: &Topic, offset: u64) -> u64 {
        self.marks.next_unsettled(dead, offset)
    }

    /// Returns whether the dead-letter topic `dead` seems to hold an unhandled letter from an earlier, deleted consumer
    /// of the same name. Unhandled means neither redriven nor dropped.
    pub fn inherits_open_letter(&self, dead: &Topic) -> bool {
        self.marks.inherits_open_letter(dead)
    }

    /// Returns the offsets of the dead letters that are still needed, because they hold the data of redriven jobs.
    pub(crate) fn letters_in_use(&self) -> BTreeSet<u64> {
        let all = self.pending().iter().take(if self.pending().has_redriven() {
            usize::MAX
        } else {
            0
        });
        all.filter_map(|(_, pending)| pending.copy).collect()
    }

    /// Returns whether this consumer has marked the letter at `offset` in the dead-letter topic `dead` as redriven or
    /// dropped. Returns false for a letter that is older than the consumer.
    pub(crate) fn has_settled(&self, dead: &Topic, offset: u64) -> bool {
        offset > self.marks.last_inherited_offset() && self.next_unsettled(dead, offset) > offset
    }
}
