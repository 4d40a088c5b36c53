//! Reconstructs the path of one message through the cluster from the trace.

mod facts;
mod spans;
#[cfg(test)]
mod tests;
mod texts;

use wiber_api::message::{
    FollowedMessage, MessageLane, MessagePlace, MessageSpan, MessageStep as Step, MessageWay,
};
use wiber_protocol::event::{EventKind, TraceEvent};

pub(super) use self::facts::is_acknowledgement;
use self::{
    facts::{MessageFacts, has_record},
    spans::Spans,
};
use super::{TraceExcerpt, exchange::TimeCorrections, roster::Roster};

/// Maximum number of acknowledged messages that one search examines.
const MAX_CANDIDATES: usize = 300;
/// A message's events are searched for within this many trace events before and after its acknowledgement.
const NEIGHBOURHOOD_EVENTS: usize = 1_500;
/// A step's usual duration is the median over a sample of messages. The sample has at most this many messages, and
/// needs at least [`MIN_SAMPLES`].
const MAX_SAMPLES: usize = 20;
const MIN_SAMPLES: usize = 3;
/// A node records the arrival of a message within this time of stamping it.
const MAX_ARRIVAL_GAP_US: u64 = 2_000;

/// What identifies a message in the trace.
pub(crate) struct TracedMessage {
    pub(crate) place: MessagePlace,
    /// The node that received the message.
    pub(crate) node: String,
    pub(crate) index: u64,
    pub(crate) lamport: u64,
    pub(crate) received_us: i64,
}

impl From<&FollowedMessage> for TracedMessage {
    fn from(message: &FollowedMessage) -> Self {
        Self {
            place: message.place.clone(),
            node: message.node.clone(),
            index: message.log_index,
            lamport: message.lamport,
            received_us: message.received_us,
        }
    }
}

impl TraceExcerpt {
    /// Returns the events that move a message along, of all `events` of this excerpt.
    pub(super) fn way_of<'a>(
        &'a self,
        events: &[&'a TraceEvent],
        subject: &'a TracedMessage,
    ) -> Vec<&'a TraceEvent> {
        let facts = MessageFacts::find(events, &self.roster, subject);
        let is_arrival = |event: &&TraceEvent| {
            event.kind == EventKind::Publish
                && event.node == subject.node
                && event.topic.as_ref() == Some(&subject.place.topic)
                && event.corrected_us.abs_diff(subject.received_us) <= MAX_ARRIVAL_GAP_US
        };
        let arrivals = events.iter().copied().filter(is_arrival);
        let arrival = arrivals.min_by_key(|event| event.corrected_us.abs_diff(subject.received_us));
        let mut way = vec![
            arrival,
            facts.commit,
            facts.acknowledgement,
            facts.deliveries.first().copied(),
        ];
        // An answer counts only if it follows a success, because the events do not tell a refusal from it.
        let after = |cause: Option<&TraceEvent>, answer: Option<&'a TraceEvent>| {
            answer.filter(|answer| {
                cause.is_some_and(|cause| cause.node == answer.node && cause.lamport < answer.lamport)
            })
        };
        if let Some(rpc) = facts.forward {
            way.extend([rpc.sent, after(facts.commit, rpc.answered)]);
        }
        for replica in &facts.replicas {
            let (sent, answered) = replica.rpc.map_or((None, None), |rpc| (rpc.sent, rpc.answered));
            way.extend([
                sent,
                replica.append,
                replica.flush,
                after(replica.flush, answered),
            ]);
        }
        way.into_iter().flatten().collect()
    }

    /// Returns the time from a message's arrival until its commit, or else until the last recorded event of its way.
    pub(crate) fn duration_of_way_us(&self, subject: &TracedMessage) -> i64 {
        let way = self.way_of(&self.events(), subject);
        let commit = way.iter().find(|event| event.kind == EventKind::Commit);
        let last = commit.or(way.iter().max_by_key(|event| event.corrected_us));
        last.map_or(0, |event| (event.corrected_us - subject.received_us).max(0))
    }

    /// Returns a message's path through the cluster. If its trace is incomplete, also returns the nearest message that
    /// has a complete trace.
    pub(crate) fn trace_message(&self, subject: &TracedMessage) -> (MessageWay, Option<MessagePlace>) {
        let events = self.events();
        let mut way = build_message_way(&events, &self.roster, subject);
        let others: Vec<_> = fully_traced_messages(&events, &self.roster, subject.lamport)
            .take(MAX_SAMPLES)
            .collect();
        // Compute no typical duration for the first two steps. The second step's start time is stored only in a
        // message's record, and the records of the sampled messages are not loaded.
        for span in way.spans.iter_mut().skip(2) {
            let alike = others.iter().flat_map(|(_, way)| way.spans.iter().skip(2));
            let alike = alike.filter(|other| other.step == span.step && other.node == span.node);
            let mut times: Vec<i64> = alike.filter_map(MessageSpan::took_us).collect();
            times.sort_unstable();
            span.usual_us = (times.len() >= MIN_SAMPLES).then(|| times[times.len() / 2]);
        }
        let places = others.into_iter().map(|(place, _)| place);
        let nearest = places
            .min_by_key(|place| place.topic != subject.place.topic)
            .filter(|_| !way.missing.is_empty());
        (way, nearest)
    }

    /// Returns up to `count` messages that are traced in every step, newest first.
    pub(crate) fn newest_complete(&self, count: usize) -> Vec<MessagePlace> {
        fully_traced_messages(&self.events(), &self.roster, u64::MAX)
            .map(|(place, _)| place)
            .take(count)
            .collect()
    }
}

