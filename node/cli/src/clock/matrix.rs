//! The table in `wiber clock` with each node's measurements of the other nodes' clocks.

use wiber_protocol::status::{ClockPeer, ProbeState};

use super::{Answer, NodeClock};
use crate::{
    grid::{Cell, Column, ERROR_STYLE, FAINT_STYLE, GOOD_STYLE, Style, WARNING_STYLE, grid},
    units,
};

const COLUMNS: [Column; 13] = [
    Column::text("measured"),
    Column::text("state"),
    Column::number("offset"),
    Column::plus_minus("bound"),
    Column::number("truth"),
    Column::number("inside"),
    Column::number("delay"),
    Column::number("drift ppm"),
    Column::plus_minus("bound"),
    Column::number("age"),
    Column::number("phi"),
    Column::number("answered"),
    Column::text(""),
];

pub(super) fn table(nodes: &[NodeClock], style: Style) -> String {
    let mut rows = Vec::new();
    for node in nodes {
        if let Answer::Clock(clock) = &node.answer {
            rows.extend(clock.peers.iter().map(|peer| row(&node.id, peer).to_vec()));
        }
    }
    if rows.is_empty() {
        return "no measurements\n".to_owned();
    }
    grid(&COLUMNS, &rows, style)
}

fn row(id: &str, peer: &ClockPeer) -> [Cell; 13] {
    [
        Cell::from_untrusted_text(&format!("{id} → {}", peer.id)),
        Cell::new(peer.state.as_str()).with_style(match peer.state {
            ProbeState::Unknown => FAINT_STYLE,
            ProbeState::Good => GOOD_STYLE,
            ProbeState::False => ERROR_STYLE,
            ProbeState::Silent => WARNING_STYLE,
        }),
        Cell::value_or_dash(peer.offset_ms, units::offset),
        Cell::value_or_blank(peer.error_bound_ms, units::bound),
        Cell::value_or_dash(peer.truth_ms, units::offset),
        within_bounds_cell(peer),
        Cell::value_or_dash(peer.delay_ms, units::span),
        Cell::value_or_dash(peer.drift_ppm, units::ppm),
        Cell::value_or_blank(peer.drift_bound_ppm, units::ppm_bound),
        Cell::value_or_dash(peer.age_ms, units::span_from_millis),
        Cell::value_or_dash(peer.suspicion, |phi| format!("{phi:.1}")),
        Cell::new(format!("{}/{}", peer.answered, peer.sent)),
        remarks(peer),
    ]
}

/// Formats how many of the checked measurements were within their error bounds, for example `119/120`.
fn within_bounds_cell(peer: &ClockPeer) -> Cell {
    match (peer.truth_inside, peer.truth_checked) {
        (_, 0) => Cell::new("-"),
        (inside, checked) => {
            let look = if inside < checked { ERROR_STYLE } else { GOOD_STYLE };
            Cell::new(format!("{inside}/{checked}")).with_style(look)
        }
    }
}

fn remarks(peer: &ClockPeer) -> Cell {
    let counted = |count: u64, one: &str, many: &str| match count {
        0 => None,
        1 => Some(format!("1 {one}")),
        count => Some(format!("{count} {many}")),
    };
    let all = [
        counted(peer.refused, "answer rejected", "answers rejected"),
        counted(peer.restarts, "restart", "restarts"),
    ];
    let all: Vec<String> = all.into_iter().flatten().collect();
    Cell::new(all.join(", ")).with_style(WARNING_STYLE)
}
