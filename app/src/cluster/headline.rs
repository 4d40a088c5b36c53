//! The headline of the Cluster page: the state of the cluster, and what that state means for its users. Pure
//! functions.

use wiber_protocol::status::Formation;

use crate::{
    ui::{
        headline::{Headline, Piece, coloured, no_status, plain, unknown},
        node_state::{ClusterSummary, Colour, NodeState, in_state},
    },
    view::NodeView,
    words::{count_word, count_word_capital, list, per_second},
};

/// Returns the headline for `nodes`. `records_per_s` is the cluster's commit rate.
pub fn headline(nodes: &[NodeView], records_per_s: f64) -> Headline {
    let summary = ClusterSummary::of_nodes(nodes);
    let denial = nodes.iter().find_map(|node| node.denial.as_deref());
    if let Some(denial) = denial.filter(|_| summary.live.is_empty()) {
        return Headline {
            clauses: vec![vec![coloured("The nodes refuse the gateway", Colour::Alarm)]],
            explanation: denial.to_owned(),
            ..Headline::default()
        };
    }
    let mut headline = if summary.nodes.is_empty() {
        unknown()
    } else if summary.running.is_empty() {
        nothing_runs(nodes, &summary)
    } else if summary.live.is_empty() {
        no_status(nodes)
    } else if let (Some(leader), true) = (&summary.leader, summary.has_quorum()) {
        led(leader, nodes, &summary, records_per_s)
    } else if summary.leader.is_none()
        && let Some(missing) = waits_for(nodes)
    {
        forming(&missing, &summary)
    } else if summary.has_quorum() {
        electing(nodes, &summary)
    } else {
        no_quorum(nodes, &summary)
    };
    headline.invites_start = summary.running.is_empty() && !summary.nodes.is_empty();
    for (state, one, many) in NOTES {
        let names = in_state(nodes, state);
        if !names.is_empty() {
            let clause = if names.len() == 1 { one } else { many };
            headline.explanation += &[" ", &list(&names), " ", clause, "."].concat();
        }
    }
    if let Some(denial) = denial {
        headline.explanation += &[" ", denial].concat();
    }
    headline
}

/// The states that the explanation mentions, with the words for one and for several nodes.
const NOTES: [(NodeState, &str, &str); 4] = [
    (
        NodeState::Learner,
        "is copying the log and has no vote yet",
        "are copying the log and have no vote yet",
    ),
    (
        NodeState::Joining,
        "asks to join the cluster",
        "ask to join the cluster",
    ),
    (
        NodeState::NotMember,
        "runs but is not a member; the reason is below the log",
        "run but are not members; the reasons are below the log",
    ),
    (
        NodeState::OutOfService,
        "is out of service; the reason is below the log",
        "are out of service; the reasons are below the log",
    ),
];

fn alive_clause(summary: &ClusterSummary) -> Vec<Piece> {
    vec![plain(format!(
        "{} of {} alive",
        summary.alive.len(),
        summary.voters
    ))]
}

fn nothing_runs(nodes: &[NodeView], summary: &ClusterSummary) -> Headline {
    let ended = nodes.iter().any(|node| NodeState::of(node) == NodeState::Failed);
    let known = nodes.iter().any(|node| node.status.is_some());
    let all = match summary.nodes.len() {
        1 => "One node, and it does not run".to_owned(),
        count => format!("{} nodes, none of them running", count_word_capital(count)),
    };
    let clause = if ended {
        vec![
            coloured("Everything is down.", Colour::Alarm),
            plain(" "),
            plain(all),
        ]
    } else {
        vec![plain(all)]
    };
    let explanation = if known {
        "Every acknowledged message is on disk. Once the nodes run again, they elect a leader."
    } else {
        "Once started, the nodes elect a leader and accept messages within about a second."
    };
    Headline {
        clauses: vec![clause],
        explanation: explanation.into(),
        ..Headline::default()
    }
}

