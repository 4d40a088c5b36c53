//! The labels that name positions in a node's log: applied, commit, flushed and last. A leader's log also has labels
//! for the match indexes of the followers.
//!
//! A line connects each label with its position. The labels are in several rows, so that no line crosses the text of
//! another label.

use wiber_api::{log_match::Entries, node_state::Colour, sort::sort_by_key, words::count_with_noun};
use wiber_protocol::status::{NodeStatus, Role};

use super::axis::Axis;

/// The labelled positions in a node's log, usually from the lowest log index to the highest.
pub(super) const POSITIONS: [&str; 4] = ["applied", "commit", "flushed", "last"];

/// A label fits to the left of its line if the line's x is at least this value, in percent of the window's width.
const LEFT_LABEL_MIN_X: f64 = 40.0;
/// A label fits to the right of its line if the line's x is at most this value, in percent of the window's width.
const RIGHT_LABEL_MAX_X: f64 = 60.0;

/// Whether a label is to the left or to the right of the line that connects it with a log position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    /// Left of the line: the text ends at the line.
    End,
    /// Right of the line: the text starts at the line.
    Start,
}

/// A label, and the line that leads from it to a position in the log.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Mark {
    /// The names of all positions with this log index, for example "applied and commit". Empty for a line without a
    /// label.
    pub long: String,
    /// A shorter form of `long`, for narrow pages.
    pub short: String,
    pub index: u64,
    /// The horizontal position of the line in percent of the window; 0 if the log index is before the window.
    pub x: f64,
    /// Whether the log index lies before the part of the log that the figure shows.
    pub off: bool,
    pub colour: Colour,
    /// The text row of the label. Row 0 is nearest to the bars.
    pub row: usize,
    pub side: Side,
}

/// Returns the label below the bars for each of the [`POSITIONS`]. If several positions have the same log index, the
/// first position gets a combined label ("applied and commit") and the rest get `None`.
pub(super) fn position_marks(axis: &Axis, status: &NodeStatus) -> [Option<Mark>; 4] {
    let indexes = [
        status.applied_index,
        status.commit_index,
        status.flushed_index,
        status.last_log_index,
    ];
    let mut marks: [Option<Mark>; 4] = Default::default();
    for (slot, index) in indexes.into_iter().enumerate() {
        if indexes[..slot].contains(&index) {
            continue;
        }
        let joined: Vec<&str> = (slot..4)
            .filter(|other| indexes[*other] == index)
            .map(|other| POSITIONS[other])
            .collect();
        let colour = if joined.contains(&"applied") || joined.contains(&"commit") {
            Colour::Committed
        } else if joined.contains(&"flushed") {
            Colour::Follower
        } else {
            Colour::Plain
        };
        let short = if joined.len() == 4 {
            "commit, last".to_owned()
        } else {
            joined.join(", ")
        };
        marks[slot] = Some(mark(
            axis,
            wiber_api::words::join_with_and(&joined),
            short,
            index,
            colour,
        ));
    }
    place_labels(marks.iter_mut().flatten());
    marks
}

/// Returns the labels above the bars of a node's log. They show the first of these that applies:
///
/// 1. Where the entries begin that the leader is going to replace.
/// 2. For a non-leader, where the already `replaced` entries began.
/// 3. For a leader, the match indexes of its followers.
pub(super) fn upper_marks(axis: &Axis, status: &NodeStatus, replaced: Option<Entries>) -> Vec<Mark> {
    let replaced = replaced.filter(|entries| {
        status.role != Role::Leader
            && axis
                .window_x_percent(entries.first_index + entries.count - 1)
                .is_some()
    });
    let (entries, fate, colour) = match (axis.reference.entries_to_be_replaced(status), replaced) {
        (Some(entries), _) => (entries, "doomed", Colour::Alarm),
        (None, Some(entries)) => (entries, "replaced", Colour::Plain),
        (None, None) => return match_marks(axis, status),
    };
    let long = format!(
        "{} {fate} after",
        count_with_noun(entries.count, "entry", "entries")
    );
    let mut marks = vec![mark(
        axis,
        long,
        format!("{fate} after"),
        entries.first_index - 1,
        colour,
    )];
    place_labels(marks.iter_mut());
    marks
}

/// Returns the marks above a leader's bars: a line at each follower's match index. Empty if the node is not the leader.
///
/// Only one line gets a label, so that a leader's row is no taller than a follower's. If there are exactly two lines,
/// this label describes both.
fn match_marks(axis: &Axis, status: &NodeStatus) -> Vec<Mark> {
    if status.role != Role::Leader {
        return Vec::new();
    }
    let mut matched: Vec<(u64, Vec<&str>)> = Vec::new();
    for peer in &status.peers {
        let Some(index) = peer.match_index else { continue };
        match matched.iter_mut().find(|(known, _)| *known == index) {
            Some((_, ids)) => ids.push(&peer.id),
            None => matched.push((index, vec![&peer.id])),
        }
    }
    let mut marks: Vec<Mark> = matched
        .into_iter()
        .map(|(index, ids)| {
            let whose = wiber_api::words::join_with_and(&ids);
            mark(
                axis,
                format!("{whose}’s match"),
                format!("{whose} match"),
                index,
                Colour::Leader,
            )
        })
        .collect();
    place_labels(marks.iter_mut());
    // Keep only the label nearest to the bars, because it crosses no other label's line. Sorting by row puts it first.
    sort_by_key(&mut marks, |mark| mark.row);
    if let Some((first, others)) = marks.split_first_mut() {
        if let [other] = others {
            first.long = format!(
                "{} {}, {}",
                other.long,
                wiber_api::words::group_digits(other.index),
                first.long
            );
        }
        for other in others {
            other.long.clear();
            other.row = 0;
        }
    }
    marks
}

