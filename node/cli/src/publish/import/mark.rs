//! How far an import has come in one topic. The key of the mark is the hash of the topic's first record in the input.

use anyhow::ensure;
use serde::Deserialize;
use wiber_client::{Client, Consistency, Publish, Read, ReadFrom, TopicSettings};

/// The topic with the marks.
pub(crate) const MARKS: &str = "_imports";

#[derive(Default, Deserialize)]
struct Mark {
    records: u64,
    hash: String,
}

/// The records of one topic in the input.
pub(super) struct Part {
    topic: String,
    key: blake3::Hash,
    /// The offset of the stored mark, or 0.
    pub(super) mark_offset: u64,
    earlier: Mark,
    /// The number of records that were read, and their hash.
    records: u64,
    hash: blake3::Hash,
}

pub(super) async fn create_topic(client: &Client) -> anyhow::Result<()> {
    if client.topic(MARKS).await?.is_none() {
        let settings = TopicSettings {
            keep_per_key: Some(1),
            description: "How far each `wiber import` has come".to_owned(),
            ..TopicSettings::default()
        };
        client.create_topic(MARKS, settings).await?;
    }
    Ok(())
}

impl Part {
    /// Looks up the earlier import that began with the record `first`. With `again`, that import does not count.
    pub(super) async fn find(
        client: &Client,
        topic: &str,
        first: &[u8],
        again: bool,
    ) -> anyhow::Result<Self> {
        let key = blake3::hash(first);
        let mut part = Self {
            topic: topic.to_owned(),
            key,
            mark_offset: 0,
            earlier: Mark::default(),
            records: 0,
            hash: key,
        };
        let one = async |read: Read| {
            client
                .read_all(read.consistency(Consistency::Strong))
                .next()
                .await
        };
        if let Some(mark) = one(Read::value(MARKS, key.to_string())).await? {
            part.mark_offset = mark.offset;
            // If the topic has only later records, it was purged or deleted.
            let oldest = one(Read::new(topic, ReadFrom::Offset(1)).limit(1)).await?;
            if !again && oldest.is_some_and(|oldest| oldest.log_index <= mark.log_index) {
                part.earlier = serde_json::from_str(&mark.text)?;
            }
        }
        Ok(part)
    }

    /// Counts the next record, and returns whether it must be stored.
    pub(super) fn is_new(&mut self, record: &[u8]) -> anyhow::Result<bool> {
        self.hash = blake3::keyed_hash(self.hash.as_bytes(), record);
        self.records += 1;
        self.require_same(
            self.records != self.earlier.records || self.hash.to_string() == self.earlier.hash,
        )?;
        Ok(self.records > self.earlier.records)
    }

    pub(super) fn check_end(&self) -> anyhow::Result<()> {
        self.require_same(self.records >= self.earlier.records)
    }

    fn require_same(&self, is_same: bool) -> anyhow::Result<()> {
        ensure!(
            is_same,
            "{} begins as in an earlier import, but is not the same; to store all of the input anyhow, add --again",
            self.topic
        );
        Ok(())
    }

    /// Returns the mark for the records so far. It is refused if another import has set one meanwhile.
    pub(super) fn mark(&self) -> Publish {
        let mark =
            serde_json::json!({"topic": self.topic, "records": self.records, "hash": self.hash.to_string()});
        Publish::new(MARKS, mark.to_string())
            .key(self.key.to_string())
            .expect_key(self.mark_offset)
    }
}
