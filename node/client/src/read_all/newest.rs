//! Finds the offset at which the newest N records of a topic start.
//!
//! Without gaps in the offsets, that is the newest offset minus N, plus 1. With gaps, the records must be counted. A
//! node counts at most one page of them, so the client reads and counts the rest itself.

use std::{collections::VecDeque, ops::Range};

use wiber_protocol::line::ReadSelect;

use super::ReadAll;
use crate::{ReadError, ReadFrom, ReadPage};

impl ReadAll {
    /// Finds where the newest records begin, in a topic with the offsets `start..=end`. Returns that offset, and the
    /// first page of records if the search happened to read it.
    pub(super) async fn find_newest(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<(u64, Option<ReadPage>), ReadError> {
        let count = self.read.limit;
        let guess = (end + 1).saturating_sub(count).max(start);
        if guess == start || count == 0 {
            return Ok((guess, None));
        }
        if self.read.select == ReadSelect::All {
            let mut read = self.read.clone().from(ReadFrom::Offset(guess));
            let page = self.read_remaining_page(&mut read).await?;
            let has_no_older = read.from != ReadFrom::Offset(guess);
            if has_no_older || page.records.len() as u64 == count || self.is_gapless(end).await {
                return Ok((guess, Some(page)));
            }
        }
        let newest = self.read_remaining_page(&mut self.read.clone()).await?;
        let mut missing = count.saturating_sub(newest.records.len() as u64);
        let (mut before, mut width, mut first) = (newest.first_offset(), count, None);
        while missing > 0 && before > start {
            let from = before.saturating_sub(width).max(start);
            let offsets = self.last_offsets(from..before, missing).await?;
            missing -= offsets.len() as u64;
            first = offsets.front().copied().or(first);
            (before, width) = (from, width.saturating_mul(2));
        }
        Ok(first.map_or((newest.first_offset(), Some(newest)), |first| (first, None)))
    }

    /// Returns whether the topic listing shows that the offsets up to `end` have no gap. Returns false if the listing
    /// is unavailable, and the caller then counts the records itself.
    async fn is_gapless(&self, end: u64) -> bool {
        matches!(
            self.client.listed_topic(&self.read.topic).await,
            Ok(Some(topic)) if topic.high_watermark >= end && topic.log_start_offset + topic.records > topic.high_watermark
        )
    }

    /// Returns the offsets of the last `count` records within `range`.
    async fn last_offsets(&mut self, mut range: Range<u64>, count: u64) -> Result<VecDeque<u64>, ReadError> {
        let mut offsets = VecDeque::new();
        while !range.is_empty() {
            let read = self.read.clone().from(ReadFrom::Offset(range.start));
            let page = self
                .read_remaining_page(&mut read.limit(range.end - range.start))
                .await?;
            for record in page.records.iter().filter(|record| record.offset < range.end) {
                if offsets.len() as u64 == count {
                    offsets.pop_front();
                }
                offsets.push_back(record.offset);
            }
            if page.next_offset <= range.start {
                break;
            }
            range.start = page.next_offset;
        }
        Ok(offsets)
    }
}
