//! The bars of one node's log. Each bar is one log entry, and its height shows the number of records. Committed entries
//! are green. Entries on the node's disk are filled, and the others are hollow. Doomed entries are crossed out.
//!
//! One SVG path contains all bars of the same [`EntryState`]. Its unit is one entry horizontally and one pixel
//! vertically.

use std::fmt::Write;

use wiber_api::words::as_float;
use wiber_protocol::status::NodeStatus;

use super::axis::{Axis, signed};

/// The height of the highest bar, in pixels.
pub(super) const BAR_HEIGHT: f64 = 40.0;
/// The height of the bar of an entry without records, in pixels. It is not zero, so that a leader's first entry and
/// membership changes are visible.
const STUB_HEIGHT: f64 = 3.0;
/// The gap between two bars, as a fraction of an entry's width.
const GAP: f64 = 0.18;

/// The state of a log entry on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EntryState {
    /// Committed and applied to the state machine.
    Applied,
    /// Committed and on this node's disk, not yet applied.
    Committed,
    /// Committed, but not on this node's disk yet.
    CommittedInMemory,
    /// On this node's disk, not known to be committed.
    Flushed,
    /// Only in this node's memory, not known to be committed.
    Memory,
    /// Not in the leader's log, so the leader will replace it.
    Doomed,
}

impl EntryState {
    pub(super) const ALL: [Self; 6] = [
        Self::Applied,
        Self::Committed,
        Self::CommittedInMemory,
        Self::Flushed,
        Self::Memory,
        Self::Doomed,
    ];

    pub(super) fn for_entry(index: u64, status: &NodeStatus) -> Self {
        match (index <= status.commit_index, index <= status.flushed_index) {
            (true, true) if index <= status.applied_index => Self::Applied,
            (true, true) => Self::Committed,
            (true, false) => Self::CommittedInMemory,
            (false, true) => Self::Flushed,
            (false, false) => Self::Memory,
        }
    }

    /// Returns the CSS class of the bars for entries in this state.
    pub(super) fn class(self) -> &'static str {
        match self {
            Self::Applied => "bar-applied",
            Self::Committed => "bar-committed",
            Self::CommittedInMemory => "bar-committed hollow",
            Self::Flushed => "bar-flushed",
            Self::Memory => "bar-memory hollow",
            Self::Doomed => "bar-doomed hollow",
        }
    }
}

/// Returns one SVG path for each state in [`EntryState::ALL`].
pub(super) fn paths(axis: &Axis, status: &NodeStatus) -> [String; 6] {
    let mut paths = <[String; 6]>::default();
    let doomed_from = axis
        .reference
        .entries_to_be_replaced(status)
        .map_or(u64::MAX, |entries| entries.first_index);
    for mark in status
        .tail
        .iter()
        .filter(|mark| signed(mark.index) > axis.lo && signed(mark.index) <= axis.last_window_index())
    {
        let height = height(mark.records, axis.full_bar_records);
        let left = as_float(signed(mark.index) - 1 - axis.lo) + GAP / 2.0;
        let state = if mark.index >= doomed_from {
            EntryState::Doomed
        } else {
            EntryState::for_entry(mark.index, status)
        };
        let path = &mut paths[state as usize];
        let width = 1.0 - GAP;
        // Writing to a string cannot fail.
        let _ = write!(
            path,
            "M{left:.2} {BAR_HEIGHT}v-{height:.1}h{width:.2}v{height:.1}z"
        );
        if state == EntryState::Doomed {
            let _ = write!(
                path,
                "l{width:.2} -{height:.1}m-{width:.2} 0l{width:.2} {height:.1}"
            );
        }
    }
    paths
}

fn height(records: u32, full: u32) -> f64 {
    let share = f64::from(records) / f64::from(full.max(1));
    STUB_HEIGHT + (BAR_HEIGHT - STUB_HEIGHT) * share.min(1.0)
}

#[cfg(test)]
mod tests {
    use wiber_protocol::status::Role;

    use super::*;
    use wiber_api::fixture::{at_positions, live_node};

    fn bar_counts_by_state([applied, commit, flushed, last]: [u64; 4]) -> [usize; 6] {
        let node = at_positions(
            live_node("n1", Role::Follower, 7),
            [applied, commit, flushed, last],
        );
        let axis = Axis::from_nodes(std::slice::from_ref(&node)).expect("a log");
        let status = node.status.expect("a status");
        paths(&axis, &status).map(|path| path.matches('M').count())
    }

    #[test]
    fn every_entry_of_the_window_is_drawn_once() {
        assert_eq!(bar_counts_by_state([281, 286, 288, 293]), [42, 5, 0, 2, 5, 0]);
    }

    #[test]
    fn a_committed_entry_that_is_not_flushed_here_is_green_and_hollow() {
        assert_eq!(bar_counts_by_state([280, 286, 284, 286]), [51, 4, 2, 0, 0, 0]);
    }

    #[test]
    fn entries_are_all_applied_when_all_positions_are_equal() {
        assert_eq!(bar_counts_by_state([12, 12, 12, 12]), [13, 0, 0, 0, 0, 0]);
    }

    #[test]
    fn bar_heights_stay_between_the_minimum_and_the_maximum() {
        assert!((height(0, 50) - STUB_HEIGHT).abs() < f64::EPSILON);
        assert!((height(50, 50) - BAR_HEIGHT).abs() < f64::EPSILON);
        assert!((height(900, 50) - BAR_HEIGHT).abs() < f64::EPSILON);
    }
}
