//! The geometry of the diagram: the nodes on a ring, and an arrow for each direction of each link, as SVG text.
#![allow(clippy::cast_precision_loss, reason = "a cluster has few nodes")]

use std::f64::consts::TAU;

use wiber_protocol::status::FaultKind;

use super::{model::Model, studio::Selection};
use crate::markup::{Markup, markup};

pub(super) const WIDTH: f64 = 420.0;
pub(super) const HEIGHT: f64 = 330.0;
/// The distance between the centre of a node and the ends of its arrows.
const CLEARANCE: f64 = 36.0;
/// With more nodes than this, only the selected node's arrows have labels. The other arrows are faint unless they have a
/// fault.
const FEW_NODES: usize = 3;

/// Returns the centre of a node. The first node is at the top, and the others follow counterclockwise.
pub(super) fn centre(place: usize, count: usize) -> (f64, f64) {
    if count < 2 {
        return (WIDTH / 2.0, HEIGHT / 2.0);
    }
    let angle = |place: usize| TAU * place as f64 / count as f64;
    let depth = (1.0 - angle(place).cos()) / (1.0 - angle(count / 2).cos());
    (WIDTH / 2.0 - 168.0 * angle(place).sin(), 42.0 + 208.0 * depth)
}

/// Draws all arrows.
pub(super) fn svg(model: &Model, selection: &Selection) -> Markup {
    let count = model.nodes.len();
    let pairs = (0..count).flat_map(|from| (0..count).map(move |to| (from, to)));
    let arrows: Markup = pairs
        .filter(|(from, to)| from != to)
        .map(|(from, to)| arrow(model, selection, from, to))
        .collect();
    markup!(r#"<svg viewBox="0 0 {WIDTH} {HEIGHT}">{arrows}</svg>"#; WIDTH, HEIGHT, arrows)
}

fn arrow(model: &Model, selection: &Selection, from: usize, to: usize) -> Markup {
    let count = model.nodes.len();
    let (sender, receiver) = (&model.nodes[from], &model.nodes[to]);
    let [cut, delay, loss] = [FaultKind::Cut, FaultKind::Delay, FaultKind::Loss]
        .map(|kind| model.fault_amount(kind, sender, Some(receiver)));
    let (start, end) = (centre(from, count), centre(to, count));
    let (dx, dy) = (end.0 - start.0, end.1 - start.1);
    let length = dx.hypot(dy);
    let offset = if count > FEW_NODES { 4.0 } else { 8.0 };
    // Formats the point that lies `along` units from the sender and `aside` units to the right of the arrow.
    let at = |along: f64, aside: f64| {
        let (along, aside) = (along / length, (aside + offset) / length);
        format!(
            "{:.1} {:.1}",
            start.0 + dx * along - dy * aside,
            start.1 + dy * along + dx * aside
        )
    };
    let line = |first: f64, last: f64, aside: f64| format!("M{}L{}", at(first, aside), at(last, aside));
    let (middle, tip) = (length / 2.0, length - CLEARANCE);
    let shapes = if cut > 0 {
        markup!(
            r#"<path d="{}M{}L{}M{}L{}"/><path class="beyond" d="{}"/>"#,
            line(CLEARANCE, middle - 8.0, 0.0),
            at(middle - 4.0, -4.0),
            at(middle + 4.0, 4.0),
            at(middle - 4.0, 4.0),
            at(middle + 4.0, -4.0),
            line(middle + 8.0, tip, 0.0)
        )
    } else {
        markup!(
            r#"<path d="{}"/><path class="arrowhead" d="M{}L{}L{}Z"/>"#,
            line(CLEARANCE, tip - 8.0, 0.0),
            at(tip, 0.0),
            at(tip - 9.0, -3.5),
            at(tip - 9.0, 3.5)
        )
    };
    let is_prominent = count <= FEW_NODES || selection.node == *sender;
    let label = match (cut, delay, loss) {
        _ if !is_prominent => String::new(),
        (0, 0, 0) => String::new(),
        (0, _, 0) => format!("+{delay} ms"),
        (0, 0, _) => format!("{loss} % lost"),
        (0, ..) => format!("+{delay} ms, {loss} % lost"),
        _ => "cut".to_owned(),
    };
    let classes = [
        ("faulty ", cut + delay + loss > 0),
        ("lossy ", cut == 0 && loss > 0),
        ("minor ", !is_prominent || !model.is_up(sender)),
        (
            "picked ",
            selection.node == *sender && selection.to.as_ref() == Some(receiver),
        ),
    ];
    let class: String = classes
        .iter()
        .filter_map(|(class, applies)| applies.then_some(*class))
        .collect();
    markup!(r#"<g class="{class}">{shapes}<text transform="translate({}) rotate({:.0})">{label}</text><path class="reach" stroke-width="{}" data-link="{from} {to}" d="{}"/></g>"#,
        at(middle, 13.0),
        (dy / dx).atan().to_degrees(),
        offset * 4.0,
        line(CLEARANCE, tip, offset); class, shapes, label, from, to)
}