/// Returns the messages that are traced in every step, sorted by their distance from the Lamport time `near`.
fn fully_traced_messages(
    events: &[&TraceEvent],
    roster: &Roster,
    near: u64,
) -> impl Iterator<Item = (MessagePlace, MessageWay)> {
    let acknowledged = events
        .iter()
        .enumerate()
        .filter(|(_, event)| is_acknowledgement(event));
    let mut candidates: Vec<_> = acknowledged
        .filter_map(|(at, event)| Some((at, event.record_lamports?[1])))
        .collect();
    candidates.sort_by_key(|(_, lamport)| lamport.abs_diff(near));
    candidates
        .into_iter()
        .take(MAX_CANDIDATES)
        .filter_map(move |(at, lamport)| {
            let around =
                &events[at.saturating_sub(NEIGHBOURHOOD_EVENTS)..events.len().min(at + NEIGHBOURHOOD_EVENTS)];
            let apply = around
                .iter()
                .find(|event| event.kind == EventKind::Apply && has_record(event, lamport))?;
            let subject = TracedMessage {
                place: MessagePlace {
                    topic: events[at].topic.clone()?,
                    offset: events[at].offset?,
                },
                node: events[at].node.clone(),
                index: apply.log_index?,
                lamport,
                received_us: 0,
            };
            let way = build_message_way(around, roster, &subject);
            way.missing.is_empty().then_some((subject.place, way))
        })
}

fn build_message_way(events: &[&TraceEvent], roster: &Roster, subject: &TracedMessage) -> MessageWay {
    let facts = MessageFacts::find(events, roster, subject);
    let rpcs: Vec<_> = facts
        .replicas
        .iter()
        .filter_map(|replica| replica.rpc)
        .chain(facts.forward)
        .collect();
    let shifts = TimeCorrections::relative_to(facts.leader.unwrap_or(&subject.node), &rpcs);
    let spans = Spans {
        subject,
        facts: &facts,
        shifts: &shifts,
    };
    let lanes = facts.replicas.iter().map(|replica| {
        let role = match facts.leader {
            None => "",
            Some(leader) if leader == replica.node => "leader",
            Some(_) if replica.is_voter => "follower",
            Some(_) => "learner",
        };
        MessageLane {
            node: replica.node.to_owned(),
            role: role.to_owned(),
        }
    });
    let mut way = MessageWay {
        lanes: lanes.collect(),
        spans: spans.all(),
        safe_us: spans.time(facts.commit),
        notes: texts::notes(&facts, &shifts),
        ..MessageWay::default()
    };
    way.missing = missing_steps(&facts, &way.spans);
    way.explanation = texts::explanation(subject, &facts, &way);
    way
}

/// Returns the steps that must have happened but were not recorded. Delivery is optional, so it never counts as
/// missing. Replication and flushing are required only on a majority of the voters.
fn missing_steps(facts: &MessageFacts<'_>, spans: &[MessageSpan]) -> Vec<Step> {
    let lacks_answers = facts.commit.is_some()
        && facts.inherited_commit().is_none()
        && facts.majority_completing_replica().is_none();
    let is_missing = |spans: &&[MessageSpan]| {
        let needed = match spans[0].step {
            Step::Delivered => return false,
            Step::Replicated if lacks_answers => return true,
            Step::Replicated => facts.voters() / 2,
            Step::Flushed => facts.voters() / 2 + 1,
            _ => 1,
        };
        spans.iter().filter_map(|span| span.end_us).count() < needed
            || spans.iter().any(|span| span.waited && span.end_us.is_none())
    };
    spans
        .chunk_by(|a, b| a.step == b.step)
        .filter(is_missing)
        .map(|spans| spans[0].step)
        .collect()
}
