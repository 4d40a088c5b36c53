//! A simulated client that reads the last records of a topic with `HISTORY`. The answer has nine fields per record.

use std::sync::Arc;

use wiber_broker::Replica;
use wiber_protocol::line::Reply;

use super::{Clients, TIMEOUT, TOPICS, Wire};
use crate::{count::Count, dice::Dice, say, world::oracle::ReceivedRecord};

pub(super) struct HistoryReader {
    clients: Clients,
    name: String,
    dice: Dice,
}

/// The offsets of a topic's records at one node: the first offset, and the offset after the last record.
type Bounds = (u64, u64);

impl Clients {
    pub(super) fn history_reader(&self) -> HistoryReader {
        HistoryReader {
            clients: self.clone(),
            name: "hist".to_owned(),
            dice: self.dice("historian", 0),
        }
    }

    /// Returns the node's Raft replica, and the topic's range of offsets at that node. A restart creates a new replica,
    /// so callers compare replicas to detect a restart.
    pub(super) fn replica_and_bounds(&self, host: usize, topic: &str) -> Option<(Arc<Replica>, Bounds)> {
        let replica = self.cluster.hosts[host].replica()?;
        let bounds = {
            let topics = &replica.state().topics;
            (topics.log_start_offset(topic), topics.next_offset(topic))
        };
        Some((replica, bounds))
    }
}

impl HistoryReader {
    pub(super) async fn run(self) {
        while !self.clients.is_winding_down() {
            tokio::time::sleep(self.dice.duration_between(5, 400)).await;
            let host = self.dice.index(self.clients.cluster.hosts.len());
            if let Some(wire) = self.clients.connect_to(host) {
                self.request_and_check_history(host, wire).await;
            }
        }
    }

    async fn request_and_check_history(&self, host: usize, mut wire: Wire) -> Option<()> {
        let world = &self.clients.cluster.world;
        let topic = self.dice.pick(&TOPICS);
        let count = self.dice.between(1, 30);
        let command = format!("HISTORY {topic} {count}");
        let before = self.clients.replica_and_bounds(host, topic);
        wire.send(&command).await?;
        let mut shown: Vec<ReceivedRecord> = Vec::new();
        loop {
            let line = wire.read_line(TIMEOUT).await?;
            if let Some(record) = ReceivedRecord::parse_nine_fields("HISTORY", &line) {
                shown.push(record);
                continue;
            }
            say!(world, self.name, "{} {command}: {line}", wire.node);
            match Reply::parse(&line) {
                Some(Reply::HistoryEnd) => break,
                Some(Reply::Unavailable { .. } | Reply::NotLeader) => return None,
                // Retention deleted the requested records before the node read them.
                Some(Reply::OffsetOutOfRange { .. }) => {
                    world.count(Count::OutOfRange);
                    return None;
                }
                _ => {
                    world.fail(format!("{} answered {command} with: {line}", wire.node));
                    return None;
                }
            }
        }
        self.clients.count_operation();
        self.clients.cluster.run_oracle_checks();
        let consecutive = shown.windows(2).all(|pair| pair[0].offset + 1 == pair[1].offset);
        if !consecutive || shown.iter().any(|record| record.topic != topic) {
            world.fail(format!("{} returned a history with gaps: {shown:?}", wire.node));
            return None;
        }
        let ends = (
            shown.first().map(|first| first.offset),
            shown.last().map(|last| last.offset + 1),
        );
        for record in shown {
            world.oracle().check_received_record(world, record, &wire.node);
        }
        // Skip the check of the answer's offsets if the node has restarted since the `HISTORY`.
        let (replica, before) = before?;
        let (after_group, after) = self.clients.replica_and_bounds(host, topic)?;
        if Arc::ptr_eq(&replica, &after_group) {
            world.count(Count::History);
            if !has_last_records(count, ends, before, after) {
                world.fail(format!(
                    "{} answered {command} with offsets {ends:?}; the topic had {before:?} before and {after:?} after",
                    wire.node
                ));
            }
        }
        Some(())
    }
}

/// Returns whether an answer contains the last `count` records of a topic. `shown` is the answer's range of offsets.
/// The topic can change while the command runs, so the caller passes the topic's range both `before` and `after` the
/// command.
fn has_last_records(count: u64, shown: (Option<u64>, Option<u64>), before: Bounds, after: Bounds) -> bool {
    let (Some(first), Some(end)) = shown else {
        return before.1 <= after.0;
    };
    let starts = before.0..=after.0;
    let wanted = end.saturating_sub(count);
    (before.1..=after.1).contains(&end) && first >= wanted && (first == wanted || starts.contains(&first))
}
