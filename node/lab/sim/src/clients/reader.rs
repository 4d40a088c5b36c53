//! A simulated client that reads topics with strong and with local consistency.

use std::collections::BTreeMap;

use wiber_protocol::line::{ReadJson, Reply};

use super::{Clients, TIMEOUT, TOPICS, Wire};
use crate::{count::Count, dice::Dice, say, world::oracle::ReceivedRecord};

pub(super) struct Reader {
    clients: Clients,
    number: usize,
    name: String,
    dice: Dice,
    wire: Option<Wire>,
    /// The start offset of the next page, for each topic that the client reads page by page.
    pages: BTreeMap<String, u64>,
}

struct Answer {
    records: Vec<ReceivedRecord>,
    high_watermark: u64,
    log_start_offset: u64,
    next_offset: u64,
    /// The total size of the answer's record lines, with their line ends.
    bytes: u64,
}

impl Clients {
    pub(super) fn reader(&self, number: u64) -> Reader {
        Reader {
            clients: self.clone(),
            number: usize::try_from(number).unwrap_or(0),
            name: format!("read{number}"),
            dice: self.dice("reader", number),
            wire: None,
            pages: BTreeMap::new(),
        }
    }
}

impl Reader {
    pub(super) async fn run(mut self) {
        while !self.clients.is_winding_down() {
            tokio::time::sleep(self.dice.duration_between(5, 200)).await;
            if self.wire.is_none() || self.dice.permille(200) {
                self.wire = self.clients.connect(&self.dice);
            }
            let topic = self.dice.pick(&TOPICS);
            if self.dice.permille(600) {
                self.read_strong(topic).await;
            } else {
                self.read_local(topic).await;
            }
        }
    }

    pub(super) async fn read_through(mut self, host: usize, has_all: impl Fn() -> bool) {
        for topic in TOPICS {
            while has_all() && (!self.ensure_connected(host) || !self.read_strong(topic).await) {
                tokio::time::sleep(self.dice.duration_between(5, 200)).await;
            }
            while !self.ensure_connected(host) || !self.read_local(topic).await {
                tokio::time::sleep(self.dice.duration_between(5, 200)).await;
            }
        }
    }

    pub(super) async fn read_once(mut self, host: usize, topic: &str) {
        if self.ensure_connected(host) {
            self.read_strong(topic).await;
        }
    }

    /// Connects to the node `host` if the reader has no connection. Returns whether the reader is connected now.
    fn ensure_connected(&mut self, host: usize) -> bool {
        if self.wire.is_none() {
            self.wire = self.clients.connect_to(host);
        }
        self.wire.is_some()
    }

    /// Reads the newest records of a topic with strong consistency, and checks them. Returns whether the node answered.
    async fn read_strong(&mut self, topic: &str) -> bool {
        let world = self.clients.cluster.world.clone();
        let floor = world.oracle().strong_read_begins(topic, self.number);
        let count = self.dice.between(1, 20);
        let Some((answer, node)) = self
            .send_read_command(&format!("READ {topic} --last {count} --strong"))
            .await
        else {
            world.oracle().strong_read_failed(topic, self.number);
            return false;
        };
        self.clients.cluster.run_oracle_checks();
        world
            .oracle()
            .check_strong_read(&world, topic, self.number, floor, answer.high_watermark, &node);
        let first = (answer.high_watermark + 1)
            .saturating_sub(count)
            .max(answer.log_start_offset.max(1));
        self.check(answer, first, &node);
        true
    }

