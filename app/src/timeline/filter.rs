//! Decides which events the diagram shows, by their kind, their node and their topic. Pure.

use wiber_api::{sort::sort_by_key, view::is_heartbeat_or_probe};
use wiber_protocol::event::{EventKind, RpcKind, TraceEvent};

use super::routine;

/// Maximum number of hidden nodes in a URL. Further names are ignored.
const MAX_HIDDEN_NODES: usize = 32;

/// A kind of event that the user can hide.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layer {
    Client,
    Append,
    Flush,
    Commit,
    Apply,
    Vote,
    Read,
    Heartbeat,
}

impl Layer {
    pub const ALL: [Self; 8] = [
        Self::Client,
        Self::Append,
        Self::Flush,
        Self::Commit,
        Self::Apply,
        Self::Vote,
        Self::Read,
        Self::Heartbeat,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Client => "clients",
            Self::Append => "append",
            Self::Flush => "flush",
            Self::Commit => "commit",
            Self::Apply => "apply",
            Self::Vote => "vote",
            Self::Read => "reads",
            Self::Heartbeat => "heartbeats",
        }
    }

    /// Returns the kind of the event, or `None` if the user cannot hide events of this kind.
    fn of_event(event: &TraceEvent) -> Option<Self> {
        match event.kind {
            EventKind::Publish | EventKind::Deliver => Some(Self::Client),
            EventKind::Append => Some(Self::Append),
            EventKind::Flush => Some(Self::Flush),
            EventKind::Commit => Some(Self::Commit),
            EventKind::Apply => Some(Self::Apply),
            EventKind::Vote => Some(Self::Vote),
            EventKind::Send | EventKind::Receive => match event.rpc.as_ref()?.kind {
                RpcKind::Vote | RpcKind::PreVote => Some(Self::Vote),
                RpcKind::Append | RpcKind::Snapshot => Some(Self::Append),
                RpcKind::Forward => Some(Self::Client),
                RpcKind::ReadIndex => Some(Self::Read),
                _ => is_heartbeat_or_probe(event).then_some(Self::Heartbeat),
            },
            EventKind::Role | EventKind::Fault => None,
        }
    }
}

/// The events that the user has hidden.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Filter {
    pub hidden_layers: Vec<Layer>,
    pub hidden_nodes: Vec<String>,
    /// The only topic to show. Empty for all topics.
    pub topic: String,
}

impl Filter {
    /// Reads a filter from comma-separated lists of kinds and of nodes. Unknown kinds are ignored.
    pub fn parse(hide: &str, without: &str, topic: &str) -> Self {
        let is_hidden = |layer: &Layer| hide.split(',').any(|name| name == layer.name());
        Self {
            hidden_layers: Layer::ALL.into_iter().filter(is_hidden).collect(),
            hidden_nodes: without
                .split_terminator(',')
                .take(MAX_HIDDEN_NODES)
                .map(str::to_owned)
                .collect(),
            topic: topic.to_owned(),
        }
    }

    /// Returns the filter as query parameters, not yet encoded.
    pub fn parameters(&self) -> [(&'static str, String); 3] {
        let hidden = Layer::ALL
            .into_iter()
            .filter(|layer| self.hidden_layers.contains(layer));
        [
            ("hide", hidden.map(Layer::name).collect::<Vec<_>>().join(",")),
            ("without", self.hidden_nodes.join(",")),
            ("topic", self.topic.clone()),
        ]
    }

    /// Returns whether the event's kind and nodes are shown. A message is hidden if its sender or its receiver is hidden.
    pub fn allows(&self, event: &TraceEvent) -> bool {
        let peer = event.peer.as_ref().filter(|_| event.rpc.is_some());
        Layer::of_event(event).is_none_or(|layer| !self.hidden_layers.contains(&layer))
            && !self
                .hidden_nodes
                .iter()
                .any(|node| *node == event.node || Some(node) == peer)
    }

    /// Returns the events to show, in their given order.
    pub fn apply<'a>(&self, events: &[&'a TraceEvent]) -> Vec<&'a TraceEvent> {
        let hides_markers = self.hidden_layers.contains(&Layer::Read);
        let mut shown = match self.topic.as_str() {
            "" if hides_markers => routine::without_read_markers(events),
            "" => events.to_vec(),
            topic => events_of_topic(events, topic),
        };
        shown.retain(|event| self.allows(event));
        shown
    }
}

