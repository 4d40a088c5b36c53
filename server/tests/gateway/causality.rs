//! Holds the trace of real elections and publishes to Raft's rules: each cause has a lower Lamport time than its effect.
//! The replays that the page draws from that trace are held to the same rules.

use std::collections::BTreeSet;

use wiber_api::{
    election::ElectionTrace,
    node_state::NodeState,
    stage::{Fate, Replay, ReplayStep, election_steps},
    view::ClusterView,
};
use wiber_protocol::event::{EventKind, Leg, RpcKind, TraceEvent};
use wiber_testkit::{TIMEOUT, wait_for};

use crate::home::TestGateway;

const MAJORITY: usize = 2;

fn says(event: &TraceEvent, beginning: &str) -> bool {
    event.kind == EventKind::Role
        && event
            .detail_text()
            .is_some_and(|text| text.starts_with(beginning))
}

fn requests(event: &TraceEvent, kind: RpcKind) -> bool {
    event.kind == EventKind::Send
        && event
            .rpc
            .as_ref()
            .is_some_and(|rpc| (rpc.kind, rpc.leg) == (kind, Leg::Request))
}

/// Returns the cause that the trace lacks before `effect`.
fn missing_cause(all: &[TraceEvent], effect: &TraceEvent) -> Option<&'static str> {
    let earlier = || all.iter().filter(|event| event.lamport < effect.lamport);
    let own = || earlier().filter(|event| event.node == effect.node);
    let has_said = |beginning| own().any(|event| event.term == effect.term && says(event, beginning));
    let nodes_with = |holds: &dyn Fn(&TraceEvent) -> bool| {
        let nodes: BTreeSet<_> = earlier()
            .filter(|event| holds(event))
            .map(|event| &event.node)
            .collect();
        nodes.len()
    };
    let reaches = |kind, event: &TraceEvent| event.kind == kind && event.log_index >= effect.log_index;
    let (holds, cause) = match effect.kind {
        EventKind::Vote if effect.peer.as_ref() == Some(&effect.node) => (has_said("asks"), "its candidacy"),
        EventKind::Send if requests(effect, RpcKind::Vote) => {
            (own().any(|event| says(event, "asks")), "its candidacy")
        }
        EventKind::Role if says(effect, "leads") => {
            let is_vote = |event: &TraceEvent| {
                (event.kind, event.term, event.peer.as_ref())
                    == (EventKind::Vote, effect.term, Some(&effect.node))
            };
            (nodes_with(&is_vote) >= MAJORITY, "the votes of a majority")
        }
        EventKind::Append if effect.term > 0 => {
            let is_led = earlier().any(|event| event.term == effect.term && says(event, "leads"));
            let role = own()
                .filter(|event| event.kind == EventKind::Role)
                .max_by_key(|event| event.lamport);
            (
                is_led && !role.is_some_and(|role| says(role, "asks")),
                "a leader, and the end of its candidacy",
            )
        }
        EventKind::Commit if effect.log_index > Some(0) => {
            // A killed leader takes its last events with it, and the flush behind a follower's commit can be among them.
            let needed = if has_said("leads") { MAJORITY } else { MAJORITY - 1 };
            (
                nodes_with(&|event| reaches(EventKind::Flush, event)) >= needed,
                "the flushes of a majority",
            )
        }
        EventKind::Apply if effect.log_index > Some(0) => {
            (own().any(|event| reaches(EventKind::Commit, event)), "its commit")
        }
        _ => return None,
    };
    (!holds).then_some(cause)
}

/// Returns the rule that a step of a replay breaks.
fn broken_rule(step: &ReplayStep, earlier: &[ReplayStep]) -> Option<&'static str> {
    let picture = &step.picture;
    let row = |node: &str| picture.rows.iter().find(|row| row.node == node).unwrap();
    let committed = || picture.cells().filter(|cell| cell.fate == Fate::Committed);
    // A row shows only the end of its log.
    let rows_beyond = |index: u64| {
        let starts = picture.rows.iter().filter_map(|row| row.cells().next());
        starts
            .filter(|start| start.index > index && start.fate == Fate::Committed && start.is_on_disk)
            .count()
    };
    let newest_term = picture.cells().map(|cell| cell.term).max();
    let was_committed = earlier.iter().flat_map(|step| step.picture.cells());
    let mut was_committed = was_committed.filter(|cell| cell.fate == Fate::Committed);
    let has_led = |term: u64| {
        let mut rows = earlier.iter().chain([step]).flat_map(|step| &step.picture.rows);
        rows.any(|row| row.state == NodeState::Leader && row.note.starts_with(&format!("term {term}")))
    };
    let first_term = earlier
        .first()
        .and_then(|first| first.picture.cells().map(|cell| cell.term).max());
    let rules = [
        (
            earlier.last().is_none_or(|before| before.at_us <= step.at_us),
            "time goes forward",
        ),
        (
            picture
                .rows
                .iter()
                .filter(|row| row.state == NodeState::Leader)
                .count()
                <= 1,
            "at most one node leads",
        ),
        (
            committed().all(|cell| picture.disks_with(cell).len() + rows_beyond(cell.index) >= MAJORITY),
            "a committed entry is on the disks of a majority",
        ),
        (
            was_committed.all(|old| {
                picture
                    .cells()
                    .all(|cell| !cell.is(old) || cell.fate == Fate::Committed)
            }),
            "a committed entry stays committed",
        ),
        (
            first_term.is_none() || newest_term <= first_term || newest_term.is_some_and(has_led),
            "an entry of a term follows its leader",
        ),
        (
            picture.rows.iter().all(|row| {
                row.state != NodeState::Frozen || !step.sentence.starts_with(&format!("{} follows", row.node))
            }),
            "a frozen node does nothing",
        ),
        (
            picture.hops.iter().all(|hop| {
                let index = hop
                    .label
                    .strip_prefix("entry ")
                    .map(|index| index.parse::<u64>().unwrap());
                index.is_none_or(|index| row(&hop.from).cells().any(|cell| cell.index >= index))
            }),
            "a node sends only entries that it has",
        ),
    ];
    rules.into_iter().find(|(holds, _)| !holds).map(|(_, rule)| rule)
}

