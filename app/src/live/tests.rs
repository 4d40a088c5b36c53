//! Tests how the live view applies frames and when it repaints.

use leptos::prelude::*;
use wiber_api::{
    fixture::{at_positions, cluster, live_node},
    view::{Change, ClusterEvent, NodeView},
};
use wiber_protocol::status::Role;

use super::{Live, TraceMark};

/// Returns a live view of a leader and a follower. The caller must keep the returned [`Owner`], because Leptos drops
/// the view's signals together with it.
fn leader_and_follower() -> (Owner, Live) {
    let owner = Owner::new();
    let live = owner.with(|| {
        Live::from_view(cluster(&[
            at_positions(live_node("n1", Role::Leader, 1), [5; 4]),
            at_positions(live_node("n2", Role::Follower, 1), [5; 4]),
        ]))
    });
    (owner, live)
}

fn node_change(node: NodeView) -> Change {
    Change {
        nodes: vec![node],
        ..Change::default()
    }
}

fn commit(live: Live, id: &str) -> u64 {
    live.node(id).status.map_or(0, |status| status.commit_index)
}

#[test]
fn a_change_is_painted_at_once() {
    let (_owner, live) = leader_and_follower();
    let further = at_positions(live_node("n2", Role::Follower, 1), [6; 4]);
    assert_eq!(live.apply_change(2, 1_041_010, node_change(further)), Ok(()));
    assert_eq!(commit(live, "n2"), 6);
}

#[test]
fn a_change_after_a_gap_is_rejected() {
    let (_owner, live) = leader_and_follower();
    let further = at_positions(live_node("n2", Role::Follower, 1), [6; 4]);
    assert!(live.apply_change(3, 1_041_010, node_change(further)).is_err());
    live.paint();
    assert_eq!(commit(live, "n2"), 5);
}

#[test]
fn a_pause_stops_repainting_and_resuming_paints_the_newest_state() {
    let (_owner, live) = leader_and_follower();
    live.set_paused(true);
    let event = ClusterEvent {
        order: 0,
        seq: 1,
        at_ms: 0,
        node: None,
        term: 1,
        text: "n2 ended.".into(),
        alarm: true,
    };
    let change = Change {
        nodes: vec![at_positions(live_node("n2", Role::Follower, 1), [7; 4])],
        cluster_events: vec![event],
        ..Change::default()
    };
    assert_eq!(live.apply_change(2, 1_041_010, change), Ok(()));
    assert!(live.cluster_events().is_empty());
    assert_eq!(commit(live, "n2"), 5);
    live.set_paused(false);
    assert_eq!(live.cluster_events().len(), 1);
    assert_eq!(commit(live, "n2"), 7);
}

#[test]
fn a_change_of_one_node_repaints_only_its_row() {
    let (owner, live) = leader_and_follower();
    let repaints = owner.with(|| {
        let row = Memo::new(move |before: Option<&u32>| {
            live.node("n1");
            before.map_or(0, |count| count + 1)
        });
        row.get_untracked();
        row
    });
    let further = at_positions(live_node("n2", Role::Follower, 1), [6; 4]);
    assert_eq!(live.apply_change(2, 1_041_010, node_change(further)), Ok(()));
    live.paint();
    assert_eq!(repaints.get_untracked(), 0);
    let further = at_positions(live_node("n1", Role::Leader, 1), [6; 4]);
    assert_eq!(live.apply_change(3, 1_041_020, node_change(further)), Ok(()));
    live.paint();
    assert_eq!(repaints.get_untracked(), 1);
}

#[test]
fn a_snapshot_starts_a_new_trace_epoch_and_may_have_other_nodes() {
    let (_owner, live) = leader_and_follower();
    let mut view = cluster(&[
        live_node("n1", Role::Leader, 1),
        live_node("n7", Role::Learner, 1),
    ]);
    view.seq = 90;
    live.apply_snapshot(view);
    assert_eq!(live.node_ids(), ["n1", "n7"]);
    assert_eq!(live.trace_mark(), TraceMark { epoch: 1, arrived: 0 });
    assert_eq!(live.apply_change(91, 1_041_010, Change::default()), Ok(()));
}
