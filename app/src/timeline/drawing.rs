//! Builds a [`Figure`], the data of the whole diagram, from a trace.
//!
//! Only the events that fit into the diagram's width are paired, placed and labelled. So drawing does not get more
//! expensive as the cluster's load grows.

mod bands;
mod cone;
mod messages;

use std::{collections::BTreeMap, fmt::Write as _};

use wiber_api::{sort::sort_by_key, words::as_float};
use wiber_protocol::{
    event::{EventKind, TraceEvent},
    status::Role,
};

use super::{
    address::{Address, Moment},
    figure::{EventPosition, Figure, LaneLine, Marks},
    labels::{LabelLayout, Rect},
    lanes::{Lane, LaneState, lane_sections, names},
    marks::Mark,
    numbering::Numbering,
    routine,
    scale::{Scale, XPositions},
    tell::role_in,
    trace::{EventId, Relation, Trace},
    window, writing,
};

/// The margin to the left of the first event, in pixels.
const LEFT_PX: i64 = 14;
/// A diagram narrower than this many pixels is drawn twice as dense, so that whole messages fit on a phone's screen.
const NARROW_PX: i64 = 480;

/// The space that is available for the diagram.
#[derive(Clone, Copy, Debug)]
pub struct Size {
    pub width: i64,
    /// Whether the timeline's rows are close together, as in the panel of the Cluster page.
    pub compact: bool,
}

/// The vertical positions of the timeline's rows (lanes), in pixels.
struct Heights {
    clients_y: i64,
    first_y: i64,
    gap: i64,
}

impl Heights {
    fn for_layout(compact: bool) -> Self {
        if compact {
            Self {
                clients_y: 52,
                first_y: 108,
                gap: 78,
            }
        } else {
            Self {
                clients_y: 52,
                first_y: 124,
                gap: 104,
            }
        }
    }

    fn lane_y(&self, lane: usize) -> i64 {
        i64::try_from(lane).map_or(self.first_y, |lane| self.first_y + self.gap * lane)
    }
}

/// The input for drawing one figure, and the intermediate results that the drawing steps share.
struct Drawing<'a> {
    /// All events, ordered by cluster time.
    known: &'a [&'a TraceEvent],
    /// The drawn events.
    trace: Trace<'a>,
    lanes: Vec<&'a Lane>,
    address: &'a Address,
    heights: Heights,
    width: i64,
    /// The horizontal position of each event of `trace`.
    xs: Vec<i64>,
    /// The relation of each event of `trace` to the selected event.
    relations: Option<Vec<Relation>>,
    places: XPositions<'a>,
    /// The cluster times of the first and the last drawn event.
    period_us: (i64, i64),
    /// True if the diagram reaches the newest event that passes the filter.
    is_at_end: bool,
}

/// Returns the events that belong to a row (lane) of the diagram and pass the filter. When a node replays its log, only
/// the last apply event of the replay is kept.
pub fn visible_events<'a>(
    known: &[&'a TraceEvent],
    lanes: &[Lane],
    address: &Address,
) -> Vec<&'a TraceEvent> {
    let mut events = address.filter.apply(known);
    events.retain(|event| lanes.iter().any(|lane| lane.name == event.node));
    let replays = routine::replays(known);
    events.retain(|event| !replays.iter().any(|replay| replay.covers(event)));
    events
}

/// Draws the events around the time in `address`. If `address` has no time, draws the newest events. `known` must be
/// ordered by cluster time.
pub fn draw(known: &[&TraceEvent], lanes: &[Lane], address: &Address, size: Size) -> Figure {
    let visible = visible_events(known, lanes, address);
    let selected = window::selected(known, &visible, address);
    let is_narrow = size.width < NARROW_PX;
    let scale = Scale {
        axis: address.axis,
        zoom: if is_narrow { address.zoom / 2 } else { address.zoom },
    };
    let last_x = size.width - (size.width / 14).max(LEFT_PX);
    let middle_us = address
        .at
        .map(Moment::us)
        .or(selected.map(|event| event.corrected_us));
    let range = window::fitting_range(&visible, middle_us, scale, last_x - LEFT_PX);
    let is_at_end = range.end == visible.len();
    let drawn = &visible[range];
    let trace = Trace::from_events(drawn.iter().copied());
    let mut order: Vec<usize> = (0..trace.events.len()).collect();
    sort_by_key(&mut order, |place| {
        window::axis_key(scale.axis, trace.events[*place])
    });
    let ordered: Vec<&TraceEvent> = order.iter().map(|place| trace.events[*place]).collect();
    let places = scale.place(&ordered, last_x);
    let mut xs = vec![0; order.len()];
    for (place, column) in order.iter().zip(&places.columns) {
        xs[*place] = column.1;
    }
    let time = |event: Option<&&TraceEvent>| event.map_or(i64::MAX, |event| event.corrected_us);
    let drawing = Drawing {
        known,
        relations: selected.and_then(|event| cone::relations(known, &trace, &EventId::from_event(event))),
        trace,
        lanes: lanes
            .iter()
            .filter(|lane| !address.filter.hidden_nodes.contains(&lane.name))
            .collect(),
        address,
        heights: Heights::for_layout(size.compact || is_narrow || lanes.len() > 4),
        width: size.width,
        xs,
        places,
        period_us: (time(drawn.first()), time(drawn.last())),
        is_at_end,
    };
    drawing.figure(&names(lanes), selected)
}

