//! Finds the events of one election, and why it began.

use std::collections::BTreeSet;

use wiber_protocol::event::{Ballot, EventKind, RpcKind, TraceEvent};

use crate::trace::{
    exchange::{RpcExchange, TimeCorrections},
    roster::Roster,
};

/// A node's vote requests within this time count as one round. The value is below 20 ms, the shortest wait before a
/// node repeats a failed round.
const VOTE_ROUND_US: i64 = 15_000;
/// A round of pre-votes counts as part of an election only if it came at most this long before the first vote.
const MAX_PRE_VOTE_AGE_US: i64 = 2_000_000;

/// Why an election began.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause<'a> {
    First,
    Handover(&'a str),
    Gone(&'a str),
    Silent(&'a str),
    /// The previous term had candidates, but no winner.
    Undecided,
    NoLeader,
}

/// The requests for a vote or a pre-vote that one node sent together.
pub(super) struct VoteRound<'a> {
    pub(super) asker: &'a str,
    pub(super) is_trial: bool,
    pub(super) request: &'a TraceEvent,
    pub(super) rpcs: Vec<RpcExchange<'a>>,
    /// Whether the node had already asked for votes in an earlier round.
    pub(super) is_repeated: bool,
}

pub(super) struct ElectionFacts<'a> {
    pub(super) term: u64,
    /// The events of this term.
    events: Vec<&'a TraceEvent>,
    pub(super) voters: BTreeSet<&'a str>,
    pub(super) winner: Option<&'a str>,
    /// The vote of each candidate for itself.
    pub(super) candidacies: Vec<&'a TraceEvent>,
    /// The rounds, earliest first.
    pub(super) rounds: Vec<VoteRound<'a>>,
    pub(super) transfer: Option<&'a TraceEvent>,
    pub(super) cause: Cause<'a>,
    pub(super) shifts: TimeCorrections<'a>,
}

pub(super) fn ballot(event: Option<&TraceEvent>) -> Option<&Ballot> {
    event?.ballot.as_deref()
}

/// Returns the last round of `asker`.
fn last_round<'a>(
    rpcs: &[RpcExchange<'a>],
    asker: &'a str,
    kind: RpcKind,
    shifts: &TimeCorrections<'_>,
) -> Option<VoteRound<'a>> {
    let own = || {
        rpcs.iter()
            .copied()
            .filter(|rpc| rpc.from == asker && rpc.kind == kind)
    };
    let time = |rpc: &RpcExchange<'_>| rpc.request().map_or(0, |event| shifts.corrected_time(event));
    let last_us = own().map(|rpc| time(&rpc)).max()?;
    let is_trial = kind == RpcKind::PreVote;
    let mut round: Vec<_> = own()
        .filter(|rpc| !is_trial || time(rpc) >= last_us - VOTE_ROUND_US)
        .collect();
    round.sort_by_key(|rpc| (rpc.to, -time(rpc)));
    round.dedup_by_key(|rpc| rpc.to);
    let request = round.iter().copied().min_by_key(time)?.request()?;
    let is_repeated = own()
        .any(|rpc| (last_us - MAX_PRE_VOTE_AGE_US..shifts.corrected_time(request)).contains(&time(&rpc)));
    Some(VoteRound {
        asker,
        is_trial,
        request,
        rpcs: round,
        is_repeated,
    })
}

impl<'a> ElectionFacts<'a> {
    /// Returns the start time of the process that took part in this election as `node`.
    pub(super) fn started_us(&self, node: &str) -> Option<i64> {
        let event = self.events.iter().find(|event| event.node == node)?;
        Some(self.shifts.corrected_time(event) - (event.ts_us - event.epoch))
    }

    /// Returns whether the nodes lacked a majority for a while after they had lost their leader.
    pub(super) fn had_outage(&self) -> bool {
        let (Cause::Gone(_) | Cause::Silent(_), Some(heard_us)) = (&self.cause, self.last_heard_us()) else {
            return false;
        };
        let has_answered = |node: &str| {
            let mut rpcs = self.rounds.iter().flat_map(|round| &round.rpcs);
            rpcs.any(|rpc| rpc.to == node && rpc.response().is_some())
        };
        let stayed = self.voters.iter().filter(|node| {
            self.started_us(node)
                .map_or_else(|| has_answered(node), |us| us <= heard_us)
                && !matches!(self.cause, Cause::Gone(old) | Cause::Silent(old) if old == **node)
        });
        let came = self.voters.iter().any(|node| {
            self.started_us(node)
                .is_some_and(|us| (heard_us..self.end_us()).contains(&us))
        });
        (came && stayed.count() <= self.voters.len() / 2)
            || self
                .reason()
                .is_some_and(|(_, reason)| reason.ends_with("found no majority"))
    }

