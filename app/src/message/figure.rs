//! Draws the path of a message on one time axis: a lane for each node, and below the lanes a bar for each step.

use wiber_api::{
    message::{MessageSpan, MessageStep as Step, MessageWay},
    words::{as_float, duration_from_us, us_as_millis},
};

use super::ink::{Point, SvgBuilder, TimeScale};
use crate::markup::{Markup, markup};

/// The y position of the clients' lane, in pixels from the top.
const CLIENTS_Y: f64 = 66.0;
/// The time axis is at most this many times as long as the publisher's wait. Steps that end later are left off the
/// axis.
const MAX_AXIS_TO_WAIT_RATIO: i64 = 4;
/// Minimum distance between two step numbers on the same side of a lane, in percent of the width.
const NUMBER_GAP: f64 = 2.0;
/// The width of one character of text, in percent of the figure's width on a wide page.
const LETTER_WIDTH: f64 = 0.75;
fn dot() -> Markup {
    markup!(r#"<circle r="4"/>"#)
}

fn square() -> Markup {
    markup!(r#"<path d="M-3.5 -3.5h7v7h-7z"/>"#)
}

struct Figure<'a> {
    way: &'a MessageWay,
    scale: TimeScale,
    lane_gap: f64,
    ink: SvgBuilder,
    numbers: Vec<Point>,
}

pub(super) fn draw(way: &MessageWay) -> Markup {
    let mut figure = Figure {
        way,
        scale: TimeScale {
            end_us: axis_end_us(way),
            left: 4.0,
            right: 90.0,
        },
        lane_gap: if way.lanes.len() > 3 { 58.0 } else { 72.0 },
        ink: SvgBuilder::default(),
        numbers: Vec::new(),
    };
    figure.draw_diagram();
    figure.draw_waterfall();
    figure.ink.0
}

fn axis_end_us(way: &MessageWay) -> i64 {
    let waited = way
        .spans
        .iter()
        .filter(|span| span.waited && span.step != Step::Delivered);
    let wait_us = waited.filter_map(|span| span.end_us).max().filter(|us| *us > 0);
    let ends = way
        .spans
        .iter()
        .flat_map(|span| [span.end_us, span.hop.as_ref().map(|hop| hop.arrived_us)]);
    let near = ends
        .flatten()
        .filter(|us| wait_us.is_none_or(|wait_us| *us <= wait_us * MAX_AXIS_TO_WAIT_RATIO));
    near.max().unwrap_or(0)
}

/// Returns the spans of each step, with the step's number.
fn steps(way: &MessageWay) -> impl Iterator<Item = (u32, &[MessageSpan])> {
    (1..).zip(way.spans.chunk_by(|a, b| a.step == b.step))
}

fn colour(span: &MessageSpan) -> &'static str {
    match span.step {
        _ if !span.waited || span.end_us.is_none() => "qq",
        Step::Committed => "committed",
        _ => "strong",
    }
}

