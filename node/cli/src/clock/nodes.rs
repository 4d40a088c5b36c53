//! The table of nodes in `wiber clock`, with each node's clock relative to cluster time.

use wiber_protocol::status::{ClockState, ClockStatus, InjectedFault};

use super::{Answer, NodeClock};
use crate::{
    grid::{Cell, Column, ERROR_STYLE, GOOD_STYLE, Style, WARNING_STYLE, grid},
    units,
};

const COLUMNS: [Column; 9] = [
    Column::text("node"),
    Column::text("state"),
    Column::number("offset"),
    Column::plus_minus("bound"),
    Column::number("drift ppm"),
    Column::number("Lamport"),
    Column::number("steps"),
    Column::number("cluster steps"),
    Column::text(""),
];

pub(super) fn table(nodes: &[NodeClock], style: Style) -> String {
    let rows: Vec<Vec<Cell>> = nodes.iter().map(row).collect();
    grid(&COLUMNS, &rows, style)
}

fn row(node: &NodeClock) -> Vec<Cell> {
    let id = Cell::from_untrusted_text(&node.id);
    match &node.answer {
        Answer::Error(reason) => vec![
            id,
            Cell::from_untrusted_text(&format!("no answer: {reason}")).with_style(ERROR_STYLE),
        ],
        Answer::Clock(clock) => {
            let mut row = vec![id];
            row.extend(clock_cells(clock));
            row
        }
    }
}

fn clock_cells(clock: &ClockStatus) -> [Cell; 8] {
    let steps = |count: u64| {
        let cell = Cell::new(count.to_string());
        if count > 0 {
            cell.with_style(WARNING_STYLE)
        } else {
            cell
        }
    };
    [
        Cell::new(clock.state.as_str()).with_style(match clock.state {
            ClockState::Synchronised => GOOD_STYLE,
            ClockState::Unsynchronised => ERROR_STYLE,
        }),
        Cell::value_or_dash(clock.offset_ms, units::offset),
        Cell::value_or_blank(clock.error_bound_ms, units::bound),
        Cell::value_or_dash(clock.drift_ppm, units::ppm),
        Cell::new(clock.lamport.to_string()),
        steps(clock.clock_steps),
        steps(clock.cluster_steps),
        remarks(clock),
    ]
}

/// Formats the last cell of a node's line: warnings about its clock, such as an injected error.
fn remarks(clock: &ClockStatus) -> Cell {
    let violations = match clock.lamport_violations {
        0 => None,
        1 => Some("1 message received at a Lamport time not after its sending".to_owned()),
        count => Some(format!(
            "{count} messages received at a Lamport time not after their sending"
        )),
    };
    let look = if violations.is_some() {
        ERROR_STYLE
    } else {
        WARNING_STYLE
    };
    let all = [
        violations,
        clock.injected.as_ref().map(injected_fault_text),
        clock.reason.clone(),
    ];
    let all: Vec<String> = all.into_iter().flatten().collect();
    Cell::from_untrusted_text(&all.join("; ")).with_style(look)
}

fn injected_fault_text(fault: &InjectedFault) -> String {
    let mut chosen = Vec::new();
    // Print the skew if it is not 0. Also print it if both skew and drift are 0, so that the text is not empty.
    if fault.skew_ms != 0.0 || fault.drift_ppm == 0.0 {
        chosen.push(units::user_set_offset(fault.skew_ms));
    }
    if fault.drift_ppm != 0.0 {
        chosen.push(format!("{} ppm", fault.drift_ppm));
    }
    let now = units::user_set_offset(fault.offset_ms);
    format!("injected {}; now {now}", chosen.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_injected_fault_is_printed_with_its_current_offset() {
        let check = |skew_ms, drift_ppm, offset_ms, expected: &str| {
            let fault = InjectedFault {
                skew_ms,
                drift_ppm,
                offset_ms,
            };
            assert_eq!(injected_fault_text(&fault), expected);
        };
        check(250.0, 30.0, 251.2, "injected +250 ms, 30 ppm; now +251.2 ms");
        check(0.0, -12.5, -0.7, "injected -12.5 ppm; now -700 µs");
        check(-5_000.0, 0.0, -5_000.0, "injected -5 s; now -5 s");
        check(0.0, 0.0, 1.5, "injected +0 µs; now +1.5 ms");
    }

    #[test]
    fn a_violation_of_lamport_order_is_the_first_warning() {
        let clock = ClockStatus {
            lamport_violations: 1,
            reason: Some("No majority agrees.".to_owned()),
            ..ClockStatus::default()
        };
        let node = NodeClock {
            id: "n1".to_owned(),
            answer: Answer::Clock(Box::new(clock)),
        };
        assert_eq!(
            table(&[node], Style::default()),
            "\
node  state           offset ± bound  drift ppm  Lamport  steps  cluster steps
n1    unsynchronised       -                  -        0      0              0  \
             1 message received at a Lamport time not after its sending; No majority agrees.\n"
        );
    }
}
