//! Places the labels of the diagram so that they do not overlap. A label without a free position is left out.
//!
//! Older labels are placed before newer ones of the same importance, so most labels stay in place when new events
//! arrive.

use wiber_api::words::as_float;

/// A rectangle in the diagram, in pixels.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Rect {
    pub x: f64,
    pub y: f64,
    pub width: f64,
    pub height: f64,
}

impl Rect {
    /// Returns a square that is centred at (`x`, `y`) and has sides of length `2 * reach`.
    pub fn around(x: f64, y: f64, reach: f64) -> Self {
        Self {
            x: x - reach,
            y: y - reach,
            width: 2.0 * reach,
            height: 2.0 * reach,
        }
    }

    pub fn touches(&self, other: &Self) -> bool {
        self.x < other.x + other.width
            && other.x < self.x + self.width
            && self.y < other.y + other.height
            && other.y < self.y + self.height
    }

    /// Returns true if the line crosses the rectangle (algorithm: Liang and Barsky 1984).
    fn is_crossed_by(&self, line: &Line) -> bool {
        let (dx, dy) = (line.to.0 - line.from.0, line.to.1 - line.from.1);
        let (mut enters, mut leaves) = (0.0_f64, 1.0_f64);
        for (step, room) in [
            (-dx, line.from.0 - self.x),
            (dx, self.x + self.width - line.from.0),
            (-dy, line.from.1 - self.y),
            (dy, self.y + self.height - line.from.1),
        ] {
            if step == 0.0 {
                if room < 0.0 {
                    return false;
                }
            } else if step < 0.0 {
                enters = enters.max(room / step);
            } else {
                leaves = leaves.min(room / step);
            }
        }
        enters <= leaves
    }
}

/// A straight line in the diagram, such as an arrow, that labels should not cover.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Line {
    pub from: (f64, f64),
    pub to: (f64, f64),
}

/// One possible placement of a label: a text, and the rectangle that the text would cover.
#[derive(Clone, Debug, PartialEq)]
pub struct Candidate {
    /// The index of the text in the caller's list of possible texts.
    pub text: usize,
    pub rect: Rect,
}

/// The areas and lines that labels must avoid, grouped by column for a fast search.
pub struct LabelLayout {
    /// If true, labels placed from now on are allowed to cover parts of arrows.
    pub covers_lines: bool,
    width: f64,
    occupied: Vec<Vec<Rect>>,
    lines: Vec<Vec<Line>>,
    /// The vertical position of each node's timeline.
    lanes: Vec<f64>,
}

/// The width of a column in [`LabelLayout`], in pixels.
const BUCKET_PX: f64 = 96.0;
/// Minimum distance between a label and the line of a lane, in pixels.
const LANE_CLEARANCE_PX: f64 = 4.0;

impl LabelLayout {
    /// Creates the layout of an empty diagram that is `width` pixels wide.
    pub fn new(width: f64) -> Self {
        let columns = bucket(width) + 1;
        Self {
            width,
            covers_lines: false,
            occupied: vec![Vec::new(); columns],
            lines: vec![Vec::new(); columns],
            lanes: Vec::new(),
        }
    }

    fn buckets(&self, left: f64, right: f64) -> std::ops::RangeInclusive<usize> {
        bucket(left)..=bucket(right.min(self.width))
    }

    /// Marks an area as occupied, so that no label is placed there.
    pub fn occupy(&mut self, rect: Rect) {
        for bucket in self.buckets(rect.x, rect.x + rect.width) {
            self.occupied[bucket].push(rect);
        }
    }

    /// Keeps labels off the node's timeline at the vertical position `y`, over the whole width of the diagram.
    pub fn occupy_lane(&mut self, y: i64) {
        self.lanes.push(as_float(y));
    }

    pub fn add_line(&mut self, line: Line) {
        let (left, right) = (line.from.0.min(line.to.0), line.from.0.max(line.to.0));
        for bucket in self.buckets(left, right) {
            self.lines[bucket].push(line);
        }
    }

