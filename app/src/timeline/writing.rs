//! Computes where the diagram's texts go: labels on the arrows, notes beside each node's line, and numbers below the
//! axis. Has no side effects.

use wiber_api::{
    sort::sort_by_key,
    words::{as_float, group_digits},
};
use wiber_protocol::{
    event::{EventKind, TraceEvent},
    status::Role,
};

use super::{
    figure::{DrawnArrow, EventPosition, Label, LabelStyle, Tick},
    labels::{Candidate, LabelLayout, Rect},
    numbering::Numbering,
    scale::{Axis, XPositions},
    tell::{role_in, with_node_names},
};

/// The average width of a character in the serif italic font at 13 px, in pixels.
const WORD_CHAR_PX: f64 = 6.2;
/// The average width of a character in the monospace font at 11 px, in pixels.
const NUMBER_CHAR_PX: f64 = 6.7;
pub(super) const LINE_HEIGHT: f64 = 14.0;
/// The distance from the top of a label to the baseline of its text, in pixels.
pub(super) const BASELINE: f64 = 11.0;
/// Minimum distance between two numbers below the axis, in pixels.
const TICK_SPACE_PX: f64 = 48.0;
/// Maximum length of a note beside a lane, in characters. The rest of a longer note is replaced by an ellipsis.
const NOTE_CHARS: usize = 72;

#[expect(clippy::cast_precision_loss, reason = "a few characters")]
pub(super) fn width(word: &str, number: &str) -> f64 {
    let space = if word.is_empty() || number.is_empty() {
        0.0
    } else {
        4.0
    };
    word.chars().count() as f64 * WORD_CHAR_PX + number.chars().count() as f64 * NUMBER_CHAR_PX + space
}

/// Places a label. Uses the first of the `wordings` that fits at any of the `places`. Returns the position and the
/// index of the wording, or `None` if there is no room.
fn place_label(
    layout: &mut LabelLayout,
    wordings: &[(String, String)],
    places: impl Fn(f64) -> Vec<(f64, f64)>,
) -> Option<(f64, f64, usize)> {
    let candidates = wordings.iter().enumerate().flat_map(|(index, (word, number))| {
        let width = width(word, number);
        places(width).into_iter().map(move |(left, top)| Candidate {
            text: index,
            rect: Rect {
                x: left,
                y: top,
                width,
                height: LINE_HEIGHT,
            },
        })
    });
    let Candidate { text, rect } = layout.place(candidates)?;
    Some((rect.x, rect.y + BASELINE, text))
}

/// Labels as many arrows as space allows with words and Lamport times. The most important arrows are labelled first.
pub fn arrow_labels(layout: &mut LabelLayout, arrows: &[DrawnArrow], numbering: &Numbering) -> Vec<Label> {
    let asks = |arrow: &DrawnArrow| matches!(arrow.kind, "vote" | "pre_vote");
    let rank = |arrow: &DrawnArrow| match arrow.kind {
        "vote" | "pre_vote" | "transfer" | "join" => 0,
        "forward" | "snapshot" => 1,
        "append" if arrow.leg == "request" => 2,
        _ => 3,
    };
    let mut ordered: Vec<&DrawnArrow> = arrows.iter().collect();
    sort_by_key(&mut ordered, |arrow| rank(arrow));
    ordered
        .into_iter()
        .filter_map(|arrow| {
            let (sent, received) = (
                numbering.text(arrow.send_lamport),
                numbering.text(arrow.receive_lamport),
            );
            let wordings = [
                (arrow.word.to_owned(), format!("t={sent}→{received}")),
                (arrow.word.to_owned(), format!("t={sent}")),
                (arrow.word.to_owned(), String::new()),
            ];
            let (from, to) = (arrow.line.from, arrow.line.to);
            // The more slanted the arrow, the further the label must be from it. Otherwise, the arrow would touch the
            // label's corner.
            let slant = ((to.0 - from.0) / (to.1 - from.1).abs().max(1.0)).abs() * LINE_HEIGHT / 2.0;
            let places = |width: f64| {
                [0.5, 0.34, 0.66, 0.22, 0.78]
                    .into_iter()
                    .flat_map(|along| {
                        let (x, y) = (from.0 + (to.0 - from.0) * along, from.1 + (to.1 - from.1) * along);
                        [x + 4.0 + slant, x - 4.0 - slant - width].map(|left| (left, y - LINE_HEIGHT / 2.0))
                    })
                    .collect()
            };
            let (x, y, wording) = place_label(layout, &wordings, places)?;
            let (word, number) = wordings[wording].clone();
            let style = if asks(arrow) {
                LabelStyle::Election
            } else {
                LabelStyle::Arrow
            };
            let faint = arrow.relation == Some(super::trace::Relation::Concurrent);
            Some(Label {
                x,
                y,
                word,
                number,
                style,
                faint,
            })
        })
        .collect()
}

/// Places the labels that say "t counts from …". The diagram shows Lamport times relative to a base value, and each
/// base gets a label at the height `top`, near the first event that uses it.
pub fn base_labels(
    layout: &mut LabelLayout,
    spots: &[EventPosition],
    numbering: &Numbering,
    top: f64,
) -> Vec<Label> {
    let shown = numbering.0.iter().enumerate().filter(|_| numbering.is_relative());
    shown
        .filter_map(|(place, base)| {
            let first = spots.iter().find(|spot| spot.event.lamport == base.first)?;
            let (word, left) = if place == 0 {
                ("t counts from", 2.0)
            } else {
                ("after the jump, from", first.x)
            };
            let wordings = [(word.to_owned(), group_digits(base.value))];
            let places = |width: f64| {
                let rows = [top, top - LINE_HEIGHT - 4.0].into_iter();
                rows.flat_map(|y| [0.0, 0.5, 1.0].map(|share| (left - share * width, y)))
                    .collect()
            };
            let (x, y, _) = place_label(layout, &wordings, places)?;
            let [(word, number)] = wordings;
            Some(Label {
                x,
                y,
                word,
                number,
                style: LabelStyle::Note,
                faint: false,
            })
        })
        .collect()
}

