//! The records that a topic must have.

use std::collections::VecDeque;

use super::Checked;

/// Conversations keep their history by their settings, and the other topics because the cluster has no retention.
pub(super) const TOPICS: [&str; 6] = [
    "dm:ada:bob",
    "dm:ada:max",
    "dm:bob:max",
    "news.eu",
    "news.us",
    "orders",
];

pub(super) struct ModelRecord {
    pub id: String,
    pub body: String,
}

pub(super) struct ModelTopic {
    name: &'static str,
    /// The offset of the first of `records`.
    pub start: u64,
    pub records: VecDeque<ModelRecord>,
}

impl ModelTopic {
    pub(super) fn new(name: &'static str) -> Self {
        Self {
            name,
            start: 1,
            records: VecDeque::new(),
        }
    }

    pub(super) fn next_offset(&self) -> u64 {
        self.start + self.records.len() as u64
    }

    pub(super) fn bytes(&self) -> u64 {
        self.records.iter().map(|record| record.body.len() as u64).sum()
    }

    /// Adds a record, and returns the command that publishes it at its offset.
    pub(super) fn add(&mut self, id: String, size: usize) -> String {
        let body = format!("{id:x>size$}");
        self.records.push_back(ModelRecord { id, body });
        self.command(self.records.len() - 1)
    }

    /// Returns the command that publishes the record at this position in `records`.
    pub(super) fn command(&self, at: usize) -> String {
        let ModelRecord { id, body } = &self.records[at];
        let expected = self.start + at as u64 - 1;
        format!(
            "PUBLISH {} {} --id {id} --expect {expected}\n{body}",
            self.name,
            body.len()
        )
    }

    pub(super) fn trim(&mut self, start: u64) {
        while self.start < start && self.records.pop_front().is_some() {
            self.start += 1;
        }
    }

    /// Checks the `start` at which a limit of `max_bytes` has left the topic.
    pub(super) fn check_limit(&self, start: u64, max_bytes: u64) -> Checked {
        /// A node may estimate the sizes of the records that were written to one index segment.
        const ESTIMATED_RECORDS: u64 = 40;
        let bytes_from = |offset: u64| -> u64 {
            let records = (self.start..).zip(&self.records).filter(|(of, _)| *of >= offset);
            records.map(|(_, record)| record.body.len() as u64).sum()
        };
        let has_lost_too_much =
            start > self.start + ESTIMATED_RECORDS && bytes_from(start - ESTIMATED_RECORDS) <= max_bytes;
        if has_lost_too_much || bytes_from(start + ESTIMATED_RECORDS) > max_bytes {
            let kept_bytes = bytes_from(start);
            return Err(format!(
                "{} keeps {kept_bytes} bytes under a limit of {max_bytes}",
                self.name
            ));
        }
        Ok(())
    }

    /// Checks that `lines` are exactly the topic's records.
    pub(super) fn check_lines<'a>(&self, lines: impl Iterator<Item = &'a String>) -> Checked {
        let mut lines =
            lines.filter(|line| line.starts_with(&format!(r#"RECORD {{"topic":"{}","#, self.name)));
        for (offset, ModelRecord { id, body }) in (self.start..).zip(&self.records) {
            let line = lines.next();
            let is_right = line.is_some_and(|line| {
                line.contains(&format!(r#""id":"{id}","offset":{offset},"#))
                    && line.ends_with(&format!(r#""{body}"}}"#))
            });
            if !is_right {
                return Err(format!(
                    "a read has another record than {id} at {} {offset}: {line:?}",
                    self.name
                ));
            }
        }
        lines
            .next()
            .map_or(Ok(()), |line| Err(format!("a read has a further record: {line}")))
    }
}
