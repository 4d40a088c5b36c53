//! A simulated client that subscribes to a pattern of topics. The records must arrive in the order of the log, even if
//! the client continues at another node.

use std::time::Duration;

use wiber_protocol::{
    line::{Ended, Reply},
    pattern::Pattern,
};

use super::{Clients, TIMEOUT, Wire, topics::WITH_SETTINGS};
use crate::{count::Count, dice::Dice, say, world::oracle::Shown};

/// If no record arrives for this long, the subscriber disconnects and connects to a random node.
const BORED: Duration = Duration::from_secs(2);
/// After the answer to `UNSUB`, the subscriber listens for this time to check that no further line arrives.
const QUIET: Duration = Duration::from_millis(200);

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
            tokio::time::sleep(self.dice.pause(1, 100)).await;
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
        let first = wire.line(BORED).await?;
        say!(world, self.name, "{} after {}: {first}", wire.node, self.after);
        match Reply::parse(&first) {
            Some(Reply::SubscribedAfter {
                pattern: subscribed,
                logical_time,
            }) if subscribed == pattern && logical_time == self.after => {}
            Some(Reply::Unavailable { .. } | Reply::NotLeader) => return None,
            Some(Reply::OffsetOutOfRange { start, .. }) if start > self.after => {
                self.go_on_after(start);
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
        self.clients.operation();
        loop {
            let line = wire.line(BORED).await?;
            if matches!(self.line(&wire, &line), Line::End) {
                return None;
            }
            if self.dice.permille(10) {
                return self.end(wire).await;
            }
        }
    }

    /// Ends the connection. In half of the cases, first sends `UNSUB` and checks that no line follows its answer.
    async fn end(&mut self, mut wire: Wire) -> Option<()> {
        if self.dice.permille(500) {
            return None;
        }
        let world = self.clients.cluster.world.clone();
        let pattern = self.pattern.as_str().to_owned();
        wire.send(&format!("UNSUB {pattern}")).await?;
        let answer = loop {
            let line = wire.line(TIMEOUT).await?;
            match Reply::parse(&line) {
                Some(Reply::Unsubscribed { .. } | Reply::NotSubscribed { .. }) => break line,
                // Other lines of the subscription may arrive before the answer to `UNSUB`.
                _ => _ = self.line(&wire, &line),
            }
        };
        if let Some(more) = wire.line(QUIET).await {
            world.fail(format!("{} sent another line after {answer}: {more}", wire.node));
        }
        world.count(Count::Unsubscribed);
        Some(())
    }

    fn line(&mut self, wire: &Wire, line: &str) -> Line {
        let node = &wire.node;
        let world = self.clients.cluster.world.clone();
        match Reply::parse(line) {
            Some(Reply::Ended {
                pattern,
                reason: Ended::OffsetOutOfRange { start, .. },
            }) if pattern == self.pattern.as_str() && start > self.after => {
                self.go_on_after(start);
                return Line::End;
            }
            Some(Reply::Lag { pattern, records }) if pattern == self.pattern.as_str() => {
                let behind = || world.oracle().most_matching(&self.pattern, self.after);
                self.clients.lags(wire, records, behind);
                return Line::Nothing;
            }
            _ => {}
        }
        let record = match Shown::record(line) {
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
            self.clients.cluster.look();
        }
        world
            .oracle()
            .follows(node, &self.pattern, (self.after, logical_time), 0);
        world
            .oracle()
            .was_live(&world, node, logical_time, wire.applied_at_start);
        self.after = logical_time;
        world.oracle().shown(&world, record, node);
        world.count(Count::Matched);
        Line::Record
    }

    /// Continues after the Lamport time `start`, because retention deleted the records up to it.
    fn go_on_after(&mut self, start: u64) {
        let world = &self.clients.cluster.world;
        if self.pattern.as_str() == WITH_SETTINGS {
            world.fail("retention ended a subscription to topics with settings".to_owned());
        }
        world.count(Count::PatternOutOfRange);
        self.after = start;
    }
}
