//! Checks everything that nodes and clients report against the committed log.
//!
//! The oracle also checks linearizability. Clients learn offsets from acknowledgements and strong reads. Every later
//! publish must get a higher offset, and every later strong read must reach the highest offset that a client knew.
//! [`short`] checks some of the operations again, with the library `stateright`.

pub(crate) mod chat;
mod clocks;
mod groups;
mod log;
mod matching;
mod nats;
mod revocations;
pub(crate) mod rooms;
mod schedules;
pub(crate) mod shop;
mod short;
mod shown;
mod steps;
mod stored;
mod tasks;
mod topics;
mod window;

use std::collections::BTreeMap;

use parking_lot::Mutex;
use wiber_protocol::{
    config::Retention,
    ids::{RaftId, Vote},
    line::{HEADER_CORRELATION_ID, HEADER_REPLY_TO},
    record::Record,
};

use self::{
    groups::GroupOracle, log::CommittedLog, short::Histories, stored::Stored, topics::Requests,
    window::Window,
};
pub use self::{
    groups::HandOut,
    log::{Cursor, read_all},
    short::Operation,
    shown::ReceivedRecord,
    topics::{Page, Query},
};
pub(crate) use self::{
    nats::{Delivered, StreamMessage},
    steps::{AwaitedInput, JobInLog, Report},
    tasks::{RequestKind, SeenAttempt},
};
use crate::{count::Count, world::World};

/// A client's publish. All retries of a message belong to the same publish.
#[derive(Clone, Debug)]
pub struct Publish {
    pub topic: String,
    /// The body. Its first word is unique.
    pub body: Vec<u8>,
    pub headers: Headers,
    pub ids: IdSource,
}

/// How a record gets its id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IdSource {
    /// The simulated client uses the first word of the body as the id. It may also leave out the id, but then it sends
    /// the record only once.
    FirstWord,
    /// The client library creates the id. It may send the record again with the same id.
    Library,
}

/// The headers that a record must have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Headers {
    These(Vec<(String, String)>),
    /// The headers that the client library adds to a request: the topic for the reply, and the request's own id.
    OfRequest,
}

impl Headers {
    pub const NONE: Self = Self::These(Vec::new());

    fn match_record(&self, record: &Record) -> bool {
        match self {
            Self::These(headers) => record.headers == *headers,
            Self::OfRequest => match record.headers.as_slice() {
                [(reply_to, inbox), (correlation_id, id)] => {
                    reply_to == HEADER_REPLY_TO
                        && inbox.starts_with("_inbox.")
                        && correlation_id == HEADER_CORRELATION_ID
                        && *id == record.id
                }
                _ => false,
            },
        }
    }
}

/// The offset and the Lamport time that an acknowledgement reported for a record. Each is `None` if it was not
/// reported.
#[derive(Clone, Copy, Debug, Default)]
pub struct AckedPosition {
    pub offset: Option<u64>,
    pub logical_time: Option<u64>,
}

/// The oracle of one simulation, which checks everything that nodes and clients report.
#[derive(Default)]
pub struct Oracle(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    log: CommittedLog,
    /// All publishes, by the first word of their body.
    publishes: BTreeMap<String, KnownPublish>,
    /// For each topic, the highest offset that a client knows from an acknowledgement or a strong read.
    floors: BTreeMap<String, u64>,
    leaders: BTreeMap<u64, RaftId>,
    /// Whether nodes start with old data folders. If so, a voter can forget its vote, so the oracle tolerates two
    /// leaders in one term.
    forgets_votes: bool,
    /// Records that clients received and that the oracle still has to find in a node's committed log.
    unproven: Vec<(String, ReceivedRecord)>,
    /// Deletions by retention that nodes reported to clients, and that the oracle has not confirmed yet. Each item is
    /// the client, the topic and the last deleted offset.
    open_drops: Vec<(String, String, u64)>,
    /// Checks of pattern subscriptions that wait until the oracle has read more of the log.
    open_steps: Vec<matching::ConsecutiveRecords>,
    /// Acknowledged records that the oracle has not found in the log yet. Each item is the first word of the body, and
    /// the client's name.
    unlocated: Vec<(String, String)>,
    histories: Histories,
    book: GroupOracle,
    /// The reference state, which applies the same log as the nodes but never restarts. See `groups/engine.rs`.
    reference: wiber_state::State,
    requests: Requests,
    streams: nats::Streams,
    shop: shop::Shop,
    schedules: schedules::Schedules,
    revocations: revocations::Revocations,
    tasks: tasks::Tasks,
    steps: steps::StepOracle,
    chat: chat::Chat,
    rooms: rooms::Rooms,
    window: Window,
    /// The `id_expired` answers that the oracle has not confirmed yet. Each item is the client that got the answer, the
    /// topic and the id.
    open_expired: Vec<(String, String, String)>,
    retention: Retention,
}

