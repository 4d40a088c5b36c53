//! Tests of the headline in each state of the cluster.

use wiber_api::{
    fixture::{cut_link, killed_node, live_node, unstarted_node, with_members, with_other_folder},
    view::ProcessState,
};
use wiber_protocol::status::Role;

use super::*;

fn three_nodes(roles: [Role; 3], term: u64) -> Vec<NodeView> {
    ["n1", "n2", "n3"]
        .into_iter()
        .zip(roles)
        .map(|(id, role)| live_node(id, role, term))
        .collect()
}

#[test]
fn a_healthy_cluster_names_its_leader_and_how_many_nodes_may_fail() {
    let headline = headline(
        &three_nodes([Role::Follower, Role::Leader, Role::Follower], 7),
        12_480.2,
    );
    assert_eq!(headline.plain_text(), "n2 leads term 7 · 3 of 3 alive");
    assert_eq!(
        headline.commit_rate.as_deref(),
        Some("committing 12,480 messages/s")
    );
    assert_eq!(
        headline.explanation,
        "Any one node may fail without losing a write."
    );
    assert_eq!(headline.clauses[0][0].colour, Colour::Leader);
}

#[test]
fn with_one_of_three_nodes_down_no_further_node_may_fail() {
    let nodes = [
        live_node("n1", Role::Leader, 8),
        live_node("n2", Role::Follower, 8),
        killed_node("n3", false),
    ];
    let headline = headline(&nodes, 0.0);
    assert_eq!(headline.plain_text(), "n1 leads term 8 · 2 of 3 alive");
    assert_eq!(headline.commit_rate.as_deref(), Some("no new messages"));
    assert!(headline.explanation.starts_with("No further node may fail"));
}

#[test]
fn without_a_quorum_the_headline_says_which_node_to_start() {
    let nodes = [
        live_node("n1", Role::Candidate, 7),
        killed_node("n2", false),
        killed_node("n3", false),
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
    let nodes = [
        live_node("n1", Role::Leader, 7),
        killed_node("n2", false),
        killed_node("n3", false),
    ];
    assert_eq!(
        headline(&nodes, 0.0).plain_text(),
        "No quorum. n1 leads term 7 without a majority · 1 of 3 alive"
    );
}

#[test]
fn an_election_names_the_candidate() {
    let nodes = [
        live_node("n1", Role::Candidate, 8),
        live_node("n2", Role::Follower, 7),
        killed_node("n3", false),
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
    let nodes = [unstarted_node("n1"), unstarted_node("n2"), unstarted_node("n3")];
    let headline = headline(&nodes, 0.0);
    assert_eq!(headline.plain_text(), "Three nodes, none of them running");
}

#[test]
fn a_cluster_that_is_down_is_an_alarm_only_if_a_node_failed() {
    let killed = [
        killed_node("n1", false),
        killed_node("n2", true),
        killed_node("n3", true),
    ];
    assert!(
        headline(&killed, 0.0)
            .plain_text()
            .starts_with("Everything is down.")
    );
    let stopped = [
        killed_node("n1", true),
        killed_node("n2", true),
        killed_node("n3", true),
    ];
    assert_eq!(
        headline(&stopped, 0.0).plain_text(),
        "Three nodes, none of them running"
    );
}

#[test]
fn starting_names_the_nodes() {
    let starting = ["n1", "n2"].map(|id| NodeView {
        process: ProcessState::Starting { pid: 1 },
        ..unstarted_node(id)
    });
    assert_eq!(headline(&starting, 0.0).plain_text(), "Starting n1 and n2");
}

#[test]
fn forming_names_the_missing_node() {
    let mut nodes = three_nodes([Role::Learner; 3], 0);
    for node in &mut nodes[..2] {
        if let Some(status) = &mut node.status {
            status.formation = Formation::Waiting {
                missing: vec!["n3".into()],
            };
        }
    }
    nodes[2] = unstarted_node("n3");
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
    let mut nodes = three_nodes([Role::Learner, Role::Leader, Role::Follower], 7);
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
    let mut nodes = three_nodes([Role::Learner, Role::Follower, Role::Follower], 7);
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
    let mut nodes = three_nodes([Role::Follower; 3], 7);
    nodes[0] = killed_node("n1", false);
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
    let mut nodes = three_nodes([Role::Follower, Role::Leader, Role::Follower], 7);
    nodes.extend([
        live_node("n4", Role::Follower, 7),
        live_node("n5", Role::Learner, 7),
    ]);
    with_members(&mut nodes, &["n1", "n2", "n3", "n4", "n5"], 4);
    let headline = headline(&nodes, 0.0);
    assert_eq!(headline.plain_text(), "n2 leads term 7 · 4 of 4 alive");
    assert_eq!(
        headline.explanation,
        "Any one node may fail without losing a write. n5 is copying the log and has no vote yet."
    );
}

#[test]
fn without_the_gateway_the_leader_is_named_in_the_past_tense() {
    let summary = ClusterSummary::of_nodes(&three_nodes([Role::Follower, Role::Leader, Role::Follower], 7));
    assert_eq!(
        gateway_lost_headline(&summary).plain_text(),
        "Gateway lost · n2 led term 7 when last seen"
    );
}

#[test]
fn cut_links_stop_a_cluster_whose_nodes_all_run() {
    let mut nodes = three_nodes([Role::Leader, Role::Follower, Role::Follower], 7);
    cut_link(&mut nodes, 0, "n3");
    let one_cut = headline(&nodes, 0.0);
    assert_eq!(one_cut.plain_text(), "n1 leads term 7 · n3 is cut off");
    assert_eq!(one_cut.explanation, "Publishing stops if n2 fails.");
    cut_link(&mut nodes, 0, "n2");
    assert_eq!(
        headline(&nodes, 0.0).plain_text(),
        "Publishes wait. No majority answers n1 · n1 is cut off"
    );
    cut_link(&mut nodes, 1, "n3");
    let headline = headline(&nodes, 0.0);
    assert_eq!(
        headline.plain_text(),
        "No quorum. n1 leads term 7 without a majority · 3 of 3 alive"
    );
    assert_eq!(headline.commit_rate, None);
    assert!(headline.explanation.contains("repair the network"));
}

#[test]
fn full_disks_and_a_tail_in_doubt_are_named() {
    let mut nodes = three_nodes([Role::Leader, Role::Follower, Role::Follower], 7);
    nodes[2].status.as_mut().unwrap().storage.lost_tail = Some("waits for n1".into());
    assert_eq!(
        headline(&nodes, 0.0).explanation,
        "Publishing stops if n1 fails. n3 may have lost the end of its log."
    );
    let leaderless = [&[killed_node("n1", false)], &nodes[1..]].concat();
    let explanation = headline(&leaderless, 0.0).explanation;
    assert!(
        explanation.starts_with("An election needs n1 back."),
        "{explanation}"
    );
    for status in nodes[1..].iter_mut().filter_map(|node| node.status.as_mut()) {
        status.storage.is_full = true;
    }
    assert!(headline(&nodes, 0.0).plain_text().starts_with("Disks are full."));
}
