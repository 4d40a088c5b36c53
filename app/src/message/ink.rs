//! Writes the figures of a message and of an election as markup. Horizontal positions are percentages, so that a figure
//! fits any width and its text keeps its size.

use wiber_api::words::as_float;

use crate::markup::{Markup, markup};

/// A position: percent of the width, and pixels from the top.
pub type Point = (f64, f64);

#[derive(Default)]
pub struct SvgBuilder(pub Markup);

impl SvgBuilder {
    pub fn push(&mut self, markup: &Markup) {
        self.0.push(markup);
    }

    pub fn line(&mut self, class: &str, (x1, y1): Point, (x2, y2): Point) {
        self.push(&markup!(r#"<line class="{class}" x1="{x1:.2}%" y1="{y1}" x2="{x2:.2}%" y2="{y2}"/>"#; class, x1, y1, x2, y2));
    }

    /// Draws an arrow. `colour` is a CSS class, and must be one of the colours passed to [`Self::arrow_heads`].
    pub fn arrow(&mut self, colour: &str, (x1, y1): Point, (x2, y2): Point) {
        self.push(&markup!(r#"<line class="hop {colour}" x1="{x1:.2}%" y1="{y1:.1}" x2="{x2:.2}%" y2="{y2:.1}" "#; colour, x1, y1, x2, y2));
        self.push(&markup!(r#"marker-end="url(#head-{colour})"/>"#; colour));
    }

    /// Defines an SVG arrowhead marker for each of `colours`. Call it once per page.
    pub fn arrow_heads(&mut self, colours: &[&str]) {
        for colour in colours {
            self.push(&markup!(r#"<marker id="head-{colour}" class="{colour}" markerUnits="userSpaceOnUse" orient="auto" "#; colour));
            self.push(&markup!(
                r#"markerWidth="10" markerHeight="8" refX="11" refY="4"><path d="M0 0L10 4L0 8z"/></marker>"#
            ));
        }
    }

    pub fn text(&mut self, class: &str, (x, y): Point, text: &str) {
        self.push(
            &markup!(r#"<text class="{class}" x="{x:.2}%" y="{y:.1}">{}</text>"#,
            text; class, x, y),
        );
    }

    /// Places `markup` at the point `(x, y)`. The coordinates in `markup` are pixels relative to that point.
    pub fn shape(&mut self, class: &str, (x, y): Point, markup: &Markup) {
        self.push(
            &markup!(r#"<svg class="{class}" x="{x:.2}%" y="{y:.1}">{markup}</svg>"#; class, x, y, markup),
        );
    }

    /// Draws a time axis with at most six ticks.
    pub fn axis(&mut self, scale: TimeScale, y: f64) {
        self.line("rule", (0.0, y), (scale.x(scale.end_us), y));
        let steps = (0..16).flat_map(|power| [1, 2, 5].map(|digit| digit * 10_i64.pow(power)));
        let step = steps
            .filter(|step| step * 5 >= scale.end_us)
            .min()
            .unwrap_or(i64::MAX);
        let (unit_us, unit) = if step >= 1_000_000 {
            (1e6, "0 s")
        } else {
            (1e3, "0 ms")
        };
        for at_us in (0..=scale.end_us / step).map(|count| count * step) {
            let x = scale.x(at_us);
            let text = if at_us == 0 {
                unit.to_owned()
            } else {
                (as_float(at_us) / unit_us).to_string()
            };
            self.line("rule", (x, y - 3.0), (x, y + 4.0));
            self.text("figures", (x, y + 18.0), &text);
        }
    }
}

/// Maps the times from 0 to `end_us` to the positions from `left` to `right`. Times after `end_us` are placed near the
/// right edge.
#[derive(Clone, Copy)]
pub struct TimeScale {
    pub end_us: i64,
    pub left: f64,
    pub right: f64,
}

impl TimeScale {
    pub fn x(self, at_us: i64) -> f64 {
        if at_us > self.end_us {
            return 97.0;
        }
        self.left + (self.right - self.left) * as_float(at_us.max(0)) / as_float(self.end_us.max(1))
    }
}
