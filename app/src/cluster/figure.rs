//! The log of a busy node, as bars on a scale that all nodes share. Positions are percentages, so the server can render
//! the figure without knowing its width.

pub mod axis;
mod bars;
mod marks;
mod terms;

use axis::{Axis, WINDOW};
use bars::{BAR_HEIGHT, EntryState};
use marks::{Mark, Side};
use wiber_api::{
    log_match::{self, Entries},
    stage::status_if_formed,
    view::NodeView,
    words::{group_digits, split_last_digits},
};
use wiber_protocol::status::NodeStatus;

use crate::{
    markup::{Markup, markup},
    ui::parts::text_if,
};

pub(super) fn draw(axis: &Axis, status: &NodeStatus, replaced: Option<Entries>) -> Markup {
    let paths = EntryState::ALL.into_iter().zip(bars::paths(axis, status));
    let paths: Markup = paths
        .map(|(state, path)| markup!(r#"<path class="{}" d="{path}"/>"#, state.class(); path))
        .collect();
    let commit_x = axis.commit.and_then(|index| axis.window_x_percent(index));
    let guide = commit_x.map(|x| markup!(r#"<i class="guide" style="left:{x:.2}%"></i>"#; x));
    let upper = marks::upper_marks(axis, status, replaced)
        .into_iter()
        .map(|own| mark(&own, "above"));
    let lower = marks::position_marks(axis, status)
        .into_iter()
        .flatten()
        .map(|own| mark(&own, "below"));
    markup!(
        r#"<div class="busy-log" aria-hidden="true"><svg class="bars" viewBox="0 0 {WINDOW} {BAR_HEIGHT}" preserveAspectRatio="none">{paths}</svg><div class="term-ribbon">{}</div>{}</div>"#,
        terms::ribbon(axis, status, replaced), guide.into_iter().chain(upper).chain(lower).collect::<Markup>();
        WINDOW, BAR_HEIGHT, paths
    )
}

fn mark(mark: &Mark, place: &str) -> Markup {
    let side = if mark.side == Side::End { "end" } else { "start" };
    let kinds = text_if(mark.off, " off") + &text_if(mark.long.is_empty(), " bare");
    let (head, tail) = split_last_digits(mark.index);
    markup!(
        r#"<span class="mark {side} {place} {}{kinds}" style="--x:{:.2}%;--row:{}"><span class="mark-text"><span class="long">{}</span><span class="short">{}</span> <span class="head-digits">{head}</span><b>{tail}</b></span></span>"#,
        mark.colour.class(), mark.x, mark.row, mark.long, mark.short;
        side, place, kinds, head, tail
    )
}

pub(super) fn positions_text(status: &NodeStatus) -> String {
    let own = [
        ("log start", status.first_log_index),
        ("applied", status.applied_index),
        ("commit", status.commit_index),
        ("flushed", status.flushed_index),
        ("last", status.last_log_index),
    ];
    let own = own
        .into_iter()
        .map(|(name, index)| format!("{name} {}", group_digits(index)));
    let peers = status.peers.iter();
    let matches = peers.filter_map(|peer| {
        Some(format!(
            "match of {} {}",
            peer.id,
            group_digits(peer.match_index?)
        ))
    });
    own.chain(matches).collect::<Vec<_>>().join(", ")
}

/// Describes a log as text, for screen readers.
pub(super) fn description(node: &NodeView, axis: Option<&Axis>) -> String {
    let Some(status) = status_if_formed(node) else {
        return format!("{} has no log yet", node.id);
    };
    let term = (log_match::terms(status).last())
        .map(|run| format!(", term {} from entry {}", run.term, group_digits(run.first_index)));
    let doomed = (axis.and_then(|axis| axis.reference.entries_to_be_replaced(status)))
        .map(|entries| format!(", doomed from entry {}", group_digits(entries.first_index)));
    let rest: String = term.into_iter().chain(doomed).collect();
    format!("{}: {}{rest}", node.id, positions_text(status))
}
