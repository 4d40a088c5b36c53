//! Checks the further features of streams with a simulated shop. The oracle tracks independently what the reference
//! state has stored.
//!
//! - No message is stored twice, however late its publisher repeats it, and a batch is stored whole.
//! - An order stays until it is billed. It is billed once, in the order of its subject. At the end it is deleted,
//!   unless an advisory says that it was given up.
//! - Each schedule fires once, and each session gets one marker.
//! - A session expires by the simulation's true time, even across a period without a leader.

use std::collections::{BTreeMap, BTreeSet};

use wiber_protocol::{record::Record, rpc::PublishOutcome};
use wiber_state::State;

use super::Oracle;
use crate::{count::Count, settings::Fault, world::World};

pub(crate) const ORDERS: &str = "SHOP_ORDERS";
pub(crate) const BILLS: &str = "SHOP_BILLS";
pub(crate) const ALARMS: &str = "SHOP_ALARMS";
pub(crate) const TIMED_STREAM: &str = "SHOP_TIMED";
const STREAMS: [&str; 4] = [ORDERS, BILLS, ALARMS, TIMED_STREAM];
pub(crate) const TTL_US: u64 = 3_000_000;
/// Cluster time may gain or lose this much against the simulation's true time during a session's lifetime.
const CLOCK_SLACK_US: u64 = 300_000;

#[derive(Default)]
pub(super) struct Shop {
    /// The sequence number of each stored message, by `(subject, body)`.
    stored: BTreeMap<(String, String), u64>,
    acknowledged: Vec<((String, String), u64)>,
    /// The orders that have no bill yet, as `(subject, body)` by sequence number.
    unbilled: BTreeMap<u64, (String, String)>,
    given_up: BTreeSet<u64>,
    /// The subject and the body of the markers and scheduled messages that must still come.
    owed: BTreeSet<(String, String)>,

    /// The earliest and the latest simulated time at which each session is allowed to expire, by its sequence number in
    /// the stream.
    sessions: BTreeMap<u64, (u64, u64)>,
    /// A lower bound for the current simulated time, derived from the records in the log.
    known_us: u64,
}

impl Shop {
    /// Applies an atomic batch or a single record to the shop's model. Returns false if its topic is not one of the
    /// shop's `STREAMS`.
    pub(super) fn apply(
        &mut self,
        world: &World,
        records: &[Record],
        outcomes: &[PublishOutcome],
        lamport: &mut u64,
    ) -> bool {
        if !STREAMS.contains(&&*records[0].topic) {
            return false;
        }
        let mut count = 0;
        for (record, outcome) in records.iter().zip(outcomes) {
            match *outcome {
                PublishOutcome::Published { offset, .. } => {
                    (*lamport, count) = (record.lamport.max(*lamport + 1), count + 1);
                    self.store(world, record, offset);
                }
                PublishOutcome::Duplicate { .. } => world.count(Count::ShopDuplicate),
                _ => {}
            }
        }
        if count > 0 && count < records.iter().filter(|record| record.is_message()).count() {
            world.fail(format!("the batch {records:?} is stored in part"));
        }
        true
    }

    fn store(&mut self, world: &World, record: &Record, offset: u64) {
        let (subject, mut body) = (
            record.extras().key.clone().unwrap_or_default(),
            String::from_utf8_lossy(&record.body).into_owned(),
        );
        let has_true_clocks = !world.settings().clocks_are_ahead
            && !world
                .settings()
                .faults
                .iter()
                .any(|fault| matches!(fault, Fault::ClockJump | Fault::ClocksJump));
        let sent_us = record
            .id
            .split_once('@')
            .and_then(|(_, us)| us.parse::<u64>().ok())
            .filter(|_| has_true_clocks && record.synchronised);
        let slack_us = CLOCK_SLACK_US + 2 * record.error_bound_us.min(TTL_US * 100);
        self.known_us = self.known_us.max(sent_us.unwrap_or(0).saturating_sub(slack_us));
        match (&*record.topic, subject.split('.').nth(1)) {
            (ORDERS, _) => _ = self.unbilled.insert(offset, (subject.clone(), body.clone())),
            (BILLS, _) => self.bill(world, &body),
            (ALARMS, _) => {
                world.count(Count::ShopAdvisory);
                let advisory: serde_json::Value = serde_json::from_str(&body).unwrap_or_default();
                self.given_up.extend(
                    advisory["stream_seq"]
                        .as_u64()
                        .filter(|_| subject.contains("MAX_DELIVERIES")),
                );
                body = advisory["id"].to_string();
            }
            (_, Some("plan")) => _ = self.owed.insert(("timed.due".to_owned(), body.clone())),
            (_, Some("session")) if !body.is_empty() => {
                self.owed.insert((subject.clone(), String::new()));

                self.sessions.extend(sent_us.map(|us| {
                    (
                        offset,
                        ((us + TTL_US).saturating_sub(slack_us), world.now_us() + TTL_US),
                    )
                }));
            }
            _ if self.owed.remove(&(subject.clone(), body.clone())) => world.count(Count::ShopLeaderTask),
            _ => world.fail(format!("{subject} {body} is stored twice, or without a cause")),
        }
        if self.stored.insert((subject, body), offset).is_some() {
            world.fail(format!("{record:?} is stored twice"));
        }
    }

