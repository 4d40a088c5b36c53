//! Selects the events that the diagram shows: as many as fit into its width, either around a given time or at the end
//! of the trace. Pure functions.
//!
//! On every axis, the selected events cover one contiguous period of cluster time. So a wrong clock or a lagging
//! Lamport time shifts a node's events sideways, but never pushes other events out of the diagram.

use std::{collections::VecDeque, ops::Range};

use wiber_api::{
    sort::sort_by_key,
    view::{is_heartbeat_or_probe, is_read_index_event},
};
use wiber_protocol::event::{EventKind, TraceEvent};

use super::{
    address::{Address, Moment},
    scale::{Axis, Scale},
};

/// Maximum number of events in the diagram, at any width and zoom.
const MAX_DRAWN_EVENTS: usize = 512;
/// A link to a time selects an event only if the event lies within this many microseconds of that time.
pub const MAX_LINK_DISTANCE_US: i64 = 3_000_000;
/// How much later one running node's events can reach the page than those of the other nodes, in microseconds.
const MAX_ARRIVAL_LAG_US: i64 = 300_000;
/// If at most this many events are ahead of the slowest node, they are drawn at once. More events than this wait until
/// the other nodes have reported the same period.
const EARLY_EVENTS: usize = 40;

/// Orders events by cluster time, and removes duplicates.
pub fn by_time(mut events: Vec<&TraceEvent>) -> Vec<&TraceEvent> {
    sort_by_key(&mut events, |event| {
        (event.corrected_us, event.lamport, event.epoch)
    });
    events.dedup_by(|a, b| a.seq == b.seq && a == b);
    events
}

/// Sorts the live events by cluster time. `arrived` is in order of arrival.
///
/// Holds back the newest events until all nodes have reported up to their time. Nodes send their events in batches, so
/// under load the newest events would otherwise all come from a single node.
pub fn ordered_live_events(arrived: &VecDeque<TraceEvent>) -> Vec<&TraceEvent> {
    let mut lasts: Vec<&TraceEvent> = Vec::new();
    for event in arrived.iter().rev() {
        if !lasts.iter().any(|last| last.node == event.node) {
            lasts.push(event);
        }
    }
    let times = || lasts.iter().map(|event| event.corrected_us);
    let newest_us = times().max().unwrap_or(0);
    let complete_us = times()
        .filter(|us| newest_us - us < MAX_ARRIVAL_LAG_US)
        .min()
        .unwrap_or(0);
    let mut events = by_time(arrived.iter().collect());
    let early = between(&events, (complete_us + 1, newest_us))
        .iter()
        .filter(|event| !is_heartbeat_or_probe(event) && !is_read_index_event(event));
    // If too many events are newer than the slowest node's last event, hold them all back. Otherwise hide only the
    // events far in the future, which come from a wrong clock.
    let end_us = if early.count() > EARLY_EVENTS {
        complete_us
    } else {
        newest_us + MAX_ARRIVAL_LAG_US
    };
    events.truncate(events.partition_point(|event| event.corrected_us <= end_us));
    events
}

/// Returns the events with a cluster time in `from_us..=to_us`. `events` must be ordered by time.
pub fn between<'a, 'e>(events: &'a [&'e TraceEvent], (from_us, to_us): (i64, i64)) -> &'a [&'e TraceEvent] {
    let rest = &events[events.partition_point(|event| event.corrected_us < from_us)..];
    &rest[..rest.partition_point(|event| event.corrected_us <= to_us)]
}

/// Returns the key that orders events from left to right.
pub fn axis_key(axis: Axis, event: &TraceEvent) -> (i64, i64) {
    (axis.value(event), event.corrected_us)
}

/// Returns the longest range of `events` around `middle_us` that is at most `width` pixels wide.
pub fn fitting_range(
    events: &[&TraceEvent],
    middle_us: Option<i64>,
    scale: Scale,
    width: i64,
) -> Range<usize> {
    // Keep showing the newest events, unless `middle_us` is earlier than the middle one of them. Then the picture does
    // not jump when the user pauses. A fresh search around `middle_us` could pick a different range, because adding an
    // event does not always increase the width.
    let newest = fit_around(events, events.len(), scale, width);
    match (middle_us, events.get(newest.start + newest.len() / 2)) {
        (Some(us), Some(middle)) if us < middle.corrected_us => fit_around(
            events,
            events.partition_point(|event| event.corrected_us < us),
            scale,
            width,
        ),
        _ => newest,
    }
}

