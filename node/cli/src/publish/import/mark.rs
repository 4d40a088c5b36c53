//! Saves how far the import of a topic has come. The saved progress is called a *mark*.
//!
//! A mark's key is the hash of the topic's first record in the input. But a later export of the same topic can begin
//! with a different record. So the newest mark is also stored under a key derived from the topic's name.

use anyhow::ensure;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use wiber_client::{Client, Consistency, Publish, Read, ReadFrom, TopicSettings};

use crate::output::warn;

/// The topic with the marks.
pub(crate) const MARKS_TOPIC: &str = "_imports";

#[derive(Default, Deserialize)]
struct Mark {
    records: u64,
    hash: String,
    first: Line,
    last: Line,
}

/// A record of the input, with the offset and the time that it had in the source topic.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Line {
    hash: String,
    offset: Option<u64>,
    ts: Option<f64>,
}

impl Line {
    pub(super) fn from_fields(fields: &Map<String, Value>) -> serde_json::Result<Self> {
        Ok(Self {
            // Serialise the fields again, so that the hash does not depend on how a tool has formatted the line.
            hash: blake3::hash(&serde_json::to_vec(fields)?).to_string(),
            offset: fields.get("offset").and_then(Value::as_u64),
            ts: fields.get("ts").and_then(Value::as_f64),
        })
    }
}

/// The records of one topic in the input.
pub(super) struct TopicImport {
    topic: String,
    keys: [String; 2],
    first: Line,
    last: Line,
    /// The last record that an earlier import of an older export has stored. While this is set, the input is skipped up
    /// to and including that record.
    awaited: Option<Line>,
    /// The offset of the record that stores this import's progress, or 0 if there is none.
    pub(super) mark_offset: u64,
    earlier: Mark,
    /// The number of records that were read, and their hash.
    records: u64,
    hash: blake3::Hash,
}

pub(super) async fn create_topic(client: &Client) -> anyhow::Result<()> {
    if client.topic(MARKS_TOPIC).await?.is_none() {
        let settings = TopicSettings {
            keep_per_key: Some(1),
            description: "How far each `wiber import` has come".to_owned(),
            ..TopicSettings::default()
        };
        client.create_topic(MARKS_TOPIC, settings).await?;
    }
    Ok(())
}

impl TopicImport {
    /// Looks up the earlier import with this `id` that began with the record `first`.
    pub(super) async fn find(client: &Client, topic: &str, first: &Line, id: &str) -> anyhow::Result<Self> {
        let keys =
            [&first.hash, topic].map(|text| blake3::hash(format!("{id} {text}").as_bytes()).to_string());
        let mut part = Self {
            topic: topic.to_owned(),
            keys,
            first: first.clone(),
            last: Line::default(),
            awaited: None,
            mark_offset: 0,
            earlier: Mark::default(),
            records: 0,
            hash: [0; 32].into(),
        };
        let one = async |read: Read| {
            client
                .read_all(read.consistency(Consistency::Strong))
                .next()
                .await
        };
        let oldest = one(Read::new(topic, ReadFrom::Offset(1)).limit(1)).await?;
        let own = one(Read::value(MARKS_TOPIC, &part.keys[0])).await?;
        part.mark_offset = own.as_ref().map_or(0, |mark| mark.offset);
        let covers = |mark: Mark| {
            mark.first.offset < first.offset
                && first.offset <= mark.last.offset
                && (mark.first.ts..=mark.last.ts).contains(&first.ts)
        };
        let found = match own {
            None if oldest.is_some() => one(Read::value(MARKS_TOPIC, &part.keys[1]))
                .await?
                .filter(|mark| serde_json::from_str(&mark.text).is_ok_and(covers)),
            own => own,
        };
        let Some(mark) = found else {
            if oldest.is_some() {
                warn(&format!(
                    "{topic} has records already; the imported ones are added behind them"
                ));
            }
            return Ok(part);
        };

        let is_purged = match oldest {
            // An oldest record that is newer than the saved progress (`mark`) does not prove a purge: every imported
            // key might have got a newer value instead. So also check the topic's start offset, which only a purge
            // moves up to the oldest record.
            Some(oldest) => {
                oldest.log_index > mark.log_index
                    && client
                        .topic(topic)
                        .await?
                        .is_none_or(|topic| topic.log_start_offset == oldest.offset)
            }
            None => true,
        };
        if is_purged {
            warn(&format!(
                "{topic} no longer has the records of an earlier import, so they are stored again"
            ));
        } else if part.mark_offset == 0 {
            part.awaited = Some(serde_json::from_str::<Mark>(&mark.text)?.last);
        } else {
            part.earlier = serde_json::from_str(&mark.text)?;
        }
        Ok(part)
    }

    /// Takes the next record of the input. Returns true if it must be stored, and false if an earlier import has stored
    /// it.
    pub(super) fn is_new(&mut self, record: Line) -> anyhow::Result<bool> {
        self.hash = blake3::keyed_hash(self.hash.as_bytes(), record.hash.as_bytes());
        (self.records, self.last) = (self.records + 1, record);
        if let Some(awaited) = &self.awaited {
            self.require_same(self.last.offset <= awaited.offset)?;
            self.awaited.take_if(|awaited| awaited.hash == self.last.hash);
            return Ok(false);
        }
        self.require_same(
            self.records != self.earlier.records || self.hash.to_string() == self.earlier.hash,
        )?;
        Ok(self.records > self.earlier.records)
    }

    pub(super) fn check_end(&self) -> anyhow::Result<()> {
        self.require_same(self.awaited.is_none() && self.records >= self.earlier.records)
    }

    fn require_same(&self, is_same: bool) -> anyhow::Result<()> {
        ensure!(
            is_same,
            "{} begins as in an earlier import, but is not the same; to store all of the input anyhow, give it a new --id",
            self.topic
        );
        Ok(())
    }

    /// Returns the two messages that save how far this import has read. The cluster refuses them if another import has
    /// saved its progress in the meantime.
    pub(super) fn marks(&self) -> [Publish; 2] {
        let mark = serde_json::json!({
            "topic": self.topic, "records": self.records, "hash": self.hash.to_string(), "first": self.first, "last": self.last,
        });
        let [own, newest] = self
            .keys
            .each_ref()
            .map(|key| Publish::new(MARKS_TOPIC, mark.to_string()).key(key));
        [own.expect_key(self.mark_offset), newest]
    }
}
