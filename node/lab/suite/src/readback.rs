//! Checks that all nodes store the same records, and that each acknowledged message is stored exactly once, at its
//! acknowledged offset.

use std::{
    collections::HashSet,
    fmt,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    time::Instant,
};

use anyhow::{Context as _, anyhow};
use memchr::memmem;
use serde::Serialize;
use wiber_cli::bench::{parse_decimal, parse_sequence_number};
use wiber_protocol::{
    config::NodeSpec,
    line::{MAX_READ_RECORDS, Reply},
};

use super::{
    cluster::Cluster,
    conn::Conn,
    ledger::{Ledger, TopicLedger, fingerprint},
};
use crate::numbers::format_count;

/// The result of reading all records back from each node.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct ReadBack {
    pub(super) acknowledged: u64,
    pub(super) records_per_node: u64,
    pub(super) nodes: usize,
    pub(super) seconds: f64,
    /// The violated guarantees, one sentence each.
    pub(super) broken: Vec<String>,
}

impl fmt::Display for ReadBack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "read back: {} acknowledged, {} records on each of {} nodes in {:.0} s: {}",
            format_count(self.acknowledged),
            format_count(self.records_per_node),
            self.nodes,
            self.seconds,
            match self.broken.len() {
                0 => "no record missing or duplicated, all nodes identical".to_owned(),
                broken => format!("{broken} guarantees VIOLATED"),
            }
        )
    }
}

pub(super) fn check(cluster: &Cluster, ledger: &Ledger) -> anyhow::Result<ReadBack> {
    cluster.await_settled()?;
    let began = Instant::now();
    let mut found = ReadBack {
        nodes: cluster.nodes().len(),
        ..ReadBack::default()
    };
    for (name, topic) in ledger.iter() {
        found.acknowledged += topic.len() as u64;
        let reported_twice = topic.reported_twice().iter();
        found.broken.extend(
            reported_twice.map(|offset| format!("{name}: offset {offset} was reported for two messages")),
        );
        let mut digests = Vec::new();
        for node in cluster.nodes() {
            let mut check = TopicCheck::new(topic);
            check
                .read(node, name)
                .with_context(|| format!("{name} on {}", node.id))?;
            let (records, digest) = (check.next_offset - 1, check.digest.finish());
            let broken = check.finish();
            found.broken.extend(
                broken
                    .into_iter()
                    .map(|what| format!("{name} on {}: {what}", node.id)),
            );
            digests.push((records, digest));
        }
        if digests.iter().any(|digest| *digest != digests[0]) {
            found
                .broken
                .push(format!("{name}: the nodes hold different records"));
        }
        found.records_per_node += digests[0].0;
    }
    found.seconds = began.elapsed().as_secs_f64();
    Ok(found)
}

/// Checks the records of one topic on one node.
struct TopicCheck<'a> {
    topic: &'a TopicLedger,
    next_offset: u64,
    /// The acknowledged messages with an unknown offset. Each message is removed when it is found on this node.
    missing: HashSet<u64>,
    seen: Vec<u64>,
    /// The number of records on the node that were never acknowledged.
    unacknowledged: u64,
    digest: DefaultHasher,
    broken: Vec<String>,
}

impl<'a> TopicCheck<'a> {
    fn new(topic: &'a TopicLedger) -> Self {
        Self {
            topic,
            next_offset: 1,
            missing: topic.without_offset().clone(),
            seen: Vec::new(),
            unacknowledged: 0,
            digest: DefaultHasher::new(),
            broken: Vec::new(),
        }
    }

    /// Reads the topic page by page from the node's own copy.
    fn read(&mut self, node: &NodeSpec, name: &str) -> anyhow::Result<()> {
        let mut conn = Conn::open(node)?;
        loop {
            let first = self.next_offset;
            let command = format!("READ {name} --from {first} --limit {MAX_READ_RECORDS} --local\n");
            let end = conn.ask(&command, |line| self.record(line))?;
            let Some(Reply::ReadEnd { high_watermark, .. }) = Reply::parse(&end) else {
                return Err(anyhow!("expected the end of a page, got `{end}`"));
            };
            if self.next_offset > high_watermark {
                return Ok(());
            }
            if self.next_offset == first {
                return Err(anyhow!(
                    "no record at offset {first}, although the last offset is {high_watermark}"
                ));
            }
        }
    }

    fn record(&mut self, line: &[u8]) -> anyhow::Result<()> {
        let wrong = || anyhow!("not a record: `{}`", String::from_utf8_lossy(line));
        let record = fields(line).ok_or_else(wrong)?;
        line.hash(&mut self.digest);
        if record.offset != self.next_offset {
            let what = format!("got offset {} instead of {}", record.offset, self.next_offset);
            self.record_violation(what);
        }
        self.next_offset = record.offset + 1;
        let fingerprint = fingerprint(record.id, record.number);
        self.seen.push(fingerprint);
        match self.topic.at_offset(record.offset) {
            Some(expected) if expected == fingerprint => {}
            Some(_) => self.record_violation(format!(
                "the record at offset {} is not the acknowledged one",
                record.offset
            )),
            None if self.missing.remove(&fingerprint) => {}
            None => self.unacknowledged += 1,
        }
        Ok(())
    }

