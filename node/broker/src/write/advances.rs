//! An *advance request* asks for the next messages of a NATS consumer before they exist. The leader keeps the request in
//! memory, and appends it after the next matching message. So the message and its delivery share a commit.
//!
//! In the log, an advance request looks like any other request. It is either appended or withdrawn, never both.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::Instant;
use wiber_protocol::{
    record::Record,
    stream_op::{ConsumerDefinition, ConsumerOp, StreamOp},
};
use wiber_state::{Command, Key, Selector, State};

use crate::rpc::link::Link;

/// The leader keeps at most this many requests for future messages, and refuses the rest. Such a request lets a message
/// and its delivery share one commit. Without it, the delivery needs a second commit.
const MAX_ADVANCE_REQUESTS: usize = 128;
/// The leader matches requests for future messages against only the first records of each batch. This is how many.
const COMPARED_RECORDS: usize = 32;
/// How long the leader remembers a request for future messages after the request has expired. During this time, the
/// requesting node can still learn that its request never reached the log.
const EXPIRED_REQUEST_RETENTION: Duration = Duration::from_secs(5);

struct AdvanceRequest {
    record: Record,
    key: Key,
    definition: Arc<ConsumerDefinition>,
    term: u64,
    until: Instant,
    /// The link to the requesting node. `None` if the leader itself made the request.
    link: Option<Link>,
}

/// The requests that wait for a consumer's future messages, keyed by their `receiver` id.
#[derive(Default)]
pub(crate) struct AdvanceRequests(Mutex<BTreeMap<u64, AdvanceRequest>>);

impl AdvanceRequests {
    /// Stores `record`, a request for a consumer's future messages, so that a later batch of the Raft term `term` can
    /// include it. Returns false if the request is refused.
    pub(crate) fn store_request(
        &self,
        state: &State,
        record: Record,
        term: u64,
        until: Instant,
        link: Option<Link>,
    ) -> bool {
        let Command::Stream(StreamOp::Consumer(name, ConsumerOp::Deliver(request))) =
            Command::classify(&record)
        else {
            return false;
        };
        let (key, receiver) = (Key::nats(record.topic.clone(), name.as_str()), request.receiver);
        let (mut all, now) = (self.0.lock(), Instant::now());
        all.retain(|_, advance| now < advance.until + EXPIRED_REQUEST_RETENTION);
        let Some(consumer) = state
            .consumers
            .get(&key)
            .filter(|_| all.len() < MAX_ADVANCE_REQUESTS)
        else {
            return false;
        };
        let definition = consumer.definition.clone();
        all.insert(
            receiver,
            AdvanceRequest {
                record,
                key,
                definition,
                term,
                until,
                link,
            },
        );
        true
    }

    /// Withdraws a request. Returns false if it was already appended or forgotten.
    pub(crate) fn withdraw(&self, receiver: u64) -> bool {
        self.0.lock().remove(&receiver).is_some()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// Removes and returns the waiting requests that one of `records` can serve. The caller appends them after
    /// `records`. If several nodes wait for the same consumer, returns only the request of the node whose turn is next.
    pub(super) fn take_matching(&self, state: &State, term: u64, records: &[Record]) -> Vec<Record> {
        let (mut all, now) = (self.0.lock(), Instant::now());
        let mut due = Vec::new();
        for (receiver, advance) in all
            .iter()
            .filter(|(_, advance)| advance.term == term && now < advance.until)
        {
            let (stream, node) = (&advance.key.topic, &advance.record.node);
            let selector = Selector::for_subjects(stream, &advance.definition.filters);
            let is_wanted = |record: &&Record| {
                record.topic == *stream
                    && record.is_message()
                    && selector.matches(record.extras().key.as_deref().unwrap_or(stream))
            };
            if let Some(message) = records.iter().take(COMPARED_RECORDS).find(is_wanted)
                && advance.link.as_ref().is_none_or(Link::is_connected)
                && let Some(consumer) = state.consumers.get(&advance.key)
            {
                due.push((
                    advance.key.clone(),
                    (
                        consumer.nats.turns.contains(node),
                        consumer.nats.turns.nodes_ahead_of(node),
                    ),
                    *receiver,
                    message,
                ));
            }
        }
        due.sort_by(|a, b| (&a.0, a.1).cmp(&(&b.0, b.1)));
        due.dedup_by(|a, b| a.0 == b.0);
        // Give the waiting request the timestamps of the message that it will deliver. The request's time becomes the
        // delivery time, and a delivery must not be dated before its message.
        let take = |(.., receiver, message): (_, _, u64, &Record)| {
            let Record {
                ts_us,
                corrected_us,
                error_bound_us,
                synchronised,
                ..
            } = *message;
            Some(Record {
                ts_us,
                corrected_us,
                error_bound_us,
                synchronised,
                ..all.remove(&receiver)?.record
            })
        };
        due.into_iter().filter_map(take).collect()
    }
}
