//! Draws the causal cone of the selected event: an area around its possible causes, and an area around its possible
//! effects.

use std::fmt::Write as _;

use wiber_protocol::event::TraceEvent;

use super::{
    super::{
        figure::{Cone, Counts},
        scale::Axis,
        trace::{EventId, Relation, Trace},
    },
    Drawing,
};

/// Returns the causal relation of each drawn event to the event `selected`. Causal paths also run through hidden events,
/// such as heartbeats.
pub(super) fn relations(
    known: &[&TraceEvent],
    drawn: &Trace<'_>,
    selected: &EventId,
) -> Option<Vec<Relation>> {
    let own = known.iter().find(|event| selected.identifies(event))?.lamport;
    // Search only the events between the lowest and the highest Lamport time of the drawn and selected events. That is
    // enough: Lamport times rise along every causal path, so a path between two events in this range never leaves the
    // range.
    let range = drawn.events.first()?.lamport.min(own)..=drawn.events.last()?.lamport.max(own);
    let all = Trace::from_events(
        known
            .iter()
            .copied()
            .filter(|event| range.contains(&event.lamport)),
    );
    // One forward pass finds all drawn events, because `all` and `drawn` are in the same order.
    let mut rest = all.events.iter().zip(all.cone(all.find(selected)?));
    drawn
        .events
        .iter()
        .map(|event| Some(rest.find(|(other, _)| *other == event)?.1))
        .collect()
}

impl Drawing<'_> {
    pub(super) fn counts(&self) -> Option<Counts> {
        let mut counts = Counts::default();
        for relation in self.relations.as_ref()? {
            match relation {
                Relation::Selected => {}
                Relation::Past => counts.past += 1,
                Relation::Future => counts.future += 1,
                Relation::Concurrent => counts.concurrent += 1,
            }
        }
        Some(counts)
    }

    pub(super) fn cone(&self, (left, right): (i64, i64), last_y: i64) -> Option<Cone> {
        let relations = self
            .relations
            .as_ref()
            .filter(|_| self.address.axis != Axis::Raw)?;
        let front = |wanted: Relation, edge: i64, nearer: fn(i64, i64) -> i64| -> Vec<i64> {
            let mut xs = vec![None; self.lanes.len()];
            for (place, &relation) in relations.iter().enumerate() {
                if relation != wanted && relation != Relation::Selected {
                    continue;
                }
                if let Some(lane) = self.lane_of(&self.trace.events[place].node) {
                    let x = self.xs[place];
                    xs[lane] = Some(xs[lane].map_or(x, |known| nearer(known, x)));
                }
            }
            xs.into_iter().map(|x| x.unwrap_or(edge)).collect()
        };
        let (past, future) = (
            front(Relation::Past, left, i64::max),
            front(Relation::Future, right, i64::min),
        );
        let (top, bottom) = (self.heights.clients_y + 14, last_y + 56);
        let area = |front: &[i64], edge: i64| {
            let mut path = format!("M{edge} {top}");
            for (lane, x) in front.iter().enumerate() {
                let y = if lane == 0 { top } else { self.heights.lane_y(lane) };
                let _ = write!(path, "L{x} {y}");
                if lane == 0 {
                    let _ = write!(path, "L{x} {}", self.heights.lane_y(0));
                }
            }
            let _ = write!(
                path,
                "L{} {bottom}L{edge} {bottom}Z",
                front.last().copied().unwrap_or(edge)
            );
            path
        };
        Some(Cone {
            past: area(&past, left),
            future: area(&future, right),
            past_x: past.last().copied().unwrap_or(left),
            future_x: future.last().copied().unwrap_or(right),
        })
    }
}
