//! Orders trace events by their times, except that no event comes before one of its causes.

use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
};

use wiber_api::view::NodeView;
use wiber_protocol::event::{EventKind, Leg, TraceEvent};

pub(super) struct CausalOrder<'a> {
    /// The events of each node that were not taken yet, oldest first.
    waiting: BTreeMap<&'a str, VecDeque<&'a TraceEvent>>,
    sends: BTreeMap<(&'a str, bool), &'a TraceEvent>,
}

fn message_of(event: &TraceEvent, kind: EventKind) -> Option<(&str, bool)> {
    let rpc = event.rpc.as_ref().filter(|_| event.kind == kind)?;
    Some((&rpc.id, rpc.leg == Leg::Request))
}

/// Returns whether the event lies before the node's state in `nodes`.
fn is_covered(event: &TraceEvent, nodes: &[NodeView]) -> bool {
    let node = nodes.iter().find(|node| node.id == event.node);
    node.is_some_and(|node| {
        node.status.as_ref().is_some_and(|status| {
            // A process that has ended sends no status for its last events.
            event.lamport <= status.clock.lamport || !node.is_up() && event.epoch < status.at_us
        })
    })
}

impl<'a> CausalOrder<'a> {
    /// Orders the events that follow the state of `nodes`.
    pub(super) fn after(nodes: &[NodeView], events: &[&'a TraceEvent]) -> Self {
        let mut later: Vec<_> = events
            .iter()
            .copied()
            .filter(|event| !is_covered(event, nodes))
            .collect();
        later.sort_by_key(|event| event.lamport);
        let (mut waiting, mut sends) = (BTreeMap::<_, VecDeque<_>>::new(), BTreeMap::new());
        for event in later {
            waiting.entry(event.node.as_str()).or_default().push_back(event);
            sends.extend(message_of(event, EventKind::Send).map(|message| (message, event)));
        }
        Self { waiting, sends }
    }

    /// Takes the events that lie before the state of `nodes`, with their causes.
    pub(super) fn take_covered_by(&mut self, nodes: &[NodeView]) -> Vec<&'a TraceEvent> {
        self.take_while(&|event| is_covered(event, nodes))
    }

    /// Takes the events before the return of the nodes `back`, which lies within `period_us`. The other nodes may not have
    /// reported these events by then. Also returns the time of that return.
    pub(super) fn take_before_return(
        &mut self,
        back: &[&str],
        period_us: Range<i64>,
    ) -> (Vec<&'a TraceEvent>, i64) {
        let own = back.iter().filter_map(|node| self.waiting.get(node)).flatten();
        let times = own
            .map(|event| event.corrected_us)
            .filter(|at_us| period_us.contains(at_us));
        let until_us = times.min().unwrap_or(period_us.end);
        (self.take_before(until_us), until_us)
    }

    /// Takes the events before `until_us`, with their causes.
    pub(super) fn take_before(&mut self, until_us: i64) -> Vec<&'a TraceEvent> {
        self.take_while(&|event| event.corrected_us < until_us)
    }

    pub(super) fn take_rest(&mut self) -> Vec<&'a TraceEvent> {
        self.take_while(&|_| true)
    }

    fn take_while(&mut self, is_due: &dyn Fn(&TraceEvent) -> bool) -> Vec<&'a TraceEvent> {
        let mut taken = Vec::new();
        loop {
            let next = self.waiting.values().filter_map(|events| events.front().copied());
            let Some(event) = next
                .filter(|event| is_due(event))
                .min_by_key(|event| event.corrected_us)
            else {
                return taken;
            };
            self.take_through(event, &mut taken);
        }
    }

    /// Takes the events of `last`'s node up to `last`. Each nested call is for a lower Lamport time.
    fn take_through(&mut self, last: &'a TraceEvent, taken: &mut Vec<&'a TraceEvent>) {
        while let Some(event) = (self.waiting.get_mut(last.node.as_str()))
            .and_then(|events| events.pop_front_if(|event| event.lamport <= last.lamport))
        {
            let send = message_of(event, EventKind::Receive).and_then(|message| self.sends.get(&message));
            if let Some(send) = send.copied().filter(|send| send.lamport < event.lamport) {
                self.take_through(send, taken);
            }
            taken.push(event);
        }
    }
}