    pub(super) fn find(all: &[&'a TraceEvent], roster: &'a Roster, term: u64) -> Self {
        let events: Vec<_> = all.iter().copied().filter(|event| event.term == term).collect();
        let mut rpcs = RpcExchange::find(all, |kind, event| {
            event.term + u64::from(kind == RpcKind::Transfer) == term
        });
        let winner = roster.leader(term);
        let mut candidacies = events.clone();
        candidacies.retain(|event| event.kind == EventKind::Vote && event.peer.as_ref() == Some(&event.node));
        // After its disk was rolled back, a node can learn its own old vote from a peer. That is not a new candidacy.
        candidacies.retain(|event| {
            winner == Some(event.node.as_str())
                || (rpcs.iter()).any(|rpc| rpc.kind == RpcKind::Vote && rpc.from == event.node)
        });
        candidacies.sort_by_key(|event| (&event.node, event.lamport));
        candidacies.dedup_by_key(|event| &event.node);
        let reference = winner.or(rpcs.first().map(|rpc| rpc.from)).unwrap_or_default();
        let mut facts = Self {
            term,
            events,
            voters: BTreeSet::new(),
            winner,
            candidacies,
            rounds: Vec::new(),
            transfer: rpcs
                .iter()
                .filter(|rpc| rpc.kind == RpcKind::Transfer)
                .find_map(RpcExchange::request),
            cause: Cause::NoLeader,
            shifts: TimeCorrections::relative_to(reference, &rpcs),
        };
        // Ignore requests outside the election's time range, because a node that missed the election may ask for votes
        // in this term long afterwards.
        let times = || {
            facts
                .candidacies
                .iter()
                .map(|event| facts.shifts.corrected_time(event))
        };
        let from_us = times().min().map_or(i64::MIN, |us| us - MAX_PRE_VOTE_AGE_US);
        let stood_us = times().max().unwrap_or(i64::MAX);
        let end_us = facts.end_us();
        rpcs.retain(|rpc| {
            let to_us = if rpc.kind == RpcKind::PreVote {
                stood_us.min(end_us)
            } else {
                end_us
            };
            rpc.request()
                .is_some_and(|event| (from_us..=to_us).contains(&facts.shifts.corrected_time(event)))
        });
        facts
            .candidacies
            .retain(|event| facts.shifts.corrected_time(event) <= end_us);
        // If the election began because the leader was silent, a leadership transfer cannot be its cause. A cut-off
        // leader does attempt a transfer, but no node receives the request.
        let is_heard = facts
            .reason()
            .is_none_or(|(_, reason)| !reason.contains(" was silent"));
        facts.transfer = facts
            .transfer
            .filter(|event| is_heard && facts.shifts.corrected_time(event) >= from_us);
        facts.rounds = facts.rounds_of(&rpcs);
        let index = facts
            .rounds
            .iter()
            .filter_map(|round| Some(ballot(Some(round.request))?.last_index))
            .max();
        let index = index
            .or_else(|| facts.winner_event(EventKind::Append)?.first_index)
            .unwrap_or(u64::MAX);
        facts.voters = roster
            .members(index)
            .filter_map(|(id, is_voter)| is_voter.then_some(id))
            .collect();
        let asking = rpcs.iter().filter(|rpc| rpc.kind != RpcKind::Transfer);
        facts
            .voters
            .extend(asking.flat_map(|rpc| [rpc.from, rpc.to]).chain(winner));
        let had_votes = all
            .iter()
            .any(|event| event.kind == EventKind::Vote && event.term + 1 == term);
        facts.cause = facts.find_cause(roster.leader(term.saturating_sub(1)), had_votes);
        facts
    }

    /// Selects the voting rounds to show in the replay of an election: all rounds of the candidates, and at most one
    /// pre-vote round of a node that never became a candidate.
    ///
    /// That pre-vote round must be a refused one, unless there is nothing else to show. The other pre-vote rounds had
    /// no effect.
    fn rounds_of(&self, rpcs: &[RpcExchange<'a>]) -> Vec<VoteRound<'a>> {
        let askers: BTreeSet<&str> = rpcs.iter().map(|rpc| rpc.from).collect();
        let rounds = askers.into_iter().flat_map(|asker| {
            [RpcKind::PreVote, RpcKind::Vote].map(|kind| last_round(rpcs, asker, kind, &self.shifts))
        });
        let (mut shown, others): (Vec<_>, Vec<_>) = rounds
            .flatten()
            .partition(|round| !round.is_trial || self.is_candidate(round.asker));
        let is_refused = |round: &VoteRound<'_>| {
            round
                .rpcs
                .iter()
                .any(|rpc| ballot(rpc.response()).is_some_and(|answer| answer.granted == Some(false)))
        };
        let other = others
            .into_iter()
            .find(|round| shown.is_empty() || is_refused(round));
        shown.extend(other);
        shown.sort_by_key(|round| self.shifts.corrected_time(round.request));
        shown
    }

    fn find_cause(&self, old_leader: Option<&'a str>, had_votes: bool) -> Cause<'a> {
        let is_gone = self
            .reason()
            .is_some_and(|(_, reason)| reason.ends_with("process is gone"));
        match old_leader {
            _ if self.term <= 1 => Cause::First,
            Some(old) if self.transfer.is_some() => Cause::Handover(old),
            Some(old) if is_gone => Cause::Gone(old),
            Some(old) if self.last_heard_us().is_some() && self.first_actor() != Some(old) => {
                Cause::Silent(old)
            }
            None if had_votes => Cause::Undecided,
            _ => Cause::NoLeader,
        }
    }

    /// Returns a candidate, preferably the winner, and its reason for asking for votes. The reason comes from the
    /// candidate's role event.
    pub(super) fn reason(&self) -> Option<(&'a str, &'a str)> {
        let reasons = self.events.iter().filter_map(|event| {
            let (_, reason) = event
                .detail
                .as_deref()?
                .strip_prefix("asks for votes")?
                .split_once(": ")?;
            Some((event.node.as_str(), reason))
        });
        reasons.min_by_key(|(node, _)| Some(*node) != self.winner)
    }

    pub(super) fn first_actor(&self) -> Option<&'a str> {
        self.rounds
            .first()
            .map(|round| round.asker)
            .or(self.candidacies.first().map(|event| event.node.as_str()))
    }

    /// Returns the time of the last leader message that the election's initiator received. The initiator is the node
    /// that first asked for votes.
    pub(super) fn last_heard_us(&self) -> Option<i64> {
        let request = self.rounds.first()?.request;
        Some(self.shifts.corrected_time(request) - i64::try_from(request.ballot.as_ref()?.silence_us?).ok()?)
    }

    /// Returns the events of a kind that `node` recorded in this term.
    pub(super) fn events_of_node(&self, node: &str, kind: EventKind) -> impl Iterator<Item = &'a TraceEvent> {
        self.events
            .iter()
            .copied()
            .filter(move |event| event.node == node && event.kind == kind)
    }

    pub(super) fn winner_event(&self, kind: EventKind) -> Option<&'a TraceEvent> {
        self.events_of_node(self.winner?, kind).next()
    }

    pub(super) fn is_candidate(&self, node: &str) -> bool {
        self.candidacies.iter().any(|vote| vote.node == node)
    }

    pub(super) fn vote_of(&self, node: &str) -> Option<&'a str> {
        self.events_of_node(node, EventKind::Vote).next()?.peer.as_deref()
    }

    /// Returns whether `node` voted before the winner became leader. Later votes do not count. They occur, for example,
    /// when a frozen node is resumed.
    pub(super) fn took_part(&self, node: &str) -> bool {
        self.events_of_node(node, EventKind::Vote)
            .any(|vote| self.shifts.corrected_time(vote) <= self.end_us())
    }

    /// Returns the time when the winner became leader, or `i64::MAX` if the trace has no such event.
    pub(super) fn end_us(&self) -> i64 {
        self.winner_event(EventKind::Append)
            .map_or(i64::MAX, |event| self.shifts.corrected_time(event))
    }
}
