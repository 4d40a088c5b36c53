//! Checks reads of topics whose offsets have gaps.
//!
//! A topic can change while it is being read, so the check considers every state that the topic had in that time. A
//! record is allowed in the result if it matched the query in any of those states. It is required if it matched in all
//! of them.

use std::ops::RangeInclusive;

use wiber_protocol::line::RecordDetails;

use super::{Stored, Topic};
use crate::world::{World, oracle::Oracle};

/// The records that a client asked for.
#[derive(Clone, Copy, Debug)]
pub enum Query {
    All,
    /// The current value of a key.
    Value(&'static str),
    /// All records of a key.
    Versions(&'static str),
    /// The newest record of each key up to the offset `end`.
    Table {
        end: u64,
        has_tombstones: bool,
    },
}

/// An answer to a read, or a part of a subscription.
#[derive(Debug)]
pub struct Page<'a> {
    pub topic: &'a str,
    pub query: Query,
    /// The range of offsets that the answer covers. The answer must contain every matching record in this range.
    pub offsets: RangeInclusive<u64>,
    /// The high watermark and the log start offset, if the node has reported them.
    pub ends: Option<(u64, u64)>,
    /// The range of log indexes that the node could have applied when it read the topic.
    pub entries: RangeInclusive<u64>,
}

impl Topic {
    fn expected_records(&self, page: &Page<'_>) -> Vec<&RecordDetails> {
        let is_wanted = |record: &Stored| match page.query {
            Query::All => true,
            Query::Value(key) => record.line.offset == self.value_offset(key),
            Query::Versions(key) => record.key() == Some(key),
            Query::Table { end, has_tombstones } => {
                record.key().is_some()
                    && (has_tombstones || !record.line.ends_key)
                    && !self
                        .live
                        .iter()
                        .any(|new| new.line.offset <= end && new.replaces(record))
            }
        };
        let records = self
            .live
            .iter()
            .filter(|record| page.offsets.contains(&record.line.offset));
        records
            .filter(|record| is_wanted(record))
            .map(|record| &record.line)
            .collect()
    }
}

impl Oracle {
    /// Checks the records that the node `who` returned. Returns false if the oracle has not read the log that far.
    pub fn check_page(&self, world: &World, who: &str, page: &Page<'_>, records: &[RecordDetails]) -> bool {
        let inner = self.0.lock();
        if *page.entries.end() >= inner.log.len() {
            return false;
        }
        let versions = inner.log.model.during(page.topic, &page.entries);
        let answers: Vec<_> = versions
            .iter()
            .map(|topic| topic.expected_records(page))
            .collect();
        let is_possible = |record: &RecordDetails| answers.iter().any(|answer| answer.contains(&record));
        let is_certain = |record: &RecordDetails| answers.iter().all(|answer| answer.contains(&record));
        let had_ends = |ends| {
            versions
                .iter()
                .any(|topic| (topic.high_watermark, topic.trimmed + 1) == ends)
        };
        let fault = if let Some(record) = records.iter().find(|record| !is_possible(record)) {
            format!("a deleted, changed or unwanted record: {record:?}")
        } else if let Some(record) = answers[0]
            .iter()
            .find(|record| !records.contains(record) && is_certain(record))
        {
            format!("no record at offset {}", record.offset)
        } else if !records.is_sorted_by(|a, b| a.offset < b.offset) {
            "a wrong order".to_owned()
        } else if matches!(page.query, Query::Value(_))
            && answers.iter().all(|answer| answer.len() != records.len())
        {
            "a wrong number of values".to_owned()
        } else if !page.ends.is_none_or(had_ends) {
            "ends that the topic did not have".to_owned()
        } else {
            return true;
        };
        let offsets: Vec<_> = records.iter().map(|record| record.offset).collect();
        world.fail(format!(
            "{who} returned the offsets {offsets:?} for {page:?}, with {fault}"
        ));
        true
    }

    /// Checks that a delivered record still existed after the log entry `since` was applied.
    pub fn check_was_live(&self, world: &World, who: &str, logical_time: u64, since: u64) {
        let log = &self.0.lock().log;
        if let Some(Stored { line, .. }) = log.at_time(logical_time)
            && !log.is_live_after(line, since.max(line.log_index))
        {
            world.fail(format!(
                "{who} delivered a deleted record after entry {since}: {line:?}"
            ));
        }
    }

    pub fn log_start_offset(&self, topic: &str) -> u64 {
        self.0.lock().log.model.current(topic).trimmed + 1
    }
}
