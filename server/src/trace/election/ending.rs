//! The last steps of an election: its result, and what became of the old leader and its messages.

use wiber_api::{
    election::ElectionRole as Role,
    words::{count_with_noun, group_digits},
};
use wiber_protocol::event::{EventKind, TraceEvent};

use super::{
    draft::{Change, StepDraft},
    facts::{Cause, ElectionFacts},
};

/// Returns the final steps in the explanation of an election. `voted_us` is the time of the latest step before them.
pub(super) fn steps(facts: &ElectionFacts<'_>, voted_us: i64) -> Vec<StepDraft> {
    let Some(winner) = facts.winner else {
        return vec![undecided_step(facts, voted_us)];
    };
    let (append, commit) = (
        facts.winner_event(EventKind::Append),
        facts.winner_event(EventKind::Commit),
    );
    let first_index = append.and_then(|append| append.first_index);
    let entry = first_index.map_or_default(|index| format!(", number {},", group_digits(index)));
    let won_us = append.map_or(voted_us, |append| {
        facts.shifts.corrected_time(append).max(voted_us)
    });
    let mut wins = StepDraft::new(
        won_us,
        ["leads", "leader elected, no-op entry"],
        format!("{winner} has a majority and leads term {}.", facts.term),
        format!("No other node can win this term, because any two majorities share a node. {winner} adds an empty \
                 entry{entry} to its log. Each node that receives it knows the new leader."),
    )
    .change(winner, Change::Role(Role::Leader))
    .change(winner, Change::LastIndex(first_index))
    .with_vote_count(winner);
    if let Cause::Handover(old) = facts.cause
        && old != winner
    {
        wins = wins.change(old, Change::Role(Role::Follower));
    }
    let Some(commit) = commit else { return vec![wins] };
    let mut commits = first_commit_step(facts, commit, first_index, won_us);
    for node in facts.voters.iter().filter(|node| **node != winner) {
        if let Some(copy) = facts
            .events_of_node(node, EventKind::Append)
            .find(|copy| facts.shifts.corrected_time(copy) <= commits.step.at_us)
        {
            wins = mark_as_follower(wins, facts, node).arrow([winner, node], "I lead.", false);
            commits = commits.change(node, Change::LastIndex(copy.log_index));
        }
    }
    vec![wins, commits]
}

fn mark_as_follower(draft: StepDraft, facts: &ElectionFacts<'_>, node: &str) -> StepDraft {
    draft
        .change(node, Change::Role(Role::Follower))
        .change(node, Change::Term(facts.term))
}

fn first_commit_step(
    facts: &ElectionFacts<'_>,
    commit: &TraceEvent,
    first_index: Option<u64>,
    won_us: i64,
) -> StepDraft {
    let winner = &commit.node;
    let inherited = match first_index
        .zip(commit.first_index)
        .map(|(own, first)| own.saturating_sub(first))
    {
        None => String::new(),
        Some(0) => " (here, none was waiting)".to_owned(),
        Some(count) => format!(" (here, up to {})", count_with_noun(count, "entry", "entries")),
    };
    let explanation = if first_index == Some(1) {
        "A majority has the entry on disk. From now on, the cluster accepts messages.".to_owned()
    } else {
        format!(
            "Every acknowledged message is still there. An unacknowledged message that had reached {winner} is now \
                 committed too{inherited}. Any other is dropped, and a publisher that got no OK sends it again."
        )
    };
    StepDraft::new(
        facts.shifts.corrected_time(commit).max(won_us),
        ["committed", "commit, leader completeness"],
        format!("{winner} commits its first entry, and everything before it."),
        explanation,
    )
}

fn undecided_step(facts: &ElectionFacts<'_>, at_us: i64) -> StepDraft {
    let (jargon, explanation) = match facts.candidacies.len() {
        0 => (
            "failed pre-vote",
            "No node has begun the term. Either the others still have a leader, or too few nodes \
            reach each other. A node without a leader keeps asking.",
        ),
        1 => (
            "no quorum",
            "Without a majority, nobody may lead, and no message is acknowledged. After a timeout, a node \
            tries again in a new term.",
        ),
        _ => (
            "split vote",
            "Several nodes stood at once, and each kept its own vote. They now wait for different times, so \
            that one of them asks first in the next term.",
        ),
    };
    StepDraft::new(
        at_us,
        ["no winner", jargon],
        format!("Nobody has a majority in term {}.", facts.term),
        explanation.to_owned(),
    )
}

/// Returns the step that shows the old leader's return. Returns `None` unless the old leader returned in this term and
/// after `over_us`.
pub(super) fn old_leader_return_step(facts: &ElectionFacts<'_>, over_us: i64) -> Option<StepDraft> {
    let (Cause::Gone(old) | Cause::Silent(old)) = facts.cause else {
        return None;
    };
    let discarded = facts
        .events_of_node(old, EventKind::Fault)
        .find_map(|event| Some(event.log_index? + 1 - event.first_index?));
    let winner = facts
        .winner
        .filter(|winner| *winner != old && (discarded.is_some() || !facts.took_part(old)))?;
    // Do not describe the old leader's restart twice. After an outage, an earlier step of this explanation covers it.
    if facts.had_outage()
        && discarded.is_none()
        && facts
            .started_us(old)
            .zip(facts.last_heard_us())
            .is_some_and(|(us, heard_us)| {
                (heard_us..facts.shifts.corrected_time(facts.rounds[0].request)).contains(&us)
            })
    {
        return None;
    }
    let append = facts.events_of_node(old, EventKind::Append).next()?;
    let discards = match discarded {
        Some(count) => format!(
            "It discards {} that {winner} does not have: no publisher got an OK for these, and they are sent again.",
            count_with_noun(count, "uncommitted entry", "uncommitted entries")
        ),
        None => format!("{winner} has all of its entries, so it discards none."),
    };
    let draft = StepDraft::new(
        Some(facts.shifts.corrected_time(append))
            .filter(|at_us| *at_us > over_us)
            .or(discarded.map(|_| over_us))?,
        ["back", "step down, log repair"],
        format!("{old} is back, and follows {winner}."),
        format!(
            "{old} sees term {}, which is later than its own, so it knows that it no longer leads. {discards} It copies what it has \
             missed from {winner}.",
            facts.term
        ),
    );
    // Hide the voters' last log indexes, because the logs have grown since the election.
    let draft = facts
        .voters
        .iter()
        .fold(draft, |draft, node| draft.change(node, Change::LastIndex(None)));
    Some(mark_as_follower(draft, facts, old).arrow([winner, old], "I lead.", false))
}
