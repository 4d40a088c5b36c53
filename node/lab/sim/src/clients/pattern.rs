//! A simulated client that subscribes to a pattern of topics. The records must arrive in the order of the log, even if
//! the client continues at another node.

use std::time::Duration;

use wiber_protocol::{
    line::{Ended, Reply},
    pattern::Pattern,
};

use super::{Clients, TIMEOUT, Wire, topics::TOPICS_WITH_SETTINGS};
use crate::{count::Count, dice::Dice, say, world::oracle::ReceivedRecord};

/// If no record arrives for this long, the subscriber disconnects and connects to a random node.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// After the answer to `UNSUB`, the subscriber listens for this time to check that no further line arrives.
const QUIET_AFTER_UNSUB: Duration = Duration::from_millis(200);

pub(super) struct PatternSubscriber {
    clients: Clients,
    name: String,
    pattern: Pattern,
    dice: Dice,
    /// The Lamport time of the last received record. The next subscription continues after it.
    after: u64,
}

/// The kind of a received line.
enum Line {
    Record,
    Nothing,
    /// The node ended the subscription, or the line failed a check.
    End,
}

impl Clients {
    pub(super) fn pattern_subscriber(&self, number: u64, pattern: &str) -> PatternSubscriber {
        PatternSubscriber {
            clients: self.clone(),
            name: format!("pattern{number}"),
            pattern: Pattern::new(pattern).unwrap_or_else(|error| panic!("{pattern}: {error}")),
            dice: self.dice("pattern", number),
            after: 0,
        }
    }
}

impl PatternSubscriber {
    pub(super) async fn run(mut self) {
        loop {
            tokio::time::sleep(self.dice.duration_between(1, 100)).await;
            if let Some(wire) = self.clients.connect(&self.dice) {
                self.follow(wire).await;
            }
        }
    }

    async fn follow(&mut self, mut wire: Wire) -> Option<()> {
        let world = self.clients.cluster.world.clone();
        let pattern = self.pattern.as_str().to_owned();
        wire.send(&format!("SUBSCRIBE {pattern} --after {}", self.after))
            .await?;
        let first = wire.read_line(IDLE_TIMEOUT).await?;
        say!(world, self.name, "{} after {}: {first}", wire.node, self.after);
        match Reply::parse(&first) {
            Some(Reply::SubscribedAfter {
                pattern: subscribed,
                logical_time,
            }) if subscribed == pattern && logical_time == self.after => {}
            Some(Reply::Unavailable { .. } | Reply::NotLeader) => return None,
            Some(Reply::OffsetOutOfRange { start, .. }) if start > self.after => {
                self.resume_after(start);
                return None;
            }
            _ => {
                world.fail(format!(
                    "{} answered a subscription to {pattern} after {} with: {first}",
                    wire.node, self.after
                ));
                return None;
            }
        }
        self.clients.count_operation();
        loop {
            let line = wire.read_line(IDLE_TIMEOUT).await?;
            if matches!(self.handle_line(&wire, &line), Line::End) {
                return None;
            }
            if self.dice.permille(10) {
                return self.disconnect(wire).await;
            }
        }
    }

    /// Ends the connection. In half of the cases, first sends `UNSUB` and checks that no line follows its answer.
    async fn disconnect(&mut self, mut wire: Wire) -> Option<()> {
        if self.dice.permille(500) {
            return None;
        }
        let world = self.clients.cluster.world.clone();
        let pattern = self.pattern.as_str().to_owned();
        wire.send(&format!("UNSUB {pattern}")).await?;
        let answer = loop {
            let line = wire.read_line(TIMEOUT).await?;
            match Reply::parse(&line) {
                Some(Reply::Unsubscribed { .. } | Reply::NotSubscribed { .. }) => break line,
                // Other lines of the subscription may arrive before the answer to `UNSUB`.
                _ => _ = self.handle_line(&wire, &line),
            }
        };
        if let Some(more) = wire.read_line(QUIET_AFTER_UNSUB).await {
            world.fail(format!("{} sent another line after {answer}: {more}", wire.node));
        }
        world.count(Count::Unsubscribed);
        Some(())
    }

    fn handle_line(&mut self, wire: &Wire, line: &str) -> Line {
        let node = &wire.node;
        let world = self.clients.cluster.world.clone();
        match Reply::parse(line) {
            Some(Reply::Ended {
                pattern,
                reason: Ended::OffsetOutOfRange { start, .. },
            }) if pattern == self.pattern.as_str() && start > self.after => {
                self.resume_after(start);
                return Line::End;
            }
            Some(Reply::Lag { pattern, records }) if pattern == self.pattern.as_str() => {
                let behind = || world.oracle().max_pattern_lag(&self.pattern, self.after);
                self.clients.check_reported_lag(wire, records, behind);
                return Line::Nothing;
            }
            _ => {}
        }
        let record = match ReceivedRecord::parse_record_line(line) {
            Ok(record) => record,
            Err(error) => {
                world.fail(format!(
                    "{node} delivered an invalid line to {}: {line}: {error}",
                    self.pattern.as_str()
                ));
                return Line::End;
            }
        };
        let logical_time = record.logical_time().unwrap_or(0);
        if logical_time <= self.after || !self.pattern.matches(&record.topic) {
            world.fail(format!(
                "{node} delivered a wrong record to {} after {}: {line}",
                self.pattern.as_str(),
                self.after
            ));
            return Line::End;
        }
        if world.oracle().high_watermark(&record.topic) < record.offset {
            self.clients.cluster.run_oracle_checks();
        }
        world
            .oracle()
            .check_no_record_missed(node, &self.pattern, (self.after, logical_time), 0);
        world
            .oracle()
            .check_was_live(&world, node, logical_time, wire.applied_at_start);
        self.after = logical_time;
        world.oracle().check_received_record(&world, record, node);
        world.count(Count::Matched);
        Line::Record
    }

    /// Continues after the Lamport time `start`, because retention deleted the records up to it.
    fn resume_after(&mut self, start: u64) {
        let world = &self.clients.cluster.world;
        if self.pattern.as_str() == TOPICS_WITH_SETTINGS {
            world.fail("retention ended a subscription to topics with settings".to_owned());
        }
        world.count(Count::PatternOutOfRange);
        self.after = start;
    }
}