#[derive(Debug)]
struct KnownPublish {
    publish: Publish,
    /// The highest offset of the topic that any client knew when this record was first sent. The record's own offset
    /// must be higher.
    floor: u64,
    /// When the client first sent the record, in simulated microseconds.
    asked_us: u64,
    offset: Option<u64>,
    /// The id of the stored record. Empty until the record is stored.
    id: String,
    acknowledged: bool,
    /// Whether the client was told that the record is not stored and never will be.
    refused: bool,
}

impl KnownPublish {
    fn key(&self) -> &str {
        key_of(&self.publish.body)
    }
}

impl Oracle {
    /// Checks that the leader `who` voted for itself, and that no other node leads in the same term.
    pub fn check_leader(&self, world: &World, who: &str, vote: Vote, from: RaftId) {
        if vote.voted_for != from {
            return world.fail(format!(
                "{who} leads in term {} with a vote for {}",
                vote.term, vote.voted_for
            ));
        }
        let leader = *self.0.lock().leaders.entry(vote.term).or_insert_with(|| {
            world.count(Count::LeaderOfTerm);
            from
        });
        if leader != from && !self.0.lock().forgets_votes {
            world.fail(format!(
                "term {} has two leaders: {leader} and {from} ({who})",
                vote.term
            ));
        }
    }

    /// Tells the oracle that nodes can start from outdated data folders, and so forget the votes that they have cast.
    pub fn expects_forgotten_votes(&self) {
        self.0.lock().forgets_votes = true;
    }

    /// Tells the oracle the retention settings of the nodes.
    pub fn expects_retention(&self, retention: Retention) {
        self.0.lock().retention = retention;
    }

    /// Registers a message with the oracle. Call it just before the client sends the message for the first time.
    pub fn register_publish(&self, world: &World, publish: Publish) {
        let mut inner = self.0.lock();
        let floor = inner.floors.get(&publish.topic).copied().unwrap_or(0);
        let known = KnownPublish {
            floor,
            asked_us: world.now_us(),
            offset: None,
            id: String::new(),
            acknowledged: false,
            refused: false,
            publish,
        };
        let key = known.key().to_owned();
        inner
            .histories
            .begin(&known.publish.topic, Operation::Publish(key.clone()));
        inner.publishes.insert(key, known);
    }

    /// Checks the acknowledgement of the message whose body begins with the word `key`.
    pub fn check_acknowledgement(&self, world: &World, key: &str, told: AckedPosition, who: &str) {
        let mut inner = self.0.lock();
        let inner = &mut *inner;
        let Some(known) = inner.publishes.get_mut(key) else {
            return world.fail(format!("{who} acknowledged {key}, which no client published"));
        };
        known.acknowledged = true;
        let topic = known.publish.topic.clone();
        if let Some(record) = known.offset.and_then(|at| inner.log.record(&topic, at))
            && (told.offset.is_some_and(|offset| offset != record.offset)
                || told.logical_time.is_some_and(|time| time != record.logical_time))
        {
            return world.fail(format!(
                "{who} reported {told:?} for {key}; the log has offset {} and Lamport time {}",
                record.offset, record.logical_time
            ));
        }
        if let Some(offset) = known.offset {
            world.count(Count::AckKept);
            inner
                .histories
                .end(&topic, &Operation::Publish(key.to_owned()), offset);
            raise_floor(&mut inner.floors, &topic, offset);
        } else {
            // The oracle has not read the record from a node yet, so the check is repeated later.
            inner.unlocated.push((key.to_owned(), who.to_owned()));
        }
    }