fn led(leader: &str, nodes: &[NodeView], summary: &ClusterSummary, records_per_s: f64) -> Headline {
    let explanation = match summary.tolerated_failures() {
        0 if nodes.len() == 1 => "This is the only node: if it fails, the cluster stops.".to_owned(),
        0 if summary.voters == 1 => format!("Only {leader} has a vote: if it fails, the cluster stops."),
        0 => "No further node may fail: without a majority, nothing can be committed.".to_owned(),
        1 => "Any one node may fail without losing a write.".to_owned(),
        spare => format!("Any {} nodes may fail without losing a write.", count_word(spare)),
    };
    Headline {
        clauses: vec![
            vec![
                coloured(leader, Colour::Leader),
                plain(format!(" leads term {}", summary.term)),
            ],
            alive_clause(summary),
        ],
        commit_rate: Some(if records_per_s > 0.0 {
            format!("committing {}", per_second(records_per_s))
        } else {
            "nothing to commit".to_owned()
        }),
        explanation,
        ..Headline::default()
    }
}

/// Returns the names of the nodes that a new cluster still waits for. The list is empty once all have arrived. Returns
/// `None` if no new cluster is being formed.
fn waits_for(nodes: &[NodeView]) -> Option<Vec<String>> {
    let mut missing: Option<Vec<String>> = None;
    for node in nodes.iter().filter(|node| node.live) {
        if let Some(Formation::Waiting { missing: theirs }) =
            node.status.as_ref().map(|status| &status.formation)
        {
            let all = missing.get_or_insert_default();
            all.extend(
                theirs
                    .iter()
                    .filter(|id| !all.contains(id))
                    .cloned()
                    .collect::<Vec<_>>(),
            );
        }
    }
    missing
}

fn forming(missing: &[String], summary: &ClusterSummary) -> Headline {
    let first = if missing.is_empty() {
        vec![plain("Forming a cluster")]
    } else {
        vec![plain(format!("Waiting for {} to form a cluster", list(missing)))]
    };
    Headline {
        clauses: vec![first, alive_clause(summary)],
        explanation:
            "A cluster forms only after every configured node has answered that it has no data, so that one \
                configuration never forms two clusters."
                .into(),
        ..Headline::default()
    }
}

fn electing(nodes: &[NodeView], summary: &ClusterSummary) -> Headline {
    let candidates = in_state(nodes, NodeState::Candidate);
    let clause = if candidates.is_empty() {
        vec![
            coloured("No leader.", Colour::Candidate),
            plain(" An election is about to start"),
        ]
    } else {
        let verb = if candidates.len() == 1 { "asks" } else { "ask" };
        vec![
            coloured("No leader.", Colour::Candidate),
            plain(" "),
            coloured(list(&candidates), Colour::Candidate),
            plain(format!(" {verb} for votes in term {}", summary.term)),
        ]
    };
    Headline {
        clauses: vec![clause, alive_clause(summary)],
        explanation: format!(
            "{} of {} votes win the election. Publishes wait for a leader.",
            count_word_capital(summary.majority()),
            count_word(summary.voters)
        ),
        ..Headline::default()
    }
}

fn no_quorum(nodes: &[NodeView], summary: &ClusterSummary) -> Headline {
    let candidates = in_state(nodes, NodeState::Candidate);
    let mut clause = vec![coloured("No quorum.", Colour::Alarm), plain(" ")];
    if let Some(leader) = &summary.leader {
        clause.extend([
            coloured(leader, Colour::Leader),
            plain(format!(" leads term {} without a majority", summary.term)),
        ]);
    } else if summary.alive.is_empty() {
        clause.push(plain("No member with a vote is running"));
    } else if candidates.is_empty() {
        clause.extend([
            coloured(list(&summary.alive), Colour::Follower),
            plain(" cannot form a majority"),
        ]);
    } else {
        clause.extend([
            coloured(list(&candidates), Colour::Candidate),
            plain(" cannot win an election"),
        ]);
    }
    let reads = match &summary.alive[..] {
        [] => String::new(),
        [alone] => format!(", and reads return what {alone} has applied, which may be stale"),
        _ => ", and reads return what the live nodes have applied, which may be stale".to_owned(),
    };
    Headline {
        clauses: vec![clause, alive_clause(summary)],
        explanation: format!("{} Until then, publishes are refused{reads}.", remedy(summary)),
        ..Headline::default()
    }
}

/// Returns how to regain a majority. Why a running node does not count is told below the log.
fn remedy(summary: &ClusterSummary) -> String {
    let needed = summary.majority().saturating_sub(summary.alive.len());
    let is_stopped = |id: &String| !summary.running.contains(id);
    let mut usable = summary.lost.clone();
    usable.retain(|id| is_stopped(id) || summary.live.contains(id));
    let mut stopped = usable.clone();
    stopped.retain(is_stopped);
    if usable.is_empty() {
        "The other nodes are starting.".to_owned()
    } else if stopped.len() >= needed.min(usable.len()) {
        format!("Start {} to regain a majority.", some_of(needed, &stopped))
    } else {
        format!(
            "To regain a majority, {} must take part again.",
            some_of(needed, &usable)
        )
    }
}

