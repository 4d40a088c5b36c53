//! The past: the gateway's events around a moment, and the elections of the last ten minutes. Pure.

use std::collections::VecDeque;

use serde::Deserialize;
use wiber_protocol::event::TraceEvent;

use super::{address::Address, filter::Filter};
use crate::view::ClusterEvent;

/// How far the gateway's trace reaches back, in milliseconds.
pub const HISTORY_MS: i64 = 600_000;
/// Maximum number of events that the page loads for one moment. Half of them fill the diagram at every zoom.
const LOADED_EVENTS: usize = 1_100;

/// The part of the answer of `GET /api/trace` that the timeline uses.
#[derive(Clone, Debug, Deserialize)]
pub struct History {
    pub events: Vec<TraceEvent>,
    pub oldest_us: Option<i64>,
    pub thinned_before_us: Option<i64>,
}

/// Returns the request for the events that `address` shows. It is empty for a live timeline.
pub fn request(address: &Address) -> String {
    address.at.map_or_else(String::new, |at| {
        let filter = address.filter.parameters().map(|(name, value)| {
            if value.is_empty() {
                value
            } else {
                format!("&{name}={}", crate::rest::encoded(&value))
            }
        });
        format!(
            "/api/trace?around_us={}&limit={LOADED_EVENTS}{}",
            at.us(),
            filter.concat()
        )
    })
}

/// Returns at most `limit` of `events`, which must be ordered by time. Half of them are the nearest on both sides of
/// `at_us`, and half are the nearest that pass `filter`.
pub fn around<'a>(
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

/// Returns the term and the time of each election that a node has won since `from_ms`, oldest first.
pub fn elections(events: &VecDeque<ClusterEvent>, from_ms: i64) -> Vec<(u64, i64)> {
    let won = events
        .iter()
        .filter(|event| event.at_ms >= from_ms && event.text.contains(" leads term "));
    let mut elections: Vec<_> = won.map(|event| (event.term, event.at_ms)).collect();
    elections.dedup_by_key(|election| election.0);
    elections
}

#[cfg(test)]
mod tests {
    use super::{super::sample::*, *};

    #[test]
    fn hidden_events_do_not_crowd_out_the_visible_ones() {
        let mut sample = Sample::default();
        let before = sample.role("n1", "leads term 2");
        sample.heartbeats("n1", 100);
        let after = sample.role("n1", "follows n2");
        let events = sample.events();
        let events: Vec<_> = events.iter().collect();
        let found = around(&events, EPOCH_US + 5_000_000, &Address::default().filter, 20);
        assert!(found.len() == 12 && before.is(found[0]) && after.is(found[11]));
    }
}