/// Places short texts beside each node's line: for faults, role changes, votes and the events in `routine`.
pub fn notes(
    layout: &mut LabelLayout,
    spots: &[EventPosition],
    names: &[(String, String)],
    routine: &[(&TraceEvent, String)],
) -> Vec<Label> {
    let rank = |kind: EventKind| match kind {
        EventKind::Fault => Some(0),
        EventKind::Role => Some(1),
        EventKind::Vote => Some(2),
        EventKind::Publish => Some(3),
        EventKind::Deliver => Some(4),
        EventKind::Apply => Some(5),
        _ => None,
    };
    let mut told: Vec<(u8, &EventPosition, &TraceEvent)> = spots
        .iter()
        .filter_map(|spot| Some((rank(spot.event.kind)?, spot, &spot.event)))
        .collect();
    sort_by_key(&mut told, |(rank, ..)| *rank);
    told.into_iter()
        .filter_map(|(_, spot, event)| {
            let text = match event.kind {
                EventKind::Apply => routine.iter().find(|note| note.0 == event)?.1.clone(),
                _ => note_text(event, names)?,
            };
            // If there is no room for the whole note, the reason after the colon is left out.
            let short = text.split(": ").next().unwrap_or_default().to_owned();
            let wordings = [text, short].map(|text| (text, String::new()));
            let places = |width: f64| {
                let (above, below) = (spot.y - 12.0 - BASELINE, spot.y + 14.0);
                let near = [(spot.x + 5.0, above), (spot.x + 5.0, below)];
                let far = [(spot.x - 5.0 - width, above), (spot.x - 5.0 - width, below)];
                let higher = [(spot.x + 5.0, above - 15.0), (spot.x + 5.0, below + 15.0)];
                near.into_iter().chain(far).chain(higher).collect()
            };
            let (x, y, wording) = place_label(layout, &wordings, places).or_else(|| {
                // No free position was found. A fault or a new leader is important, so try again and let its label
                // cover arrows.
                layout.covers_lines = event.kind == EventKind::Fault
                    || (event.kind == EventKind::Role && role_in(&wordings[1].0) == Some(Role::Leader));
                let found = place_label(layout, &wordings, places);
                layout.covers_lines = false;
                found
            })?;
            let (word, number) = wordings[wording].clone();
            let style = match event.kind {
                EventKind::Fault => LabelStyle::Alarm,
                EventKind::Vote => LabelStyle::Election,
                EventKind::Publish | EventKind::Deliver => LabelStyle::Note,
                _ => match role_in(&word) {
                    Some(Role::Leader) => LabelStyle::Leader,
                    Some(Role::Candidate) => LabelStyle::Election,
                    _ => LabelStyle::Note,
                },
            };
            Some(Label {
                x,
                y,
                word,
                number,
                style,
                faint: false,
            })
        })
        .collect()
}

fn note_text(event: &TraceEvent, names: &[(String, String)]) -> Option<String> {
    let detail = event.detail_text();
    let text = match (event.kind, detail, event.peer.as_deref()) {
        (EventKind::Publish | EventKind::Deliver, ..) => event.topic.clone()?,
        (EventKind::Vote, None, Some(peer)) => format!("votes for {peer}"),
        // No note for this vote: the note of the next role change names the winner.
        (EventKind::Vote, Some(detail), _) if detail.starts_with("follows") => return None,
        (_, Some(detail), _) => with_node_names(detail, names),
        _ => return None,
    };
    if text.chars().count() <= NOTE_CHARS {
        return Some(text);
    }
    let cut: String = text.chars().take(NOTE_CHARS - 1).collect();
    Some(format!("{}…", cut.trim_end()))
}

/// Returns the numbers below the axis, as many as fit into a diagram that ends at `right`.
pub fn ticks(places: &XPositions<'_>, axis: Axis, right: i64, numbering: &Numbering) -> Vec<Tick> {
    let longest = places
        .columns
        .last()
        .map(|column| tick_text(column.0, axis, numbering));
    let half = width("", &longest.unwrap_or_default()) / 2.0;
    let mut free_from = 0.0;
    let mut ticks = Vec::new();
    for &(value, x) in &places.columns {
        if as_float(x) - half >= free_from && half <= as_float(right - x) {
            free_from = as_float(x) + half + TICK_SPACE_PX;
            ticks.push(Tick {
                x,
                text: tick_text(value, axis, numbering),
            });
        }
    }
    ticks
}

/// Formats a number below the axis. A Lamport time is shown relative to its base. A clock time is shown as the seconds
/// within its minute, with four decimals.
fn tick_text(value: i64, axis: Axis, numbering: &Numbering) -> String {
    match axis {
        Axis::Lamport => numbering.text(value.unsigned_abs()),
        Axis::Corrected | Axis::Raw => {
            let us = value.rem_euclid(60_000_000);
            format!("{:02}.{:04}", us / 1_000_000, us % 1_000_000 / 100)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_on_the_axis_has_four_decimals() {
        let numbering = Numbering::from_times([94_561_025]);
        assert_eq!(
            tick_text(1_729_459_216_204_480, Axis::Corrected, &numbering),
            "16.2044"
        );
        assert_eq!(tick_text(94_561_025, Axis::Lamport, &numbering), "+25");
    }
}
