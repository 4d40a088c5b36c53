//! Finds the arrows between sends and receives, and computes which events may have caused which.
//!
//! An arrow connects the send and the receive of an RPC message. Half an arrow is drawn if the other end is missing or
//! unclear, for example because a node was killed.
//!
//! Each node has one lane, even after a restart, because its state on disk survives. An event may have caused every
//! event that can be reached from it along lanes and arrows (*happened before*, Lamport 1978). A lower Lamport time
//! alone proves nothing.

use std::{
    collections::{HashMap, HashSet},
    fmt,
    str::FromStr,
};

use wiber_api::sort::sort_by_key;
use wiber_protocol::event::{EventKind, Leg, RpcKind, TraceEvent};

/// Identifies an event in the whole cluster. `epoch` identifies one run of the node, and `seq` counts the events of
/// this run.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EventId {
    pub node: String,
    pub epoch: i64,
    pub seq: u64,
}

impl EventId {
    pub fn identifies(&self, event: &TraceEvent) -> bool {
        event.seq == self.seq && event.epoch == self.epoch && event.node == self.node
    }

    pub fn from_event(event: &TraceEvent) -> Self {
        Self {
            node: event.node.clone(),
            epoch: event.epoch,
            seq: event.seq,
        }
    }
}

impl fmt::Display for EventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.node, self.epoch, self.seq)
    }
}

/// The error for a text that is not an event id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NoEventId;

impl FromStr for EventId {
    type Err = NoEventId;

    fn from_str(text: &str) -> Result<Self, NoEventId> {
        let mut parts = text.rsplitn(3, '.');
        let mut part = || parts.next().ok_or(NoEventId);
        let seq = part()?.parse().map_err(|_| NoEventId)?;
        let epoch = part()?.parse().map_err(|_| NoEventId)?;
        Ok(Self {
            node: part()?.to_owned(),
            epoch,
            seq,
        })
    }
}

/// A send and its receive, as indexes into [`Trace::events`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Arrow {
    pub send: usize,
    pub receive: usize,
}

/// The causal relation of an event to the selected event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Relation {
    /// The selected event itself.
    Selected,
    /// This event may have caused the selected event.
    Past,
    /// The selected event may have caused this event.
    Future,
    /// Neither event can have caused the other.
    Concurrent,
}

/// All known events, and the links that show which events may have caused which.
pub struct Trace<'a> {
    /// The events, ordered by Lamport time and then by node. In this order, each cause comes before its effects.
    pub events: Vec<&'a TraceEvent>,
    pub arrows: Vec<Arrow>,
    /// The indexes in `events` of the sends and receives that could not be paired, because the other end is missing or
    /// ambiguous. They are drawn as half arrows.
    pub unpaired: Vec<usize>,
    /// For each event, `before` holds the index of the previous event on the same node, and `after` the index of the
    /// next event.
    before: Vec<Option<usize>>,
    after: Vec<Option<usize>>,
    /// For each paired send, the index of its receive. For each paired receive, the index of its send.
    counterpart: Vec<Option<usize>>,
}

/// The sends and receives of one RPC message, as indexes into [`Trace::events`].
#[derive(Default)]
struct SendsAndReceives {
    sends: Vec<usize>,
    receives: Vec<usize>,
}

impl<'a> Trace<'a> {
    pub fn from_events(events: impl IntoIterator<Item = &'a TraceEvent>) -> Self {
        let mut known = HashSet::new();
        let mut events: Vec<&TraceEvent> = events
            .into_iter()
            .filter(|event| known.insert((event.node.as_str(), event.epoch, event.seq)))
            .collect();
        sort_by_key(&mut events, |&event| {
            (event.lamport, &event.node, event.epoch, event.seq)
        });
        let (arrows, unpaired) = pair_sends_and_receives(&events);
        let (before, after) = lane_neighbours(&events);
        let mut counterpart = vec![None; events.len()];
        for arrow in &arrows {
            counterpart[arrow.send] = Some(arrow.receive);
            counterpart[arrow.receive] = Some(arrow.send);
        }
        Self {
            events,
            arrows,
            unpaired,
            before,
            after,
            counterpart,
        }
    }