/// Names `count` of the nodes for a sentence: `n1 or n2`, `two of n1, n2 and n3`, or all: `n1 and n2`.
fn some_of(count: usize, names: &[String]) -> String {
    match count {
        _ if count >= names.len() => list(names),
        1 => either(names),
        _ => format!("{} of {}", count_word(count), list(names)),
    }
}

/// Joins the names for a sentence: `n1, n2 or n3`.
fn either(names: &[String]) -> String {
    match names {
        [first @ .., last] if !first.is_empty() => format!("{} or {last}", first.join(", ")),
        _ => names.join(""),
    }
}

#[cfg(test)]
mod tests {
    use wiber_protocol::status::Role;

    use super::*;
    use crate::{
        fixture::{blank, gone, live, with_members, with_other_folder},
        view::ProcessState,
    };

    fn three(roles: [Role; 3], term: u64) -> Vec<NodeView> {
        ["n1", "n2", "n3"]
            .into_iter()
            .zip(roles)
            .map(|(id, role)| live(id, role, term))
            .collect()
    }

    #[test]
    fn a_healthy_cluster_names_its_leader_and_how_many_nodes_may_fail() {
        let headline = headline(
            &three([Role::Follower, Role::Leader, Role::Follower], 7),
            12_480.2,
        );
        assert_eq!(headline.plain_text(), "n2 leads term 7 · 3 of 3 alive");
        assert_eq!(headline.commit_rate.as_deref(), Some("committing 12,480/s"));
        assert_eq!(
            headline.explanation,
            "Any one node may fail without losing a write."
        );
        assert_eq!(headline.clauses[0][0].colour, Colour::Leader);
    }

    #[test]
    fn with_one_of_three_nodes_down_no_further_node_may_fail() {
        let nodes = [
            live("n1", Role::Leader, 8),
            live("n2", Role::Follower, 8),
            gone("n3", false),
        ];
        let headline = headline(&nodes, 0.0);
        assert_eq!(headline.plain_text(), "n1 leads term 8 · 2 of 3 alive");
        assert_eq!(headline.commit_rate.as_deref(), Some("nothing to commit"));
        assert!(headline.explanation.starts_with("No further node may fail"));
    }

    #[test]
    fn without_a_quorum_the_headline_says_which_node_to_start() {
        let nodes = [
            live("n1", Role::Candidate, 7),
            gone("n2", false),
            gone("n3", false),
        ];
        let headline = headline(&nodes, 0.0);
        assert_eq!(
            headline.plain_text(),
            "No quorum. n1 cannot win an election · 1 of 3 alive"
        );
        assert!(
            headline
                .explanation
                .starts_with("Start n2 or n3 to regain a majority.")
        );
        assert!(
            headline
                .explanation
                .ends_with("what n1 has applied, which may be stale.")
        );
        assert_eq!(headline.clauses[0][0].colour, Colour::Alarm);
    }

    #[test]
    fn a_leader_without_a_majority_is_no_quorum() {
        let nodes = [live("n1", Role::Leader, 7), gone("n2", false), gone("n3", false)];
        assert_eq!(
            headline(&nodes, 0.0).plain_text(),
            "No quorum. n1 leads term 7 without a majority · 1 of 3 alive"
        );
    }

    #[test]
    fn an_election_names_the_candidate() {
        let nodes = [
            live("n1", Role::Candidate, 8),
            live("n2", Role::Follower, 7),
            gone("n3", false),
        ];
        let headline = headline(&nodes, 0.0);
        assert_eq!(
            headline.plain_text(),
            "No leader. n1 asks for votes in term 8 · 2 of 3 alive"
        );
        assert_eq!(
            headline.explanation,
            "Two of three votes win the election. Publishes wait for a leader."
        );
    }

    #[test]
    fn a_stopped_cluster_offers_to_start_it() {
        let nodes = [blank("n1"), blank("n2"), blank("n3")];
        let headline = headline(&nodes, 0.0);
        assert_eq!(headline.plain_text(), "Three nodes, none of them running");
        assert!(headline.invites_start);
    }

