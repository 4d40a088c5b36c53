//! A simulated client that reads topics with gaps: by offset, by key, and as a table.

use wiber_protocol::line::{RecordDetails, Reply};

use super::{KEYS, TABLE_TOPIC, TOPICS_WITH_GAPS, commands::percent_encode};
use crate::{
    clients::{Clients, TIMEOUT},
    count::Count,
    dice::Dice,
    say,
    world::oracle::{Page, Query},
};

pub(super) struct KeyReader {
    clients: Clients,
    dice: Dice,
}

#[derive(Clone, Copy)]
enum Range {
    /// The read specifies no range, so the node uses its default range.
    Whole,
    Last(usize),
    From {
        offset: u64,
        limit: usize,
    },
}

impl Clients {
    pub(super) fn key_reader(&self) -> KeyReader {
        KeyReader {
            clients: self.clone(),
            dice: self.dice("key reader", 0),
        }
    }

    /// Reads and checks all records of the topics with gaps on the node `host`. Retries until the node answers.
    pub async fn read_topics_with_gaps(&self, host: usize) {
        let reader = self.key_reader();
        for topic in TOPICS_WITH_GAPS {
            while reader
                .read(host, topic, Query::All, Range::Last(10_000))
                .await
                .is_none()
            {
                tokio::time::sleep(reader.dice.duration_between(5, 100)).await;
            }
        }
    }
}

impl KeyReader {
    pub(super) async fn run(self) {
        let (dice, cluster) = (&self.dice, &self.clients.cluster);
        while !self.clients.is_winding_down() {
            tokio::time::sleep(dice.duration_between(5, 150)).await;
            let topic = if dice.permille(300) {
                TABLE_TOPIC
            } else {
                dice.pick(&TOPICS_WITH_GAPS)
            };
            let (oracle, key, limit) = (cluster.world.oracle(), dice.pick(&KEYS), 1 + dice.index(10));
            let offset = dice.between(
                (oracle.log_start_offset(topic) - 1).max(1),
                oracle.high_watermark(topic) + 2,
            );
            let table = |has_tombstones| Query::Table {
                end: u64::MAX,
                has_tombstones,
            };
            let (query, range) = dice.pick(&[
                (Query::All, Range::From { offset, limit }),
                (Query::All, Range::Last(limit)),
                (Query::Value(key), Range::Whole),
                (Query::Versions(key), Range::From { offset, limit }),
                (Query::Versions(key), Range::Last(limit)),
                (table(false), Range::Whole),
                (table(true), Range::From { offset, limit }),
            ]);
            self.read(dice.index(cluster.hosts.len()), topic, query, range)
                .await;
        }
    }

    /// Reads one page from the node `host`, and has the oracle check it. Returns `None` if the node returned no page or
    /// the page could not be checked.
    async fn read(&self, host: usize, topic: &str, query: Query, range: Range) -> Option<()> {
        let world = &self.clients.cluster.world;
        let mut wire = self.clients.connect_to(host)?;
        let (consistency, since) = if self.dice.permille(300) {
            ("strong", world.oracle().committed_entry_count().saturating_sub(1))
        } else {
            ("local", wire.applied_at_start)
        };
        let (selection, count) = match query {
            Query::All => (String::new(), Count::ReadWithGaps),
            Query::Value(key) | Query::Versions(key) => {
                (format!(" --key {}", percent_encode(key)), Count::KeyRead)
            }
            Query::Table { .. } => (" --table".to_owned(), Count::TableRead),
        };
        let (start, limit) = match range {
            Range::Whole => (String::new(), usize::MAX),
            Range::Last(limit) => (format!(" --last {limit}"), limit),
            Range::From { offset, limit } => (format!(" --from {offset} --limit {limit}"), limit),
        };
        let command = format!("READ {topic}{selection}{start} --{consistency}");
        wire.send(&command).await?;
        let mut records = Vec::new();
        let line = loop {
            let line = wire.read_line(TIMEOUT).await?;
            match RecordDetails::parse(&line) {
                Ok(record) => records.push(record),
                Err(_) => break line,
            }
        };
        say!(world, "keys", "{} {command}: {line}", wire.node);
        let (offsets, ends) = match (Reply::parse(&line), range) {
            (
                Some(Reply::ReadEnd {
                    high_watermark,
                    log_start_offset,
                    next_offset,
                    ..
                }),
                _,
            ) if records.len() <= limit => {
                let offsets = match range {
                    Range::From { offset, .. } => offset..=next_offset.saturating_sub(1),
                    Range::Last(_) if records.len() == limit => records[0].offset..=high_watermark,
                    Range::Last(_) | Range::Whole => 1..=high_watermark,
                };
                (offsets, Some((high_watermark, log_start_offset)))
            }
            (Some(Reply::OffsetOutOfRange { start, end }), Range::From { offset, .. }) if offset < start => (
                offset..=records.last().map_or(0, |last| last.offset),
                Some((end, start)),
            ),
            (Some(Reply::Unavailable { .. } | Reply::NotLeader), _) => return None,
            _ => {
                world.fail(format!(
                    "{} answered {command} with {} records and: {line}",
                    wire.node,
                    records.len()
                ));
                return None;
            }
        };
        self.clients.count_operation();
        self.clients.cluster.hosts[host].check_log();
        let page = Page {
            topic,
            query,
            offsets,
            ends,
            entries: since..=wire.applied()?,
        };
        world
            .oracle()
            .check_page(world, &wire.node, &page, &records)
            .then(|| world.count(count))
    }
}
