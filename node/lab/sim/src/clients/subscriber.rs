//! A simulated client that subscribes to a topic from the first record on. Every record must arrive once and in order,
//! even if the client continues at another node.

use std::time::Duration;

use wiber_protocol::line::{Ended, Reply};

use super::{Clients, Wire};
use crate::{count::Count, dice::Dice, say, world::oracle::ReceivedRecord};

/// If no record arrives for this long, the subscriber disconnects and connects to a random node.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Subscriber {
    clients: Clients,
    name: String,
    topic: String,
    dice: Dice,
    next: u64,
}

impl Clients {
    pub(super) fn subscriber(&self, number: u64, topic: &str) -> Subscriber {
        Subscriber {
            clients: self.clone(),
            name: format!("sub{number}"),
            topic: topic.to_owned(),
            dice: self.dice("subscriber", number),
            next: 1,
        }
    }
}

impl Subscriber {
    pub(super) async fn run(mut self) {
        loop {
            tokio::time::sleep(self.dice.duration_between(1, 100)).await;
            if let Some(wire) = self.clients.connect(&self.dice) {
                self.follow(wire).await;
            }
        }
    }

    /// Continues at the offset `start`, because retention deleted the records before it.
    fn resume_at(&mut self, start: u64) {
        let world = &self.clients.cluster.world;
        world.count(Count::OutOfRange);
        world
            .oracle()
            .record_reported_deletion(world, &self.topic, start, &self.name);
        self.next = start;
    }

    async fn follow(&mut self, mut wire: Wire) -> Option<()> {
        let world = self.clients.cluster.world.clone();
        wire.send(&format!("SUBSCRIBE {} --from {}", self.topic, self.next))
            .await?;
        let first = wire.read_line(IDLE_TIMEOUT).await?;
        say!(world, self.name, "{} from {}: {first}", wire.node, self.next);
        match Reply::parse(&first) {
            Some(Reply::Subscribed {
                next_offset: Some(next),
                ..
            }) if next == self.next => {}
            Some(Reply::Unavailable { .. } | Reply::NotLeader) => return None,
            Some(Reply::OffsetOutOfRange { start, .. }) if start > self.next => {
                self.resume_at(start);
                return None;
            }
            _ => {
                world.fail(format!(
                    "{} answered a subscription from {} with: {first}",
                    wire.node, self.next
                ));
                return None;
            }
        }
        loop {
            let line = wire.read_line(IDLE_TIMEOUT).await?;
            match Reply::parse(&line) {
                Some(Reply::Ended {
                    pattern,
                    reason: Ended::OffsetOutOfRange { start, .. },
                }) if pattern == self.topic && start > self.next => {
                    self.resume_at(start);
                    return None;
                }
                Some(Reply::Lag { pattern, records }) if pattern == self.topic => {
                    // The subscriber can have seen records that the simulation's checker (the oracle) has not seen yet.
                    // The lag is then 0.
                    let behind =
                        || (world.oracle().high_watermark(&self.topic) + 1).saturating_sub(self.next);
                    self.clients.check_reported_lag(&wire, records, behind);
                    continue;
                }
                _ => {}
            }
            let record = match ReceivedRecord::parse_record_line(&line) {
                Ok(record) => record,
                Err(error) => {
                    world.fail(format!(
                        "{} delivered an invalid line: {line}: {error}",
                        wire.node
                    ));
                    return None;
                }
            };
            world.count(Count::Delivered);
            if record.offset != self.next {
                world.fail(format!(
                    "{} delivered offset {} of {} instead of {}",
                    wire.node, record.offset, self.topic, self.next
                ));
                return None;
            }
            self.next += 1;
            if self.clients.cluster.world.oracle().high_watermark(&self.topic) < record.offset {
                self.clients.cluster.run_oracle_checks();
            }
            world.oracle().check_received_record(&world, record, &wire.node);
            if self.dice.permille(10) {
                return None;
            }
        }
    }
}