fn fit_around(events: &[&TraceEvent], middle: usize, scale: Scale, width: i64) -> Range<usize> {
    let around = |count: usize| {
        let start = middle.saturating_sub(count / 2).min(events.len() - count);
        start..start + count
    };
    let (mut fitting, mut most) = (events.len().min(1), events.len().min(MAX_DRAWN_EVENTS));
    let mut order: Vec<usize> = around(most).collect();
    sort_by_key(&mut order, |place| axis_key(scale.axis, events[*place]));
    while fitting < most {
        let count = (fitting + most).div_ceil(2);
        let range = around(count);
        let inside = order.iter().filter(|place| range.contains(place));
        if scale.width(&inside.map(|place| events[*place]).collect::<Vec<_>>()) <= width {
            fitting = count;
        } else {
            most = count - 1;
        }
    }
    around(fitting)
}

/// Returns the event that `address` selects. If the address only links to a moment, returns the visible event that best
/// matches that moment.
pub fn selected<'a>(
    known: &[&'a TraceEvent],
    visible: &[&'a TraceEvent],
    address: &Address,
) -> Option<&'a TraceEvent> {
    if let Some(id) = &address.selected {
        return known.iter().copied().find(|event| id.identifies(event));
    }
    let at_us = address.at.filter(|at| matches!(at, Moment::Linked { .. }))?.us();
    // Many events can share a millisecond. Prefer role changes, votes and faults: the links come from the list *What
    // happened*, which shows these events. An election's link leads to its winner, not to the last vote.
    let rank = |event: &&TraceEvent| {
        let after_us = event.corrected_us - at_us;
        let is_rare = matches!(event.kind, EventKind::Role | EventKind::Vote | EventKind::Fault);
        let is_meant = is_rare && (0..1_000).contains(&after_us);
        let is_win = is_meant && event.detail_text().is_some_and(|text| text.starts_with("leads"));
        (!is_win, !is_meant, after_us.abs())
    };
    between(
        visible,
        (at_us - MAX_LINK_DISTANCE_US, at_us + MAX_LINK_DISTANCE_US),
    )
    .iter()
    .copied()
    .min_by_key(rank)
}

/// Counts the missing events from the gaps in each process's sequence numbers. If sampling skipped an RPC, that RPC
/// counts as one missing event.
pub fn count_missing_events(events: &[&TraceEvent]) -> u64 {
    let mut runs: Vec<(&TraceEvent, u64, u64)> = Vec::new();
    for &event in events {
        match runs
            .iter_mut()
            .find(|(first, ..)| first.epoch == event.epoch && first.node == event.node)
        {
            Some((_, low, high)) => (*low, *high) = (event.seq.min(*low), event.seq.max(*high)),
            None => runs.push((event, event.seq, event.seq)),
        }
    }
    let numbered: u64 = runs.iter().map(|(_, low, high)| high - low + 1).sum();
    numbered.saturating_sub(events.len() as u64)
}

#[cfg(test)]
mod tests {
    use super::{super::sample::Sample, *};

    #[test]
    fn a_large_batch_of_one_node_waits_for_the_other_nodes() {
        let mut sample = Sample::default();
        sample.mark("n2", EventKind::Append);
        sample.mark("n1", EventKind::Append);
        assert_eq!(ordered_live_events(&sample.events().into()).len(), 2);
        for _ in 0..100 {
            sample.mark("n1", EventKind::Append);
        }
        assert_eq!(ordered_live_events(&sample.events().into()).len(), 1);
        sample.wait_us(MAX_ARRIVAL_LAG_US);
        sample.mark("n1", EventKind::Append);
        assert_eq!(ordered_live_events(&sample.events().into()).len(), 103);
    }

    #[test]
    fn gaps_in_the_numbers_count_as_missing_events() {
        let mut sample = Sample::default();
        sample.publish("n1", "n2", 1);
        let events = sample.events();
        assert_eq!(count_missing_events(&events.iter().collect::<Vec<_>>()), 0);
        assert_eq!(
            count_missing_events(&events.iter().filter(|event| event.seq != 2).collect::<Vec<_>>()),
            3
        );
    }
}
