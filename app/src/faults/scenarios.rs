//! The built-in scenarios, fitted to the cluster's size and its current leader.

use wiber_api::{
    faults::Scenario,
    injected::describe,
    words::{NBSP, count_with_noun, join_with_and},
};
use wiber_protocol::status::{
    Fault,
    FaultKind::{Clock, Cut, Delay, Disk, Freeze, Loss},
};

use super::{forecast, model::Model};

/// The duration of a built-in scenario.
pub(super) const SCENARIO_SECONDS: u64 = 12;
/// The flush delay of a slow disk. It is long enough to see, and short enough that a node does not warn about its disk.
pub(super) const SLOW_DISK_MS: i32 = 120;

/// A built-in scenario, as the list of things to try offers it.
pub(crate) struct ListedScenario {
    /// The value of the URL parameter `scenario`.
    pub(crate) name: &'static str,
    pub(crate) title: &'static str,
    pub(crate) question: &'static str,
}

pub(crate) static BUILT_IN_SCENARIOS: [ListedScenario; 9] = [
    ListedScenario {
        name: "freeze-leader",
        title: "Freeze the leader",
        question: "The leader stands still, and wakes up later. Who leads then?",
    },
    ListedScenario {
        name: "cut-off-leader",
        title: "Cut off the leader",
        question: "Nothing passes to or from the leader. Can it still commit?",
    },
    ListedScenario {
        name: "one-way-cut",
        title: "Half a conversation",
        question: "One follower no longer hears the leader. Can it force a new term?",
    },
    ListedScenario {
        name: "slow-disk",
        title: "One slow disk",
        question: "One follower flushes slowly. Does publishing wait for it?",
    },
    ListedScenario {
        name: "slow-disks",
        title: "Too many slow disks",
        question: "Every majority includes a slow disk. What does a publish cost now?",
    },
    ListedScenario {
        name: "distant-leader",
        title: "A distant leader",
        question: "The leader’s links are delayed. How much longer does a publish take?",
    },
    ListedScenario {
        name: "packet-loss",
        title: "A bad line",
        question: "The leader’s links lose every fifth packet. Is a message lost?",
    },
    ListedScenario {
        name: "false-clock",
        title: "A false clock",
        question: "One node’s clock is five seconds ahead. Do the others believe it?",
    },
    ListedScenario {
        name: "frozen-nodes",
        title: "Too many frozen nodes",
        question: "The leader hears from no majority. What becomes of the waiting publishes?",
    },
];

/// A scenario, with a description of what it breaks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct DescribedScenario {
    pub(super) scenario: Scenario,
    pub(super) breaks: String,
}

fn described_scenario(title: &str, faults: Vec<Fault>, breaks: String, watch: &str) -> DescribedScenario {
    let scenario = Scenario {
        title: title.to_owned(),
        watch: Some(watch.to_owned()),
        seconds: SCENARIO_SECONDS,
        faults,
        lasting: Vec::new(),
    };
    DescribedScenario { scenario, breaks }
}

/// Builds a scenario from arbitrary faults. The forecast for the faults becomes the scenario's "what to watch for"
/// text.
pub(super) fn scenario_with_forecast(model: &Model, title: &str, faults: Vec<Fault>) -> DescribedScenario {
    let breaks = match &faults[..] {
        [first, rest @ ..] if rest.len() > 2 => format!(
            "{} and {}",
            describe(first),
            count_with_noun(rest.len() as u64, "more fault", "more faults")
        ),
        all => join_with_and(&all.iter().map(describe).collect::<Vec<_>>()),
    };
    let after = Model {
        faults,
        ..model.clone()
    };
    let watch = forecast::describe_publish_effect(&after);
    described_scenario(title, after.faults, breaks, &watch)
}

pub(super) fn built_in(model: &Model) -> Vec<DescribedScenario> {
    let mut voters: Vec<&str> = model
        .voters
        .iter()
        .filter(|id| model.running.contains(id))
        .map(String::as_str)
        .collect();
    let Some(leader) = model.leader.as_deref().or(voters.first().copied()) else {
        return Vec::new();
    };
    voters.retain(|voter| *voter != leader);
    if voters.len() >= model.majority() {
        return scenarios_with_spare_node(leader, &voters, voters.len() + 2 - model.majority());
    }
    // Here every running node is needed for a majority, so a fault on a single node already affects the cluster. Each
    // scenario therefore injects only one fault.
    let of_one = |title, kind, node, amount| {
        scenario_with_forecast(model, title, vec![Fault::new(kind, node, None, amount)])
    };
    vec![
        of_one("Freeze the leader", Freeze, leader, 1),
        of_one(
            "One slow disk",
            Disk,
            voters.first().copied().unwrap_or(leader),
            SLOW_DISK_MS,
        ),
    ]
}

/// Returns the scenarios for a cluster that tolerates a failure. `too_many` is the number of followers that must fail
/// before the cluster loses its majority.
fn scenarios_with_spare_node(leader: &str, followers: &[&str], too_many: usize) -> Vec<DescribedScenario> {
    let (one, many) = (followers[0], &followers[..too_many]);
    let each = |kind, nodes: &[&str], amount| {
        nodes
            .iter()
            .map(|node| Fault::new(kind, node, None, amount))
            .collect()
    };
    let around_leader = |kind, amount| {
        let ends = followers
            .iter()
            .flat_map(|other| [(leader, *other), (*other, leader)]);
        ends.map(|(from, to)| Fault::new(kind, from, Some(to), amount))
            .collect()
    };
    vec![
        described_scenario(
            "Freeze the leader",
            each(Freeze, &[leader], 1),
            format!("{leader} stands still"),
            &format!("The others elect a new leader. {leader} wakes up, sees the later term, and follows."),
        ),
        described_scenario(
            "Cut off the leader",
            around_leader(Cut, 1),
            format!("nothing passes to or from {leader}"),
            &format!(
                "{leader} still believes that it leads, but commits nothing. The others elect a leader."
            ),
        ),
        described_scenario(
            "Half a conversation",
            vec![Fault::new(Cut, leader, Some(one), 1)],
            format!("{one} does not hear {leader}"),
            &format!("{one} falls behind, but gets no votes: the term stays, and publishing goes on."),
        ),
        described_scenario(
            "One slow disk",
            each(Disk, &[one], SLOW_DISK_MS),
            format!("{one} flushes {SLOW_DISK_MS}{NBSP}ms slower"),
            "Publishing stays fast, because a majority of the disks is enough.",
        ),
        described_scenario(
            "Too many slow disks",
            each(Disk, many, SLOW_DISK_MS),
            format!("{} flush {SLOW_DISK_MS}{NBSP}ms slower", join_with_and(many)),
            "Now every publish waits for a slow disk. None is refused.",
        ),
        described_scenario(
            "A distant leader",
            around_leader(Delay, 25),
            format!("25{NBSP}ms to and from {leader}"),
            "Every publish takes one round trip longer: 50\u{a0}ms.",
        ),
        described_scenario(
            "A bad line",
            around_leader(Loss, 20),
            format!("the links of {leader} lose 20{NBSP}%"),
            "Some publishes are late, and the leader may change. None is lost.",
        ),
        described_scenario(
            "A false clock",
            each(Clock, &[one], 5_000),
            format!("{one} is 5{NBSP}s ahead"),
            &format!("The others outvote {one}’s clock within seconds. Publishing goes on."),
        ),
        described_scenario(
            "Too many frozen nodes",
            each(Freeze, many, 1),
            format!("{} stand still", join_with_and(many)),
            "No publish is acknowledged until they wake up. Then all of them are.",
        ),
    ]
}
