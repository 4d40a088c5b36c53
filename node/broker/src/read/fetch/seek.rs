//! Finds an offset in a topic by log index, Lamport time or cluster time, with a binary search that reads one record
//! per step.
//!
//! If the records directly before the wanted one are deleted, the result can be one of their offsets.

use super::{Committed, FetchError};
use crate::replica::Replica;

impl Replica {
    /// Returns the first offset of `topic` whose record is in a log entry after `log_index`. Ignores offsets before
    /// `from`. Returns the topic's next offset if there is no such record yet.
    pub(crate) async fn first_offset_after_index(
        &self,
        topic: &str,
        from: u64,
        log_index: u64,
    ) -> Result<u64, FetchError> {
        self.first_where(topic, from, |record| record.log_id.index > log_index)
            .await
    }

    /// Returns the offset of the first stored record of `topic` with a Lamport time after `lamport`. Returns the
    /// topic's next offset if there is no such record yet.
    pub(crate) async fn first_offset_after_lamport(
        &self,
        topic: &str,
        lamport: u64,
    ) -> Result<u64, FetchError> {
        self.first_where(topic, 0, |record| record.lamport > lamport)
            .await
    }

    /// Returns the first offset of `topic` whose record was published at or after the cluster time `corrected_us`.
    /// Returns the topic's next offset if there is no such record yet.
    ///
    /// The result is approximate, because the records are not strictly sorted by cluster time.
    pub async fn first_offset_since(&self, topic: &str, corrected_us: i64) -> Result<u64, FetchError> {
        self.first_where(topic, 0, |record| record.record.corrected_us >= corrected_us)
            .await
    }

    /// Like [`Self::first_offset_since`], but skips deleted records.
    pub(crate) async fn first_stored_since(&self, topic: &str, corrected_us: i64) -> Result<u64, FetchError> {
        let first = self.first_offset_since(topic, corrected_us).await?;
        let state = self.state();
        let stored = state.topics.get(topic).and_then(|topic| topic.next_stored(first));
        Ok(stored.unwrap_or_else(|| state.topics.next_offset(topic)))
    }

    /// Finds the first offset at or after `from` whose record satisfies `condition`. This is a binary search, so it
    /// assumes that all later records satisfy `condition`, too. If some later records fail it, the result is
    /// approximate.
    async fn first_where(
        &self,
        topic: &str,
        from: u64,
        condition: impl Fn(&Committed) -> bool,
    ) -> Result<u64, FetchError> {
        let (mut first, mut beyond) = {
            let state = self.await_complete_state().await?;
            let start = state.topics.log_start_offset(topic);
            (from.max(start), state.topics.next_offset(topic))
        };
        while first < beyond {
            let middle = first.midpoint(beyond);
            match self.fetch(topic, middle, 1, 1).await {
                Ok(page) => match page.first() {
                    Some(record) if !condition(record) => first = beyond.min(record.offset + 1),
                    _ => beyond = middle,
                },
                // The record at `middle` was deleted during the search. Continue from the topic's new start.
                Err(FetchError::OutOfRange { start, .. }) if start > middle => {
                    first = start;
                    beyond = beyond.max(start);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(first)
    }
}
