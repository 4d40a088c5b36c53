//! Checks what NATS clients see. A naive model computes the messages of each stream from the committed log.
//!
//! Real-time order is checked without the model. A *floor* is the highest sequence of a stream or a subject that any
//! client has seen. An operation that begins later must not report a lower sequence.
//!
//! The answers to clients are compared with the model only at the end of the simulation. When an answer arrives, the
//! oracle may not have read the log that far yet.

use std::collections::{BTreeMap, BTreeSet};

use wiber_protocol::record::Record;

use super::Oracle;
use crate::{count::Count, world::World};

/// A message of a stream. Its body is unique.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StreamMessage {
    pub stream: &'static str,
    pub subject: String,
    pub body: String,
}

/// A message as a consumer has delivered it.
#[derive(Clone, Debug)]
pub(crate) struct Delivered {
    pub message: StreamMessage,
    pub sequence: u64,
    pub attempt: u64,
    /// The position of this delivery among all deliveries of the consumer.
    pub number: u64,
}

#[derive(Default)]
pub(super) struct Streams {
    /// The messages that clients have sent, by body.
    sent: BTreeMap<String, StreamMessage>,
    /// The messages of each stream according to the log, including deleted ones.
    stored: BTreeMap<&'static str, Vec<StreamMessage>>,
    stored_bodies: BTreeSet<String>,
    /// What nodes have told clients about their messages, as (node, message, sequence number). `None` means that the
    /// node said the message will never be stored.
    claims: Vec<(String, StreamMessage, Option<u64>)>,
    /// For each stream and subject, the highest sequence that any client has seen, over time. An item is added whenever
    /// that sequence rises, with the time in simulated microseconds.
    floors: BTreeMap<String, Vec<(u64, u64)>>,
    /// The consumer, the sequence and the attempt of every delivery.
    deliveries: BTreeSet<(&'static str, u64, u64)>,
    /// When the acknowledgement of a consumer's message was first confirmed.
    confirmed_us: BTreeMap<(&'static str, u64), u64>,
}

impl Streams {
    /// Applies a committed record. Returns `None` if the record did not come from the NATS port. Otherwise, returns
    /// whether the record adds a message to a stream.
    pub(super) fn apply(&mut self, world: &World, record: &Record) -> Option<bool> {
        let extras = record.extras();
        let Some(conditions) = &extras.stream_message else {
            return extras.stream_op.as_ref().map(|_| false);
        };
        let body = String::from_utf8_lossy(&record.body);
        let is_this = |sent: &&StreamMessage| {
            *sent.stream == *record.topic && Some(&sent.subject) == extras.key.as_ref()
        };
        let Some(message) = self.sent.get(&*body).filter(is_this) else {
            world.fail(format!(
                "a message in {} that no client published: {body}",
                record.topic
            ));
            return Some(false);
        };
        if self.stored_bodies.contains(&*body) {
            if !record.client_id {
                world.fail(format!("{body} is in the log twice, but was sent once"));
            }
            return Some(false);
        }
        let stored = self.stored.entry(message.stream).or_default();
        if let Some((_, expected)) = &conditions.expect_subject {
            let newest = stored.iter().rposition(|old| old.subject == message.subject);
            if newest.map_or(0, |at| at as u64 + 1) != *expected {
                return Some(false);
            }
        }
        stored.push(message.clone());
        self.stored_bodies.insert(message.body.clone());
        Some(true)
    }

    fn floor_at(&self, name: &str, time_us: u64) -> u64 {
        let mut rises = self.floors.get(name).into_iter().flatten();
        let last = rises.rfind(|(at_us, _)| *at_us <= time_us);
        last.map_or(0, |(_, floor)| *floor)
    }

    fn raise_floor(&mut self, world: &World, name: &str, sequence: u64) {
        if sequence > self.floor_at(name, u64::MAX) {
            let rises = self.floors.entry(name.to_owned()).or_default();
            rises.push((world.now_us(), sequence));
        }
    }

    /// Compares everything that clients were told with the model.
    pub(super) fn check_claims(&self, world: &World) {
        for (who, message, sequence) in &self.claims {
            world.count(Count::NatsStored);
            let stored = self.stored.get(message.stream).into_iter().flatten();
            let found = (1..).zip(stored).find(|(_, stored)| *stored == message);
            let found = found.map(|(sequence, _)| sequence);
            if found != *sequence {
                return world.fail(format!(
                    "{who} reported the sequence {sequence:?} for {message:?}, but the log says {found:?}"
                ));
            }
        }
    }
}

impl Oracle {
    /// Notes that a client is about to send a message for the first time.
    pub(crate) fn record_nats_publish(&self, message: &StreamMessage) {
        let sent = &mut self.0.lock().streams.sent;
        sent.insert(message.body.clone(), message.clone());
    }

    /// Returns the highest sequence of a stream or a subject that a client knew at this time.
    pub(crate) fn nats_floor(&self, name: &str, time_us: u64) -> u64 {
        self.0.lock().streams.floor_at(name, time_us)
    }

    /// Records that the node `who` reported a sequence for a message, so that the claim is checked at the end. Pass
    /// `None` if the node claimed that the message will never be stored.
    pub(crate) fn record_nats_claim(
        &self,
        world: &World,
        who: &str,
        message: &StreamMessage,
        sequence: Option<u64>,
    ) {
        let streams = &mut self.0.lock().streams;
        streams.claims.push((who.to_owned(), message.clone(), sequence));
        for name in [message.stream, &message.subject] {
            streams.raise_floor(world, name, sequence.unwrap_or(0));
        }
    }

    /// Checks that a strong read of a stream or a subject is not stale: `sequence` must be at least `floor`, the
    /// highest sequence that any client had seen when the read began. Then records that a client has seen `sequence`.
    pub(crate) fn check_nats_strong_read(
        &self,
        world: &World,
        who: &str,
        name: &str,
        floor: u64,
        sequence: u64,
    ) {
        world.count(Count::NatsStrongRead);
        if sequence < floor {
            world.fail(format!(
                "{who} said that {name} ends at {sequence}, but {floor} was known before the request"
            ));
        }
        self.0.lock().streams.raise_floor(world, name, sequence);
    }

    /// Checks a delivery to a pull that began at `asked_us`.
    pub(crate) fn check_nats_delivery(
        &self,
        world: &World,
        who: &str,
        consumer: &'static str,
        delivered: &Delivered,
        asked_us: u64,
    ) {
        let Delivered {
            sequence, attempt, ..
        } = *delivered;
        self.record_nats_claim(world, who, &delivered.message, Some(sequence));
        let streams = &mut self.0.lock().streams;
        world.count(if attempt == 1 {
            Count::NatsDelivered
        } else {
            Count::NatsRedelivered
        });
        if !streams.deliveries.insert((consumer, sequence, attempt)) {
            world.fail(format!(
                "{who} sent attempt {attempt} of message {sequence} of {consumer} a second time"
            ));
        }
        if streams
            .confirmed_us
            .get(&(consumer, sequence))
            .is_some_and(|at_us| *at_us < asked_us)
        {
            world.fail(format!(
                "{who} sent message {sequence} of {consumer} to a pull that began after its acknowledgement was confirmed"
            ));
        }
    }

    pub(crate) fn record_nats_confirmed_ack(&self, world: &World, consumer: &'static str, sequence: u64) {
        let confirmed_us = &mut self.0.lock().streams.confirmed_us;
        confirmed_us.entry((consumer, sequence)).or_insert(world.now_us());
    }

    /// Returns the first of these messages that the consumer has sent to no client.
    pub(crate) fn nats_undelivered(
        &self,
        consumer: &'static str,
        mut sequences: impl Iterator<Item = u64>,
    ) -> Option<u64> {
        let deliveries = &self.0.lock().streams.deliveries;
        sequences.find(|sequence| {
            let mut attempts = deliveries.range((consumer, *sequence, 0)..(consumer, sequence + 1, 0));
            attempts.next().is_none()
        })
    }

    /// Returns the last sequence of a stream in the oracle's log.
    pub(crate) fn nats_end(&self, stream: &str) -> u64 {
        self.0.lock().streams.stored.get(stream).map_or(0, Vec::len) as u64
    }
}