/// Assigns each label its own row, so that no line crosses the text of another label.
///
/// If all labels fit on the same side of their lines, they all use that side. Otherwise each label uses the side with
/// more space.
fn place_labels<'a>(marks: impl Iterator<Item = &'a mut Mark>) {
    let mut marks: Vec<&mut Mark> = marks.collect();
    let all_left = marks.iter().all(|mark| mark.x <= RIGHT_LABEL_MAX_X);
    let all_right = marks.iter().all(|mark| mark.x >= LEFT_LABEL_MIN_X);
    for mark in &mut marks {
        let to_the_left = if all_right {
            true
        } else {
            !all_left && mark.x >= 50.0
        };
        mark.side = if to_the_left { Side::End } else { Side::Start };
    }
    sort_by_key(&mut marks, |mark| match mark.side {
        Side::Start => (0, u64::MAX - mark.index),
        Side::End => (1, mark.index),
    });
    for (row, mark) in marks.into_iter().enumerate() {
        mark.row = row;
    }
}

fn mark(axis: &Axis, long: String, short: String, index: u64, colour: Colour) -> Mark {
    let x = axis.window_x_percent(index);
    Mark {
        long,
        short,
        index,
        x: x.unwrap_or(0.0),
        off: x.is_none(),
        colour,
        row: 0,
        side: Side::End,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wiber_api::{
        fixture::{at_positions, live_node},
        view::NodeView,
    };

    fn marks_of(node: &NodeView, last_of_all: u64) -> [Option<Mark>; 4] {
        let furthest = at_positions(live_node("n9", Role::Leader, 7), [last_of_all; 4]);
        let axis = Axis::from_nodes(&[node.clone(), furthest]).expect("logs");
        position_marks(&axis, node.status.as_ref().expect("a status"))
    }

    fn labels(marks: &[Option<Mark>; 4]) -> Vec<(String, u64, usize)> {
        marks
            .iter()
            .flatten()
            .map(|mark| (mark.long.clone(), mark.index, mark.row))
            .collect()
    }

    #[test]
    fn equal_positions_share_a_label() {
        let node = at_positions(live_node("n1", Role::Follower, 7), [281, 281, 288, 293]);
        assert_eq!(
            labels(&marks_of(&node, 297)),
            [
                ("applied and commit".to_owned(), 281, 0),
                ("flushed".to_owned(), 288, 1),
                ("last".to_owned(), 293, 2)
            ]
        );
        let level = at_positions(live_node("n1", Role::Follower, 7), [293; 4]);
        assert_eq!(
            labels(&marks_of(&level, 297)),
            [("applied, commit, flushed and last".to_owned(), 293, 0)]
        );
    }

    #[test]
    fn equal_positions_that_are_not_neighbours_still_share_a_label() {
        let node = at_positions(live_node("n1", Role::Follower, 7), [280, 286, 280, 286]);
        assert_eq!(
            labels(&marks_of(&node, 290)),
            [
                ("applied and flushed".to_owned(), 280, 0),
                ("commit and last".to_owned(), 286, 1)
            ]
        );
    }

    #[test]
    fn left_of_the_middle_the_rightmost_label_is_next_to_the_bars() {
        let node = at_positions(live_node("n1", Role::Leader, 1), [3, 5, 8, 11]);
        let marks = marks_of(&node, 11);
        assert!(marks.iter().flatten().all(|mark| mark.side == Side::Start));
        let rows: Vec<usize> = marks.iter().flatten().map(|mark| mark.row).collect();
        assert_eq!(rows, [3, 2, 1, 0]);
    }

    #[test]
    fn labels_of_close_positions_are_on_the_same_side() {
        let node = at_positions(live_node("n3", Role::Follower, 7), [290, 290, 300, 301]);
        assert!(
            marks_of(&node, 329)
                .iter()
                .flatten()
                .all(|mark| mark.side == Side::Start)
        );
        let spread = at_positions(live_node("n3", Role::Follower, 7), [275, 275, 300, 328]);
        let sides: Vec<Side> = marks_of(&spread, 329)
            .iter()
            .flatten()
            .map(|mark| mark.side)
            .collect();
        assert_eq!(sides, [Side::Start, Side::End, Side::End]);
    }

    #[test]
    fn a_position_left_of_the_window_is_marked_as_off() {
        let node = at_positions(live_node("n1", Role::Follower, 7), [10, 10, 290, 290]);
        let marks = marks_of(&node, 297);
        let applied = marks[0].as_ref().expect("a mark");
        assert!(applied.off && applied.x.abs() < f64::EPSILON);
        assert!(!marks[2].as_ref().expect("a mark").off);
    }

    #[test]
    fn only_a_leader_has_match_labels_and_equal_matches_share_one() {
        let mut leader = at_positions(live_node("n2", Role::Leader, 7), [284, 286, 291, 297]);
        if let Some(status) = &mut leader.status {
            status.peers[0].match_index = Some(286);
            status.peers[1].match_index = Some(279);
        }
        let axis = Axis::from_nodes(std::slice::from_ref(&leader)).expect("a log");
        let labels = |node: &NodeView| -> Vec<(String, usize)> {
            match_marks(&axis, node.status.as_ref().expect("a status"))
                .into_iter()
                .map(|mark| (mark.long, mark.row))
                .collect()
        };
        assert_eq!(
            labels(&leader),
            [("n1’s match 286, n3’s match".to_owned(), 0), (String::new(), 0)]
        );
        if let Some(status) = &mut leader.status {
            status.peers[1].match_index = Some(286);
        }
        assert_eq!(labels(&leader), [("n1 and n3’s match".to_owned(), 0)]);
        assert!(labels(&live_node("n1", Role::Follower, 7)).is_empty());
    }
}
