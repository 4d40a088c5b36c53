//! Loads past data for the timeline: the gateway's events around a given time, and the elections of the last ten
//! minutes. Pure functions.

use std::collections::VecDeque;

use serde::Deserialize;
use wiber_api::{election::ElectionResult, sort::sort_by_key, view::ClusterEvent};
use wiber_protocol::event::TraceEvent;

use super::{address::Address, filter::Filter};

/// How far the gateway's trace reaches back, in milliseconds.
pub const HISTORY_MS: i64 = 600_000;
/// Maximum number of events that the page loads for one moment. Half of this number is enough to fill the diagram at
/// every zoom level.
const MAX_LOADED_EVENTS: usize = 1_100;

/// The part of the answer of `GET /api/trace` that the timeline uses.
#[derive(Clone, Debug, Deserialize)]
pub struct History {
    pub events: Vec<TraceEvent>,
    pub oldest_us: Option<i64>,
    pub thinned_before_us: Option<i64>,
}

/// Returns the path of the request that loads the events for `address`. Returns an empty string for a live timeline,
/// which needs no request.
pub fn request(address: &Address) -> String {
    address.at.map_or_else(String::new, |at| {
        let filter = address.filter.parameters().map(|(name, value)| {
            if value.is_empty() {
                value
            } else {
                format!("&{name}={}", wiber_api::words::percent_encode(&value))
            }
        });
        format!(
            "/api/trace?around_us={}&limit={MAX_LOADED_EVENTS}{}",
            at.us(),
            filter.concat()
        )
    })
}

/// Selects at most `limit` events around `at_us`. The result is the union of two sets: the `limit / 2` nearest events
/// of any kind, and the `limit / 2` nearest events that pass `filter`. `events` must be ordered by time.
pub fn events_around<'a>(
    events: &[&'a TraceEvent],
    at_us: i64,
    filter: &Filter,
    limit: usize,
) -> Vec<&'a TraceEvent> {
    let nearest = |events: &[&'a TraceEvent]| {
        let count = events.len().min(limit / 2);
        let middle = events.partition_point(|event| event.corrected_us < at_us);
        events[middle.saturating_sub(count / 2).min(events.len() - count)..][..count].to_vec()
    };
    super::window::by_time([nearest(events), nearest(&filter.apply(events))].concat())
}

/// The part of the answer of `GET /api/trace/election` that the timeline uses.
#[derive(Clone, Debug, Deserialize)]
pub struct RecordedElections {
    elections: Vec<ElectionResult>,
}

/// Returns the term and the time of each election won since `from_ms`, oldest first.
///
/// `events` might cover only the last minute, so older elections are added from `known` (those that the page saw
/// earlier) and from `recorded`.
pub fn elections(
    known: &[(u64, i64)],
    recorded: Option<&RecordedElections>,
    events: &VecDeque<ClusterEvent>,
    from_ms: i64,
) -> Vec<(u64, i64)> {
    let told = events.iter().filter(|event| event.text.contains(" leads term "));
    let told = told.map(|event| (event.term, event.at_ms));
    let recorded = recorded.into_iter().flat_map(|recorded| &recorded.elections);
    let recorded = recorded
        .filter(|one| one.winner.is_some())
        .map(|one| (one.term, one.at_us / 1_000));
    let mut elections: Vec<(u64, i64)> = Vec::new();
    for (term, at_ms) in told.chain(known.iter().copied()).chain(recorded) {
        if at_ms >= from_ms && elections.iter().all(|(other, _)| *other != term) {
            elections.push((term, at_ms));
        }
    }
    sort_by_key(&mut elections, |(_, at_ms)| *at_ms);
    elections
}

#[cfg(test)]
mod tests {
    use super::{super::sample::*, *};

    #[test]
    fn an_election_keeps_its_mark_after_its_event_has_left_the_list() {
        let result = |term, winner: Option<&str>, at_us| ElectionResult {
            term,
            winner: winner.map(str::to_owned),
            at_us,
        };
        let recorded = RecordedElections {
            elections: vec![
                result(4, None, 9_000),
                result(3, Some("n2"), 6_000),
                result(2, Some("n1"), 5_000),
            ],
        };
        let marks = elections(&[(1, 1), (3, 7)], Some(&recorded), &VecDeque::new(), 2);
        assert_eq!(marks, [(2, 5), (3, 7)]);
    }

    #[test]
    fn hidden_events_do_not_crowd_out_the_visible_ones() {
        let mut sample = Sample::default();
        let before = sample.role("n1", "leads term 2");
        sample.heartbeats("n1", 100);
        let after = sample.role("n1", "follows n2");
        let events = sample.events();
        let events: Vec<_> = events.iter().collect();
        let found = events_around(&events, EPOCH_US + 5_000_000, &Address::default().filter, 20);
        assert!(found.len() == 12 && before.identifies(found[0]) && after.identifies(found[11]));
    }
}
