//! The data of the diagram: every drawn element with its position and its style. [`super::drawing`] builds the data
//! from a trace, and [`super::scene`] turns it into paths and texts.

use wiber_protocol::event::TraceEvent;

use super::{
    labels::Line,
    lanes::{LaneSection, LaneState},
    marks::Mark,
    numbering::Numbering,
    trace::{EventId, Relation},
};

/// A message between two nodes, drawn as an arrow.
#[derive(Clone, Debug, PartialEq)]
pub struct DrawnArrow {
    pub rpc_id: String,
    pub kind: &'static str,
    pub leg: &'static str,
    /// The word that labels the arrow, for example `append`.
    pub word: &'static str,
    pub from: String,
    pub to: String,
    pub send_lamport: u64,
    pub receive_lamport: u64,
    pub send: EventId,
    pub receive: EventId,
    pub path: String,
    pub line: Line,
    pub relation: Option<Relation>,
    /// True if the message arrived before it was sent, by the clocks of the two nodes. The arrow then points to the
    /// left.
    pub backwards: bool,
}

/// A message that has only a send event or only a receive event. It is drawn as half an arrow.
#[derive(Clone, Debug, PartialEq)]
pub struct HalfArrow {
    pub path: String,
    pub end: HalfArrowEnd,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HalfArrowEnd {
    /// The message was sent. Either it is still in flight, or its receive event is outside the diagram.
    InFlight,
    /// The message was sent, but the receiver did not record it in time. It counts as lost.
    Lost,
    /// The message was received, but its send is not in the diagram.
    Unsent,
}

/// The arrows from and to clients, as SVG paths. The time at the client is unknown, so the client's end of an arrow is
/// drawn close to the node's event.
#[derive(Clone, Debug, PartialEq)]
pub struct ClientArrows {
    pub lines: String,
    pub ends: String,
}

#[derive(Clone, Debug, PartialEq)]
pub struct LaneLine {
    pub name: String,
    pub y: i64,
    pub state: LaneState,
    pub stretches: Vec<LaneSection>,
}

/// All marks of events with the same shape and the same shade, as one SVG path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Marks {
    pub mark: Mark,
    /// Whether the marks are drawn in a lighter shade, because their events are unrelated to the selected event.
    pub faint: bool,
    pub path: String,
}

/// A drawn event and its position.
#[derive(Clone, Debug, PartialEq)]
pub struct EventPosition {
    pub event: TraceEvent,
    pub lane: usize,
    pub x: f64,
    pub y: f64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tick {
    pub x: i64,
    pub text: String,
}

/// Two areas as SVG paths: one around the possible causes of the selected event, and one around its possible effects.
#[derive(Clone, Debug, PartialEq)]
pub struct Cone {
    pub past: String,
    pub future: String,
    /// The horizontal positions of the captions of the two areas.
    pub past_x: i64,
    pub future_x: i64,
}

/// The number of possible causes of the selected event, of its possible effects, and of all other events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub past: usize,
    pub future: usize,
    pub concurrent: usize,
}

/// A hatched band that stands for a gap in the axis. Its texts are empty if it is too narrow for them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GapBand {
    pub left: i64,
    pub right: i64,
    pub size: String,
    pub reason: String,
    pub has_heartbeats: bool,
}

/// The data of the whole diagram. Positions are in pixels.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Figure {
    pub width: i64,
    pub height: i64,
    pub clients_y: i64,
    pub lanes: Vec<LaneLine>,
    pub cone: Option<Cone>,
    /// How many events are possible causes of the selected event, possible effects, or neither. `None` if no event in
    /// the trace is selected.
    pub counts: Option<Counts>,
    pub bands: Vec<GapBand>,
    pub writes: String,
    pub hops: Option<ClientArrows>,
    pub arrows: Vec<DrawnArrow>,
    pub stubs: Vec<HalfArrow>,
    pub marks: Vec<Marks>,
    pub labels: Vec<Label>,
    pub ticks: Vec<Tick>,
    pub numbering: Numbering,
    /// The drawn events, ordered by cluster time.
    pub spots: Vec<EventPosition>,
    /// The selected event, if it is known. It may be outside the diagram.
    pub selected: Option<TraceEvent>,
    /// At least this many events are missing from the trace within the drawn time range.
    pub missing: u64,
    /// The nodes whose restart made the Lamport time jump.
    pub restarted: Vec<String>,
}

impl Figure {
    pub fn event_position(&self, id: &EventId) -> Option<&EventPosition> {
        self.spots.iter().find(|spot| id.identifies(&spot.event))
    }

    /// Returns the cluster time of the middle event. A diagram around this time shows the same events.
    pub fn middle_us(&self) -> Option<i64> {
        Some(self.spots.get(self.spots.len() / 2)?.event.corrected_us)
    }

    pub fn events(&self) -> impl Iterator<Item = &TraceEvent> {
        self.spots.iter().map(|spot| &spot.event)
    }
}

/// The style of a label, which sets its colour and weight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum LabelStyle {
    Arrow,
    Election,
    Leader,
    Note,
    Alarm,
}

impl LabelStyle {
    pub fn class(self) -> &'static str {
        match self {
            Self::Arrow => "rpc",
            Self::Election => "asks",
            Self::Leader => "leads",
            Self::Note => "note",
            Self::Alarm => "alarm",
        }
    }
}

/// A text in the diagram. It consists of a word, a number or both.
#[derive(Clone, Debug, PartialEq)]
pub struct Label {
    pub x: f64,
    pub y: f64,
    pub word: String,
    pub number: String,
    pub style: LabelStyle,
    pub faint: bool,
}
