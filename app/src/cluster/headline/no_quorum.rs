//! The headline of a cluster without a majority, and how to regain one.

use wiber_api::{
    node_state::{ClusterSummary, Colour, NodeState, node_names_in_state},
    view::NodeView,
    words::{count_word, join_with_and},
};
use wiber_protocol::status::Trouble;

use super::alive_clause;
use crate::ui::headline::{Headline, coloured, plain};

pub(super) fn no_quorum_headline(nodes: &[NodeView], summary: &ClusterSummary) -> Headline {
    let candidates = node_names_in_state(nodes, NodeState::Candidate);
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
            coloured(join_with_and(&summary.alive), Colour::Follower),
            plain(" cannot form a majority"),
        ]);
    } else {
        clause.extend([
            coloured(join_with_and(&candidates), Colour::Candidate),
            plain(" cannot win an election"),
        ]);
    }
    let reads = match &summary.alive[..] {
        [] => String::new(),
        [alone] => format!(", and reads return what {alone} has applied, which may be stale"),
        _ => ", and reads return what the live nodes have applied, which may be stale".to_owned(),
    };
    Headline::new(
        vec![clause, alive_clause(summary)],
        format!(
            "{} Until then, publishes are refused{reads}.",
            quorum_advice(nodes, summary)
        ),
    )
}

/// Returns advice on how to regain a majority. The warnings below the log figure explain why a running node does not count.
fn quorum_advice(nodes: &[NodeView], summary: &ClusterSummary) -> String {
    let needed = summary.majority().saturating_sub(summary.alive.len());
    if needed == 0 {
        let mut voters = summary.verdict.voters.iter();
        let has_doubt = voters.any(|voter| voter.trouble == Some(Trouble::TailInDoubt));
        return if has_doubt && !summary.lost.is_empty() {
            format!("An election needs {} back.", join_with_and(&summary.lost))
        } else {
            "Enough nodes run, but they do not reach each other: repair the network.".to_owned()
        };
    }
    let is_stopped = |id: &String| !summary.running.contains(id);
    let mut usable = summary.lost.clone();
    usable.retain(|id| is_stopped(id) || summary.live.contains(id));
    let mut stopped = usable.clone();
    stopped.retain(is_stopped);
    let mut frozen = summary.lost.clone();
    frozen.retain(|id| nodes.iter().any(|node| node.frozen && node.id == *id));
    if frozen.len() >= needed {
        format!(
            "Resume {} to regain a majority.",
            phrase_count_of_names(needed, &frozen)
        )
    } else if usable.is_empty() {
        "The other nodes run, but do not answer: they are starting, or they hang. A majority must answer again.".to_owned()
    } else if stopped.len() >= needed.min(usable.len()) {
        format!(
            "Start {} to regain a majority.",
            phrase_count_of_names(needed, &stopped)
        )
    } else {
        format!(
            "To regain a majority, {} must take part again.",
            phrase_count_of_names(needed, &usable)
        )
    }
}

/// Formats "`count` of these `names`" for use in a sentence. Examples: `n1 or n2` (one), `two of n1, n2 and n3` (some),
/// `n1 and n2` (all).
fn phrase_count_of_names(count: usize, names: &[String]) -> String {
    match count {
        _ if count >= names.len() => join_with_and(names),
        1 => join_with_or(names),
        _ => format!("{} of {}", count_word(count), join_with_and(names)),
    }
}

/// Joins the names for a sentence: `n1, n2 or n3`.
pub(super) fn join_with_or(names: &[String]) -> String {
    match names {
        [first @ .., last] if !first.is_empty() => format!("{} or {last}", first.join(", ")),
        _ => names.join(""),
    }
}