/// Waits until `steps` has a sentence with `ending`, and then checks every step.
fn check_replay(ending: &str, steps: impl Fn() -> Vec<ReplayStep>) {
    let steps = wait_for(ending, TIMEOUT, || {
        Some(steps()).filter(|steps| steps.iter().any(|step| step.sentence.contains(ending)))
    });
    for (at, step) in steps.iter().enumerate() {
        let told: Vec<_> = steps[..=at].iter().map(|step| &step.sentence).collect();
        assert_eq!(
            broken_rule(step, &steps[..at]),
            None,
            "{told:#?} {:?}",
            step.picture
        );
    }
}

#[test]
fn the_replays_of_a_message_an_election_and_the_scenes_follow_the_rules() {
    let mut home = TestGateway::without_gateway(3);
    home.start_real_nodes(&[]);
    let replay = |query: &str| {
        let answer = home.get(&format!("/api/trace/replay?{query}")).json();
        serde_json::from_value::<Replay>(answer).unwrap().steps
    };
    wait_for("the message is stored", TIMEOUT, || {
        (home.post("/dm/t", r#"{"message":"hi","message_id":"1"}"#).status == 200).then_some(())
    });
    check_replay("the publisher OK", || replay("topic=t"));
    for (scene, ending) in [("recovery", "starts again"), ("detection", "runs again")] {
        wait_for("the scene begins", TIMEOUT, || {
            (home
                .post("/api/goals", &format!(r#"{{"scene":"{scene}"}}"#))
                .status
                == 200)
                .then_some(())
        });
        wait_for("the scene ends", TIMEOUT, || {
            let runs = home.get("/api/goals").json();
            (runs["runs"].as_array()?.iter().all(|run| run["is_over"] == true)).then_some(())
        });
        check_replay(ending, || replay(&format!("scene={scene}")));
    }
    // The scene stores five messages while the node is down.
    let steps = replay("scene=recovery");
    let start = steps
        .iter()
        .find(|step| step.sentence.contains("starts again"))
        .unwrap();
    let leader = start
        .picture
        .rows
        .iter()
        .find(|row| row.state == NodeState::Leader)
        .unwrap();
    assert!(
        leader.cells().all(|cell| cell.fate == Fate::Committed),
        "{start:?}"
    );
    let ends = start
        .picture
        .rows
        .iter()
        .filter_map(|row| Some(row.cells().next_back()?.index));
    assert!(ends.clone().max() >= ends.min().map(|end| end + 5), "{start:?}");
    check_replay("commits its first entry", || {
        let trace: ElectionTrace = serde_json::from_value(home.get("/api/trace/election").json()).unwrap();
        let view: ClusterView = serde_json::from_value(home.get("/api/cluster").json()).unwrap();
        election_steps(&trace.story.unwrap_or_default(), &view.nodes)
    });
}

#[test]
fn in_the_trace_of_a_failover_each_effect_follows_its_cause() {
    let mut home = TestGateway::without_gateway(3);
    home.start_real_nodes(&[]);
    let trace = || -> Vec<TraceEvent> {
        serde_json::from_value(home.get("/api/trace").json()["events"].take()).unwrap()
    };
    let publish = |id: &str| {
        let body = format!(r#"{{"message":"hi","message_id":"{id}"}}"#);
        wait_for("the message is stored", TIMEOUT, || {
            (home.post("/dm/t", &body).status == 200).then_some(())
        });
    };
    // A node's events reach the gateway some time after they have happened.
    let check = |elections: usize| {
        let mut faults = Vec::new();
        let leaders = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            wait_for("a trace with all causes", TIMEOUT, || {
                let all = trace();
                let lack = |effect| Some(format!("{effect:?} lacks {}", missing_cause(&all, effect)?));
                faults = all.iter().filter_map(lack).collect();
                let leaders: Vec<_> = all.iter().filter(|event| says(event, "leads")).cloned().collect();
                (faults.is_empty() && leaders.len() >= elections).then_some(leaders)
            })
        }));
        leaders.unwrap_or_else(|_| panic!("{faults:#?}"))
    };
    publish("before");
    let leaders = check(1);
    let leader = &leaders.iter().max_by_key(|event| event.term).unwrap().node;
    home.post(&format!("/api/nodes/{leader}/kill"), "");
    publish("after");
    check(leaders.len() + 1);
}
