//! A simulated client that subscribes to a pattern and lets the node sort the records by their time of origin. Every
//! record must arrive. The records must be sorted, except for records that the node marks as late.

use std::{collections::BTreeSet, time::Duration};

use wiber_protocol::{
    line::{Ended, RecordDetails, Reply},
    pattern::Pattern,
};

use super::{Clients, Wire};
use crate::{count::Count, dice::Dice, say, world::oracle::ReceivedRecord};

/// If no record arrives for this long, the subscriber disconnects and connects to a random node.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct OrderedSubscriber {
    clients: Clients,
    name: String,
    dice: Dice,
    sorted: OrderChecker,
}

/// Checks that the records of a subscription arrive sorted by time of origin, and that none is missing.
pub(super) struct OrderChecker {
    clients: Clients,
    pub(super) pattern: Pattern,
    /// All matching records up to this Lamport time have arrived. The next subscription starts after it.
    pub(super) after: u64,
    /// The Lamport times of the records that have arrived in this subscription. Contains only times greater than
    /// `after`.
    shown: BTreeSet<u64>,
    /// The sort key of the last received record that was not marked as late.
    last: Option<SortKey>,
}

/// The key for sorting records by time of origin: cluster time in microseconds, then Lamport time, then node name.
type SortKey = (i64, u64, String);

fn sort_key(record: &RecordDetails) -> SortKey {
    (record.corrected_us, record.logical_time, record.node.clone())
}

impl Clients {
    pub(super) fn ordered_subscriber(&self, number: u64, pattern: &str) -> OrderedSubscriber {
        OrderedSubscriber {
            clients: self.clone(),
            name: format!("order{number}"),
            dice: self.dice("ordered", number),
            sorted: self.order_checker(pattern),
        }
    }

    pub(super) fn order_checker(&self, pattern: &str) -> OrderChecker {
        OrderChecker {
            clients: self.clone(),
            pattern: Pattern::new(pattern).unwrap_or_else(|error| panic!("{pattern}: {error}")),
            after: 0,
            shown: BTreeSet::new(),
            last: None,
        }
    }
}

impl OrderedSubscriber {
    pub(super) async fn run(mut self) {
        loop {
            tokio::time::sleep(self.dice.duration_between(1, 100)).await;
            if let Some(wire) = self.clients.connect(&self.dice) {
                self.follow(wire).await;
            }
            self.sorted.begin_again();
        }
    }

    async fn follow(&mut self, mut wire: Wire) -> Option<()> {
        let world = self.clients.cluster.world.clone();
        let order_ms = self.dice.pick(&[1, 20, 100, 500]);
        let command = format!(
            "SUBSCRIBE {} --after {} --order {order_ms}",
            self.sorted.pattern.as_str(),
            self.sorted.after
        );
        wire.send(&command).await?;
        let first = wire.read_line(IDLE_TIMEOUT).await?;
        say!(world, self.name, "{} {command}: {first}", wire.node);
        match Reply::parse(&first) {
            Some(Reply::SubscribedAfter { logical_time, .. }) if logical_time == self.sorted.after => {}
            Some(Reply::Unavailable { .. } | Reply::NotLeader) => return None,
            Some(Reply::OffsetOutOfRange { start, .. }) if start > self.sorted.after => {
                self.sorted.after = start;
                return None;
            }
            _ => {
                world.fail(format!("{} answered {command} with: {first}", wire.node));
                return None;
            }
        }
        self.clients.count_operation();
        loop {
            let line = wire.read_line(IDLE_TIMEOUT).await?;
            match Reply::parse(&line) {
                Some(Reply::Ended {
                    reason: Ended::OffsetOutOfRange { start, .. },
                    ..
                }) if start > self.sorted.after => {
                    self.sorted.after = start;
                    return None;
                }
                Some(Reply::Lag { records, .. }) => {
                    let OrderChecker { pattern, after, .. } = &self.sorted;
                    let behind = || world.oracle().max_pattern_lag(pattern, *after);
                    self.clients.check_reported_lag(&wire, records, behind);
                    continue;
                }
                _ => {}
            }
            let Ok(record) = RecordDetails::parse(&line) else {
                world.fail(format!("{} delivered to {command}: {line}", wire.node));
                return None;
            };
            self.sorted.check_record(&wire.node, record)?;
            if self.dice.permille(10) {
                return None;
            }
        }
    }
}

impl OrderChecker {
    /// Resets the checks for a new subscription, which may deliver some records again.
    pub(super) fn begin_again(&mut self) {
        self.shown.clear();
        self.last = None;
    }

    /// Checks a received record. Returns `None` if the check failed.
    pub(super) fn check_record(&mut self, node: &str, mut record: RecordDetails) -> Option<()> {
        let world = self.clients.cluster.world.clone();
        let is_late = std::mem::take(&mut record.late);
        let logical_time = record.logical_time;
        let is_behind = self.last.as_ref().is_some_and(|last| sort_key(&record) < *last);
        if is_late != is_behind || !self.pattern.matches(&record.topic) {
            world.fail(format!(
                "{node} delivered a record in the wrong order after {:?} (late: {is_late}): {record:?}",
                self.last
            ));
            return None;
        }
        if logical_time <= self.after || !self.shown.insert(logical_time) {
            world.fail(format!(
                "{node} delivered a record twice by time of origin: {record:?}"
            ));
            return None;
        }
        if world.oracle().high_watermark(&record.topic) < record.offset {
            self.clients.cluster.run_oracle_checks();
        }
        let oracle = world.oracle();
        if is_late {
            world.count(Count::Late);
        } else {
            self.last = Some(sort_key(&record));
            // Every matching record that was committed before `record` and has a smaller sort key must have arrived
            // already. Otherwise, fail the simulation.
            let range = (self.after, logical_time);
            let is_missing = |known: &RecordDetails| {
                !self.shown.contains(&known.logical_time) && sort_key(known) < sort_key(&record)
            };
            let (missing, is_known) = oracle.first_matching(&self.pattern, range, is_missing);
            if let Some(missing) = missing {
                world.fail(format!(
                    "{node} delivered {record:?} by time of origin without the earlier {missing:?}"
                ));
                return None;
            }
            if is_known {
                world.count(Count::Ordered);
            }
        }
        let highest = self.shown.last().copied().unwrap_or(0);
        let not_shown = |known: &RecordDetails| !self.shown.contains(&known.logical_time);
        let (first_open, is_known) = oracle.first_matching(&self.pattern, (self.after, highest), not_shown);
        match first_open {
            Some(open) => self.after = open.logical_time - 1,
            None if is_known => self.after = highest,
            None => {}
        }
        self.shown = self.shown.split_off(&(self.after + 1));
        oracle.check_received_record(&world, ReceivedRecord::from_record_line(record), node);
        Some(())
    }
}
