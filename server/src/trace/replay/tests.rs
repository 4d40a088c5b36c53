use wiber_api::{
    fixture::{at_positions, killed_node, live_node},
    stage::Fate,
    view::ProcessState,
};
use wiber_protocol::{
    event::RpcKind,
    status::{EntryMark, Role},
};

use super::*;
use crate::trace::script::TraceScript;

fn frame(last: u64, lamport: u64) -> RecordedNodes {
    let nodes = [("n1", Role::Leader), ("n2", Role::Follower)].map(|(id, role)| {
        let mut node = at_positions(live_node(id, role, 2), [last; 4]);
        node.status.as_mut().unwrap().clock.lamport = lamport;
        node
    });
    RecordedNodes {
        at_us: lamport.cast_signed(),
        nodes: nodes.into(),
    }
}

#[test]
fn a_commit_between_two_frames_is_played_in_causal_order_whatever_a_clock_says() {
    let mut script = TraceScript::default();
    script.add("n1", 100, EventKind::Append);
    script.rpc(RpcKind::Append, ["n1", "n2"], &[110, 120, 150, 160]);
    script.add("n2", 130, EventKind::Append);
    script.add("n2", 140, EventKind::Flush);
    script.add("n1", 115, EventKind::Flush);
    script.add("n1", 170, EventKind::Commit);
    for event in &mut script.events {
        (event.first_index, event.log_index) = (Some(4), Some(4));
    }
    for skew_us in [-5_000, 10_000] {
        script.skew("n2", skew_us);
        let scene = Subject::Scene {
            began_us: -10_000,
            suspicions: Vec::new(),
        };
        let frames = [frame(3, 1), frame(4, 200)].into_iter();
        let steps = script.excerpt(2, &[(2, "n1")]).replay(&scene, frames).steps;
        let told = |step: &ReplayStep| {
            let copies = step.picture.cells().filter(|cell| cell.index == 4);
            let copies: Vec<_> = copies.map(|cell| (cell.fate, cell.is_on_disk)).collect();
            (step.sentence.clone(), copies)
        };
        assert_eq!(
            steps.iter().map(told).collect::<Vec<_>>(),
            [
                ("n1 sends entry 4 to n2.".to_owned(), vec![(Fate::Open, false)]),
                ("n1 commits entry 4.".to_owned(), vec![(Fate::Committed, true); 2]),
            ]
        );
    }
}

#[test]
fn a_start_follows_the_commit_before_it_although_its_frame_seems_earlier() {
    let mut script = TraceScript::default();
    script.add("n1", 100, EventKind::Append);
    script.add("n1", 170, EventKind::Commit);
    for event in &mut script.events {
        (event.first_index, event.log_index) = (Some(4), Some(4));
    }
    let mut frames = [frame(3, 1), frame(3, 50)];
    for frame in &mut frames {
        frame.nodes.push(killed_node("n3", true));
    }
    frames[1].nodes[2].process = ProcessState::Starting { pid: 7 };
    let scene = Subject::Scene {
        began_us: 0,
        suspicions: Vec::new(),
    };
    let steps = script
        .excerpt(3, &[(2, "n1")])
        .replay(&scene, frames.into_iter())
        .steps;
    let told: Vec<_> = steps.iter().map(|step| &*step.sentence).collect();
    assert_eq!(told, ["n1 commits entry 4.", "n3 starts again."]);
}

#[test]
fn a_node_runs_again_before_it_acts_although_its_frames_say_so_later() {
    let mut script = TraceScript::default();
    script.add("n2", 300_000, EventKind::Role).detail = Some("follows n1 in term 2".to_owned());
    let mut frames = [1, 2, 400_000, 500_000, 600_000].map(|at| frame(3, at));
    for frame in &mut frames[1..4] {
        frame.nodes[1].frozen = true;
    }
    let scene = Subject::Scene {
        began_us: 0,
        suspicions: Vec::new(),
    };
    let replay = script.excerpt(2, &[(2, "n1")]).replay(&scene, frames.into_iter());
    let told: Vec<_> = replay.steps.iter().map(|step| &*step.sentence).collect();
    assert_eq!(
        told,
        ["n2 is frozen.", "n2 runs again.", "n2 follows n1 in term 2."]
    );
}

#[test]
fn a_follower_whose_last_events_are_lost_has_the_entry_that_it_has_answered() {
    let mut script = TraceScript::default();
    script.add("n1", 100, EventKind::Append);
    script.rpc(RpcKind::Append, ["n1", "n2"], &[110, 120, 150, 160]);
    script.add("n1", 115, EventKind::Flush);
    script.add("n1", 170, EventKind::Commit);
    script.events.retain(|event| event.node == "n1");
    for event in &mut script.events {
        (event.first_index, event.log_index) = (Some(4), Some(4));
    }
    let scene = Subject::Scene {
        began_us: 0,
        suspicions: Vec::new(),
    };
    let mut first = frame(3, 1);
    for status in first.nodes.iter_mut().filter_map(|node| node.status.as_mut()) {
        status.tail = vec![EntryMark {
            index: 3,
            term: 2,
            ..EntryMark::default()
        }];
    }
    let replay = script
        .excerpt(2, &[(2, "n1")])
        .replay(&scene, [first].into_iter());
    let picture = &replay.steps.last().unwrap().picture;
    let entry = picture.cells().find(|cell| cell.index == 4).unwrap();
    assert_eq!(
        (entry.fate, picture.disks_with(entry).len()),
        (Fate::Committed, 2)
    );
}
