//! The horizontal scale that the log figures of all nodes share.
//!
//! Each figure shows up to [`WINDOW`] of the newest entries as bars (the *window*). The window moves
//! [`STEP_ENTRIES`] entries at a time, so that the bars stand still most of the time.
//!
//! Positions are percentages, because the server does not know the width of the figure.

use wiber_api::{log_match::ReferenceLog, stage::status_if_formed, view::NodeView, words::as_float};
use wiber_protocol::status::NodeStatus;

/// Maximum number of log entries that are shown as bars. It must not exceed `TAIL_ENTRIES`, the number of entries that
/// a node reports.
pub const WINDOW: i64 = 60;
/// The window of the log figure moves in steps of this number of entries.
const STEP_ENTRIES: i64 = 10;
/// The scale ignores a log that is more than this many entries longer than the leader's log. Without a leader, logs are
/// compared with the longest log of a live node.
const MAX_ENTRIES_PAST_LEADER: u64 = 20;

/// A bar of full height stands for at least this many records, so that a single record looks small.
const MIN_FULL_BAR_RECORDS: u32 = 2;

/// The horizontal scale that the log figures of all nodes share.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Axis {
    /// The log index just before the first entry in the window.
    pub lo: i64,
    pub reference: ReferenceLog,
    /// The highest commit index that a node has reported.
    pub commit: Option<u64>,
    /// A log entry with this many records is drawn as a bar of full height.
    pub full_bar_records: u32,
}

impl Axis {
    /// Computes the scale from the logs of the nodes that take part in the cluster. Returns `None` if none of these
    /// nodes has a log yet. Other nodes are ignored, because a non-member's log can be much longer and would stretch
    /// the scale.
    pub fn from_nodes(nodes: &[NodeView]) -> Option<Self> {
        let logs = || nodes_with_log(nodes);
        let live_last = logs()
            .filter(|(node, _)| node.live)
            .map(|(_, status)| status.last_log_index)
            .max();
        let reference = ReferenceLog::from_nodes(nodes)?;
        let live_last = reference.led_term.map(|_| reference.last_index).or(live_last);
        let last = logs()
            .map(|(_, status)| status.last_log_index)
            .filter(|last| live_last.is_none_or(|live| *last <= live + MAX_ENTRIES_PAST_LEADER))
            .max()?;
        let lo = index_before_window(last);
        let tallest = logs()
            .flat_map(|(_, status)| &status.tail)
            .filter(|mark| signed(mark.index) > lo)
            .map(|mark| mark.records)
            .max()
            .unwrap_or(0);
        Some(Self {
            lo,
            reference,
            commit: logs().map(|(_, status)| status.commit_index).max(),
            full_bar_records: round_up(tallest.max(MIN_FULL_BAR_RECORDS)),
        })
    }

    /// Returns the last log index that the window can show. The log may end before it.
    pub fn last_window_index(&self) -> i64 {
        self.lo + WINDOW
    }

    /// Returns the right edge of the bar for the entry `index`, in percent of the window's width. Returns `None` for an
    /// entry before the window.
    pub fn window_x_percent(&self, index: u64) -> Option<f64> {
        let place = signed(index) - self.lo;
        (place > 0).then(|| (100.0 * as_float(place) / as_float(WINDOW)).min(100.0))
    }
}

/// Returns the log index just before the first entry that is drawn as a bar. `last` is the last index of the longest
/// log.
fn index_before_window(last: u64) -> i64 {
    let end = (signed(last) / STEP_ENTRIES + 1) * STEP_ENTRIES;
    (end - WINDOW).max(0) - 1
}

/// Returns the nodes that take part in the cluster and have a log, with their statuses.
fn nodes_with_log(nodes: &[NodeView]) -> impl Iterator<Item = (&NodeView, &NodeStatus)> {
    let members = nodes.iter().filter(|node| node.standing.takes_part());
    members.filter_map(|node| Some((node, status_if_formed(node)?)))
}

/// Rounds `count` up to 1, 2, 5, 10, 20, 50 and so on, so that the scale rarely changes.
fn round_up(count: u32) -> u32 {
    let mut decade = 1_u32;
    loop {
        for step in [1, 2, 5] {
            let nice = decade.saturating_mul(step);
            if nice >= count {
                return nice;
            }
        }
        decade = decade.saturating_mul(10);
    }
}

