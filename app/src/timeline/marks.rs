//! The SVG paths of the diagram's event marks and arrows. The marks differ in shape, fill or label, so that readers can
//! tell them apart without colour.

use std::fmt;

use wiber_protocol::{event::EventKind, status::Role};

use super::labels::Line;

/// A point in a path, written with one decimal. Formatting integers is several times faster than formatting floats.
pub(super) struct Point(pub f64, pub f64);

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (px, end) in [(self.0, " "), (self.1, "")] {
            let tenths = rounded(px * 10.0);
            let sign = if tenths < 0 { "-" } else { "" };
            write!(f, "{sign}{}.{}{end}", tenths.abs() / 10, tenths.abs() % 10)?;
        }
        Ok(())
    }
}

/// Returns the SVG path of a circle.
pub(super) fn circle(x: f64, y: f64, radius: f64) -> String {
    let (left, right) = (Point(x - radius, y).to_string(), Point(x + radius, y));
    // The arcs can use radius 1 whatever the circle's size. If a radius is too small to connect an arc's ends, SVG
    // enlarges it until the arc is a half circle (SVG 2, section 9.5.1).
    format!("M{left}A1 1 0 0 0 {right}A1 1 0 0 0 {left}")
}

/// The shape that marks an event in the diagram. The variants are in drawing order, so a later variant is drawn on top.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Mark {
    /// The start or the end of an arrow between two nodes.
    Dot,
    Append,
    Flush,
    Commit,
    Apply,
    Vote,
    Leads,
    Role,
    Publish,
    Deliver,
    Fault,
    /// The client's end of an arrow between a client and a node.
    Client,
}

impl Mark {
    pub fn for_event(kind: EventKind, role: Option<Role>) -> Self {
        match kind {
            EventKind::Send | EventKind::Receive => Self::Dot,
            EventKind::Append => Self::Append,
            EventKind::Flush => Self::Flush,
            EventKind::Commit => Self::Commit,
            EventKind::Apply => Self::Apply,
            EventKind::Vote => Self::Vote,
            EventKind::Role if role == Some(Role::Leader) => Self::Leads,
            EventKind::Role => Self::Role,
            EventKind::Publish => Self::Publish,
            EventKind::Deliver => Self::Deliver,
            EventKind::Fault => Self::Fault,
        }
    }

    pub fn class(self) -> &'static str {
        match self {
            Self::Dot => "dot",
            Self::Append => "append",
            Self::Flush => "flush",
            Self::Commit => "commit",
            Self::Apply => "apply",
            Self::Vote => "vote",
            Self::Leads => "leads",
            Self::Role => "role",
            Self::Publish => "publish",
            Self::Deliver => "deliver",
            Self::Fault => "fault",
            Self::Client => "client",
        }
    }

    /// Returns the SVG path of the mark, with its centre at (`x`, `y`).
    pub fn path(self, x: f64, y: f64) -> String {
        let circle = |radius| circle(x, y, radius);
        let at = Point(x, y);
        match self {
            Self::Dot => circle(1.6),
            Self::Append | Self::Flush => format!("M{at}m-3.5-3.5h7v7h-7z"),
            Self::Commit => circle(5.0),
            Self::Apply => circle(3.6),
            Self::Vote => format!("M{at}m0-5.4l5.4 5.4-5.4 5.4-5.4-5.4z"),
            Self::Leads | Self::Role => format!("M{at}m0-7v14"),
            Self::Publish => format!("M{at}m-4-4.4l8.4 4.4-8.4 4.4z"),
            Self::Deliver => format!("M{at}m-4.4 4l4.4-8.4 4.4 8.4z"),
            Self::Fault => format!("M{at}m-4-4l8 8m0-8l-8 8"),
            Self::Client => circle(3.2),
        }
    }
}

/// The gap between each end of an arrow and the centre line of its node's row, in pixels.
const CLEARANCE: f64 = 5.0;
const HEAD_LENGTH: f64 = 5.5;
const HEAD_HALF_WIDTH: f64 = 2.3;

/// Returns the SVG path of an arrow: a line with an arrowhead at its end.
pub fn arrow_path(Line { from, to }: Line) -> String {
    let length = (to.0 - from.0).hypot(to.1 - from.1).max(1.0);
    let (dx, dy) = ((to.0 - from.0) / length, (to.1 - from.1) / length);
    let (start, tip) = (
        (from.0 + dx * CLEARANCE, from.1 + dy * CLEARANCE),
        (to.0 - dx * CLEARANCE, to.1 - dy * CLEARANCE),
    );
    let (back_x, back_y) = (-dx * HEAD_LENGTH, -dy * HEAD_LENGTH);
    let (side_x, side_y) = (-dy * HEAD_HALF_WIDTH, dx * HEAD_HALF_WIDTH);
    let (start, tip) = (Point(start.0, start.1), Point(tip.0, tip.1));
    let (side, base) = (
        Point(back_x + side_x, back_y + side_y),
        Point(-2.0 * side_x, -2.0 * side_y),
    );
    // The arrowhead is a separate subpath, so that only the arrowhead is filled.
    format!("M{start}L{tip}M{tip}l{side}l{base}z")
}

/// Rounds to a whole number of pixels.
#[expect(clippy::cast_possible_truncation, reason = "pixels of one figure")]
pub(super) fn rounded(px: f64) -> i64 {
    px.round() as i64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_arrow_keeps_its_distance_from_the_lanes_and_has_a_head() {
        let path = arrow_path(Line {
            from: (0.0, 0.0),
            to: (0.0, 100.0),
        });
        assert_eq!(path, "M0.0 5.0L0.0 95.0M0.0 95.0l-2.3 -5.5l4.6 0.0z");
    }

    #[test]
    fn marks_are_centred_on_their_point() {
        assert_eq!(Mark::Flush.path(10.0, 20.0), "M10.0 20.0m-3.5-3.5h7v7h-7z");
        assert_eq!(
            Mark::Commit.path(10.0, 20.0),
            "M5.0 20.0A1 1 0 0 0 15.0 20.0A1 1 0 0 0 5.0 20.0"
        );
    }
}