    #[test]
    fn a_cluster_that_is_down_is_an_alarm_only_if_a_node_failed() {
        let killed = [gone("n1", false), gone("n2", true), gone("n3", true)];
        assert!(
            headline(&killed, 0.0)
                .plain_text()
                .starts_with("Everything is down.")
        );
        let stopped = [gone("n1", true), gone("n2", true), gone("n3", true)];
        assert_eq!(
            headline(&stopped, 0.0).plain_text(),
            "Three nodes, none of them running"
        );
    }

    #[test]
    fn starting_names_the_nodes() {
        let starting = ["n1", "n2"].map(|id| NodeView {
            process: ProcessState::Starting { pid: 1 },
            ..blank(id)
        });
        assert_eq!(headline(&starting, 0.0).plain_text(), "Starting n1 and n2");
    }

    #[test]
    fn forming_names_the_missing_node() {
        let mut nodes = three([Role::Learner; 3], 0);
        for node in &mut nodes[..2] {
            if let Some(status) = &mut node.status {
                status.formation = Formation::Waiting {
                    missing: vec!["n3".into()],
                };
            }
        }
        nodes[2] = blank("n3");
        assert_eq!(
            headline(&nodes, 0.0).plain_text(),
            "Waiting for n3 to form a cluster · 2 of 3 alive"
        );
    }

    #[test]
    fn an_empty_node_list_has_a_headline() {
        assert_eq!(headline(&[], 0.0).plain_text(), "No nodes are known");
    }

    #[test]
    fn a_node_that_is_no_member_is_not_counted_as_alive() {
        let mut nodes = three([Role::Learner, Role::Leader, Role::Follower], 7);
        nodes[0] = with_other_folder(nodes[0].clone());
        with_members(&mut nodes, &["n1", "n2", "n3"], 3);
        let headline = headline(&nodes, 0.0);
        assert_eq!(headline.plain_text(), "n2 leads term 7 · 2 of 3 alive");
        assert_eq!(
            headline.explanation,
            "No further node may fail: without a majority, nothing can be committed. n1 runs but is not a member; \
             the reason is below the log."
        );
    }

    #[test]
    fn a_majority_lost_to_a_wrong_data_folder_is_not_regained_by_starting_the_node() {
        let mut nodes = three([Role::Learner, Role::Follower, Role::Follower], 7);
        nodes[0] = with_other_folder(nodes[0].clone());
        nodes[2].live = false;
        nodes[2].process = ProcessState::Starting { pid: 1 };
        with_members(&mut nodes, &["n1", "n2", "n3"], 3);
        let headline = headline(&nodes, 0.0);
        assert_eq!(
            headline.plain_text(),
            "No quorum. n2 cannot form a majority · 1 of 3 alive"
        );
        assert!(
            headline
                .explanation
                .starts_with("To regain a majority, n1 must take part again. Until then, ")
        );
    }

    #[test]
    fn without_a_quorum_nodes_out_of_service_count_as_lost() {
        let mut nodes = three([Role::Follower; 3], 7);
        nodes[0] = gone("n1", false);
        for status in nodes[1..].iter_mut().filter_map(|node| node.status.as_mut()) {
            status.out_of_service = Some("its log contradicts a majority".into());
        }
        with_members(&mut nodes, &["n1", "n2", "n3"], 3);
        let headline = headline(&nodes, 0.0);
        assert_eq!(
            headline.plain_text(),
            "No quorum. No member with a vote is running · 0 of 3 alive"
        );
        assert_eq!(
            headline.explanation,
            "To regain a majority, two of n1, n2 and n3 must take part again. Until then, publishes are refused. \
             n2 and n3 are out of service; the reasons are below the log."
        );
    }

    #[test]
    fn a_learner_is_joining_and_four_voters_survive_one_failure() {
        let mut nodes = three([Role::Follower, Role::Leader, Role::Follower], 7);
        nodes.extend([live("n4", Role::Follower, 7), live("n5", Role::Learner, 7)]);
        with_members(&mut nodes, &["n1", "n2", "n3", "n4", "n5"], 4);
        let headline = headline(&nodes, 0.0);
        assert_eq!(headline.plain_text(), "n2 leads term 7 · 4 of 4 alive");
        assert_eq!(
            headline.explanation,
            "Any one node may fail without losing a write. n5 is copying the log and has no vote yet."
        );
    }
}