    pub fn find(&self, id: &EventId) -> Option<usize> {
        self.events.iter().position(|event| id.identifies(event))
    }

    /// Returns the causal relation of every event to the event at the index `selected`.
    pub fn cone(&self, selected: usize) -> Vec<Relation> {
        let mut relations = vec![Relation::Concurrent; self.events.len()];
        for (relation, step, crossed) in [
            (Relation::Past, &self.before, EventKind::Receive),
            (Relation::Future, &self.after, EventKind::Send),
        ] {
            let mut reached = vec![selected];
            let mut seen = vec![false; self.events.len()];
            while let Some(place) = reached.pop() {
                if std::mem::replace(&mut seen[place], true) {
                    continue;
                }
                relations[place] = relation;
                reached.extend(step[place]);
                if self.events[place].kind == crossed {
                    reached.extend(self.counterpart[place]);
                }
            }
        }
        relations[selected] = Relation::Selected;
        relations
    }

    /// Returns the indexes of a node's events, in the order in which they happened.
    pub fn lane<'t>(&'t self, node: &str) -> impl Iterator<Item = usize> + 't {
        let first = (0..self.events.len())
            .find(|place| self.before[*place].is_none() && self.events[*place].node == node);
        std::iter::successors(first, |place| self.after[*place])
    }
}

fn pair_sends_and_receives(events: &[&TraceEvent]) -> (Vec<Arrow>, Vec<usize>) {
    let mut messages: HashMap<(RpcKind, Leg, &str), SendsAndReceives> = HashMap::new();
    let mut unpaired = Vec::new();
    for (place, event) in events.iter().enumerate() {
        let is_send = match event.kind {
            EventKind::Send => true,
            EventKind::Receive => false,
            _ => continue,
        };
        let Some(rpc) = &event.rpc else {
            unpaired.push(place);
            continue;
        };
        let ends = messages.entry((rpc.kind, rpc.leg, rpc.id.as_str())).or_default();
        if is_send {
            ends.sends.push(place);
        } else {
            ends.receives.push(place);
        }
    }
    let mut arrows = Vec::new();
    for ends in messages.into_values() {
        match (ends.sends.as_slice(), ends.receives.as_slice()) {
            (&[send], &[receive]) if are_mutual_peers(events[send], events[receive]) => {
                arrows.push(Arrow { send, receive });
            }
            (sends, receives) => unpaired.extend(sends.iter().chain(receives)),
        }
    }
    sort_by_key(&mut arrows, |arrow| (arrow.send, arrow.receive));
    sort_by_key(&mut unpaired, |value| *value);
    (arrows, unpaired)
}

fn are_mutual_peers(send: &TraceEvent, receive: &TraceEvent) -> bool {
    send.node != receive.node
        && send.peer.as_deref() == Some(receive.node.as_str())
        && receive.peer.as_deref() == Some(send.node.as_str())
}

type Neighbours = Vec<Option<usize>>;

fn lane_neighbours(events: &[&TraceEvent]) -> (Neighbours, Neighbours) {
    let mut lanes: HashMap<&str, Vec<usize>> = HashMap::new();
    for (place, event) in events.iter().enumerate() {
        lanes.entry(event.node.as_str()).or_default().push(place);
    }
    let (mut before, mut after) = (vec![None; events.len()], vec![None; events.len()]);
    for lane in lanes.values_mut() {
        // Within one run of a node, order the events by Lamport time. Use `seq` only to break ties, because `seq`
        // numbers can be out of order.
        sort_by_key(lane, |place| {
            let event = events[*place];
            (event.epoch, event.lamport, event.seq)
        });
        for pair in lane.windows(2) {
            before[pair[1]] = Some(pair[0]);
            after[pair[0]] = Some(pair[1]);
        }
    }
    (before, after)
}

#[cfg(test)]
#[path = "trace_tests.rs"]
mod tests;
