//! Reconstructs the steps of one election from the trace, and describes each step in a sentence.

mod answers;
mod draft;
mod ending;
mod facts;
mod opening;
#[cfg(test)]
mod tests;
mod voting;

use std::{collections::BTreeMap, ops::RangeInclusive};

use wiber_api::{
    election::{ElectionLog, ElectionNode, ElectionResult, ElectionRole, ElectionStory, ElectionTrace},
    recording::MAX_ELECTIONS,
    words::join_with_and,
};
use wiber_protocol::event::{EventKind, RpcKind, TraceEvent};

use self::facts::{Cause, ElectionFacts, ballot};
use super::TraceExcerpt;

/// Maximum number of listed elections. The list contains the elections that are closest to the displayed election.
const MAX_LISTED: usize = 24;
/// Elections up to this long after a period's end still count as part of the period, because the gateway only estimates the
/// cluster time.
const MARGIN_US: i64 = 5_000_000;

impl TraceExcerpt {
    /// Returns two maps from a term to the time of its election. The first map contains the terms that had a real vote.
    /// The second map also contains the terms that had only failed pre-votes.
    fn election_times(&self) -> [BTreeMap<u64, i64>; 2] {
        let (mut voted, mut known) = (BTreeMap::new(), BTreeMap::new());
        for event in self.events.iter().filter(|event| event.term > 0) {
            if event.kind == EventKind::Vote {
                voted.entry(event.term).or_insert(event.corrected_us);
            } else if event.rpc.as_ref().is_some_and(|rpc| rpc.kind == RpcKind::PreVote)
                && self.roster.leader(event.term).is_none()
            {
                known.insert(event.term, event.corrected_us);
            }
        }
        known.extend(&voted);
        [voted, known]
    }

    /// Returns the elections within `period_us` and the last election before it, oldest first. The period is in cluster
    /// time.
    pub(crate) fn stories(&self, period_us: &RangeInclusive<i64>) -> Vec<ElectionStory> {
        let [_, mut known] = self.election_times();
        known.retain(|_, at_us| *at_us <= period_us.end().saturating_add(MARGIN_US));
        let wanted = known.values().filter(|at_us| *at_us >= period_us.start()).count() + 1;
        let terms = known
            .keys()
            .skip(known.len().saturating_sub(wanted.min(MAX_ELECTIONS)));
        terms
            .filter_map(|term| self.election(Some(*term), true).story)
            .collect()
    }

    /// Returns the election of `term`, or the newest election if `term` is `None`. If `has_leader` is true, a term with
    /// only failed pre-votes does not count as the newest election.
    pub(crate) fn election(&self, term: Option<u64>, has_leader: bool) -> ElectionTrace {
        let events = self.events();
        let [voted, known] = self.election_times();
        let term = term.or(if has_leader { &voted } else { &known }
            .keys()
            .next_back()
            .copied());
        let result = |(&term, &at_us): (&u64, &i64)| ElectionResult {
            term,
            winner: self.roster.leader(term).map(str::to_owned),
            at_us,
        };
        let shown = term.and_then(|term| known.get_key_value(&term)).map(result);
        let later = term.map_or(0, |term| known.range(term..).count());
        ElectionTrace {
            story: shown.and_then(|shown| {
                build_story(
                    &ElectionFacts::find(&events, &self.roster, shown.term),
                    &events,
                    shown,
                )
            }),
            elections: known
                .iter()
                .rev()
                .skip(later.saturating_sub(MAX_LISTED / 2))
                .take(MAX_LISTED)
                .map(result)
                .collect(),
        }
    }
}

fn build_story(
    facts: &ElectionFacts<'_>,
    events: &[&TraceEvent],
    result: ElectionResult,
) -> Option<ElectionStory> {
    let mut voting = voting::steps(facts);
    voting.sort_by_key(|draft| draft.step.at_us);
    let (asked_us, voted_us) = (voting.first()?.step.at_us, voting.last()?.step.at_us);
    let acted_us = facts
        .transfer
        .map_or(asked_us, |event| facts.shifts.corrected_time(event).min(asked_us));
    let mut drafts = opening::steps(facts, acted_us);
    drafts.extend(voting);
    drafts.extend(ending::steps(facts, voted_us));
    let (start_us, over_us) = (drafts.first()?.step.at_us, drafts.last()?.step.at_us);
    drafts.extend(ending::old_leader_return_step(facts, over_us));
    let mut nodes: Vec<_> = facts
        .voters
        .iter()
        .map(|id| initial_voter_state(facts, id, over_us))
        .collect();
    let steps = drafts
        .into_iter()
        .map(|draft| draft.finish(&mut nodes, start_us))
        .collect();
    Some(ElectionStory {
        result,
        headline: headline(facts, &nodes),
        silence_us: acted_us - start_us,
        took_us: over_us - start_us,
        steps,
        logs: logs_before(facts),
        unflushed: unflushed_at_commit(facts, events),
        commit_index: (facts.winner_event(EventKind::Commit))
            .and_then(|commit| commit.first_index)
            .map_or(0, |first| first.saturating_sub(1)),
    })
}

