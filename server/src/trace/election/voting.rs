//! The middle steps of an election: pre-votes, candidacies and votes.

use std::collections::BTreeMap;

use wiber_api::{
    election::ElectionRole as Role,
    words::{count_word, join_with_and},
};
use wiber_protocol::event::TraceEvent;

use super::{
    answers::VoteAnswer,
    draft::{Change, StepDraft},
    facts::{ElectionFacts, VoteRound, ballot},
};
use crate::trace::exchange::RpcExchange;

pub(super) fn steps(facts: &ElectionFacts<'_>) -> Vec<StepDraft> {
    let mut drafts: Vec<StepDraft> = facts
        .candidacies
        .iter()
        .map(|vote| candidacy_step(facts, vote))
        .collect();
    for round in &facts.rounds {
        drafts.push(vote_request_step(facts, round));
        let mut alike: BTreeMap<VoteAnswer, Vec<RpcExchange<'_>>> = BTreeMap::new();
        for rpc in round.rpcs.iter().filter(|rpc| answered_us(facts, rpc).is_some()) {
            alike
                .entry(VoteAnswer::from_rpc(facts, round, rpc))
                .or_default()
                .push(*rpc);
        }
        drafts.extend(
            alike
                .into_iter()
                .map(|(answer, rpcs)| vote_answer_step(facts, round, answer, &rpcs)),
        );
    }
    drafts
}

/// Returns the time of the answer to `rpc`. Returns `None` if there was no answer before the election ended.
fn answered_us(facts: &ElectionFacts<'_>, rpc: &RpcExchange<'_>) -> Option<i64> {
    Some(facts.shifts.corrected_time(rpc.response()?)).filter(|at_us| *at_us <= facts.end_us())
}

fn candidacy_step(facts: &ElectionFacts<'_>, vote: &TraceEvent) -> StepDraft {
    let (node, term) = (&vote.node, facts.term);
    StepDraft::new(
        facts.shifts.corrected_time(vote),
        ["own vote", "candidate"],
        format!("{node} begins term {term} and votes for itself."),
        "Every election has a new term number, and each node has one vote in it. The vote is written to disk first, so that \
         not even a restart lets a node vote twice.".to_owned(),
    )
    .change(node, Change::Role(Role::Candidate))
    .change(node, Change::Term(term))
    .change(node, Change::Vote(node.clone()))
    .with_vote_count(node)
}

fn vote_request_step(facts: &ElectionFacts<'_>, round: &VoteRound<'_>) -> StepDraft {
    let (asker, at_us, voters) = (
        round.asker,
        facts.shifts.corrected_time(round.request),
        facts.voters.len(),
    );
    let (draft, speech) = if round.is_trial {
        let again = if round.is_repeated { " again" } else { "" };
        let draft = StepDraft::new(
            at_us,
            ["would I win?", "pre-vote"],
            format!("{asker} asks{again} whether it would win."),
            format!(
                "This trial changes nothing. If only {asker} has lost the leader, the others say no, and the cluster \
                     works on undisturbed."
            ),
        );
        (draft, "Would I win?")
    } else {
        let draft = StepDraft::new(
            at_us,
            ["vote?", "request vote"],
            format!(
                "{asker} asks {} for a vote.",
                join_with_and(&round.rpcs.iter().map(|rpc| rpc.to).collect::<Vec<_>>())
            ),
            format!(
                "{asker} needs a majority: {} of {} votes, with its own. The request says where its log, the list of all \
                 messages, ends.",
                count_word(voters / 2 + 1),
                count_word(voters)
            ),
        );
        (
            draft
                .with_vote_count(asker)
                .change(asker, Change::Vote(asker.to_owned())),
            "Vote for me.",
        )
    };
    let draft = draft.change(asker, Change::Heard).change(
        asker,
        Change::LastIndex(ballot(Some(round.request)).map(|asked| asked.last_index)),
    );
    round.rpcs.iter().fold(draft, |draft, rpc| {
        draft.arrow([asker, rpc.to], speech, answered_us(facts, rpc).is_none())
    })
}

fn vote_answer_step(
    facts: &ElectionFacts<'_>,
    round: &VoteRound<'_>,
    answer: VoteAnswer,
    rpcs: &[RpcExchange<'_>],
) -> StepDraft {
    let (label, speech, result) = match answer {
        VoteAnswer::Yes if round.is_trial => ("you would", "You would.", "granted"),
        VoteAnswer::Yes => ("yes", "Yes.", "granted"),
        VoteAnswer::Unknown => ("answer", "…", "response"),
        _ => ("no", "No.", "rejected"),
    };
    let jargon = format!("{} {result}", if round.is_trial { "pre-vote" } else { "vote" });
    let first_us = rpcs
        .iter()
        .filter_map(|rpc| answered_us(facts, rpc))
        .min()
        .unwrap_or(0);
    let (sentence, explanation) = answer.describe(facts, round, rpcs);
    let mut draft = StepDraft::new(
        first_us.max(facts.shifts.corrected_time(round.request)),
        [label, &jargon],
        sentence,
        explanation,
    );
    for rpc in rpcs {
        // Draw a missing answer as lost only if the election has no winner. Only then can the missing answer explain
        // the result.
        draft = draft.arrow(
            [rpc.to, round.asker],
            speech,
            facts.winner.is_none() && rpc.returned.is_none(),
        );
        if let Some(own) = ballot(rpc.response()) {
            draft = draft
                .change(rpc.to, Change::Term(own.term))
                .change(rpc.to, Change::LastIndex(Some(own.last_index)));
        }
        // Show the voter as an active follower. The exception is the old leader when it refuses the vote, because it
        // might still be the leader.
        if answer == VoteAnswer::Yes
            || !matches!(facts.cause, super::facts::Cause::Silent(old) if old == rpc.to)
        {
            draft = draft.change(rpc.to, Change::Heard);
        }
        if answer == VoteAnswer::Yes && !round.is_trial {
            draft = draft
                .change(rpc.to, Change::Vote(round.asker.to_owned()))
                .change(rpc.to, Change::Role(Role::Follower));
        }
    }
    if round.is_trial {
        draft
    } else {
        draft.with_vote_count(round.asker)
    }
}
