//! The horizontal scale for lag, measured in messages behind the newest message. It is logarithmic, so that lags of 2
//! and of 12,000 are both visible.

#![expect(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "positions on a screen"
)]

use wiber_protocol::group_report::TopicGroups;

use crate::markup::{Markup, markup};

/// Returns the position of `distance` in percent: 100 for no distance, 0 for `span` and more.
pub(crate) fn position(distance: u64, span: u64) -> f64 {
    100.0 * (1.0 - (distance.min(span) as f64).ln_1p() / (span.max(1) as f64).ln_1p())
}

/// Returns `part` as a percentage of `whole`, at most 100.
pub(super) fn percent_of(part: u64, whole: u64) -> f64 {
    100.0 * part.min(whole) as f64 / whole.max(1) as f64
}

/// The horizontal axis of a topic's diagram. It runs from the oldest stored offset to the topic's end.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Scale {
    pub start: u64,
    /// The offset of the next message.
    pub end: u64,
}

impl Scale {
    pub(super) fn for_topic(topic: &TopicGroups) -> Self {
        let end = topic.high_watermark + 1;
        Self {
            start: topic.log_start_offset.min(end),
            end,
        }
    }

    pub(super) fn span(self) -> u64 {
        self.end - self.start
    }

    /// Returns the x position of the left edge of the message at `offset`, in percent.
    pub(super) fn x(self, offset: u64) -> f64 {
        position(self.end.saturating_sub(offset), self.span())
    }

    /// Returns the offset of the message that is drawn at the horizontal position `x`, in percent.
    pub(super) fn offset_at(self, x: f64) -> u64 {
        let distance = ((1.0 - x / 100.0) * (self.span() as f64).ln_1p()).exp_m1().ceil();
        self.end - (distance as u64).min(self.span())
    }

    /// Returns the element that covers the offsets from `first` to before `end`.
    pub(super) fn bar(self, class: &str, first: u64, end: u64, label: &str) -> Markup {
        let (left, width) = (self.x(first), self.x(end) - self.x(first));
        if width <= 0.0 {
            return Markup::default();
        }
        markup!(r#"<i class="{class}" style="left:{left:.1}%;width:{width:.1}%"><span>{label}</span></i>"#; class, left, width, label)
    }
}
