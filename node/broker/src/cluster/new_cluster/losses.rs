//! Describes the log entries that an operator discards to recover a cluster. The counts include duplicate and refused
//! requests, because those can be recognized only by applying the entries.

use std::{collections::BTreeMap, sync::Arc};

use anyhow::Context as _;
use chrono::DateTime;
use wiber_protocol::{entry::Entry, record::Record};
use wiber_state::Change;
use wiber_storage::Log;

use crate::raft::APPEND_BYTES;

/// Maximum number of topics that get a line each. The others are only counted.
const MAX_LISTED_TOPICS: usize = 100;
/// Maximum number of message ids in a topic's line.
const MAX_LISTED_IDS: usize = 10;

#[derive(Default)]
pub(super) struct Losses {
    topics: BTreeMap<Arc<str>, TopicLosses>,
    /// The earliest and the latest arrival of a record, in microseconds since the Unix epoch.
    arrivals_us: Option<(i64, i64)>,
    unreadable_entries: u64,
}

#[derive(Default)]
struct TopicLosses {
    messages: u64,
    first_ids: Vec<String>,
    changes: u64,
}

impl Losses {
    /// Reads the entries from `next` to `last`.
    pub(super) fn read(log: &Log, mut next: u64, last: u64) -> anyhow::Result<Self> {
        let mut losses = Self::default();
        while next <= last {
            let entries = log.read(next, last + 1, APPEND_BYTES)?;
            next = entries.last().context("the log ends early")?.index + 1;
            for stored in entries {
                // Catch panics, because the operator may be discarding these entries precisely because decoding them
                // crashes the nodes.
                match std::panic::catch_unwind(|| Change::decode(&Entry::decode(stored.bytes)?)) {
                    Ok(Ok(Change::Records(batch))) => {
                        batch.records.into_iter().for_each(|record| losses.add(record));
                    }
                    Ok(Ok(_)) => {}
                    Ok(Err(_)) | Err(_) => losses.unreadable_entries += 1,
                }
            }
        }
        Ok(losses)
    }

    fn add(&mut self, record: Record) {
        let at_us = record.arrived_us();
        let (first_us, last_us) = self.arrivals_us.unwrap_or((at_us, at_us));
        self.arrivals_us = Some((first_us.min(at_us), last_us.max(at_us)));
        let topic = self.topics.entry(record.topic.clone()).or_default();
        if !record.is_message() {
            topic.changes += 1;
            return;
        }
        topic.messages += 1;
        if topic.first_ids.len() < MAX_LISTED_IDS {
            topic.first_ids.push(record.id);
        }
    }

    pub(super) fn lines(&self) -> Vec<String> {
        let time = |us| DateTime::from_timestamp_micros(us).unwrap_or_default();
        let mut lines = vec![match self.arrivals_us {
            Some((first_us, last_us)) => format!(
                "requests that arrived from {} to {}; messages and jobs: {}; other changes, such as answers of workers: {}",
                time(first_us),
                time(last_us),
                self.topics.values().map(|topic| topic.messages).sum::<u64>(),
                self.topics.values().map(|topic| topic.changes).sum::<u64>(),
            ),
            None => "no readable request of a client".to_owned(),
        }];
        lines.extend(self.topics.iter().take(MAX_LISTED_TOPICS).map(|(name, topic)| {
            let TopicLosses { messages, first_ids, changes } = topic;
            format!("in topic {name:?}, messages and jobs: {messages}; first ids: {first_ids:?}; other changes: {changes}")
        }));
        if self.topics.len() > MAX_LISTED_TOPICS {
            lines.push(format!(
                "further topics: {}",
                self.topics.len() - MAX_LISTED_TOPICS
            ));
        }
        if self.unreadable_entries > 0 {
            lines.push(format!(
                "entries that cannot be decoded: {}",
                self.unreadable_entries
            ));
        }
        lines
    }
}
