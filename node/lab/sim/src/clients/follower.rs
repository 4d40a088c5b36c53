//! A simulated client that subscribes to topics with the older command `SUB`, which delivers only new records.

use std::{sync::Arc, time::Duration};

use wiber_protocol::line::Reply;

use super::{Clients, TIMEOUT, TOPICS, Wire};
use crate::{count::Count, dice::Dice, say, world::oracle::ReceivedRecord};

/// If no record arrives for this long, the client disconnects and connects to a random node.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Follower {
    clients: Clients,
    name: String,
    dice: Dice,
}

impl Clients {
    pub(super) fn follower(&self) -> Follower {
        Follower {
            clients: self.clone(),
            name: "follow".to_owned(),
            dice: self.dice("follower", 0),
        }
    }
}

impl Follower {
    pub(super) async fn run(self) {
        loop {
            tokio::time::sleep(self.dice.duration_between(1, 200)).await;
            let host = self.dice.index(self.clients.cluster.hosts.len());
            if let Some(wire) = self.clients.connect_to(host) {
                self.follow(host, wire).await;
            }
        }
    }

    /// Subscribes to a random topic and checks the delivered records. The first record must be new, and the later
    /// records must follow without gaps.
    async fn follow(&self, host: usize, mut wire: Wire) -> Option<()> {
        let world = &self.clients.cluster.world;
        let topic = self.dice.pick(&TOPICS);
        let before = self.clients.replica_and_bounds(host, topic);
        wire.send(&format!("SUB {topic}")).await?;
        let answer = wire.read_line(TIMEOUT).await?;
        say!(world, self.name, "{} SUB {topic}: {answer}", wire.node);
        match Reply::parse(&answer) {
            Some(Reply::Subscribed {
                topic: subscribed,
                next_offset: None,
            }) if subscribed == topic => {}
            Some(Reply::Unavailable { .. } | Reply::NotLeader) => return None,
            _ => {
                world.fail(format!("{} answered SUB {topic} with: {answer}", wire.node));
                return None;
            }
        }
        self.clients.count_operation();
        // Skip the check of the first offset if the node has restarted since the `SUB`.
        let (group, (_, oldest)) = before?;
        let (after, (_, newest)) = self.clients.replica_and_bounds(host, topic)?;
        let allowed = Arc::ptr_eq(&group, &after).then_some(oldest..=newest);
        let mut next = None;
        loop {
            let line = wire.read_line(IDLE_TIMEOUT).await?;
            if let Some(Reply::OffsetOutOfRange { start, .. }) = Reply::parse(&line)
                && next.is_none_or(|next| start > next)
            {
                world.count(Count::OutOfRange);
                return None;
            }
            let Some(record) =
                ReceivedRecord::parse_nine_fields("MSG", &line).filter(|record| record.topic == topic)
            else {
                world.fail(format!("{} delivered to SUB {topic}: {line}", wire.node));
                return None;
            };
            let is_right = match (next, &allowed) {
                (Some(next), _) => record.offset == next,
                (None, Some(allowed)) => allowed.contains(&record.offset),
                (None, None) => true,
            };
            if !is_right {
                world.fail(format!(
                    "{} delivered offset {} to SUB {topic} instead of {next:?} or one of {allowed:?}",
                    wire.node, record.offset
                ));
                return None;
            }
            world.count(Count::Followed);
            next = Some(record.offset + 1);
            if world.oracle().high_watermark(topic) < record.offset {
                self.clients.cluster.run_oracle_checks();
            }
            world.oracle().check_received_record(world, record, &wire.node);
            if self.dice.permille(30) {
                return None;
            }
        }
    }
}