    /// Records that a client's message was definitively refused: it is not stored, and must never be stored later.
    pub fn record_refusal(&self, world: &World, key: &str, who: &str) {
        let mut inner = self.0.lock();
        world.count(Count::RefusedForGood);
        if let Some(known) = inner.publishes.get_mut(key) {
            known.refused = true;
            if known.offset.is_some() {
                world.fail(format!("{who} was told that {key} is not stored, but it is"));
            }
        }
    }

    /// Records a node's report to the client `who` that the records of `topic` before `start` are deleted. The oracle
    /// checks the report against the log.
    pub fn record_reported_deletion(&self, world: &World, topic: &str, start: u64, who: &str) {
        let mut inner = self.0.lock();
        if inner.log.is_dropped(topic, start - 1) {
            world.count(Count::Dropped);
        } else {
            let open = (who.to_owned(), topic.to_owned(), start - 1);
            inner.open_drops.push(open);
        }
    }

    /// Checks that a client's records were stored in the order they were published. Only two kinds of client have this
    /// guarantee: the library's ordered publisher, and a single connection without retries.
    pub fn check_publish_order(&self, world: &World, keys: &[String]) {
        let inner = self.0.lock();
        let offsets: Option<Vec<u64>> = keys.iter().map(|key| inner.publishes.get(key)?.offset).collect();
        let Some(offsets) = offsets else { return };
        world.count(Count::ConnectionOrder);
        if !offsets.is_sorted() {
            world.fail(format!(
                "records published in the order {keys:?} have the offsets {offsets:?}"
            ));
        }
    }

    /// Records the start of a strong read. Returns the highest offset that any client has seen so far. The read's
    /// answer must reach that offset.
    pub fn strong_read_begins(&self, topic: &str, reader: usize) -> u64 {
        let mut inner = self.0.lock();
        inner.histories.begin(topic, Operation::Read(reader));
        inner.floors.get(topic).copied().unwrap_or(0)
    }

    /// Checks that the answer to a strong read reaches the offset `floor`, which [`Self::strong_read_begins`] returned.
    pub fn check_strong_read(
        &self,
        world: &World,
        topic: &str,
        reader: usize,
        floor: u64,
        high_watermark: u64,
        who: &str,
    ) {
        world.count(Count::StrongRead);
        if high_watermark < floor {
            return world.fail(format!(
                "a strong read of {topic} through {who} ended at offset {high_watermark}, but {floor} was acknowledged before it began"
            ));
        }
        let mut inner = self.0.lock();
        inner
            .histories
            .end(topic, &Operation::Read(reader), high_watermark);
        raise_floor(&mut inner.floors, topic, high_watermark);
    }

    /// Removes a strong read that got no answer from the history of operations.
    pub fn strong_read_failed(&self, topic: &str, reader: usize) {
        self.0.lock().histories.forget(topic, &Operation::Read(reader));
    }

    /// Checks a record that a client received. If the record is not in the oracle's log yet, the check is repeated
    /// later.
    pub fn check_received_record(&self, world: &World, record: ReceivedRecord, who: &str) {
        let mut inner = self.0.lock();
        match inner.log.find(&record) {
            Some(known) => compare(world, known, &record, who),
            None => inner.unproven.push((who.to_owned(), record)),
        }
    }

