use wiber_protocol::status::{Fault, FaultKind, FaultStatus, Role};

use super::*;
use crate::fixture::{at_positions, cut_link, killed_node, live_node, unstarted_node};

/// Returns a node whose log has one entry for each digit of `terms`, from index 0.
fn node(id: &str, role: Role, terms: &str, [commit, flushed]: [u64; 2]) -> NodeView {
    let last = terms.len() as u64 - 1;
    let mut node = at_positions(live_node(id, role, 0), [commit, commit, flushed, last]);
    let status = node.status.as_mut().unwrap();
    for (entry, digit) in status.tail.iter_mut().zip(terms.bytes()) {
        entry.term = (digit - b'0').into();
        status.term = entry.term;
    }
    node
}

/// Spells each row: `C` is committed, `d` on disk, `m` in memory, `x` doomed, and `.` an empty slot.
fn spelled(picture: &Picture) -> Vec<String> {
    let letter = |slot: &Option<Cell>| match slot.as_ref().map(|cell| (cell.fate, cell.is_on_disk)) {
        None => '.',
        Some((Fate::Committed, _)) => 'C',
        Some((Fate::Doomed, _)) => 'x',
        Some((Fate::Unknown, _)) => '?',
        Some((Fate::Open, true)) => 'd',
        Some((Fate::Open, false)) => 'm',
    };
    let rows = picture.rows.iter();
    rows.map(|row| row.slots.iter().map(letter).collect()).collect()
}

fn diverged() -> [NodeView; 3] {
    let mut old = node("n1", Role::Leader, "0111", [2, 3]);
    old.deposed = true;
    [
        old,
        node("n2", Role::Leader, "0112222", [4, 5]),
        node("n3", Role::Follower, "01122", [2, 4]),
    ]
}

#[test]
fn a_cell_is_committed_as_soon_as_any_node_knows_it_and_never_at_the_index_of_another_entry() {
    let picture = Picture::of_nodes(&diverged(), None);
    assert_eq!(spelled(&picture), ["CCx...", "CCCCdm", "CCCC.."]);
    assert!(picture.rows[0].remark.starts_with("1\u{a0}entry doomed"));
    assert_eq!(picture.rows[2].remark, "2\u{a0}entries behind.");
}

#[test]
fn a_message_is_called_safe_only_after_its_commit() {
    let picture = Picture::of_nodes(&diverged(), None);
    let said = |row: usize, slot: usize| {
        picture
            .whereabouts(picture.rows[row].slots[slot].as_ref(), false)
            .1
    };
    assert_eq!(
        said(1, 3),
        "is safe: it is committed, and on the disks of n2 and n3."
    );
    assert_eq!(
        said(1, 4),
        "is not safe yet: it is only on n2’s disk, and needs 2 of 3."
    );
    for (row, slot) in [(0, 2), (1, 5), (2, 5)] {
        assert!(said(row, slot).starts_with("is not safe"));
    }
}

#[test]
fn neither_a_long_doomed_log_nor_a_short_one_hides_the_leaders_entries() {
    let mut nodes = [
        node("n1", Role::Follower, &format!("0{}", "1".repeat(40)), [2, 40]),
        node("n2", Role::Leader, "011222222222", [11, 11]),
        node("n3", Role::Follower, "0112", [3, 3]),
    ];
    assert_eq!(
        spelled(&Picture::of_nodes(&nodes, None)),
        ["xxxxxx", "CCCC..", "CC"]
    );
    nodes[0] = unstarted_node("n1");
    assert_eq!(spelled(&Picture::of_nodes(&nodes, None)), ["", "CCCCCC", "CC"]);
}

#[test]
fn entries_travel_only_on_links_that_pass_them() {
    let mut nodes = diverged();
    nodes[1].status.as_mut().unwrap().faults = Some(FaultStatus {
        injected: vec![Fault::new(FaultKind::Cut, "n2", Some("n1"), 1)],
        heartbeat_ms: 100,
    });
    let before = Picture::of_nodes(&nodes, None);
    assert_eq!(before.links[0].label, "cut towards n1");
    assert_eq!(before.hops, [Hop::of_entries("n2", "n3", 6, 6)]);
    nodes[2] = node("n3", Role::Follower, "0112222", [4, 6]);
    let after = Picture::of_nodes(&nodes, None);
    assert_eq!(after.arrivals_since(&before), [Hop::of_entries("n2", "n3", 5, 6)]);
    assert_eq!((after.hops.len(), before.arrivals_since(&after).len()), (0, 0));
}

#[test]
fn a_suspicion_comes_forward_while_the_silent_node_runs() {
    let mut nodes = diverged();
    cut_link(&mut nodes, 2, "n1");
    let picture = Picture::of_nodes(&nodes, None);
    assert_eq!(picture.rows[2].suspicion.as_ref().unwrap().peer, "n1");
    assert_eq!(picture.links[0].label, "silent");
    nodes[0] = killed_node("n1", true);
    let picture = Picture::of_nodes(&nodes, None);
    assert!(picture.rows[2].suspicion.is_none() && picture.links.is_empty());
}
