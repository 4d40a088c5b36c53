//! Finds the dead letters to redrive or drop. Groups can share a dead-letter topic, so a letter's headers tell which
//! group it belongs to.

use std::ops::Range;

use wiber_protocol::work_op::Letter;
use wiber_state::{Committed, Filter, Key, Query, Start};

use super::letter::original_offset;
use crate::{read::fetch::FetchError, replica::Replica};

/// One step of a redrive reads at most `LETTERS_PER_STEP` dead letters, and stops after about `STEP_BYTES` bytes.
pub(crate) const LETTERS_PER_STEP: usize = 1_024;
const STEP_BYTES: usize = 4 << 20;

/// A dead letter of the group.
#[derive(Clone, Copy)]
pub(crate) struct FoundDeadLetter {
    pub letter: Letter,
    /// Whether the topic of the original record has restarted at offset 1 since the dead letter was written. If so, the
    /// letter's `offset` no longer identifies the original record.
    pub is_outdated: bool,
}

impl Replica {
    /// Reads the next page of the group's dead letters in the range `within`, and advances `within.start` past the
    /// page. If `named` is given, reads only those offsets, which must be sorted. Otherwise skips letters that were
    /// already redriven or dropped.
    pub(crate) async fn next_letters(
        &self,
        key: &Key,
        within: &mut Range<u64>,
        named: Option<&[u64]>,
    ) -> Result<Vec<FoundDeadLetter>, FetchError> {
        let read = self.read_letters(key, within, named).await?;
        Ok(read.into_iter().map(|(found, _)| found).collect())
    }

    /// Like [`Self::next_letters`], but also returns the record of each letter.
    pub(super) async fn read_letters(
        &self,
        key: &Key,
        within: &mut Range<u64>,
        named: Option<&[u64]>,
    ) -> Result<Vec<(FoundDeadLetter, Committed)>, FetchError> {
        let dead_topic = key.dead_topic();
        let (created_index, end) = {
            let state = self.state.read();
            if let Some((consumer, dead)) = state
                .consumers
                .get(key)
                .zip(state.topics.get(&dead_topic))
                .filter(|_| named.is_none())
            {
                within.start = consumer.next_unsettled(dead, within.start.max(dead.log_start_offset));
            }
            let topic = state.topics.get(&key.topic);
            topic.map_or((u64::MAX, 0), |topic| (topic.created_index, topic.high_watermark))
        };
        if within.is_empty() {
            return Ok(Vec::new());
        }
        let query = Query {
            end: within.end,
            limit: LETTERS_PER_STEP as u64,
            filter: named.map_or(Filter::All, |all| {
                Filter::Offsets(&all[all.partition_point(|offset| *offset < within.start)..])
            }),
            ..Query::new(&dead_topic, Start::AtLeast(within.start))
        };
        let (page, _) = self.query(&query, STEP_BYTES).await?;
        within.start = page.last().map_or(within.end, |last| last.offset + 1);
        let state = self.state.read();
        let marks = state.consumers.get(key).zip(state.topics.get(&dead_topic));
        let is_wanted = |offset| {
            named.is_some()
                || marks.is_some_and(|(consumer, dead)| consumer.next_unsettled(dead, offset) == offset)
        };
        let found = page
            .into_iter()
            .filter(|dead| is_wanted(dead.offset))
            .filter_map(|dead| {
                let offset = original_offset(&dead.record, key)?;
                let found = FoundDeadLetter {
                    letter: Letter {
                        dead_offset: dead.offset,
                        offset,
                    },
                    is_outdated: dead.log_id.index < created_index || offset > end,
                };
                Some((found, dead))
            });
        Ok(found.collect())
    }

    /// Returns up to `LETTERS_PER_STEP` parked jobs whose dead letters have been deleted. A parked job is a dead job
    /// that still blocks the delivery of other jobs with its key.
    pub(crate) fn parked_without_letter(&self, key: &Key) -> Vec<Letter> {
        let state = self.state.read();
        let dead = state.topics.get(&key.dead_topic());
        let is_gone = |letter: &Letter| {
            dead.is_none_or(|dead| dead.next_stored(letter.dead_offset) != Some(letter.dead_offset))
        };
        let parked = state
            .consumers
            .get(key)
            .into_iter()
            .flat_map(|consumer| consumer.parked_jobs());
        parked
            .map(|(letter, _)| letter)
            .filter(is_gone)
            .take(LETTERS_PER_STEP)
            .collect()
    }
}
