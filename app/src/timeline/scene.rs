//! Turns a [`Figure`] into a flat list of paths and texts, from back to front. The canvas, the SVG of the page and the
//! exported SVG all draw this list. Each item gets its look from its CSS classes. Pure.

use std::borrow::Cow;

use wiber_api::words::as_float;

use super::{
    figure::{Cone, DrawnArrow, Figure, GapBand, HalfArrowEnd},
    lanes::LaneState,
    marks::{Mark, circle, rounded},
    trace::{EventId, Relation},
};

/// The classes of the number in a label.
pub const NUMBER_CLASS: &str = "label digits";
/// The distance between the word and the number of a label, in pixels.
pub const NUMBER_GAP_PX: i64 = 4;
/// The distance from the axis to the lower edge of the diagram, in pixels.
pub const AXIS_PX: i64 = 24;
/// An area of the causal cone has a caption if it is at least this wide, in pixels.
const MIN_CAPTIONED_WIDTH_PX: i64 = 120;

/// A shape and its CSS classes.
pub struct Item<'a> {
    pub class: String,
    pub shape: Shape<'a>,
}

pub enum Shape<'a> {
    Path(Cow<'a, str>),
    Arrow(&'a DrawnArrow),
    /// A text whose baseline is at `y`. It shows `word` followed by `number`, which can be empty.
    Text {
        x: i64,
        y: i64,
        word: &'a str,
        number: &'a str,
    },
}

pub fn path<'a>(class: &str, path: impl Into<Cow<'a, str>>) -> Item<'a> {
    Item {
        class: class.to_owned(),
        shape: Shape::Path(path.into()),
    }
}

pub fn text<'a>(class: &str, x: i64, y: i64, word: &'a str) -> Item<'a> {
    Item {
        class: class.to_owned(),
        shape: Shape::Text {
            x,
            y,
            word,
            number: "",
        },
    }
}

pub fn scene(figure: &Figure) -> Vec<Item<'_>> {
    let mut items = Vec::new();
    if let Some(area) = &figure.cone {
        push_cone_items(figure, area, &mut items);
    }
    for gap in &figure.bands {
        push_band_items(figure, gap, &mut items);
    }
    push_lane_items(figure, &mut items);
    push_message_items(figure, &mut items);
    for marks in &figure.marks {
        items.push(path(
            &format!("mark {}{}", marks.mark.class(), faint_class(marks.faint)),
            &marks.path,
        ));
    }
    items.extend(figure.labels.iter().map(|label| Item {
        class: format!("label {}{}", label.style.class(), faint_class(label.faint)),
        shape: Shape::Text {
            x: rounded(label.x),
            y: rounded(label.y),
            word: &label.word,
            number: &label.number,
        },
    }));
    let selected = figure
        .selected
        .as_ref()
        .and_then(|event| figure.event_position(&EventId::from_event(event)));
    items.extend(selected.map(|spot| path("selected", circle(spot.x, spot.y, 10.5))));
    items
}

fn faint_class(is_faint: bool) -> &'static str {
    if is_faint { " faint" } else { "" }
}

fn push_cone_items<'a>(figure: &Figure, cone: &'a Cone, items: &mut Vec<Item<'a>>) {
    items.extend([path("cone", &cone.past), path("cone", &cone.future)]);
    for (left, right, word) in [
        (0, cone.past_x, "may have caused it"),
        (cone.past_x, cone.future_x, "concurrent"),
        (cone.future_x, figure.width, "may depend on it"),
    ] {
        if right - left >= MIN_CAPTIONED_WIDTH_PX {
            items.push(text(
                "aside-word",
                left.midpoint(right),
                figure.height - AXIS_PX - 5,
                word,
            ));
        }
    }
}

fn push_band_items<'a>(figure: &Figure, band: &'a GapBand, items: &mut Vec<Item<'a>>) {
    let (top, bottom) = (figure.clients_y - 12, figure.height - AXIS_PX - 24);
    let inset = ((band.right - band.left) / 3).min(10);
    // Vertical lines on whole pixels are the cheapest to paint.
    let lines = (band.left + inset..=band.right - inset).step_by(if band.has_heartbeats { 4 } else { 8 });
    let hatch: Vec<String> = lines.map(|x| format!("M{x}.5 {top}V{bottom}")).collect();
    items.push(path("hatch", hatch.concat()));
    for (class, y, word) in [("band-size", 17, &band.size), ("aside-word", 32, &band.reason)] {
        if !word.is_empty() {
            items.push(text(class, band.left.midpoint(band.right), y, word));
        }
    }
}

fn push_lane_items<'a>(figure: &'a Figure, items: &mut Vec<Item<'a>>) {
    let axis_y = figure.height - AXIS_PX;
    for y in [figure.clients_y, axis_y] {
        items.push(path("lane", format!("M0 {y}H{}", figure.width)));
    }
    for lane in &figure.lanes {
        for stretch in &lane.stretches {
            let line = format!("M{} {}H{}", stretch.from, lane.y, stretch.to);
            items.push(path(&format!("lane {}", stretch.state.class()), line));
            // A cross marks the end of a process, right after its last known event.
            if stretch.state == LaneState::Down && stretch.from > 0 {
                items.push(path(
                    "mark gone",
                    Mark::Fault.path(as_float(stretch.from + 7), as_float(lane.y)),
                ));
            }
        }
    }
    items.push(path("writes", &figure.writes));
    items.extend(
        figure
            .ticks
            .iter()
            .map(|tick| text("axis-number", tick.x, axis_y + 17, &tick.text)),
    );
}

fn push_message_items<'a>(figure: &'a Figure, items: &mut Vec<Item<'a>>) {
    if let Some(hops) = &figure.hops {
        items.extend([path("hop", &hops.lines), path("mark client", &hops.ends)]);
    }
    for arrow in &figure.arrows {
        let shade = faint_class(arrow.relation == Some(Relation::Concurrent));
        let backwards = if arrow.backwards { " backwards" } else { "" };
        items.push(Item {
            class: format!("arrow {} {}{shade}{backwards}", arrow.kind, arrow.leg),
            shape: Shape::Arrow(arrow),
        });
    }
    for stub in &figure.stubs {
        let class = match stub.end {
            HalfArrowEnd::InFlight => "stub",
            HalfArrowEnd::Lost => "stub lost",
            HalfArrowEnd::Unsent => "stub unsent",
        };
        items.push(path(class, &stub.path));
    }
}