    /// Retries the checks that the oracle postponed because it had not seen enough of the log.
    pub fn retry_deferred_checks(&self, world: &World) {
        let mut inner = self.0.lock();
        let inner = &mut *inner;
        if inner.log.is_current() {
            inner.retry_gap_checks(world);
            inner.requests.check_answers(world);
            inner.tasks.check_answers(world);
            inner.steps.check_reports(world);
        }
        inner.confirm_expired_ids(world);
        inner.check_deliveries(world);
        inner
            .unproven
            .retain(|(who, record)| match inner.log.find(record) {
                Some(known) => {
                    compare(world, known, record, who);
                    false
                }
                None => true,
            });
        inner.open_drops.retain(|(_, topic, offset)| {
            let is_open = !inner.log.is_dropped(topic, *offset);
            if !is_open {
                world.count(Count::Dropped);
            }
            is_open
        });
        let (publishes, floors, histories) = (&inner.publishes, &mut inner.floors, &mut inner.histories);
        inner.unlocated.retain(|(key, _)| {
            let Some(known) = publishes.get(key) else {
                return false;
            };
            let Some(offset) = known.offset else { return true };
            world.count(Count::AckKept);
            histories.end(&known.publish.topic, &Operation::Publish(key.clone()), offset);
            raise_floor(floors, &known.publish.topic, offset);
            false
        });
        let (log, unlocated) = (&inner.log, &inner.unlocated);
        let held = |operation: &Operation| match operation {
            Operation::Publish(key) => publishes.get(key).is_some_and(|known| known.offset.is_some()),
            Operation::Read(_) => false,
        };
        // Return a topic's length only if the oracle's log contains all acknowledged records of the topic. Otherwise
        // the length would be too low.
        let known = |topic: &str| {
            let topic_of = |key: &String| publishes.get(key).map(|known| &known.publish.topic);
            let is_missed = unlocated
                .iter()
                .any(|(key, _)| topic_of(key).is_some_and(|of| of == topic));
            (!is_missed).then(|| log.high_watermark(topic))
        };
        histories.check_complete_histories(world, held, known);
    }

    /// Runs the final checks. Fails the simulation if a postponed check still cannot be completed. Call it only after
    /// all faults have ended and the oracle has read the logs of all nodes.
    pub fn run_final_checks(&self, world: &World) {
        self.retry_deferred_checks(world);
        let inner = self.0.lock();
        if let Some((who, record)) = inner.unproven.first() {
            world.fail(format!(
                "{who} returned offset {} of {}, but no node has that record",
                record.offset, record.topic
            ));
        }
        if let Some((who, topic, offset)) = inner.open_drops.first() {
            world.fail(format!(
                "{who} was told that offset {offset} of {topic} is deleted, but it is not"
            ));
        }
        let lost = |known: &&KnownPublish| known.acknowledged && known.offset.is_none();
        if let Some(known) = inner.publishes.values().find(lost) {
            world.fail(format!(
                "an acknowledged record is lost: {} in {}",
                known.key(),
                known.publish.topic
            ));
        }
        inner.histories.check(world);
        inner.check_groups_at_end(world);
        inner.check_expired_at_end(world);
        inner.streams.check_claims(world);
    }

    /// Returns the number of log entries that are known to be committed.
    pub fn committed_entry_count(&self) -> u64 {
        self.0.lock().log.len()
    }

    /// Returns all topics that have records and never have gaps.
    pub fn topics(&self) -> Vec<String> {
        self.0.lock().log.topics()
    }

    /// Returns the highest offset of `topic` that any client has seen in an acknowledgement or a strong read.
    pub fn floor(&self, topic: &str) -> u64 {
        self.0.lock().floors.get(topic).copied().unwrap_or(0)
    }

    /// Returns the last offset of a topic in the oracle's log.
    pub fn high_watermark(&self, topic: &str) -> u64 {
        self.0.lock().log.high_watermark(topic)
    }
}

fn raise_floor(floors: &mut BTreeMap<String, u64>, topic: &str, offset: u64) {
    let floor = floors.entry(topic.to_owned()).or_default();
    *floor = offset.max(*floor);
}

fn compare(world: &World, known: &Stored, shown: &ReceivedRecord, who: &str) {
    world.count(Count::LamportRises);
    if !shown.equals_stored(known) {
        world.fail(format!(
            "{who} returned {shown:?}, but the log has {:?}",
            known.line
        ));
    }
}

/// Returns the first word of a message body. The oracle uses this word as the key of the publish.
pub fn key_of(body: &[u8]) -> &str {
    let word = body.split(|byte| *byte == b' ').next().unwrap_or_default();
    std::str::from_utf8(word).unwrap_or_default()
}
