use wiber_api::{
    fixture::{at_positions, cut_link, killed_node, live_node},
    node_state::NodeState,
    stage::Fate,
    view::ProcessState,
};
use wiber_protocol::{
    event::RpcKind,
    status::{EntryMark, Fault, FaultKind, FaultStatus, Role},
};

use super::*;
use crate::trace::script::TraceScript;

fn frame(last: u64, lamport: u64) -> RecordedNodes {
    let nodes = [("n1", Role::Leader), ("n2", Role::Follower)].map(|(id, role)| {
        let mut node = at_positions(live_node(id, role, 2), [last; 4]);
        node.status.as_mut().unwrap().clock.lamport = lamport;
        node.status.as_mut().unwrap().faults = Some(FaultStatus::default());
        node
    });
    RecordedNodes {
        at_us: lamport.cast_signed(),
        nodes: nodes.into(),
    }
}

fn act(at_us: i64, sentence: &str) -> Act {
    Act::new(at_us, sentence.to_owned(), "").showing_replication()
}

fn scene_of(acts: Vec<Act>) -> Subject {
    Subject::Scene {
        began_us: 0,
        suspicions: Vec::new(),
        acts,
    }
}

/// Returns a scene whose first and last acts enclose `acts` and all events.
fn scene<const N: usize>(acts: [Act; N]) -> Subject {
    let all = [act(-10_000, "Begin.")].into_iter().chain(acts);
    scene_of(all.chain([act(10_000_000, "End.")]).collect())
}

/// Returns the steps between the first and the last act.
fn inner(replay: &Replay) -> &[ReplayStep] {
    &replay.steps[1..replay.steps.len() - 1]
}

fn sentences(steps: &[ReplayStep]) -> Vec<&str> {
    steps.iter().map(|step| &*step.sentence).collect()
}

fn add_commit(script: &mut TraceScript, at_us: i64, index: u64) {
    for (kind, at_us) in [(EventKind::Append, at_us - 1), (EventKind::Commit, at_us)] {
        let event = script.add("n1", at_us, kind);
        event.first_index = Some(index);
        event.log_index = Some(index);
    }
}

#[test]
fn a_cut_is_told_once_and_before_its_consequences_although_the_frames_lag() {
    let mut script = TraceScript::default();
    add_commit(&mut script, 200, 4);
    let cuts = [("n1", "n2"), ("n2", "n1")].map(|(from, to)| Fault::new(FaultKind::Cut, from, Some(to), 1));
    let healed = cuts.iter().map(Fault::healed).collect();
    let scene = scene([
        act(100, "Cut.").with_effect(Effect::Links(cuts.to_vec())),
        act(400, "Read."),
        act(500, "Healed.").with_effect(Effect::Links(healed)),
    ]);
    // The frames show the cut only after it is healed.
    let mut frames = [frame(3, 1), frame(4, 300), frame(4, 600), frame(4, 700)];
    for (node, cut) in frames[2].nodes.iter_mut().zip(cuts) {
        let status = node.status.as_mut().unwrap();
        status.faults.as_mut().unwrap().injected.push(cut);
    }
    cut_link(&mut frames[3].nodes, 0, "n2");
    let replay = script.excerpt(2, &[(2, "n1")]).replay(&scene, frames.into_iter());
    assert_eq!(
        sentences(inner(&replay)),
        ["Cut.", "n1 commits entry 4.", "Read.", "Healed."]
    );
    let links = replay
        .steps
        .iter()
        .map(|step| step.picture.links.first().map_or("", |link| &link.label));
    assert_eq!(links.collect::<Vec<_>>(), ["", "cut", "cut", "cut", "", ""]);
}