    fn record_violation(&mut self, what: String) {
        const MAX_VIOLATIONS: usize = 10;
        if self.broken.len() < MAX_VIOLATIONS {
            self.broken.push(what);
        }
    }

    fn finish(mut self) -> Vec<String> {
        let last = self.topic.last_offset();
        if self.next_offset <= last {
            self.record_violation(format!(
                "offset {last} was acknowledged, but the last offset is {}",
                self.next_offset - 1
            ));
        }
        if !self.missing.is_empty() {
            self.record_violation(format!("{} acknowledged records are missing", self.missing.len()));
        }
        if self.unacknowledged > 0 && self.topic.is_complete() {
            self.record_violation(format!("{} records were never acknowledged", self.unacknowledged));
        }
        let mut seen = std::mem::take(&mut self.seen);
        seen.sort_unstable();
        let double = seen.windows(2).filter(|pair| pair[0] == pair[1]).count();
        if double > 0 {
            self.record_violation(format!("{double} records are stored twice"));
        }
        self.broken
    }
}

#[derive(Debug, PartialEq, Eq)]
struct Fields<'a> {
    id: &'a [u8],
    offset: u64,
    number: u64,
}

/// Extracts the fields that the check needs from a `RECORD` line. This is faster than a JSON parser, and correct
/// because the load's records contain no escapes.
fn fields(line: &[u8]) -> Option<Fields<'_>> {
    let id_at = memmem::find(line, br#","id":""#)? + 7;
    let id_len = memchr::memchr(b'"', &line[id_at..])?;
    let rest = line[id_at + id_len..].strip_prefix(br#"","offset":"#)?;
    let offset_len = memchr::memchr(b',', rest)?;
    let text_at = memmem::find(rest, br#","text":""#)? + 9;
    Some(Fields {
        id: &line[id_at..id_at + id_len],
        offset: parse_decimal(&rest[..offset_len])?,
        number: parse_sequence_number(&rest[text_at..])?,
    })
}

#[cfg(test)]
mod tests {
    use wiber_cli::bench::{Ack, Observer as _};

    use super::*;

    fn line(id: &str, offset: u64, number: u64) -> String {
        format!(
            r#"RECORD {{"topic":"t","id":"{id}","offset":{offset},"ts":1.5,"corrected_ts":1.5,"logical_time":7,"clock_type":"logical","node":"n1","log_index":3,"text":"{number:012x}abc"}}"#
        )
    }

    fn violations(acknowledged: &[(&str, u64, Option<u64>)], read: &[(&str, u64, u64)]) -> Vec<String> {
        let mut topic = TopicLedger::default();
        for (id, number, offset) in acknowledged {
            let ack = Ack {
                id: id.as_bytes(),
                offset: *offset,
            };
            topic.acknowledged(*number, &ack);
        }
        let mut check = TopicCheck::new(&topic);
        for (id, offset, number) in read {
            check.record(line(id, *offset, *number).as_bytes()).unwrap();
        }
        check.finish()
    }

    #[test]
    fn a_record_line_is_read_without_a_parser() {
        let line = line("n1-a", 42, 0xbeef);
        let expected = Fields {
            id: b"n1-a",
            offset: 42,
            number: 0xbeef,
        };
        assert_eq!(fields(line.as_bytes()), Some(expected));
        assert_eq!(fields(b"RECORD {}"), None);
    }

    #[test]
    fn a_complete_topic_violates_no_guarantee() {
        let acknowledged = [("a", 0, Some(1)), ("b", 1, None), ("c", 2, Some(3))];
        assert!(violations(&acknowledged, &[("a", 1, 0), ("b", 2, 1), ("c", 3, 2)]).is_empty());
    }

    #[test]
    fn missing_duplicate_and_different_records_are_found() {
        let two = [("a", 0, Some(1)), ("b", 1, Some(2))];
        let check = |read: &[(&str, u64, u64)], expected: &str| {
            assert_eq!(violations(&two, read).first().map(String::as_str), Some(expected));
        };
        check(
            &[("a", 1, 0)],
            "offset 2 was acknowledged, but the last offset is 1",
        );
        check(
            &[("a", 1, 0), ("x", 2, 1)],
            "the record at offset 2 is not the acknowledged one",
        );
        check(
            &[("a", 1, 0), ("b", 2, 9)],
            "the record at offset 2 is not the acknowledged one",
        );
        check(&[("a", 1, 0), ("b", 3, 1)], "got offset 3 instead of 2");
        check(
            &[("a", 1, 0), ("b", 2, 1), ("z", 3, 5)],
            "1 records were never acknowledged",
        );
        let without_offset = [("a", 0, None)];
        assert_eq!(
            violations(&without_offset, &[]),
            ["1 acknowledged records are missing"]
        );
        let twice = violations(&without_offset, &[("a", 1, 0), ("a", 2, 0)]);
        assert_eq!(
            twice.last().map(String::as_str),
            Some("1 records are stored twice")
        );
    }
}