    fn bill(&mut self, world: &World, order: &str) {
        world.count(Count::ShopBilled);
        let Some((offset, (subject, _))) = self.unbilled.extract_if(.., |_, (_, body)| body == order).next()
        else {
            return world.fail(format!("the order {order} has a second bill"));
        };
        if self
            .unbilled
            .range(..offset)
            .any(|(_, (earlier, _))| *earlier == subject)
        {
            world.fail(format!("the order {order} overtakes another one of {subject}"));
        }
    }

    /// Checks the reference state after an entry: unbilled orders are still stored, and each session expires neither
    /// too early nor too late.
    pub(super) fn audit(&mut self, world: &World, reference: &State) {
        let has = |stream, offset| {
            reference
                .topics
                .get(stream)
                .is_some_and(|topic| topic.next_stored(offset) == Some(offset))
        };
        if let Some(lost) = self.unbilled.keys().find(|offset| !has(ORDERS, **offset)) {
            world.fail(format!("order {lost} is deleted before its bill"));
        }
        self.sessions.retain(|offset, (earliest_us, latest_us)| {
            let lives = has(TIMED_STREAM, *offset);
            if lives && self.known_us > *latest_us {
                world.fail(format!("session {offset} outlives its time"));
            } else if !lives && world.now_us() < *earliest_us {
                world.fail(format!("session {offset} ends before its time"));
            } else if !lives {
                world.count(Count::ShopExpired);
            }
            lives
        });
    }
}

/// Compares the streams of a node that has applied the same entries as the reference.
pub(super) fn compare(world: &World, who: &str, state: &State, reference: &State) {
    let [found, expected] = [state, reference].map(|state| {
        let topics = STREAMS.map(|name| {
            state
                .topics
                .get(name)
                .map(|topic| (topic.high_watermark, topic.records()))
        });
        (
            topics,
            state.streams.tasks.by_due_time().collect::<Vec<_>>(),
            &state.streams,
        )
    });
    if found != expected {
        world.fail(format!(
            "{who} has other streams than a node that never restarted: {found:?} instead of {expected:?}"
        ));
    }
}

impl Oracle {
    pub(crate) fn record_shop_ack(&self, subject: &str, body: &str, sequence: u64) {
        self.0
            .lock()
            .shop
            .acknowledged
            .push(((subject.to_owned(), body.to_owned()), sequence));
    }

    /// Describes one thing that the simulated shop still has to do before the simulation ends. Returns `None` if
    /// nothing is left.
    pub(crate) fn unfinished_shop_work(&self) -> Option<String> {
        let inner = self.0.lock();
        let (shop, orders) = (&inner.shop, inner.reference.topics.get(ORDERS)?);
        let lost = shop
            .acknowledged
            .iter()
            .find(|(message, sequence)| shop.stored.get(message) != Some(sequence));
        let mut kept = std::iter::successors(orders.next_stored(0), |offset| orders.next_stored(offset + 1));
        (lost.map(|lost| format!("{lost:?} is acknowledged, but not stored")))
            .or_else(|| {
                shop.unbilled
                    .keys()
                    .next()
                    .map(|offset| format!("order {offset} has no bill"))
            })
            .or_else(|| shop.owed.first().map(|owed| format!("{owed:?} is not published")))
            .or_else(|| {
                kept.find(|offset| !shop.given_up.contains(offset))
                    .map(|offset| format!("order {offset} stays without an advisory"))
            })
    }
}