#[test]
fn a_kill_is_told_once_and_before_the_election_although_the_frames_lag() {
    let mut script = TraceScript::default();
    script.add("n2", 200, EventKind::Role).detail = Some("asks for votes in term 2".to_owned());
    let scene = scene([
        act(100, "Killed.").with_effect(Effect::Killed("n1".to_owned())),
        act(500, "Started.").with_effect(Effect::Started("n1".to_owned())),
    ]);
    let mut frames = [1, 300, 600].map(|at| frame(3, at));
    frames[2].nodes[0] = killed_node("n1", true);
    let replay = script.excerpt(2, &[(2, "n1")]).replay(&scene, frames.into_iter());
    assert_eq!(
        sentences(inner(&replay)),
        ["Killed.", "n2 asks for votes in term 2.", "Started."]
    );
    let states: Vec<_> = replay.steps[1..]
        .iter()
        .map(|step| step.picture.rows[0].state)
        .collect();
    assert_eq!(
        states,
        [
            NodeState::Stopped,
            NodeState::Stopped,
            NodeState::Starting,
            NodeState::Starting
        ]
    );
}

#[test]
fn a_vote_for_a_node_that_has_won_already_is_not_told() {
    let told = |role| {
        let mut script = TraceScript::default();
        script.rpc(RpcKind::Vote, ["n1", "n2"], &[110, 120, 150])[2].detail = Some("granted".to_owned());
        let mut first = frame(3, 1);
        first.nodes[0].status.as_mut().unwrap().role = role;
        let replay = script
            .excerpt(2, &[(2, "n1")])
            .replay(&scene([]), [first].into_iter());
        sentences(&replay.steps).contains(&"n2 votes for n1.")
    };
    assert_eq!([Role::Candidate, Role::Leader].map(told), [true, false]);
}

#[test]
fn commits_get_steps_only_within_the_scene_and_where_an_act_asks_for_them() {
    let mut script = TraceScript::default();
    for (at_us, index) in [(100, 4), (300, 5), (500, 6), (700, 7)] {
        add_commit(&mut script, at_us, index);
    }
    let quiet = Act::new(400, "Quiet.".to_owned(), "");
    let scene = scene_of(vec![act(200, "First."), quiet, act(600, "Last.")]);
    let frames = [frame(3, 1), frame(7, 800)];
    let replay = script.excerpt(2, &[(2, "n1")]).replay(&scene, frames.into_iter());
    assert_eq!(
        sentences(&replay.steps),
        ["First.", "n1 commits entry 5.", "Quiet.", "Last."]
    );
}

#[test]
fn a_scene_on_a_busy_cluster_still_ends_with_its_result() {
    let mut script = TraceScript::default();
    for index in 4..400 {
        add_commit(&mut script, index * 10, index.cast_unsigned());
    }
    let replay = script
        .excerpt(2, &[(2, "n1")])
        .replay(&scene([]), [frame(3, 1)].into_iter());
    assert_eq!(sentences(&replay.steps[MAX_STEPS..]), ["End."]);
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
        let scene = scene([]);
        let frames = [frame(3, 1), frame(4, 200)].into_iter();
        let replay = script.excerpt(2, &[(2, "n1")]).replay(&scene, frames);
        let told = |step: &ReplayStep| {
            let copies = step.picture.cells().filter(|cell| cell.index == 4);
            let copies: Vec<_> = copies.map(|cell| (cell.fate, cell.is_on_disk)).collect();
            (step.sentence.clone(), copies)
        };
        assert_eq!(
            inner(&replay).iter().map(told).collect::<Vec<_>>(),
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
    let scene = scene([]);
    let replay = script.excerpt(3, &[(2, "n1")]).replay(&scene, frames.into_iter());
    assert_eq!(
        sentences(inner(&replay)),
        ["n1 commits entry 4.", "n3 starts again."]
    );
}

#[test]
fn a_node_runs_again_before_it_acts_although_its_frames_say_so_later() {
    let mut script = TraceScript::default();
    script.add("n2", 300_000, EventKind::Role).detail = Some("follows n1 in term 2".to_owned());
    let mut frames = [1, 2, 400_000, 500_000, 600_000].map(|at| frame(3, at));
    for frame in &mut frames[1..4] {
        frame.nodes[1].frozen = true;
    }
    let scene = scene([]);
    let replay = script.excerpt(2, &[(2, "n1")]).replay(&scene, frames.into_iter());
    assert_eq!(
        sentences(inner(&replay)),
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
    let scene = scene([]);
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