    /// Returns the first candidate whose area is free, and marks this area as occupied. Returns `None` if no candidate
    /// is free.
    pub fn place(&mut self, candidates: impl IntoIterator<Item = Candidate>) -> Option<Candidate> {
        let placed = candidates
            .into_iter()
            .find(|candidate| self.is_free(&candidate.rect))?;
        self.occupy(placed.rect);
        Some(placed)
    }

    fn is_free(&self, rect: &Rect) -> bool {
        if rect.x < 0.0
            || rect.x + rect.width > self.width
            || self
                .lanes
                .iter()
                .any(|y| rect.y < y + LANE_CLEARANCE_PX && y - LANE_CLEARANCE_PX < rect.y + rect.height)
        {
            return false;
        }
        self.buckets(rect.x, rect.x + rect.width).all(|bucket| {
            !self.occupied[bucket].iter().any(|other| other.touches(rect))
                && (self.covers_lines || !self.lines[bucket].iter().any(|line| rect.is_crossed_by(line)))
        })
    }
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a negative position becomes 0"
)]
fn bucket(x: f64) -> usize {
    (x / BUCKET_PX) as usize
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn candidate(x: f64, y: f64) -> Candidate {
        Candidate {
            text: 0,
            rect: Rect {
                x,
                y,
                width: 40.0,
                height: 14.0,
            },
        }
    }

    #[test]
    fn a_label_gets_the_first_free_position() {
        let mut layout = LabelLayout::new(1_000.0);
        layout.occupy(Rect::around(10.0, 10.0, 6.0));
        let placed = layout
            .place([candidate(0.0, 0.0), candidate(0.0, 20.0), candidate(0.0, 60.0)])
            .unwrap();
        assert!((placed.rect.y - 20.0).abs() < 0.1);
        let next = layout
            .place([candidate(0.0, 20.0), candidate(39.0, 25.0), candidate(0.0, 60.0)])
            .unwrap();
        assert!((next.rect.y - 60.0).abs() < 0.1);
        assert_eq!(layout.place([candidate(0.0, 60.0)]), None);
    }

    #[test]
    fn a_label_covers_no_line() {
        let mut layout = LabelLayout::new(1_000.0);
        layout.add_line(Line {
            from: (10.0, -50.0),
            to: (20.0, 50.0),
        });
        assert!(layout.place([candidate(0.0, 0.0)]).is_none());
        assert!(layout.place([candidate(80.0, 0.0)]).is_some());
    }

    #[test]
    fn only_lines_through_a_rectangle_cross_it() {
        let rect = Rect {
            x: 0.0,
            y: 0.0,
            width: 10.0,
            height: 10.0,
        };
        let line = |from, to| Line { from, to };
        assert!(rect.is_crossed_by(&line((-5.0, 5.0), (15.0, 5.0))));
        assert!(rect.is_crossed_by(&line((5.0, 5.0), (6.0, 6.0))));
        assert!(!rect.is_crossed_by(&line((-5.0, 5.0), (-1.0, 5.0))));
        assert!(!rect.is_crossed_by(&line((-5.0, 20.0), (15.0, 11.0))));
        assert!(!rect.is_crossed_by(&line((11.0, -5.0), (11.0, 15.0))));
        assert!(!rect.is_crossed_by(&line((8.0, -5.0), (20.0, 5.0))));
    }

    proptest! {
        #[test]
        fn labels_never_overlap(places in prop::collection::vec(((0.0..900.0_f64), (0.0..200.0_f64), (5.0..160.0_f64)), 0..120)) {
            let mut layout = LabelLayout::new(1_000.0);
            let mut placed: Vec<Rect> = Vec::new();
            for (x, y, width) in places {
                let candidates = [(0.0, 0.0), (0.0, 20.0), (20.0, 0.0)].map(|(dx, dy)| Candidate {
                    text: 0,
                    rect: Rect { x: x + dx, y: y + dy, width, height: 14.0 },
                });
                placed.extend(layout.place(candidates).map(|label| label.rect));
            }
            for (place, rect) in placed.iter().enumerate() {
                prop_assert!(!placed[..place].iter().any(|other| other.touches(rect)));
            }
        }
    }
}
