//! The headline of the Cluster page. It describes the cluster's state and the effect on users. Pure functions.

mod no_quorum;
#[cfg(test)]
mod tests;

use no_quorum::{join_with_or, no_quorum_headline};
use wiber_api::{
    node_state::{ClusterSummary, Colour, NodeState, node_names_in_state},
    view::NodeView,
    words::{count_word, count_word_capital, join_with_and, per_second},
};
use wiber_protocol::status::{Formation, Outlook, Trouble};

use crate::ui::headline::{Headline, Piece, coloured, no_status, plain, unknown};

/// Returns the headline for `nodes`. `records_per_s` is the cluster's commit rate.
pub fn headline(nodes: &[NodeView], records_per_s: f64) -> Headline {
    let summary = ClusterSummary::of_nodes(nodes);
    let denial = nodes.iter().find_map(|node| node.denial.as_deref());
    if let Some(denial) = denial.filter(|_| summary.live.is_empty()) {
        return Headline::new(
            vec![vec![coloured("The nodes refuse the gateway", Colour::Alarm)]],
            denial,
        );
    }
    let mut headline = if summary.nodes.is_empty() {
        unknown()
    } else if summary.running.is_empty() {
        all_stopped_headline(nodes, &summary)
    } else if summary.live.is_empty() {
        no_status(nodes)
    } else if summary.leader.is_none()
        && let Some(missing) = awaited_nodes(nodes)
    {
        forming_headline(&missing, &summary)
    } else {
        verdict_headline(nodes, &summary, records_per_s)
    };
    for (state, one, many) in STATE_PHRASES {
        let names = node_names_in_state(nodes, state);
        if !names.is_empty() {
            let clause = if names.len() == 1 { one } else { many };
            headline.explanation += &[" ", &join_with_and(&names), " ", clause, "."].concat();
        }
    }
    for voter in &summary.verdict.voters {
        // The rows and the notes above say why a node is absent, and the headline names those that are cut off.
        let is_told =
            |trouble| trouble == Trouble::Absent || trouble == Trouble::CutOff && !summary.cut_off.is_empty();
        if let Some(trouble) = voter.trouble.filter(|trouble| !is_told(*trouble)) {
            headline.explanation += &[" ", &voter.id, " ", trouble.words(), "."].concat();
        }
    }
    if let Some(denial) = denial {
        headline.explanation += &[" ", denial].concat();
    }
    headline
}

/// The node states that the headline's explanation mentions, each with a singular and a plural phrase.
const STATE_PHRASES: [(NodeState, &str, &str); 6] = [
    (
        NodeState::Repairing,
        "has a damaged log and waits for a copy",
        "have damaged logs and wait for copies",
    ),
    (
        NodeState::Deposed,
        "has not heard of the new term and believes that it leads; it can commit nothing",
        "have not heard of the new term and believe that they lead; they can commit nothing",
    ),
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

/// Names the nodes that are cut off, and counts those that are alive unless that count would hide the partition.
fn alive_clause(summary: &ClusterSummary) -> Vec<Piece> {
    let alive = summary.answering().count();
    let count = format!("{alive} of {} alive", summary.voters);
    let verb = match summary.cut_off.len() {
        0 => return vec![plain(count)],
        1 => " is cut off",
        _ => " are cut off",
    };
    let mut clause = vec![
        coloured(join_with_and(&summary.cut_off), Colour::Alarm),
        plain(verb),
    ];
    if alive < summary.voters {
        clause.push(plain(format!(", {count}")));
    }
    clause
}

fn all_stopped_headline(nodes: &[NodeView], summary: &ClusterSummary) -> Headline {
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
        "Start the cluster, and watch the nodes elect a leader with Raft. They accept messages about a second later."
    };
    Headline::new(vec![clause], explanation)
}