/// Converts a log index to a signed number. Log indexes are far below 2^63.
pub fn signed(index: u64) -> i64 {
    i64::try_from(index).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use wiber_protocol::status::{Formation, Role, Standing};

    use super::*;
    use wiber_api::fixture::{at_positions, killed_node, live_node, unstarted_node};

    #[test]
    fn a_short_log_starts_at_the_left_with_entry_zero() {
        let axis = Axis::from_nodes(&[at_positions(live_node("n1", Role::Leader, 1), [3, 3, 3, 3])])
            .expect("one log");
        assert_eq!((axis.lo, axis.last_window_index()), (-1, 59));
        assert_eq!(axis.window_x_percent(0), Some(100.0 / 60.0));
    }

    #[test]
    fn the_window_moves_in_whole_steps_and_always_contains_the_last_entry() {
        for last in 0..500_u64 {
            let lo = index_before_window(last);
            assert!(
                signed(last) > lo && signed(last) <= lo + WINDOW,
                "{last} outside of {lo}"
            );
            assert_eq!((lo + 1) % STEP_ENTRIES, 0);
        }
        assert_eq!(index_before_window(4_818_293), index_before_window(4_818_299));
        assert_ne!(index_before_window(4_818_299), index_before_window(4_818_300));
    }

    #[test]
    fn an_entry_left_of_the_window_has_no_position_in_it() {
        let nodes = [
            at_positions(live_node("n1", Role::Leader, 1), [500, 500, 500, 500]),
            at_positions(live_node("n2", Role::Follower, 1), [10, 10, 10, 10]),
        ];
        let axis = Axis::from_nodes(&nodes).expect("logs");
        assert_eq!(axis.window_x_percent(10), None);
        assert!((axis.window_x_percent(500).expect("inside") - 51.0 / 0.6).abs() < 1e-9);
    }

    #[test]
    fn the_log_of_another_cluster_does_not_set_the_scale() {
        let mut nodes = [
            at_positions(live_node("n1", Role::Leader, 9), [100, 100, 100, 100]),
            at_positions(live_node("n2", Role::Leader, 12), [9_000, 9_000, 9_000, 9_000]),
        ];
        nodes[1].standing = Standing::NotMember;
        let axis = Axis::from_nodes(&nodes).expect("one log");
        assert_eq!((axis.lo, axis.commit), (49, Some(100)));
    }

    #[test]
    fn a_dead_node_far_ahead_does_not_push_live_nodes_off_the_scale() {
        let nodes = [
            at_positions(live_node("n1", Role::Leader, 9), [100, 100, 100, 100]),
            at_positions(killed_node("n2", false), [900, 900, 900, 900]),
        ];
        assert_eq!(Axis::from_nodes(&nodes).expect("logs").lo, 49);
        let nodes = [
            at_positions(live_node("n1", Role::Candidate, 9), [100, 100, 100, 100]),
            at_positions(killed_node("n2", false), [113, 113, 113, 113]),
        ];
        assert_eq!(Axis::from_nodes(&nodes).expect("logs").lo, 59);
    }

    #[test]
    fn without_a_log_there_is_no_scale() {
        assert_eq!(
            Axis::from_nodes(&[unstarted_node("n1"), unstarted_node("n2")]),
            None
        );
        let mut waiting = live_node("n1", Role::Learner, 0);
        if let Some(status) = &mut waiting.status {
            status.formation = Formation::Waiting {
                missing: vec!["n2".into()],
            };
        }
        assert_eq!(Axis::from_nodes(&[waiting]), None);
    }

    #[test]
    fn the_records_of_a_full_bar_are_a_round_number() {
        let nice: Vec<u32> = [0, 1, 2, 3, 7, 11, 44, 51, 900]
            .into_iter()
            .map(round_up)
            .collect();
        assert_eq!(nice, [1, 1, 2, 5, 10, 20, 50, 100, 1_000]);
        assert!(round_up(u32::MAX) == u32::MAX);
    }
}
