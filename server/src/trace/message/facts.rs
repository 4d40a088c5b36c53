//! Finds the trace events that cover one message. An event that sampling has dropped stays missing: no later event is
//! used in its place.

use std::collections::BTreeMap;

use wiber_protocol::{
    event::{EventKind, RpcKind, TraceEvent},
    pattern::Pattern,
};

use super::TracedMessage;
use crate::trace::{exchange::RpcExchange, roster::Roster};

/// Maximum number of deliveries that are shown. The earliest deliveries are chosen.
const MAX_DELIVERIES: usize = 4;

/// How one node stored the message's entry.
pub(super) struct Replica<'a> {
    pub(super) node: &'a str,
    pub(super) is_voter: bool,
    /// The RPC that brought the entry.
    pub(super) rpc: Option<RpcExchange<'a>>,
    pub(super) append: Option<&'a TraceEvent>,
    pub(super) flush: Option<&'a TraceEvent>,
    pub(super) commit: Option<&'a TraceEvent>,
}

pub(super) struct MessageFacts<'a> {
    /// The leader that created the entry.
    pub(super) leader: Option<&'a str>,
    pub(super) forward: Option<RpcExchange<'a>>,
    pub(super) replicas: Vec<Replica<'a>>,
    /// The leader's commit event for the entry. It can come from a later leader than `leader`.
    pub(super) commit: Option<&'a TraceEvent>,
    pub(super) acknowledgement: Option<&'a TraceEvent>,
    pub(super) deliveries: Vec<&'a TraceEvent>,
}

fn has_entry(event: &TraceEvent, index: u64) -> bool {
    event
        .log_index
        .is_some_and(|last| (event.first_index.unwrap_or(last)..=last).contains(&index))
}

pub(super) fn has_record(event: &TraceEvent, lamport: u64) -> bool {
    event
        .record_lamports
        .is_some_and(|[first, last]| (first..=last).contains(&lamport))
}

pub(in crate::trace) fn is_acknowledgement(event: &TraceEvent) -> bool {
    event.kind == EventKind::Deliver && event.log_index.is_none()
}

fn delivers(event: &TraceEvent, subject: &TracedMessage) -> bool {
    let (EventKind::Deliver, Some(topic), Some(_)) = (event.kind, &event.topic, event.log_index) else {
        return false;
    };
    let place = &subject.place;
    match event.offset {
        Some(_) if *topic != place.topic => false,
        Some(_) if event.record_lamports.is_some() => has_record(event, subject.lamport),
        Some(last) => last
            .checked_sub(place.offset)
            .is_some_and(|after| after < event.records.unwrap_or(1).into()),
        None => {
            has_entry(event, subject.index)
                && Pattern::new(topic).is_ok_and(|pattern| pattern.includes(&place.topic))
        }
    }
}

impl<'a> MessageFacts<'a> {
    pub(super) fn find(events: &[&'a TraceEvent], roster: &'a Roster, subject: &'a TracedMessage) -> Self {
        let is_about =
            |event: &TraceEvent| has_entry(event, subject.index) || has_record(event, subject.lamport);
        let about: Vec<&TraceEvent> = events.iter().copied().filter(|event| is_about(event)).collect();
        let of_kind = |kind| about.iter().copied().filter(move |event| event.kind == kind);
        // Find the entry's term, so that events of earlier terms can be ignored. An entry at the same index with an
        // earlier term is a different entry, which was discarded.
        let exact = of_kind(EventKind::Append).filter(|event| event.log_index == Some(subject.index));
        let term = of_kind(EventKind::Apply)
            .chain(exact)
            .map(|event| event.term)
            .max();
        let term = term.or_else(|| of_kind(EventKind::Commit).map(|event| event.term).min());
        let rpcs = RpcExchange::find(events, |kind, event| {
            is_about(event) && (kind == RpcKind::Forward || Some(event.term) >= term)
        });
        let forward = rpcs.iter().copied().find(|rpc| rpc.kind == RpcKind::Forward);
        let leader = forward.map(|rpc| rpc.to).or_else(|| roster.leader(term?));

        let mut nodes: BTreeMap<&str, bool> = roster.members(subject.index).collect();
        if nodes.is_empty() {
            nodes.extend(events.iter().map(|event| (event.node.as_str(), true)));
        }
        nodes.entry(&subject.node).or_insert(false);
        let replica = |(node, is_voter): (&'a str, bool)| {
            let own = |kind| of_kind(kind).filter(move |event| event.node == node);
            let append = own(EventKind::Append).find(|event| Some(event.term) >= term);
            // Find the first flush after the append. Compare Lamport times, because they keep rising even across a
            // node's restarts.
            let is_discarded = append.is_none() && own(EventKind::Append).next().is_some();
            let flush = own(EventKind::Flush)
                .find(|flush| !is_discarded && append.is_none_or(|append| append.lamport < flush.lamport));
            let brought = rpcs
                .iter()
                .copied()
                .filter(|rpc| rpc.kind == RpcKind::Append && rpc.to == node);
            let arrival = |rpc: &RpcExchange<'_>| rpc.received.map(|event| event.lamport);
            let rpc = brought
                .filter(|rpc| append.is_none_or(|append| arrival(rpc) < Some(append.lamport)))
                .max_by_key(arrival);
            Replica {
                node,
                is_voter,
                rpc,
                append,
                flush,
                commit: own(EventKind::Commit).next(),
            }
        };

        let acknowledgement = about.iter().copied().find(|event| is_acknowledgement(event));
        // Every new leader commits the entry again. Use the earliest commit that any node has recorded.
        let first_term = if acknowledgement.is_some() {
            term
        } else {
            of_kind(EventKind::Commit).map(|event| event.term).min()
        };
        let commit = of_kind(EventKind::Commit)
            .find(|event| Some(event.term) == first_term && roster.leader(event.term) == Some(&event.node));
        let mut deliveries: Vec<_> = events
            .iter()
            .copied()
            .filter(|event| delivers(event, subject))
            .collect();
        deliveries.sort_by_key(|event| event.corrected_us);
        deliveries.truncate(MAX_DELIVERIES);
        Self {
            leader,
            forward,
            replicas: nodes.into_iter().map(replica).collect(),
            commit,
            acknowledgement,
            deliveries,
        }
    }

    pub(super) fn replica(&self, node: &str) -> Option<&Replica<'a>> {
        self.replicas.iter().find(|replica| replica.node == node)
    }

    pub(super) fn voters(&self) -> usize {
        self.replicas.iter().filter(|replica| replica.is_voter).count()
    }

    /// Returns the commit event, if the entry was created by one leader and committed by another.
    pub(super) fn inherited_commit(&self) -> Option<&'a TraceEvent> {
        self.commit
            .filter(|commit| self.leader.is_some_and(|leader| leader != commit.node))
    }

    /// Returns the node whose flush completed the majority, as the leader saw it.
    pub(super) fn majority_completing_replica(&self) -> Option<&Replica<'a>> {
        let commit = self.commit?;
        let confirmed = self
            .replicas
            .iter()
            .filter(|replica| replica.is_voter)
            .filter_map(|replica| {
                let event = if replica.node == commit.node {
                    replica.flush?
                } else {
                    replica.rpc?.returned?
                };
                (event.node == commit.node && event.lamport < commit.lamport)
                    .then_some((event.lamport, replica))
            });
        confirmed
            .collect::<BTreeMap<_, _>>()
            .into_values()
            .nth(self.voters() / 2)
    }
}