/// Returns the headline that says whether the cluster can store messages, and if not, why.
fn verdict_headline(nodes: &[NodeView], summary: &ClusterSummary, records_per_s: f64) -> Headline {
    let (alarm, what, explanation) = match (summary.verdict.outlook, summary.verdict.leader.as_deref()) {
        (Outlook::Stores, Some(leader)) => return leader_headline(leader, nodes, summary, records_per_s),
        (Outlook::NoMajority, _) => return no_quorum_headline(nodes, summary),
        (Outlook::DiskFull, _) => (
            "Disks are full.",
            "No majority has space".to_owned(),
            "Publishes are refused until you free disk space or delete records. Reads continue.",
        ),
        (Outlook::CatchingUp, Some(leader)) => (
            "Publishes wait.",
            format!("{leader} leads term {}", summary.term),
            "Its majority needs a follower that must catch up first.",
        ),
        (Outlook::LeaderCutOff, Some(leader)) => (
            "Publishes wait.",
            format!("No majority answers {leader}"),
            "The other nodes can elect a new leader.",
        ),
        (Outlook::Unknown, Some(leader)) => (
            "No report from the leader.",
            format!("Others follow {leader}"),
            "This page cannot tell whether messages are stored.",
        ),
        _ => return election_headline(nodes, summary),
    };
    Headline::new(
        vec![
            vec![coloured(alarm, Colour::Alarm), plain(" "), plain(what)],
            alive_clause(summary),
        ],
        explanation,
    )
}

fn leader_headline(
    leader: &str,
    nodes: &[NodeView],
    summary: &ClusterSummary,
    records_per_s: f64,
) -> Headline {
    let needed = &summary.verdict.needed;
    let explanation = match summary.verdict.may_fail {
        0 if nodes.len() == 1 => "This is the only node: if it fails, the cluster stops.".to_owned(),
        0 if summary.voters == 1 => format!("Only {leader} has a vote: if it fails, the cluster stops."),
        0 if needed.len() < summary.alive.len() => {
            format!("Publishing stops if {} fails.", join_with_or(needed))
        }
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
            format!(
                "committing {}",
                per_second(records_per_s).replace('/', " messages/")
            )
        } else {
            "no new messages".to_owned()
        }),
        explanation,
    }
}

/// Returns the names of the nodes that must still arrive before a new cluster can form. The list is empty once all have
/// arrived. Returns `None` if no live node is waiting to form a cluster.
fn awaited_nodes(nodes: &[NodeView]) -> Option<Vec<String>> {
    let mut missing: Option<Vec<String>> = None;
    for status in nodes.iter().filter_map(NodeView::live_status) {
        if let Formation::Waiting { missing: theirs } = &status.formation {
            let all = missing.get_or_insert_default();
            let new: Vec<_> = theirs.iter().filter(|id| !all.contains(id)).cloned().collect();
            all.extend(new);
        }
    }
    missing
}

fn forming_headline(missing: &[String], summary: &ClusterSummary) -> Headline {
    let first = if missing.is_empty() {
        vec![plain("Forming a cluster")]
    } else {
        vec![plain(format!(
            "Waiting for {} to form a cluster",
            join_with_and(missing)
        ))]
    };
    Headline::new(
        vec![first, alive_clause(summary)],
        "A cluster forms only after every configured node has answered that it has no data, so that one \
                configuration never forms two clusters.",
    )
}

fn election_headline(nodes: &[NodeView], summary: &ClusterSummary) -> Headline {
    let candidates = node_names_in_state(nodes, NodeState::Candidate);
    let clause = if let Some(leader) = &summary.leader {
        vec![
            coloured("The leader changes.", Colour::Candidate),
            plain(format!(" {leader} has won term {}", summary.term)),
        ]
    } else if candidates.is_empty() {
        vec![
            coloured("No leader.", Colour::Candidate),
            plain(" An election is about to start"),
        ]
    } else {
        let verb = if candidates.len() == 1 { "asks" } else { "ask" };
        vec![
            coloured("No leader.", Colour::Candidate),
            plain(" "),
            coloured(join_with_and(&candidates), Colour::Candidate),
            plain(format!(" {verb} for votes in term {}", summary.term)),
        ]
    };
    Headline::new(
        vec![clause, alive_clause(summary)],
        format!(
            "{} of {} votes win the election. Publishes wait for a leader.",
            count_word_capital(summary.majority()),
            count_word(summary.voters)
        ),
    )
}

/// Returns the headline while the page has no connection to the gateway. `last` is the last known state.
pub fn gateway_lost_headline(last: &ClusterSummary) -> Headline {
    let known = match &last.leader {
        Some(leader) => format!("{leader} led term {} when last seen", last.term),
        None => "no node led when last seen".to_owned(),
    };
    Headline::new(
        vec![vec![coloured("Gateway lost", Colour::Alarm)], vec![plain(known)]],
        "The nodes work without the gateway and may still run, but this page cannot see them.",
    )
}
