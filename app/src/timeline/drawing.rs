//! Builds a [`Figure`], the data of the whole diagram, from a trace.
//!
//! Only the newest events are drawn, so that drawing stays fast. Elements keep their positions from one drawing to the
//! next, so that the browser repaints little more than the new elements.

mod cone;
mod messages;

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    fmt::Write as _,
};

use wiber_protocol::{
    event::{EventKind, TraceEvent},
    status::Role,
};

use super::{
    figure::{Figure, LaneLine, Layer, Marks, Options, Quiet, Spot, to_px},
    labels::{LabelLayout, Rect},
    lanes::{Lane, LaneState, names, stretches},
    marks::Mark,
    scale::{Axis, Places, Scale},
    tell::role_in,
    trace::{EventId, Relation, Trace},
    writing,
};
use crate::{sort::sort_by_key, view::is_beat};

/// Maximum number of arrows in the diagram. Older arrows and events are left out.
pub const ARROWS_DRAWN: usize = 150;
/// Maximum number of events in the diagram, including sends and receives. Older events are left out.
pub const EVENTS_DRAWN: usize = 600;
/// The margins to the left of the first event and to the right of the last event, in pixels.
const LEFT_PX: i64 = 20;
const RIGHT_PX: i64 = 96;

/// The positions in the previous drawing. The next drawing keeps them, so that no element jumps.
#[derive(Clone, Debug, Default)]
pub struct PreviousDrawing {
    scale: Scale,
    ticks: BTreeSet<i64>,
    axis: Axis,
}

/// The vertical positions of the lanes, in pixels.
struct Heights {
    clients_y: i64,
    first_y: i64,
    gap: i64,
}

impl Heights {
    fn of(options: &Options) -> Self {
        if options.compact {
            Self {
                clients_y: 52,
                first_y: 108,
                gap: 78,
            }
        } else {
            Self {
                clients_y: 60,
                first_y: 152,
                gap: 114,
            }
        }
    }

    fn lane_y(&self, lane: usize) -> i64 {
        i64::try_from(lane).map_or(self.first_y, |lane| self.first_y + self.gap * lane)
    }
}

/// The input of a drawing, and the intermediate results that its steps share.
struct Drawing<'a> {
    trace: &'a Trace<'a>,
    lanes: &'a [Lane],
    options: &'a Options,
    heights: Heights,
    /// The indexes of the drawn events in `trace`, in ascending order.
    drawn: Vec<usize>,
    /// The horizontal position of each event of `trace`, or `None` if the event is not drawn.
    xs: Vec<Option<i64>>,
    relations: Option<Vec<Relation>>,
    places: Places,
    newest_us: i64,
}

/// Draws the newest part of `trace`. Elements that are also in `previous` keep their positions.
pub fn draw(trace: &Trace<'_>, lanes: &[Lane], options: &Options, previous: &mut PreviousDrawing) -> Figure {
    if previous.axis != options.axis {
        *previous = PreviousDrawing {
            axis: options.axis,
            ..PreviousDrawing::default()
        };
    }
    let drawn = newest(trace, lanes, options);
    let mut is_drawn = vec![false; trace.events.len()];
    for place in &drawn {
        is_drawn[*place] = true;
    }
    let events: Vec<&TraceEvent> = drawn.iter().map(|place| trace.events[*place]).collect();
    let mut quiet: Vec<i64> = (0..trace.events.len())
        .filter(|place| !is_drawn[*place] && is_beat(trace.events[*place]))
        .map(|place| options.axis.value(trace.events[place]))
        .collect();
    sort_by_key(&mut quiet, |value| *value);
    let places = previous.scale.place(options.axis, &events, &quiet);
    let mut xs = vec![None; trace.events.len()];
    for (place, x) in drawn.iter().zip(&places.xs) {
        xs[*place] = Some(*x);
    }
    let selected = options
        .selected
        .as_ref()
        .and_then(|selected| trace.find(selected));
    let drawing = Drawing {
        trace,
        lanes,
        options,
        heights: Heights::of(options),
        drawn,
        xs,
        relations: selected.map(|selected| trace.cone(selected)),
        places,
        newest_us: trace
            .events
            .iter()
            .map(|event| event.corrected_us)
            .max()
            .unwrap_or(0),
    };
    drawing.figure(previous)
}

/// Returns the indexes of the newest visible events in `trace`, in ascending order. There are at most [`EVENTS_DRAWN`]
/// events and [`ARROWS_DRAWN`] arrows.
fn newest(trace: &Trace<'_>, lanes: &[Lane], options: &Options) -> Vec<usize> {
    let names: HashSet<&str> = lanes.iter().map(|lane| lane.name.as_str()).collect();
    let sends: HashSet<usize> = trace.arrows.iter().map(|arrow| arrow.send).collect();
    let is_visible = |place: &usize| {
        let event = trace.events[*place];
        names.contains(event.node.as_str())
            && Layer::of(event).is_none_or(|layer| !options.hidden.contains(&layer))
    };
    let mut wanted: Vec<usize> = (0..trace.events.len()).filter(is_visible).collect();
    sort_by_key(&mut wanted, |place| options.axis.value(trace.events[*place]));
    let mut arrows = 0;
    let mut drawn: Vec<usize> = wanted
        .into_iter()
        .rev()
        .take(EVENTS_DRAWN)
        .take_while(|place| {
            arrows += usize::from(sends.contains(place));
            arrows <= ARROWS_DRAWN
        })
        .collect();
    sort_by_key(&mut drawn, |value| *value);
    drawn
}