    /// Reads some records of a topic with local consistency, and checks them. Returns whether the node answered.
    async fn read_local(&mut self, topic: &str) -> bool {
        let world = self.clients.cluster.world.clone();
        let known = world.oracle().high_watermark(topic);
        // Usually continue where the last page ended, to imitate a client that reads a whole topic.
        let page = self.pages.get(topic).filter(|_| self.dice.permille(700)).copied();
        let from = page.unwrap_or_else(|| self.dice.between(1, known + 2));
        let limit = self.dice.between(1, 30);
        let max_bytes = self.dice.permille(500).then(|| self.dice.between(0, 2_000));
        let is_json = self.dice.permille(300);
        let bytes = max_bytes.map_or_else(String::new, |bytes| format!(" --bytes {bytes}"));
        let json = if is_json { " --json" } else { "" };
        let command = format!("READ {topic} --from {from} --limit {limit} --local{bytes}{json}");
        let Some((answer, node)) = self.send_read_command(&command).await else {
            // No records came back. If the connection is still open, the node did answer: it reported that retention
            // has deleted the records.
            return self.wire.is_some();
        };
        self.clients.cluster.run_oracle_checks();
        world.count(Count::LocalRead);
        if is_json {
            world.count(Count::JsonRead);
        }
        let first = from.max(answer.log_start_offset);
        let shown = answer.records.len() as u64;
        let is_right = max_bytes.is_none_or(|max| shown <= 1 || answer.bytes <= max)
            && shown <= limit
            && answer.next_offset == from + shown;
        if !is_right {
            world.fail(format!(
                "{node} answered {command} with {shown} records in {} bytes and the next offset {}",
                answer.bytes, answer.next_offset
            ));
        }
        if max_bytes.is_some() {
            world.count(Count::PagedRead);
            self.pages.insert(topic.to_owned(), answer.next_offset);
        }
        self.check(answer, first, &node);
        true
    }

    /// Checks that the records of an answer begin at the offset `first` and have no gaps.
    fn check(&self, answer: Answer, first: u64, node: &str) {
        let world = &self.clients.cluster.world;
        self.clients.count_operation();
        for (expected, record) in (first..).zip(answer.records) {
            if record.offset != expected || expected > answer.high_watermark {
                return world.fail(format!(
                    "{node} returned offset {} of {} instead of {expected}, with the topic's end at {}",
                    record.offset, record.topic, answer.high_watermark
                ));
            }
            world.oracle().check_received_record(world, record, node);
        }
    }

    async fn send_read_command(&mut self, command: &str) -> Option<(Answer, String)> {
        let mut wire = self.wire.take()?;
        wire.send(command).await?;
        let is_json = command.ends_with("--json");
        let mut records = Vec::new();
        let mut bytes = 0;
        loop {
            let mut line = wire.read_line(TIMEOUT).await?;
            let line_bytes = line.len() as u64 + 1;
            if is_json {
                line = json_to_text_line(&line);
            }
            if line.starts_with("RECORD ") {
                match ReceivedRecord::parse_record_line(&line) {
                    Ok(record) => {
                        records.push(record);
                        bytes += line_bytes;
                    }
                    Err(error) => {
                        self.clients
                            .cluster
                            .world
                            .fail(format!("{} returned an invalid line: {line}: {error}", wire.node));
                        return None;
                    }
                }
                continue;
            }
            say!(
                self.clients.cluster.world,
                self.name,
                "{} {command}: {line}",
                wire.node
            );
            let node = wire.node.clone();
            match Reply::parse(&line) {
                Some(Reply::ReadEnd {
                    high_watermark,
                    log_start_offset,
                    next_offset,
                    ..
                }) => {
                    self.wire = Some(wire);
                    let answer = Answer {
                        records,
                        high_watermark,
                        log_start_offset,
                        next_offset,
                        bytes,
                    };
                    return Some((answer, node));
                }
                Some(Reply::OffsetOutOfRange { .. }) => {
                    self.clients.cluster.world.count(Count::OutOfRange);
                    self.wire = Some(wire);
                    return None;
                }
                Some(Reply::Unavailable { .. } | Reply::NotLeader) => return None,
                _ => {
                    self.clients
                        .cluster
                        .world
                        .fail(format!("{node} answered {command} with: {line}"));
                    return None;
                }
            }
        }
    }
}

/// Converts a line of a JSON answer to the equivalent line of the text protocol.
fn json_to_text_line(json: &str) -> String {
    let mut line = Vec::new();
    match ReadJson::parse(json) {
        None => return format!("RECORD {json}"),
        Some(ReadJson::Error(text)) => return format!("ERR {text}"),
        Some(ReadJson::ReadEnd {
            high_watermark,
            log_start_offset,
            consistency,
            next_offset,
        }) => Reply::ReadEnd {
            high_watermark,
            log_start_offset,
            consistency,
            next_offset,
        }
        .write(&mut line),
    }
    String::from_utf8_lossy(&line).trim_end().to_owned()
}
