//! Finds routine events that would crowd a user's message out of the diagram. There are two sources of these: a node
//! replaying its log, and the replication of read markers.
//!
//! The functions are pure, and expect events ordered by time.

use wiber_api::{sort::sort_by_key, words::group_digits};
use wiber_protocol::{
    chat::conversation::MARKERS_TOPIC,
    event::{EventKind, Leg, RpcKind, TraceEvent},
};

/// A run of at least this many consecutive apply events is drawn as one event.
const MIN_REPLAY_EVENTS: usize = 8;

/// Apply events of one process, with no append or commit in between.
pub struct Replay<'a> {
    first: &'a TraceEvent,
    last: &'a TraceEvent,
    events: usize,
}

impl Replay<'_> {
    /// Returns whether `event` is hidden because it belongs to this run of apply events. Only the run's last event is
    /// drawn.
    pub fn covers(&self, event: &TraceEvent) -> bool {
        event.kind == EventKind::Apply
            && (self.first.seq..self.last.seq).contains(&event.seq)
            && self.is_process_of(event)
    }

    fn is_process_of(&self, event: &TraceEvent) -> bool {
        self.first.epoch == event.epoch && self.first.node == event.node
    }
}

pub fn replays<'a>(events: &[&'a TraceEvent]) -> Vec<Replay<'a>> {
    let (mut open, mut all) = (Vec::<Replay<'a>>::new(), Vec::new());
    for &event in events {
        match (event.kind, open.iter().position(|run| run.is_process_of(event))) {
            (EventKind::Apply, Some(place)) => {
                open[place].last = event;
                open[place].events += 1;
            }
            (EventKind::Apply, None) => open.push(Replay {
                first: event,
                last: event,
                events: 1,
            }),
            (EventKind::Append | EventKind::Commit, Some(place)) => all.push(open.swap_remove(place)),
            _ => {}
        }
    }
    all.append(&mut open);
    all.retain(|run| run.events >= MIN_REPLAY_EVENTS);
    all
}

fn have_common_records(one: &TraceEvent, other: &TraceEvent) -> bool {
    let both = one.record_lamports.zip(other.record_lamports);
    both.is_some_and(|(one, other)| one[0] <= other[1] && other[0] <= one[1])
}

/// Finds the log entries that contain only read markers. Returns the first apply event of each entry, in log order.
fn read_marker_entries<'a>(events: &[&'a TraceEvent]) -> Vec<&'a TraceEvent> {
    let (mut own, mut applied) = (events.to_vec(), None);
    own.retain(|event| {
        let is_next = event.kind == EventKind::Apply
            && event.detail.as_deref() == Some(MARKERS_TOPIC)
            && event.log_index > applied;
        if is_next {
            applied = event.log_index;
        }
        is_next
    });
    own
}

/// Leaves out the events and RPCs that concern only read markers.
pub fn without_read_markers<'a>(events: &[&'a TraceEvent]) -> Vec<&'a TraceEvent> {
    let own = read_marker_entries(events);
    let entries: Vec<u64> = own.iter().filter_map(|event| event.log_index).collect();
    let is_own = |event: &TraceEvent| {
        event.log_index.is_some_and(|last| {
            (event.first_index.unwrap_or(last).min(last)..=last)
                .all(|index| entries.binary_search(&index).is_ok())
        })
    };
    let (mut rpcs, mut committed, mut is_commit_own) = (Vec::new(), None, false);
    for event in events {
        if event.kind == EventKind::Commit && event.log_index > committed {
            (committed, is_commit_own) = (event.log_index, is_own(event));
        }
        let Some(rpc) = &event.rpc else { continue };
        let is_left_out = match (event.kind, rpc.kind, rpc.leg) {
            // Hide an append request that carries only read markers. An empty append request merely announces the
            // newest commit, so hide it too if only read markers were committed.
            (EventKind::Send, RpcKind::Append, Leg::Request) => {
                is_own(event) || (event.log_index.is_none() && is_commit_own)
            }
            (_, RpcKind::Forward, Leg::Response) => own.iter().any(|entry| have_common_records(entry, event)),
            _ => false,
        };
        if is_left_out {
            rpcs.push(rpc.id.as_str());
        }
    }
    sort_by_key(&mut rpcs, |id| *id);
    let mut rest = events.to_vec();
    rest.retain(|event| match (&event.rpc, event.kind) {
        (Some(rpc), _) => rpcs.binary_search(&rpc.id.as_str()).is_err(),
        (_, EventKind::Append | EventKind::Flush | EventKind::Commit | EventKind::Apply) => !is_own(event),
        _ => true,
    });
    rest
}

/// Returns the apply events that need an explanation, each with its note.
pub fn notes<'a>(events: &[&'a TraceEvent]) -> Vec<(&'a TraceEvent, String)> {
    let mut notes = Vec::new();
    for Replay { first, last, .. } in replays(events) {
        let entries = last
            .log_index
            .unwrap_or(0)
            .saturating_sub(first.log_index.unwrap_or(0))
            + 1;
        notes.push((
            last,
            format!("replays its log: at least {} entries", group_digits(entries)),
        ));
    }
    for event in read_marker_entries(events) {
        notes.push((event, "a read marker".to_owned()));
    }
    notes
}

#[cfg(test)]
mod tests {
    use super::{super::sample::Sample, *};

    #[test]
    fn only_an_entry_that_its_node_calls_a_marker_is_hidden() {
        let mut sample = Sample::default();
        for index in [1, 2] {
            sample.entry("n1", EventKind::Append, index);
            sample.entry("n1", EventKind::Apply, index);
        }
        let mut events = sample.events();
        events[3].detail = Some(MARKERS_TOPIC.to_owned());
        let all: Vec<_> = events.iter().collect();
        assert_eq!(without_read_markers(&all), all[..2]);
    }
}
