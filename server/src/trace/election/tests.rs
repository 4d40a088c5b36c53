use wiber_protocol::event::{
    Ballot,
    EventKind::{Append, Commit, Fault, Flush, Role},
    RpcKind::{PreVote, Transfer, Vote},
};

use super::*;
use crate::trace::script::TraceScript;

const N2_WINS: &[(u64, &str)] = &[(1, "n1"), (2, "n2")];

/// Adds a vote or pre-vote RPC. The candidate's log ends at index 7. The answer has the voter's decision, term and last
/// index.
fn add_vote_rpc(
    script: &mut TraceScript,
    kind: RpcKind,
    nodes: [&str; 2],
    at_us: i64,
    (granted, term, last_index): (bool, u64, u64),
) {
    let events = script.rpc(kind, nodes, &[at_us, at_us + 100, at_us + 200, at_us + 300]);
    events[0].ballot = Some(Box::new(Ballot {
        term: 2,
        last_index: 7,
        silence_us: Some(at_us.unsigned_abs()),
        ..Ballot::default()
    }));
    events[2].ballot = Some(Box::new(Ballot {
        term,
        last_index,
        granted: Some(granted),
        ..Ballot::default()
    }));
}

fn add_candidacy(script: &mut TraceScript, node: &str) {
    script.add(node, 273_000, EventKind::Vote).peer = Some(node.into());
}

fn won_election_script() -> TraceScript {
    let mut script = TraceScript::default();
    add_vote_rpc(&mut script, PreVote, ["n2", "n3"], 272_000, (true, 1, 7));
    add_candidacy(&mut script, "n2");
    add_vote_rpc(&mut script, Vote, ["n2", "n3"], 274_000, (true, 2, 7));
    script.add("n2", 275_000, Append).first_index = Some(8);
    script.add("n3", 276_000, Append);
    script.add("n2", 281_000, Commit).first_index = Some(6);
    script
}

fn election_story(script: &TraceScript, nodes: usize, leaders: &[(u64, &str)]) -> ElectionStory {
    script
        .excerpt(nodes, leaders)
        .election(None, false)
        .story
        .unwrap()
}

fn labels(story: &ElectionStory) -> String {
    story
        .steps
        .iter()
        .map(|step| step.label.as_str())
        .collect::<Vec<_>>()
        .join(", ")
}

#[test]
fn a_frozen_leader_is_replaced_and_comes_back_whatever_a_voters_clock_says() {
    let mut script = won_election_script();
    add_vote_rpc(&mut script, PreVote, ["n1", "n2"], 1_900_000, (false, 2, 8));
    script.add("n1", 1_950_000, EventKind::Vote).peer = Some("n2".into());
    let discard = script.add("n1", 2_000_000, Fault);
    (discard.first_index, discard.log_index) = (Some(8), Some(10));
    script.add("n1", 2_001_000, Append);
    script.skew("n3", -5_000_000);
    let story = election_story(&script, 3, N2_WINS);
    assert_eq!(
        story.headline,
        "n2 won term 2 because n1 fell silent and n3 said yes"
    );
    assert_eq!(
        labels(&story),
        "before, silence, would I win?, you would, own vote, vote?, yes, leads, committed, back"
    );
    assert_eq!((story.silence_us, story.took_us), (272_000, 281_000));
    assert!(story.steps[8].explanation.contains("up to 2\u{a0}entries"));
    assert!(
        story.steps[9]
            .explanation
            .contains("discards 3\u{a0}uncommitted entries")
    );
}

#[test]
fn a_kill_and_a_handover_are_told_apart() {
    let mut killed = won_election_script();
    killed.add("n2", 273_100, Role).detail = Some("asks for votes in term 2: n1's process is gone".into());
    assert!(
        election_story(&killed, 3, N2_WINS)
            .headline
            .contains("n1’s process ended")
    );
    let mut handed = won_election_script();
    handed.rpc(Transfer, ["n1", "n2"], &[271_000])[0].term = 1;
    let story = election_story(&handed, 3, N2_WINS);
    assert!(story.headline.contains("n1 handed over") && story.silence_us == 0);
    handed.add("n2", 273_100, Role).detail =
        Some("asks for votes in term 2: n1 was silent for 272 ms".into());
    assert!(
        election_story(&handed, 3, N2_WINS)
            .headline
            .contains("n1 fell silent")
    );
}