impl Figure<'_> {
    fn point(&self, node: &str, at_us: i64) -> Option<Point> {
        let place = self.way.lanes.iter().position(|lane| lane.node == node)?;
        Some((self.scale.x(at_us), self.lane_y(place + 1)))
    }

    fn lane_y(&self, place: usize) -> f64 {
        CLIENTS_Y + self.lane_gap * as_float(place)
    }

    fn draw_diagram(&mut self) {
        let way = self.way;
        let axis_y = self.lane_y(way.lanes.len()) + 40.0;
        self.ink.push(&markup!(
            r#"<div class="way-lanes" aria-hidden="true"><svg height="{}">"#,
            axis_y + 24.0
        ));
        self.ink.arrow_heads(&["strong", "qq"]);
        let nodes = way
            .lanes
            .iter()
            .map(|lane| (lane.node.as_str(), lane.role.as_str()));
        for (place, (name, role)) in [("clients", "")].into_iter().chain(nodes).enumerate() {
            let y = self.lane_y(place);
            let colour = if matches!(role, "leader" | "follower") {
                role
            } else {
                "qq"
            };
            self.ink.line(&format!("life {colour}"), (0.0, y), (100.0, y));
            self.ink
                .text(&format!("margin named {colour}"), (0.0, y + 2.0), name);
            self.ink.text("margin aside", (0.0, y + 18.0), role);
        }
        self.ink.axis(self.scale, axis_y);
        if let Some(safe_us) = way.safe_us {
            let x = self.scale.x(safe_us);
            self.ink.line("safe", (x, 10.0), (x, axis_y + 24.0));
            self.ink
                .text("before aside wide", (x, 24.0), "until here, a crash may lose it");
            self.ink.text("after committed", (x, 24.0), "safe");
        }
        for span in &way.spans {
            self.draw_hop(span);
            self.draw_client_arrow(span);
        }
        for (number, spans) in steps(way) {
            for span in spans {
                self.draw_step_mark(number, span);
            }
        }
        self.ink.push(&markup!("</svg></div>"));
    }

    fn draw_hop(&mut self, span: &MessageSpan) -> Option<()> {
        let hop = span.hop.as_ref().filter(|hop| hop.sent_us <= self.scale.end_us)?;
        let (from, to) = (
            self.point(&hop.from, hop.sent_us)?,
            self.point(&hop.to, hop.arrived_us)?,
        );
        self.ink.arrow(colour(span), from, to);
        let word = match span.step {
            Step::Forwarded => "forward",
            Step::Replicated if span.waited => "copy",
            Step::Flushed if span.waited => "I have it",
            _ => return None,
        };
        // Centre the label between the timeline where the arrow starts and the neighbouring node's timeline.
        let share = self.lane_gap / 2.0 / (to.1 - from.1).abs();
        let at = (
            from.0 + (to.0 - from.0) * share,
            from.1 + (to.1 - from.1) * share + 4.0 + 4.0_f64.copysign(to.1 - from.1),
        );
        self.ink.text("before aside wide", at, word);
        Some(())
    }

    /// Draws the arrow between a node and a client. The arrow is vertical, because clients record no times.
    fn draw_client_arrow(&mut self, span: &MessageSpan) -> Option<()> {
        let node = self.point(&span.node, span.end_us?)?;
        let client = (node.0, CLIENTS_Y);
        let (from, to, word, above) = match span.step {
            Step::Received => (client, node, "publish", 10.0),
            Step::Acknowledged => (node, client, "OK", 10.0),
            Step::Delivered => (node, client, if span.waited { "reader" } else { "" }, 25.0),
            _ => return None,
        };
        self.ink.arrow(colour(span), from, to);
        self.ink.shape("hollow qq", client, &dot());
        self.ink.text("", (client.0, client.1 - above), word);
        Some(())
    }

    fn draw_step_mark(&mut self, number: u32, span: &MessageSpan) -> Option<()> {
        let (x, y) = self.point(&span.node, span.end_us?)?;
        let colour = colour(span);
        if let (Step::Flushed, Some(start_us)) = (span.step, span.start_us) {
            self.ink.line(
                &format!("writing {colour}"),
                (self.scale.x(start_us), y + 7.0),
                (x, y + 7.0),
            );
        }
        let (fill, shape) = match span.step {
            Step::Appended | Step::Replicated => ("hollow", square()),
            Step::Flushed => ("", square()),
            Step::Committed => ("", markup!(r#"<circle r="5.5"/>"#)),
            _ => ("hollow", dot()),
        };
        self.ink.shape(&format!("{fill} {colour}"), (x, y), &shape);
        // Put the step's number above or below the node's timeline, wherever there is more space, so that numbers do
        // not overlap on a narrow page.
        let room = |at: Point| {
            let beside = self.numbers.iter().filter(|other| (other.1 - at.1).abs() < 1.0);
            beside
                .map(|other| (other.0 - at.0).abs())
                .fold(4.0 * NUMBER_GAP, f64::min)
        };
        let (below, above) = ((x, y + 19.0), (x, y - 18.0));
        let mut at = if room(above) > room(below) { above } else { below };
        while room(at) < NUMBER_GAP {
            at.0 += 0.5;
        }
        self.numbers.push(at);
        self.ink.shape(
            &format!("numbered {colour}"),
            at,
            &markup!(r#"<circle r="8"/><text y="4">{number}</text>"#; number),
        );
        Some(())
    }

    fn draw_waterfall(&mut self) {
        let safe = self
            .way
            .safe_us
            .map(|us| markup!(r#" is-safe" style="--safe:{:.2}%"#, self.scale.x(us)));
        self.ink.push(&markup!("<table class=\"way-steps{}\"><thead><tr><th>step</th><th class=\"way-bar\"><span class=\"vh\">what \
             happened</span></th><th>at, ms</th><th>took</th><th>usual</th></tr></thead>",
            safe.unwrap_or_default()));
        for (number, spans) in steps(self.way) {
            self.ink.push(&markup!("<tbody>"));
            for (place, span) in spans.iter().enumerate() {
                let name = span.step.name();
                self.ink
                    .push(&markup!(r#"<tr class="{}" data-step="{name}">"#, colour(span); name));
                let class = if place == 0 { "" } else { "vh" };
                self.ink.push(&markup!(r#"<th scope="row"><span class="{class}"><b>{number}</b> {name}</span></th>"#; class, number, name));
                self.draw_bar(span);
                for us in [span.end_us, span.took_us(), span.usual_us] {
                    self.ink.push(&markup!(
                        r#"<td class="num">{}</td>"#,
                        us.map_or_default(us_as_millis)
                    ));
                }
                self.ink.push(&markup!("</tr>"));
            }
            self.ink.push(&markup!("</tbody>"));
        }
        self.ink.push(&markup!("</table>"));
    }

    fn draw_bar(&mut self, span: &MessageSpan) {
        let mut text = span.text.clone();
        let Some(end_us) = span.end_us else {
            return self
                .ink
                .push(&markup!(r#"<td class="way-bar"><em>{text}</em></td>"#; text));
        };
        let to = self.scale.x(end_us);
        let from = span.start_us.map_or(to, |us| self.scale.x(us).min(to));
        let mut beyond = "";
        if end_us > self.scale.end_us {
            text = format!("{text}, after {}", duration_from_us(end_us));
            beyond = " beyond";
        }
        let needed = as_float(text.len()) * LETTER_WIDTH;
        let class = if to + needed < 100.0 {
            ""
        } else if needed < from {
            "text-before"
        } else {
            "text-below"
        };
        self.ink.push(&markup!(r#"<td class="way-bar {class}{beyond}" style="--from:{from:.2}%;--to:{to:.2}%">"#; class, beyond, from, to));
        self.ink
            .push(&markup!("<i></i><p><span>{text}</span></p></td>"; text));
    }
}
