//! Draws one step of an election: the voters on a ring, their messages, and the count of votes in the middle.

use std::f64::consts::TAU;

use wiber_api::{
    election::{ElectionRole as Role, ElectionStep},
    words::{as_float, group_digits},
};

use crate::{
    markup::{Markup, markup},
    message::ink::{Point, SvgBuilder},
};

const WIDTH: f64 = 460.0;
const MIDDLE_Y: f64 = 226.0;
pub(super) fn cross() -> Markup {
    markup!(r#"<path d="M-4 -4l8 8m0 -8l-8 8"/>"#)
}

/// Returns the CSS class and the words for a role.
pub(super) fn role_class_and_label(role: Role) -> (&'static str, &'static str) {
    match role {
        Role::Leader => ("leader", "leader"),
        Role::Follower => ("follower", "follower"),
        Role::Candidate => ("candidate", "asks for votes"),
        Role::Silent => ("qq", "not heard"),
        Role::Gone => ("qq", "process gone"),
    }
}

pub(super) fn arrow_colour(step: &ElectionStep) -> &'static str {
    if step.jargon.contains("vote") {
        "candidate"
    } else {
        "leader"
    }
}

fn point(x: f64, y: f64) -> Point {
    (50.0 + x / WIDTH * 100.0, y)
}

pub(super) fn draw(step: &ElectionStep) -> Markup {
    let count = step.nodes.len();
    let radius = if count > 5 { 34.0 } else { 42.0 };
    let centre = |id: &str| {
        let place = step.nodes.iter().position(|node| node.id == id).unwrap_or(0);
        let (sin, cos) = (TAU * as_float(place) / as_float(count)).sin_cos();
        (178.0 * sin, MIDDLE_Y - 140.0 * cos)
    };
    let height = step
        .nodes
        .iter()
        .map(|node| centre(&node.id).1)
        .fold(MIDDLE_Y, f64::max)
        + radius
        + 46.0;
    let mut ink = SvgBuilder::default();
    ink.push(&markup!(r#"<svg viewBox="0 0 {WIDTH} {height:.0}">"#; WIDTH, height));
    for arrow in &step.arrows {
        let (from, to) = (centre(&arrow.from), centre(&arrow.to));
        let along = |share: f64| point(from.0 + (to.0 - from.0) * share, from.1 + (to.1 - from.1) * share);
        let gap = (radius + 5.0) / (to.0 - from.0).hypot(to.1 - from.1).max(1.0);
        let end = along(if arrow.lost { 0.6 } else { 1.0 - gap });
        ink.arrow(arrow_colour(step), along(gap), end);
        if arrow.lost {
            ink.shape("hollow alarm", along(0.63), &cross());
        }
    }
    for node in &step.nodes {
        let ((x, y), (colour, role)) = (centre(&node.id), role_class_and_label(node.role));
        ink.shape(
            &format!("hollow life {colour}"),
            point(x, y),
            &markup!(r#"<circle r="{radius}"/>"#; radius),
        );
        ink.text(&format!("named {colour}"), point(x, y + 1.0), &node.id);
        if let Some(term) = node.term {
            ink.text("", point(x, y + 19.0), &format!("term {term}"));
        }
        let (role_y, log_y) = if y < MIDDLE_Y {
            (-radius - 9.0, -radius - 27.0)
        } else {
            (radius + 20.0, radius + 38.0)
        };
        ink.text(&format!("bold {colour}"), point(x, y + role_y), role);
        if let Some(index) = node.last_index {
            ink.text(
                "q",
                point(x, y + log_y),
                &format!("log ends at {}", group_digits(index)),
            );
        }
    }
    if !step.arrows.is_empty() {
        ink.text(
            "speech",
            point(0.0, MIDDLE_Y + 54.0),
            &format!("“{}”", step.speech),
        );
    }
    draw_vote_count(&mut ink, step);
    ink.push(&markup!("</svg>"));
    ink.0
}

fn draw_vote_count(ink: &mut SvgBuilder, step: &ElectionStep) {
    let Some(candidate) = &step.candidate else { return };
    let count = step.nodes.len();
    let votes = step
        .nodes
        .iter()
        .filter(|node| node.voted_for == step.candidate)
        .count();
    for place in 0..count {
        let at = point(
            24.0 * (as_float(place) - as_float(count - 1) / 2.0),
            MIDDLE_Y - 32.0,
        );
        ink.shape(
            if place < votes { "candidate" } else { "hollow qq" },
            at,
            &markup!(r#"<path d="M0 -9l9 9l-9 9l-9 -9z"/>"#),
        );
    }
    ink.text(
        "bold",
        point(0.0, MIDDLE_Y - 2.0),
        &format!("{votes} of {count} for {candidate}"),
    );
    ink.text(
        "q",
        point(0.0, MIDDLE_Y + 16.0),
        if votes * 2 > count {
            "a majority"
        } else {
            "no majority"
        },
    );
}