#[test]
fn a_split_vote_says_why_each_node_refused() {
    let mut script = TraceScript::default();
    for nodes in [["n2", "n3"], ["n3", "n2"]] {
        add_candidacy(&mut script, nodes[0]);
        add_vote_rpc(&mut script, Vote, nodes, 274_000, (false, 2, 7));
    }
    add_vote_rpc(&mut script, Vote, ["n2", "n4"], 274_000, (false, 1, 9));
    let story = election_story(&script, 5, &N2_WINS[..1]);
    assert_eq!(story.headline, "Nobody won term 2: n2 and n3 split the vote");
    for sentence in [
        "n3 refuses n2: one vote in each term.",
        "n4 refuses n2: n2’s log is behind.",
    ] {
        assert!(
            story.steps.iter().any(|step| step.sentence == sentence),
            "{sentence}"
        );
    }
    assert_eq!(story.steps[0].nodes[4].role, ElectionRole::Silent);
}

#[test]
fn a_minority_that_keeps_asking_is_one_short_story() {
    let mut script = TraceScript::default();
    for round in 1..100 {
        add_vote_rpc(&mut script, PreVote, ["n2", "n3"], round * 300_000, (true, 1, 7));
    }
    assert_eq!(
        labels(&election_story(&script, 5, &N2_WINS[..1])),
        "before, silence, would I win?, you would, no winner"
    );
    assert_eq!(script.excerpt(5, &N2_WINS[..1]).election(None, true).story, None);
}

#[test]
fn a_node_that_asks_for_no_vote_is_no_candidate() {
    let mut script = won_election_script();
    let before = labels(&election_story(&script, 3, N2_WINS));
    add_candidacy(&mut script, "n1");
    assert_eq!(labels(&election_story(&script, 3, N2_WINS)), before);
}

#[test]
fn a_single_node_elects_itself() {
    let mut script = TraceScript::default();
    add_candidacy(&mut script, "n1");
    script.events[0].term = 1;
    assert_eq!(
        election_story(&script, 1, &N2_WINS[..1]).headline,
        "n1 won term 1 because the cluster was new and it is the only voter"
    );
}

#[test]
fn a_wait_for_a_majority_is_no_silence_and_a_dead_node_no_follower() {
    let mut script = won_election_script();
    for event in script.events.iter_mut().filter(|event| event.node == "n3") {
        event.epoch = 200_000;
    }
    let story = election_story(&script, 3, N2_WINS);
    assert!(labels(&story).starts_with("before, no majority, started, would I win?"));
    assert_eq!(
        [1, 2].map(|step| story.steps[step].nodes[2].role),
        [ElectionRole::Silent, ElectionRole::Follower]
    );
}

#[test]
fn a_voter_without_a_sign_of_life_does_not_hide_the_wait_for_a_majority() {
    // The old leader is started again and votes, while n1 stays dead.
    let mut script = won_election_script();
    for event in script.events.iter_mut().filter(|event| event.node == "n3") {
        event.epoch = 200_000;
    }
    let labels = labels(&election_story(&script, 3, &[(1, "n3"), (2, "n2")]));
    assert!(labels.starts_with("before, no majority, started"), "{labels}");
}

#[test]
fn the_replay_shows_the_first_entry_on_disk_only_where_it_was_flushed_before_its_commit() {
    let mut script = won_election_script();
    add_vote_rpc(&mut script, Vote, ["n2", "n1"], 274_000, (false, 2, 9));
    add_vote_rpc(&mut script, Vote, ["n2", "n4"], 274_000, (true, 2, 7));
    script.add("n4", 276_000, Append);
    for (node, at_us) in [("n2", 277_000), ("n4", 278_000), ("n3", 290_000)] {
        script.add(node, at_us, Flush);
    }
    let steps = wiber_api::stage::election_steps(&election_story(&script, 4, N2_WINS), &[]);
    let is_on_disk = |row: &wiber_api::stage::PictureRow| {
        let mut cells = row.slots.iter().flatten();
        cells.find_map(|cell| ((cell.index, cell.term) == (8, 2)).then_some(cell.is_on_disk))
    };
    let rows = &steps.last().unwrap().picture.rows;
    assert_eq!(
        rows.iter().map(is_on_disk).collect::<Vec<_>>(),
        [None, Some(true), Some(false), Some(true)]
    );
}
