//! Simulated members of consumer groups. They join a group, acknowledge most records, nack some, ignore
//! some, and sometimes disconnect.

use std::{collections::VecDeque, time::Duration};

use wiber_protocol::line::{Ended, RecordDetails, Reply};

use super::{Clients, TIMEOUT, TOPICS, Wire};
use crate::{
    count::Count,
    dice::Dice,
    say,
    world::oracle::{HandOut, ReceivedRecord},
};

/// If no record arrives for this long, the member disconnects and connects to a random node.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Member {
    clients: Clients,
    name: String,
    pub topic: &'static str,
    pub group: String,
    /// Whether this simulation lets an operator delete the group or move its position.
    is_moved: bool,
    /// The command with which the member joins its group.
    join: String,
    dice: Dice,
}

/// A command that the node has not answered yet, with the offset of its record.
#[derive(Clone, Copy, Debug)]
enum OpenCommand {
    Ack(u64),
    Nack(u64),
}

/// The node to which the member connects next.
enum NextNode {
    Anywhere,
    /// Connect to the node with this index, which another node reported as the leader.
    To(usize),
}

impl Clients {
    /// Creates the members of all consumer groups in this simulation, except for those that use the client library.
    pub(super) fn members(&self) -> Vec<Member> {
        let dice = self.dice("groups", 0);
        let is_moved = self.groups_are_moved();
        let mut members = Vec::new();
        for group in 0..dice.between(1, 3) {
            let topic = dice.pick(&TOPICS);
            let ack_timeout_ms = dice.pick(&[100, 400, 1_500]);
            let max_deliveries = dice.pick(&[2, 3, 20]);
            for _ in 0..dice.between(1, 4) {
                let number = members.len() as u64;
                let max_in_flight = dice.pick(&[1, 4, 30]);
                members.push(Member {
                    clients: self.clone(),
                    name: format!("mem{number}"),
                    topic,
                    group: format!("g{group}"),
                    is_moved,
                    join: format!(
                        "SUBSCRIBE {topic} --group g{group} --start --ack-timeout {ack_timeout_ms} \
                         --max-deliveries {max_deliveries} --max-in-flight {max_in_flight}"
                    ),
                    dice: self.dice("member", number),
                });
            }
        }
        members
    }

    /// Creates a group member for a topic that has gaps in its offsets. Pass `is_deleted` as true if other clients
    /// delete the topic during the simulation.
    pub(super) fn member_with_gaps(&self, topic: &'static str, is_deleted: bool) -> Member {
        Member {
            clients: self.clone(),
            name: "memgaps".to_owned(),
            topic,
            group: "gaps".to_owned(),
            is_moved: is_deleted,
            join: format!(
                "SUBSCRIBE {topic} --group gaps --start --ack-timeout 400 --max-deliveries 3 --max-in-flight 4"
            ),
            dice: self.dice("member with gaps", 0),
        }
    }
}

impl Member {
    pub(super) async fn run(self) {
        let mut next = NextNode::Anywhere;
        loop {
            tokio::time::sleep(self.dice.duration_between(1, 100)).await;
            let host = match next {
                NextNode::To(host) => host,
                NextNode::Anywhere => self.dice.index(self.clients.cluster.hosts.len()),
            };
            next = match self.clients.connect_to(host) {
                Some(wire) => self.join_and_consume(wire).await.unwrap_or(NextNode::Anywhere),
                None => NextNode::Anywhere,
            };
        }
    }

    async fn join_and_consume(&self, mut wire: Wire) -> Option<NextNode> {
        let world = &self.clients.cluster.world;
        wire.send(&self.join).await?;
        let first = wire.read_line(TIMEOUT).await?;
        say!(world, self.name, "{} join {}: {first}", wire.node, self.group);
        match Reply::parse(&first) {
            Some(Reply::Joined { topic, group }) if topic == self.topic && group == self.group => {}
            Some(Reply::Redirect { host, .. }) => return self.host(host).map(NextNode::To),
            Some(Reply::NotLeader | Reply::Unavailable { .. } | Reply::TimeoutWaitingCommit) => return None,
            _ => {
                world.fail(format!("{} answered a joining member with: {first}", wire.node));
                return None;
            }
        }
        world.count(Count::GroupJoined);
        let mut asked = VecDeque::new();
        loop {
            let line = wire.read_line(IDLE_TIMEOUT).await?;
            if line.starts_with("RECORD ") {
                self.handle_delivery(&line, &mut wire, &mut asked).await?;
                continue;
            }
            say!(world, self.name, "{} {line}", wire.node);
            match Reply::parse(&line) {
                Some(Reply::Ended {
                    reason: Ended::NotLeader,
                    ..
                }) => {
                    world.count(Count::GroupEnded);
                    return None;
                }
                Some(Reply::Ended {
                    reason: Ended::NoSuchGroup,
                    ..
                }) => return None,
                Some(Reply::Skipped { first, last, .. }) if first <= last => world.count(Count::GroupSkipped),
                Some(reply) => {
                    let Some(asked) = asked.pop_front() else {
                        world.fail(format!("{} sent an answer without a command: {line}", wire.node));
                        return None;
                    };
                    self.check_reply(asked, reply, &wire.node);
                }
                None => world.fail(format!("{} sent an unknown line: {line}", wire.node)),
            }
        }
    }