impl Drawing<'_> {
    fn figure(&self, previous: &mut PreviousDrawing) -> Figure {
        let (left, right) = (self.places.left() - LEFT_PX, self.places.right() + RIGHT_PX);
        let arrows = self.arrows();
        let last_y = self.heights.lane_y(self.lanes.len().saturating_sub(1));
        let spots = self.spots();
        let mut layout = LabelLayout::default();
        for y in (0..self.lanes.len())
            .map(|lane| self.heights.lane_y(lane))
            .chain([self.heights.clients_y])
        {
            layout.occupy_lane(y);
        }
        for spot in &spots {
            layout.occupy(Rect::around(spot.x, spot.y, 7.0));
        }
        for arrow in &arrows {
            layout.add_line(arrow.line);
        }
        let mut labels = writing::notes(&mut layout, &spots, &names(self.lanes), |id| self.event(id));
        labels.extend(writing::arrow_words(&mut layout, &arrows));
        Figure {
            left,
            right,
            height: last_y + 66,
            clients_y: self.heights.clients_y,
            lanes: self.lane_lines((left, right)),
            cone: self.cone((left, right), last_y),
            counts: self.counts(),
            folds: self.places.folds.clone(),
            quiet: self.quiet(),
            writes: self.writes(),
            hops: self.hops(),
            stubs: self.stubs(),
            marks: self.marks(),
            ticks: writing::ticks(&self.places, self.options.axis, &mut previous.ticks),
            labels,
            spots,
            arrows,
        }
    }

    fn event(&self, id: &EventId) -> Option<&TraceEvent> {
        self.trace.find(id).map(|place| self.trace.events[place])
    }

    fn lane_of(&self, node: &str) -> Option<usize> {
        self.lanes.iter().position(|lane| lane.name == node)
    }

    /// Returns where the trace's event number `place` (from 0) is drawn, or `None` if it is not drawn.
    fn point(&self, place: usize) -> Option<(f64, f64)> {
        let lane = self.lane_of(&self.trace.events[place].node)?;
        Some((to_px(self.xs[place]?), to_px(self.heights.lane_y(lane))))
    }

    fn relation(&self, place: usize) -> Option<Relation> {
        self.relations.as_ref().map(|relations| relations[place])
    }

    fn is_faint(&self, place: usize) -> bool {
        self.relation(place) == Some(Relation::Concurrent)
    }

    fn lane_lines(&self, edges: (i64, i64)) -> Vec<LaneLine> {
        self.lanes
            .iter()
            .enumerate()
            .map(|(index, lane)| {
                let events: Vec<&TraceEvent> = self
                    .trace
                    .lane(&lane.name)
                    .map(|place| self.trace.events[place])
                    .collect();
                let stretches = stretches(lane, &events, self.options.axis, &self.places, edges);
                let state = match stretches.last() {
                    // No event says since when.
                    _ if lane.is_outside => LaneState::Outside,
                    Some(stretch) => stretch.state,
                    None => LaneState::Unknown,
                };
                LaneLine {
                    name: lane.name.clone(),
                    y: self.heights.lane_y(index),
                    state,
                    stretches,
                }
            })
            .collect()
    }

    fn marks(&self) -> Vec<Marks> {
        let mut paths: BTreeMap<(Mark, bool), String> = BTreeMap::new();
        for place in &self.drawn {
            let event = self.trace.events[*place];
            let Some((x, y)) = self.point(*place) else {
                continue;
            };
            let mark = Mark::of(event.kind, event.detail.as_deref().and_then(role_in));
            paths
                .entry((mark, self.is_faint(*place)))
                .or_default()
                .push_str(&mark.path(x, y));
        }
        paths
            .into_iter()
            .map(|((mark, faint), path)| Marks { mark, faint, path })
            .collect()
    }

    /// Returns the SVG path of the bars that show disk writes. A bar begins at an append and ends at the next flush. If
    /// this flush does not include all appended entries, the next bar begins there.
    fn writes(&self) -> String {
        let mut path = String::new();
        if self.options.hidden.contains(&Layer::Flush) {
            return path;
        }
        for (index, lane) in self.lanes.iter().enumerate() {
            let below = if lane.role == Some(Role::Leader) { 9 } else { 8 };
            let y = self.heights.lane_y(index) + below;
            let mut writing: Option<(i64, u64)> = None;
            for place in self.trace.lane(&lane.name) {
                let (event, Some(x)) = (self.trace.events[place], self.xs[place]) else {
                    continue;
                };
                match (event.kind, event.log_index, writing) {
                    (EventKind::Append, Some(index), None) => writing = Some((x, index)),
                    (EventKind::Append, Some(index), Some((from, _))) => writing = Some((from, index)),
                    (EventKind::Flush, Some(flushed), Some((from, index))) => {
                        let _ = write!(path, "M{from} {y}H{x}");
                        writing = (flushed < index).then_some((x, index));
                    }
                    _ => {}
                }
            }
        }
        path
    }

    fn spots(&self) -> Vec<Spot> {
        self.drawn
            .iter()
            .filter_map(|place| {
                let event = self.trace.events[*place];
                let (x, y) = self.point(*place)?;
                Some(Spot {
                    event: EventId::of(event),
                    lane: self.lane_of(&event.node)?,
                    x,
                    y,
                })
            })
            .collect()
    }

    /// Returns the time between the last drawn event and the newest event, or `None` if the newest event is drawn.
    fn quiet(&self) -> Option<Quiet> {
        let last_us = match self.places.last() {
            Some((_, last_us)) => last_us,
            None => self.trace.events.iter().map(|event| event.corrected_us).min()?,
        };
        // Round down to half a second, so that the diagram does not change with every heartbeat.
        let us = (self.newest_us - last_us) / 500_000 * 500_000;
        (self.newest_us > last_us).then_some(Quiet {
            x: self.places.right() + 14,
            us,
        })
    }
}

#[cfg(test)]
#[path = "drawing_tests.rs"]
mod tests;
