//! Draws the strip that shows the Raft term of each entry, below the bars of a log. The functions are pure.

use wiber_api::log_match::{Entries, terms};
use wiber_protocol::status::NodeStatus;

use super::axis::Axis;
use crate::markup::{Markup, markup};

/// Draws a strip with one section for each Raft term in the visible part of the log. If entries were `replaced`, also
/// draws a frame around their range.
pub(super) fn ribbon(axis: &Axis, status: &NodeStatus, replaced: Option<Entries>) -> Markup {
    let mut ribbon = Markup::default();
    let mut section = |class: &str, first_index: u64, last_index: u64, text: Markup| {
        let left = first_index
            .checked_sub(1)
            .and_then(|before| axis.window_x_percent(before))
            .unwrap_or(0.0);
        let width = axis.window_x_percent(last_index).unwrap_or(0.0) - left;
        if width > 0.0 {
            ribbon.push(&markup!("<span class=\"{class}\" style=\"left:{left:.2}%;width:{width:.2}%\">{text}</span>"; class, left, width, text));
        }
    };
    if let Some(Entries { first_index, count }) = replaced {
        section(
            "replaced",
            first_index,
            first_index + count - 1,
            Markup::default(),
        );
    }
    let doomed_from = axis
        .reference
        .entries_to_be_replaced(status)
        .map_or(u64::MAX, |entries| entries.first_index);
    for run in terms(status) {
        let text = markup!("<span title=\"term {0}\"><i>term </i>{0}</span>", run.term);
        let class = if run.term < 10 { "run" } else { "run long-number" };
        section(
            class,
            run.first_index,
            run.last_index.min(doomed_from - 1),
            text.clone(),
        );
        if run.last_index >= doomed_from {
            section(
                "run doomed",
                run.first_index.max(doomed_from),
                run.last_index,
                text,
            );
        }
    }
    ribbon
}