impl Drawing<'_> {
    fn figure(&self, names: &[(String, String)], selected: Option<&TraceEvent>) -> Figure {
        let arrows = self.arrows();
        let last_y = self.heights.lane_y(self.lanes.len().saturating_sub(1));
        let spots = self.event_positions();
        let mut layout = LabelLayout::new(as_float(self.width));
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
        let numbering = Numbering::from_times(self.trace.events.iter().map(|event| event.lamport));
        let mut labels = writing::base_labels(&mut layout, &spots, &numbering, as_float(last_y + 38));
        labels.extend(writing::notes(
            &mut layout,
            &spots,
            names,
            &routine::notes(self.known),
        ));
        if self.address.zoom >= 100 {
            labels.extend(writing::arrow_labels(&mut layout, &arrows, &numbering));
        }
        Figure {
            width: self.width,
            height: last_y + 80,
            clients_y: self.heights.clients_y,
            lanes: self.lane_lines(),
            cone: self.cone((0, self.width), last_y),
            counts: self.counts(),
            bands: self.bands(),
            writes: self.disk_writes_path(),
            hops: self.client_arrows(),
            stubs: self.half_arrows(),
            marks: self.marks(),
            ticks: writing::ticks(&self.places, self.address.axis, self.width, &numbering),
            numbering,
            labels,
            spots,
            arrows,
            selected: selected.cloned(),
            missing: window::count_missing_events(window::between(self.known, self.period_us)),
            restarted: self
                .places
                .folds
                .iter()
                .filter_map(|fold| self.restarted_node(fold))
                .collect(),
        }
    }

    fn lane_of(&self, node: &str) -> Option<usize> {
        self.lanes.iter().position(|lane| lane.name == node)
    }

    /// Returns the `(x, y)` position of the event `trace.events[place]`, or `None` if that event is not drawn.
    fn point(&self, place: usize) -> Option<(f64, f64)> {
        let lane = self.lane_of(&self.trace.events[place].node)?;
        Some((as_float(self.xs[place]), as_float(self.heights.lane_y(lane))))
    }

    fn relation_to_selected(&self, place: usize) -> Option<Relation> {
        self.relations.as_ref().map(|relations| relations[place])
    }

    fn is_faint(&self, place: usize) -> bool {
        self.relation_to_selected(place) == Some(Relation::Concurrent)
    }

    fn lane_lines(&self) -> Vec<LaneLine> {
        let x_of = |event: &TraceEvent| match event.corrected_us {
            us if us < self.period_us.0 => 0,
            us if us <= self.period_us.1 => self.places.x_at(self.address.axis.value(event)),
            _ if self.is_at_end => self.places.x_at(i64::MAX),
            _ => self.width,
        };
        self.lanes
            .iter()
            .enumerate()
            .map(|(index, lane)| {
                let stretches = lane_sections(lane, self.known, &x_of, (0, self.width));
                let state = match stretches.last() {
                    // Use the node's current status to show that it is outside the cluster. The trace has no event for
                    // a node that stops taking part.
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
        for (place, event) in self.trace.events.iter().enumerate() {
            let Some((x, y)) = self.point(place) else {
                continue;
            };
            let mark = Mark::for_event(event.kind, event.detail.as_deref().and_then(role_in));
            paths
                .entry((mark, self.is_faint(place)))
                .or_default()
                .push_str(&mark.path(x, y));
        }
        paths
            .into_iter()
            .map(|((mark, faint), path)| Marks { mark, faint, path })
            .collect()
    }

    /// Returns the SVG path of the bars that show disk writes. A bar begins at an append and ends at the next flush. If
    /// appended entries remain unflushed after that flush, another bar begins at the flush.
    fn disk_writes_path(&self) -> String {
        let mut path = String::new();
        for (index, lane) in self.lanes.iter().enumerate() {
            let below = if lane.role == Some(Role::Leader) { 9 } else { 8 };
            let y = self.heights.lane_y(index) + below;
            let mut writing: Option<(i64, u64)> = None;
            for place in self.trace.lane(&lane.name) {
                let (event, x) = (self.trace.events[place], self.xs[place]);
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

    fn event_positions(&self) -> Vec<EventPosition> {
        let spot = |place: usize| {
            let (event, (x, y)) = (self.trace.events[place], self.point(place)?);
            Some(EventPosition {
                event: event.clone(),
                lane: self.lane_of(&event.node)?,
                x,
                y,
            })
        };
        let mut spots: Vec<EventPosition> = (0..self.xs.len()).filter_map(spot).collect();
        sort_by_key(&mut spots, |spot| spot.event.corrected_us);
        spots
    }
}

#[cfg(test)]
#[path = "drawing_tests.rs"]
mod tests;