    /// Returns the index of the machine with the host name `host`.
    fn host(&self, host: &str) -> Option<usize> {
        let nodes = &self.clients.cluster.hosts.first()?.config.nodes;
        nodes.iter().position(|node| node.host == host)
    }

    /// Checks a delivered record, and then acknowledges, nacks or ignores it. Returns `None` if the member must
    /// disconnect.
    async fn handle_delivery(
        &self,
        line: &str,
        wire: &mut Wire,
        asked: &mut VecDeque<OpenCommand>,
    ) -> Option<()> {
        let world = &self.clients.cluster.world;
        let (shown, group, delivery) = match ReceivedRecord::parse_delivery(line) {
            Ok(handed_out) => handed_out,
            Err(error) => {
                world.fail(format!(
                    "{} delivered an invalid line: {line}: {error}",
                    wire.node
                ));
                return None;
            }
        };
        let offset = shown.offset;
        say!(
            world,
            self.name,
            "{} delivers to {}: offset {offset}, delivery attempt {delivery}",
            wire.node,
            self.group
        );
        if group != self.group || shown.topic != self.topic {
            world.fail(format!(
                "{} delivered {line} to a member of {}",
                wire.node, self.group
            ));
            return None;
        }
        let hand_out = HandOut {
            topic: self.topic.to_owned(),
            group,
            offset,
            delivery,
        };
        if let Some(logical_time) = shown.logical_time() {
            world
                .oracle()
                .check_was_live(world, &wire.node, logical_time, wire.applied_at_start);
        }
        world.oracle().record_delivery(hand_out, &wire.node);
        world.oracle().check_received_record(world, shown, &wire.node);
        let what = if self.clients.is_winding_down() {
            0
        } else {
            self.dice.between(0, 100)
        };
        match what {
            0..60 => {
                wire.send(&format!("ACK {} {} {offset}", self.topic, self.group))
                    .await?;
                asked.push_back(OpenCommand::Ack(offset));
            }
            60..70 => self.acknowledge_elsewhere(offset),
            70..84 => {
                wire.send(&format!("NACK {} {} {offset}", self.topic, self.group))
                    .await?;
                asked.push_back(OpenCommand::Nack(offset));
            }
            84..98 => world.count(Count::GroupForgotten),
            _ => {
                world.count(Count::GroupVanished);
                let receipt = RecordDetails::parse(line).ok().and_then(|job| job.receipt);
                if let Some(receipt) = receipt.filter(|_| what > 98) {
                    let (topic, group) = (self.topic, &self.group);
                    wire.send(&format!("STOP {topic} {group} --after {receipt} --detach"))
                        .await?;
                    while !wire.read_line(TIMEOUT).await?.starts_with("OK stopped") {}
                }
                return None;
            }
        }
        Some(())
    }

    /// Acknowledges a record after a delay, on another connection. By then the node might have redelivered the record
    /// to another member.
    fn acknowledge_elsewhere(&self, offset: u64) {
        let (clients, pause) = (self.clients.clone(), self.dice.duration_between(1, 600));
        let host = self.dice.index(clients.cluster.hosts.len());
        let (topic, group) = (self.topic, self.group.clone());
        tokio::spawn(async move {
            tokio::time::sleep(pause).await;
            let mut wire = clients.connect_to(host)?;
            wire.send(&format!("ACK {topic} {group} {offset}")).await?;
            let line = wire.read_line(TIMEOUT).await?;
            if Reply::parse(&line)
                == Some(Reply::Acked {
                    topic,
                    group: &group,
                    offset,
                })
            {
                clients.cluster.world.oracle().group_acked(topic, &group, offset);
            }
            Some(())
        });
    }

    fn check_reply(&self, asked: OpenCommand, reply: Reply<'_>, node: &str) {
        let world = &self.clients.cluster.world;
        let (topic, group) = (self.topic, self.group.as_str());
        match (asked, reply) {
            (OpenCommand::Ack(offset), reply) if reply == (Reply::Acked { topic, group, offset }) => {
                world.oracle().group_acked(topic, group, offset);
            }
            (OpenCommand::Nack(offset), reply) if reply == (Reply::Nacked { topic, group, offset }) => {
                world.count(Count::GroupNacked);
            }
            // The nack came too late: for example, the record was acknowledged on another connection, the
            // acknowledgement timeout has passed, or the group was moved or deleted.
            (OpenCommand::Nack(offset), reply) if reply == (Reply::NotDelivered { offset }) => {}
            (
                OpenCommand::Ack(_),
                Reply::NotLeader
                | Reply::TimeoutWaitingCommit
                | Reply::Redirect { .. }
                | Reply::Unavailable { .. },
            ) => {}
            (OpenCommand::Ack(_), Reply::NotDelivered { .. } | Reply::NoSuchGroup { .. })
                if self.is_moved => {}
            _ => world.fail(format!(
                "{node} answered {asked:?} in {group} of {topic} with {reply:?}"
            )),
        }
    }
}
