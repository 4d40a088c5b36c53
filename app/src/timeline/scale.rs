//! Computes the horizontal position of each event. Pure.
//!
//! The axis shows Lamport times or clock times. Clock times have a logarithmic scale, because a linear scale would draw
//! a burst of events as a single dot. A long gap between two events is drawn as a narrow band, a [`Fold`].

use wiber_protocol::event::TraceEvent;

/// The distance between two neighbouring columns on the Lamport axis, in pixels at a zoom of 100 %.
const STEP_PX: i64 = 16;
/// The width of a band without a text, in pixels.
const NARROW_FOLD_PX: i64 = 26;
/// The width of a band that stands for a gap in time and is labelled with the gap's length.
pub const FOLD_PX: i64 = 60;
/// The width of a band that stands for a gap in time and is labelled with the gap's length and reason.
pub const WIDE_FOLD_PX: i64 = 84;
/// The width of a band that shows a Lamport jump or the difference between two clocks, in pixels. Zooming does not
/// change it.
const JUMP_BAND_PX: i64 = 108;
/// A gap of more than this many microseconds is drawn as a band.
const FOLD_AFTER_US: i64 = 50_000;
const WIDE_FOLD_US: i64 = 1_000_000;
/// On the Lamport axis, a gap of at least this many ticks is drawn as a band.
const FOLD_AFTER_TICKS: i64 = 16;
/// A gap of at least this many Lamport ticks counts as a jump. Ten minutes of heartbeats add fewer ticks than this.
pub const JUMP_TICKS: i64 = 100_000;

/// The kind of time that orders the diagram's events from left to right.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Axis {
    #[default]
    Lamport,
    /// Cluster time, as each node estimated it for its events.
    Corrected,
    /// The uncorrected clock time of each node.
    Raw,
}

impl Axis {
    pub const ALL: [Self; 3] = [Self::Lamport, Self::Corrected, Self::Raw];

    /// Returns the value that selects this axis in the `axis` parameter of the URL.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Lamport => "lamport",
            Self::Corrected => "corrected",
            Self::Raw => "raw",
        }
    }

    pub fn of_str(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|axis| axis.as_str() == text)
    }

    /// Returns the name of the axis on the page.
    pub fn name(self) -> &'static str {
        match self {
            Self::Lamport => "Lamport",
            Self::Corrected => "corrected time",
            Self::Raw => "raw clocks",
        }
    }

    #[expect(
        clippy::cast_possible_wrap,
        reason = "a Lamport time counts events; 2^63 of them do not occur"
    )]
    pub fn value(self, event: &TraceEvent) -> i64 {
        match self {
            Self::Lamport => event.lamport as i64,
            Self::Corrected => event.corrected_us,
            Self::Raw => event.ts_us,
        }
    }
}

/// What a band stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gap {
    /// A period without drawn events.
    Period { us: i64 },
    /// The Lamport time jumps.
    Jump { ticks: i64 },
    /// The uncorrected clocks on the two sides of the gap differ by `us` microseconds.
    Clocks { us: i64 },
}

/// A band in the drawing that stands for the gap between two events. It extends from pixel `left` to pixel `right`.
#[derive(Clone, Copy, Debug)]
pub struct Fold<'a> {
    pub left: i64,
    pub right: i64,
    pub gap: Gap,
    pub before: &'a TraceEvent,
    pub after: &'a TraceEvent,
}

/// An axis and its zoom level. `zoom` is in percent.
#[derive(Clone, Copy, Debug)]
pub struct Scale {
    pub axis: Axis,
    pub zoom: i64,
}

/// The horizontal positions in one drawing, in pixels.
#[derive(Clone, Debug, Default)]
pub struct XPositions<'a> {
    /// One `(time on the axis, x position)` pair for each event, from left to right.
    pub columns: Vec<(i64, i64)>,
    pub folds: Vec<Fold<'a>>,
}

impl Scale {
    /// Returns the distance from the first to the last of `events`, which must be ordered by the axis.
    pub fn width(self, events: &[&TraceEvent]) -> i64 {
        events.windows(2).map(|pair| self.step(pair[0], pair[1]).0).sum()
    }

    /// Places `events`, which must be ordered by the axis, so that the last one is at `right`.
    pub fn place<'a>(self, events: &[&'a TraceEvent], right: i64) -> XPositions<'a> {
        let mut places = XPositions::default();
        let mut x = right - self.width(events);
        let mut last = None;
        for &after in events {
            if let Some(before) = last.replace(after) {
                let (width, gap) = self.step(before, after);
                places.folds.extend(gap.map(|gap| Fold {
                    left: x,
                    right: x + width,
                    gap,
                    before,
                    after,
                }));
                x += width;
            }
            places.columns.push((self.axis.value(after), x));
        }
        places
    }

    /// Returns the distance between two neighbouring events, and the band between them if there is one.
    fn step(self, before: &TraceEvent, after: &TraceEvent) -> (i64, Option<Gap>) {
        let span = self.axis.value(after) - self.axis.value(before);
        let passed_us = after.corrected_us - before.corrected_us;
        let us = if self.axis == Axis::Lamport {
            passed_us.max(0)
        } else {
            span
        };
        let band = |px: i64| (px * self.zoom.min(100) / 100, Some(Gap::Period { us }));
        match self.axis {
            Axis::Lamport if span >= JUMP_TICKS => (JUMP_BAND_PX, Some(Gap::Jump { ticks: span })),
            // Draw no time gap between events with equal or consecutive Lamport times, even if they are far apart in
            // clock time.
            Axis::Lamport if span <= 1 => (span * STEP_PX * self.zoom / 100, None),
            Axis::Raw if span > FOLD_AFTER_US && passed_us < span / 2 => {
                (JUMP_BAND_PX, Some(Gap::Clocks { us: span - passed_us }))
            }
            _ if us >= WIDE_FOLD_US => band(WIDE_FOLD_PX),
            _ if us > FOLD_AFTER_US => band(FOLD_PX),
            Axis::Lamport if span >= FOLD_AFTER_TICKS => band(NARROW_FOLD_PX),
            Axis::Lamport => (STEP_PX * self.zoom / 100, None),
            Axis::Corrected | Axis::Raw => (log_scale_px(span) * self.zoom / 100, None),
        }
    }
}

impl XPositions<'_> {
    /// Returns the x position of the first event at or after the time `value`. If all events are earlier, returns the
    /// position of the last event.
    pub fn x_at(&self, value: i64) -> i64 {
        let next = self.columns.partition_point(|column| column.0 < value);
        self.columns
            .get(next)
            .or(self.columns.last())
            .map_or(0, |column| column.1)
    }
}

/// Converts the time between two events to pixels on a logarithmic scale: 32 px for 1 ms, 60 px for 50 ms.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_precision_loss,
    reason = "the result is below a few hundred pixels"
)]
fn log_scale_px(us: i64) -> i64 {
    (10.0 + 5.0 * (1.0 + us.max(0) as f64 / 50.0).log2()).round() as i64
}
