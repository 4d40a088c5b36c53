//! Finds the event or message arrow under the pointer. Also finds the event that a key press selects next.

use std::cmp::Ordering;

use super::{
    figure::{DrawnArrow, EventPosition, Figure},
    labels::Line,
    marks::rounded,
    trace::EventId,
};

/// An event counts as being at the pointer if it is at most this far away, in pixels.
const EVENT_REACH_PX: f64 = 12.0;
/// An arrow counts as being at the pointer if it is at most this far away, in pixels.
const ARROW_REACH_PX: f64 = 7.0;

/// The event or arrow at the pointer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    Event(EventId),
    /// An arrow, identified by the event that sent its message.
    Arrow(EventId),
}

impl Target {
    /// Returns the id of the event. For an arrow, this is the event that sent its message.
    pub fn event(&self) -> &EventId {
        match self {
            Self::Event(id) | Self::Arrow(id) => id,
        }
    }
}

/// Returns the event that is nearest to the point (`x`, `y`). If no event is close enough, returns the nearest arrow.
/// Returns `None` if no arrow is close enough either.
pub fn target_at_point(figure: &Figure, x: f64, y: f64) -> Option<Target> {
    let nearest_spot = figure
        .spots
        .iter()
        .map(|spot| ((spot.x - x).hypot(spot.y - y), spot))
        .filter(|(distance, _)| *distance <= EVENT_REACH_PX)
        .min_by(|a, b| a.0.total_cmp(&b.0));
    if let Some((_, spot)) = nearest_spot {
        return Some(Target::Event(EventId::from_event(&spot.event)));
    }
    figure
        .arrows
        .iter()
        .map(|arrow| (distance_to(&arrow.line, x, y), arrow))
        .filter(|(distance, _)| *distance <= ARROW_REACH_PX)
        .min_by(|a, b| a.0.total_cmp(&b.0))
        .map(|(_, arrow)| Target::Arrow(arrow.send.clone()))
}

fn distance_to(line: &Line, x: f64, y: f64) -> f64 {
    let (dx, dy) = (line.to.0 - line.from.0, line.to.1 - line.from.1);
    let length_squared = dx.mul_add(dx, dy * dy).max(1.0);
    let along = ((x - line.from.0) * dx + (y - line.from.1) * dy) / length_squared;
    let along = along.clamp(0.0, 1.0);
    (line.from.0 + along * dx - x).hypot(line.from.1 + along * dy - y)
}

/// Returns the event nearest to `from` in the next row (lane) of the timeline that has events. Searches downwards if
/// `side` is `Greater`, and upwards if it is `Less`.
pub fn nearest_on_next_lane<'a>(
    figure: &'a Figure,
    from: &EventId,
    side: Ordering,
) -> Option<&'a EventPosition> {
    let here = figure.event_position(from)?;
    let beside = figure
        .spots
        .iter()
        .filter(|spot| spot.lane.cmp(&here.lane) == side);
    beside.min_by_key(|spot| (spot.lane.abs_diff(here.lane), rounded(spot.x - here.x).abs()))
}

/// Returns the arrow that starts at the event `send`.
pub fn arrow_of<'a>(figure: &'a Figure, send: &EventId) -> Option<&'a DrawnArrow> {
    figure.arrows.iter().find(|arrow| arrow.send == *send)
}

#[cfg(test)]
mod tests {
    use wiber_protocol::event::{EventKind, RpcKind};

    use super::{
        super::{address::Address, sample::*},
        *,
    };

    fn figure() -> Figure {
        let mut sample = Sample::default();
        sample.mark("n1", EventKind::Publish);
        sample.rpc("n1", "n2", RpcKind::Append);
        sample.mark("n3", EventKind::Flush);
        draw_figure(&sample.events(), &Address::default())
    }

    #[test]
    fn the_pointer_finds_the_nearest_event_and_else_an_arrow() {
        let figure = figure();
        let spot = &figure.spots[0];
        assert_eq!(
            target_at_point(&figure, spot.x + 4.0, spot.y - 3.0),
            Some(Target::Event(EventId::from_event(&spot.event)))
        );
        let arrow = &figure.arrows[0];
        let middle = (
            f64::midpoint(arrow.line.from.0, arrow.line.to.0),
            f64::midpoint(arrow.line.from.1, arrow.line.to.1),
        );
        assert_eq!(
            target_at_point(&figure, middle.0 + 3.0, middle.1),
            Some(Target::Arrow(arrow.send.clone()))
        );
        assert_eq!(target_at_point(&figure, -500.0, -500.0), None);
    }

    #[test]
    fn steps_across_lanes_end_at_the_outer_lanes() {
        let figure = figure();
        let top = EventId::from_event(&figure.spots[0].event);
        assert_eq!(
            nearest_on_next_lane(&figure, &top, Ordering::Greater)
                .unwrap()
                .lane,
            1
        );
        assert_eq!(nearest_on_next_lane(&figure, &top, Ordering::Less), None);
    }
}