/// Returns whether `sorted` contains a number in the range `first..=last`.
fn has_any(sorted: &[u64], [first, last]: [u64; 2]) -> bool {
    sorted
        .get(sorted.partition_point(|number| *number < first))
        .is_some_and(|number| *number <= last)
}

/// Returns the publishes and deliveries of `topic`, plus the events and RPCs for the log entries that contain the
/// topic's records.
///
/// The event for an answer to a publisher carries the Lamport times of the records, but no log index. So this function
/// looks up the log index in another event that covers the same Lamport times.
fn events_of_topic<'a>(events: &[&'a TraceEvent], topic: &str) -> Vec<&'a TraceEvent> {
    let all = || events.iter().copied();
    let is_named = |event: &TraceEvent| event.topic.as_deref() == Some(topic);
    let named = all().filter(|event| is_named(event));
    let mut records: Vec<u64> = named
        .filter_map(|event| Some(event.record_lamports?[1]))
        .collect();
    sort_by_key(&mut records, |lamport| *lamport);
    let has_record = |event: &TraceEvent| {
        event.topic.is_none()
            && event
                .record_lamports
                .is_some_and(|range| has_any(&records, range))
    };
    let storing = all().filter(|event| is_named(event) || has_record(event));
    let mut entries: Vec<u64> = storing.filter_map(|event| event.log_index).collect();
    sort_by_key(&mut entries, |index| *index);
    let has_entry = |event: &TraceEvent| {
        event
            .log_index
            .is_some_and(|last| has_any(&entries, [event.first_index.unwrap_or(last), last]))
    };
    let carrying = all().filter(|event| has_entry(event) || has_record(event));
    let mut rpcs: Vec<&str> = carrying
        .filter_map(|event| Some(event.rpc.as_ref()?.id.as_str()))
        .collect();
    sort_by_key(&mut rpcs, |id| *id);
    let belongs = |event: &&TraceEvent| match (&event.topic, &event.rpc) {
        (Some(name), _) => name == topic,
        (None, Some(rpc)) => rpcs.binary_search(&rpc.id.as_str()).is_ok(),
        (None, None) => has_entry(event),
    };
    all().filter(belongs).collect()
}

/// Removes `item` from `list` if it is there, and adds it otherwise.
pub fn toggle<T: PartialEq>(list: &mut Vec<T>, item: T) {
    if list.contains(&item) {
        list.retain(|other| *other != item);
    } else {
        list.push(item);
    }
}

#[cfg(test)]
mod tests {
    use super::{super::sample::Sample, *};

    #[test]
    fn a_topic_keeps_the_log_entries_of_its_messages() {
        let mut sample = Sample::default();
        sample.entry("n1", EventKind::Deliver, 7);
        sample.entry("n1", EventKind::Deliver, 7);
        sample.entry("n1", EventKind::Flush, 7);
        sample.entry("n1", EventKind::Flush, 8);
        sample.rpc("n1", "n2", RpcKind::Append);
        sample.rpc("n1", "n2", RpcKind::Append);
        let mut events = sample.events();
        events[0].topic = Some("a".into());
        events[1].topic = Some("b".into());
        events[4].log_index = Some(7);
        let events: Vec<_> = events.iter().collect();
        assert_eq!(
            events_of_topic(&events, "a"),
            [0, 2, 4, 5, 6, 7].map(|place| events[place])
        );
    }
}
