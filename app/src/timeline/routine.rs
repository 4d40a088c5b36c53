//! Finds routine work that would push a user's message out of the diagram: a node's replay of its log, and the replication
//! of read markers. Pure. All events must be ordered by time.

use wiber_api::{sort::sort_by_key, words::grouped};
use wiber_protocol::{
    event::{EventKind, Leg, RpcKind, TraceEvent},
    topic_op::CONVERSATION_PREFIX,
};

use super::window::between;

/// This many apply events in a row are drawn as one.
const LONG_RUN: usize = 8;
/// With this many events of clients within [`BUSY_US`] of a moment, sampling may have left out others.
const BUSY_EVENTS: usize = 80;
const BUSY_US: i64 = 1_000_000;
/// An open page marks a direct message as read within this time.
const MARKED_US: i64 = 5_000_000;

/// Apply events of one process, with no append or commit in between.
pub struct Replay<'a> {
    first: &'a TraceEvent,
    last: &'a TraceEvent,
    events: usize,
}

impl Replay<'_> {
    /// Returns whether the replay's last event stands for `event`.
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
    all.retain(|run| run.events >= LONG_RUN);
    all
}

fn have_common_records(one: &TraceEvent, other: &TraceEvent) -> bool {
    let both = one.record_lamports.zip(other.record_lamports);
    both.is_some_and(|(one, other)| one[0] <= other[1] && other[0] <= one[1])
}

/// Returns the first apply event of each entry whose records a node wrote itself, in the order of the log. The trace
/// names no topic for an entry. So these are the entries that follow no publish, and of which no client was told.
/// A NATS stream's messages look the same, so only two entries count for each recent direct message.
fn own_entries<'a>(events: &[&'a TraceEvent]) -> Vec<&'a TraceEvent> {
    let mut clients = events.to_vec();
    clients.retain(|event| matches!(event.kind, EventKind::Publish | EventKind::Deliver));
    let (mut unasked, mut own) = (Vec::new(), Vec::new());
    // A publish may have come just before the trace begins.
    let (mut is_asked, mut appended, mut applied) = (true, 0, 0);
    let (mut markers_due, mut due_until_us) = (0, 0);
    for &event in events {
        match (event.kind, event.log_index) {
            (EventKind::Publish, _) => {
                is_asked = true;
                if event
                    .topic
                    .as_ref()
                    .is_some_and(|topic| topic.starts_with(CONVERSATION_PREFIX))
                {
                    markers_due = if event.corrected_us < due_until_us {
                        markers_due + 2
                    } else {
                        2
                    };
                    due_until_us = event.corrected_us + MARKED_US;
                }
            }
            (EventKind::Append, Some(index)) if index > appended => {
                let first = event.first_index.unwrap_or(index);
                if !is_asked && first == appended + 1 {
                    unasked.extend(first..=index);
                }
                (is_asked, appended) = (false, index);
            }
            (EventKind::Apply, Some(index)) if index > applied => {
                applied = index;
                let near = between(
                    &clients,
                    (event.corrected_us - BUSY_US, event.corrected_us + BUSY_US),
                );
                if event.record_lamports.is_some()
                    && markers_due > 0
                    && event.corrected_us < due_until_us
                    && unasked.binary_search(&index).is_ok()
                    && near.len() < BUSY_EVENTS
                    && !near.iter().any(|client| have_common_records(client, event))
                {
                    own.push(event);
                    markers_due -= 1;
                }
            }
            _ => {}
        }
    }
    own
}

/// Leaves out the events and RPCs that concern only the nodes' own records.
pub fn without_own_records<'a>(events: &[&'a TraceEvent]) -> Vec<&'a TraceEvent> {
    let own = own_entries(events);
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
            // An append without entries announces the newest commit.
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
            format!("replays its log: at least {} entries", grouped(entries)),
        ));
    }
    for event in own_entries(events) {
        notes.push((event, "probably a read marker".to_owned()));
    }
    notes
}

#[cfg(test)]
mod tests {
    use super::{super::sample::Sample, *};

    #[test]
    fn an_entry_stays_if_a_client_may_have_published_it() {
        use EventKind::{Append, Apply, Deliver, Publish};
        let is_hidden_after = |topic: &str, steps: &[(EventKind, u64)]| {
            let mut sample = Sample::default();
            sample.mark("n1", Publish);
            sample.entry("n1", Append, 1);
            for (kind, index) in steps {
                sample.entry("n1", *kind, *index);
            }
            let mut events = sample.events();
            events[0].topic = Some(topic.to_owned());
            for event in &mut events {
                event.record_lamports = event.log_index.map(|index| [index; 2]);
            }
            without_own_records(&events.iter().collect::<Vec<_>>()).len() < events.len()
        };
        assert!(!is_hidden_after("lobby", &[(Append, 2), (Apply, 2)]));
        let is_hidden = |steps: &[(EventKind, u64)]| is_hidden_after("dm:a:b", steps);
        assert!(is_hidden(&[(Append, 2), (Apply, 2)]));
        assert!(!is_hidden(&[(Publish, 0), (Append, 2), (Apply, 2)]));
        assert!(!is_hidden(&[(Append, 2), (Apply, 2), (Deliver, 2)]));
        assert!(!is_hidden(&[(Append, 3), (Apply, 3)]));
        assert!(!is_hidden(
            &[vec![(Deliver, 1); BUSY_EVENTS], vec![(Append, 2), (Apply, 2)]].concat()
        ));
    }
}