/// Returns the voters that flushed the winner's first entry only after its commit.
fn unflushed_at_commit(facts: &ElectionFacts<'_>, events: &[&TraceEvent]) -> Vec<String> {
    let is_late = |node: &str| {
        let append = facts.events_of_node(node, EventKind::Append).next()?;
        let flushes = events
            .iter()
            .filter(|event| event.node == node && event.kind == EventKind::Flush);
        let flush = flushes
            .filter(|flush| flush.lamport > append.lamport)
            .min_by_key(|flush| flush.lamport)?;
        let commit = facts.winner_event(EventKind::Commit)?;
        // A flush that the commit has waited for is earlier by both measures.
        Some(
            flush.lamport >= commit.lamport
                || facts.shifts.corrected_time(flush) > facts.shifts.corrected_time(commit),
        )
    };
    let late = facts.voters.iter().filter(|node| is_late(node) == Some(true));
    late.map(|node| (*node).to_owned()).collect()
}

/// Returns where the voters' logs ended before the election.
fn logs_before(facts: &ElectionFacts<'_>) -> Vec<ElectionLog> {
    let log = |node: &str, (last_term, last_index)| ElectionLog {
        node: node.to_owned(),
        last_index,
        last_term,
    };
    let rpcs = facts.rounds.iter().flat_map(|round| &round.rpcs);
    let ballots = rpcs.flat_map(|rpc| [(rpc.from, rpc.request()), (rpc.to, rpc.response())]);
    let mut ends: BTreeMap<&str, (u64, u64)> = ballots
        .filter_map(|(node, event)| Some((node, ballot(event).filter(|own| own.last_term < facts.term)?)))
        .map(|(node, own)| (node, (own.last_term, own.last_index)))
        .collect();
    // A leader has all entries of its term that another node has, and those that it discarded later.
    if let Cause::Gone(old) | Cause::Silent(old) | Cause::Handover(old) = facts.cause {
        let discarded = facts
            .events_of_node(old, EventKind::Fault)
            .find_map(|event| event.log_index);
        let copies = ends.values().copied().filter(|(term, _)| term + 1 == facts.term);
        let end = copies.chain(discarded.map(|index| (facts.term - 1, index))).max();
        ends.extend(end.map(|end| (old, end)));
    }
    ends.into_iter().map(|(node, end)| log(node, end)).collect()
}

/// Returns a voter's state at the start of the election. If the voter showed no sign of life up to the time `over_us`,
/// its role is `Silent`.
fn initial_voter_state(facts: &ElectionFacts<'_>, id: &str, over_us: i64) -> ElectionNode {
    let asks = facts.rounds.iter().any(|round| round.asker == id) || facts.is_candidate(id);
    let rpcs = || {
        facts
            .rounds
            .iter()
            .flat_map(|round| &round.rpcs)
            .filter(|rpc| rpc.to == id)
    };
    let mut signs = rpcs()
        .filter_map(|rpc| rpc.received.or(rpc.returned))
        .chain(facts.events_of_node(id, EventKind::Append));
    let is_heard = asks || signs.any(|event| facts.shifts.corrected_time(event) <= over_us);
    // Decide whether the node was running when the election began. The node that first asked for votes certainly was.
    // Assume that the others were too, with two exceptions: the cluster had an outage, or the node started after the
    // leader's last message.
    let was_there = facts.first_actor() == Some(id)
        || !(facts.had_outage()
            || facts
                .started_us(id)
                .zip(facts.last_heard_us())
                .is_some_and(|(started_us, heard_us)| started_us > heard_us));
    let answered = rpcs()
        .filter_map(|rpc| Some(ballot(rpc.response())?.term))
        .find(|term| *term < facts.term);
    ElectionNode {
        id: id.to_owned(),
        role: if is_heard && was_there {
            ElectionRole::Follower
        } else {
            ElectionRole::Silent
        },
        term: if asks { Some(facts.term - 1) } else { answered },
        ..ElectionNode::default()
    }
}

fn headline(facts: &ElectionFacts<'_>, nodes: &[ElectionNode]) -> String {
    let term = facts.term;
    let Some(winner) = facts.winner else {
        let candidates: Vec<&str> = facts.candidacies.iter().map(|vote| vote.node.as_str()).collect();
        return match candidates[..] {
            [] => format!(
                "Nobody won term {term}: {} found no majority in a trial",
                facts.first_actor().unwrap_or_default()
            ),
            [only] => format!("Nobody won term {term}: {only} got no majority"),
            _ => format!(
                "Nobody won term {term}: {} split the vote",
                join_with_and(&candidates)
            ),
        };
    };
    let cause = match facts.cause {
        Cause::First => "the cluster was new".to_owned(),
        Cause::Handover(old) => format!("{old} handed over"),
        Cause::Gone(_) | Cause::Silent(_) if facts.had_outage() => "a majority was back".to_owned(),
        Cause::Gone(old) => format!("{old}’s process ended"),
        Cause::Silent(old) if facts.took_part(old) => format!("{old} was not heard for a while"),
        Cause::Silent(old) => format!("{old} fell silent"),
        Cause::Undecided => format!("term {} had no winner", term - 1),
        Cause::NoLeader => "it knew no leader".to_owned(),
    };
    let others = nodes
        .iter()
        .filter(|node| node.id != winner && node.voted_for.as_deref() == Some(winner));
    let support = match &others.map(|node| node.id.as_str()).collect::<Vec<_>>()[..] {
        [] if nodes.len() == 1 => " and it is the only voter".to_owned(),
        [] => String::new(),
        [one] => format!(" and {one} said yes"),
        many => format!(", and {} said yes", join_with_and(many)),
    };
    format!("{winner} won term {term} because {cause}{support}")
}
