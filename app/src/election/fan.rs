//! Draws the steps of an election as equally wide sections. A line connects each step to a time axis that shows when it
//! really happened.

use wiber_api::{
    election::{ElectionRole, ElectionStory},
    words::{as_float, duration_from_us},
};

use crate::{
    markup::{Markup, markup},
    message::ink::{SvgBuilder, TimeScale},
};

const FAN_HEIGHT: f64 = 50.0;

fn role_class(role: ElectionRole) -> &'static str {
    match role {
        ElectionRole::Leader => "leader",
        ElectionRole::Follower => "follower",
        ElectionRole::Candidate => "candidate",
        ElectionRole::Silent | ElectionRole::Gone => "qq",
    }
}

fn lane_y(place: usize) -> f64 {
    48.0 + 30.0 * as_float(place)
}

/// Draws the figure with the step at `current` selected. While the replay plays, `dwell_ms` is how long that step is
/// shown.
pub(super) fn draw(story: &ElectionStory, current: usize, dwell_ms: Option<u64>) -> Markup {
    let Some(now) = story.steps.get(current) else {
        return Markup::default();
    };
    let width = 100.0 / as_float(story.steps.len());
    let top = lane_y(now.nodes.len()) - 12.0;
    let axis_y = top + FAN_HEIGHT;
    let mut ink = SvgBuilder::default();
    ink.push(&markup!(r#"<svg height="{}">"#, axis_y + 46.0));
    ink.arrow_heads(&["leader", "candidate"]);
    ink.push(
        &markup!(r#"<rect class="chosen" x="{:.2}%" width="{width:.2}%" height="{top}"/>"#,
        width * as_float(current); width, top),
    );
    for (place, node) in now.nodes.iter().enumerate() {
        ink.text(
            &format!("margin {}", role_class(node.role)),
            (0.0, lane_y(place) + 4.0),
            &node.id,
        );
    }
    for column in 0..story.steps.len() {
        ink.push(&markup!(
            r#"<g class="{}">"#,
            if column > current { "ahead" } else { "" }
        ));
        draw_lanes(&mut ink, story, column, width);
        ink.push(&markup!("</g>"));
    }
    let scale = TimeScale {
        end_us: story.took_us,
        left: width / 2.0,
        right: 86.0,
    };
    ink.push(&markup!(r#"<svg class="rays" y="{top}" height="{FAN_HEIGHT}" viewBox="0 0 100 2" preserveAspectRatio="none">"#; top, FAN_HEIGHT));
    for (column, step) in story.steps.iter().enumerate() {
        let (from, to) = (width * (as_float(column) + 0.5), scale.x(step.at_us));
        let class = if column == current { "strong" } else { "" };
        ink.push(&markup!(r#"<path class="{class}" d="M{from:.2} 0C{from:.2} 1 {to:.2} 1 {to:.2} 2"/>"#; class, from, to));
    }
    ink.push(&markup!("</svg>"));
    draw_real_time_axis(&mut ink, story, scale, axis_y);
    let from = scale.x(now.at_us);
    let to = story
        .steps
        .get(current + 1)
        .map_or(from, |next| scale.x(next.at_us));
    let motion =
        dwell_ms.map(|ms| format!("--to:{:.2}%;animation:replay-hand {ms}ms linear both", to - from));
    ink.push(
        &markup!(r#"</svg><i class="hand" style="left:{from:.2}%;top:{axis_y}px;{}"></i>"#,
        motion.unwrap_or_default(); from, axis_y),
    );
    ink.0
}

fn draw_lanes(ink: &mut SvgBuilder, story: &ElectionStory, column: usize, width: f64) {
    let step = &story.steps[column];
    let x = |share: f64| width * (as_float(column) + share);
    let y = |id: &str| lane_y(step.nodes.iter().position(|node| node.id == id).unwrap_or(0));
    for (place, node) in step.nodes.iter().enumerate() {
        let y = lane_y(place);
        ink.line(
            &format!("life {}", role_class(node.role)),
            (x(0.0), y),
            (x(1.0), y),
        );
        let before = column
            .checked_sub(1)
            .and_then(|before| story.steps[before].nodes.get(place));
        if node.voted_for.is_some() && before.is_none_or(|before| before.voted_for.is_none()) {
            ink.shape(
                "candidate",
                (x(0.25), y),
                &markup!(r#"<path d="M0 -6l6 6l-6 6l-6 -6z"/>"#),
            );
        }
    }
    for arrow in &step.arrows {
        let (from, to) = (y(&arrow.from), y(&arrow.to));
        let end = if arrow.lost {
            (x(0.55), to - 9.0_f64.copysign(to - from))
        } else {
            (x(0.75), to)
        };
        let colour = if step.is_of_ballots() {
            "candidate"
        } else {
            "leader"
        };
        ink.arrow(colour, (x(0.25), from), end);
        if arrow.lost {
            ink.shape(
                "hollow alarm",
                end,
                &markup!(r#"<path d="M-4 -4l8 8m0 -8l-8 8"/>"#),
            );
        }
    }
}

fn draw_real_time_axis(ink: &mut SvgBuilder, story: &ElectionStory, scale: TimeScale, y: f64) {
    ink.axis(scale, y);
    ink.text("margin aside wide", (0.0, y + 4.0), "real time");
    ink.line(
        "writing candidate",
        (scale.x(story.silence_us), y),
        (scale.right, y),
    );
    if story.silence_us > 0 {
        ink.text(
            "begins aside",
            (scale.left, y + 37.0),
            &format!("{} of silence", duration_from_us(story.silence_us)),
        );
    }
    let talk = format!("{} of talk", duration_from_us(story.took_us - story.silence_us));
    ink.text("ends aside candidate", (scale.right, y + 37.0), &talk);
    if let Some(last) = story.steps.last().filter(|last| last.at_us > story.took_us) {
        ink.line("rule", (93.0, y), (100.0, y));
        ink.text("qq", (89.5, y + 4.0), "//");
        ink.text(
            "ends figures wide",
            (100.0, y + 18.0),
            &duration_from_us(last.at_us),
        );
    }
}
