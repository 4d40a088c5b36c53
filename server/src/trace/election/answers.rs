//! Works out why a node granted or refused a vote, by the rules of Raft (Ongaro 2014, sections 3.4, 3.6.1 and 9.6).

use wiber_api::words::{group_digits, join_with_and};

use super::facts::{ElectionFacts, VoteRound, ballot};
use crate::trace::exchange::RpcExchange;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum VoteAnswer {
    Yes,
    NewerLog,
    AlreadyVoted,
    LaterTerm,
    /// The voter refused, although the candidate's log and term would have allowed the vote.
    NotYet,
    /// The answer is not known, because both the candidate and the voter run an older version that does not record
    /// answers.
    Unknown,
}

impl VoteAnswer {
    pub(super) fn from_rpc(facts: &ElectionFacts<'_>, round: &VoteRound<'_>, rpc: &RpcExchange<'_>) -> Self {
        let asked = ballot(rpc.sent).or(ballot(rpc.received));
        let Some((asked, answer)) = asked.zip(ballot(rpc.answered).or(ballot(rpc.returned))) else {
            return if facts.vote_of(rpc.to) == Some(round.asker) && !round.is_trial {
                Self::Yes
            } else {
                Self::Unknown
            };
        };
        if answer.granted == Some(true) {
            Self::Yes
        } else if (answer.last_term, answer.last_index) > (asked.last_term, asked.last_index) {
            Self::NewerLog
        } else if answer.term > asked.term {
            Self::LaterTerm
        } else if answer.term == asked.term {
            Self::AlreadyVoted
        } else {
            Self::NotYet
        }
    }

    /// Describes a step of the election in which all voters in `rpcs` gave the answer `self`. Returns a sentence and
    /// its explanation.
    pub(super) fn describe(
        self,
        facts: &ElectionFacts<'_>,
        round: &VoteRound<'_>,
        rpcs: &[RpcExchange<'_>],
    ) -> (String, String) {
        let who = join_with_and(&rpcs.iter().map(|rpc| rpc.to).collect::<Vec<_>>());
        let (asker, term, s) = (round.asker, facts.term, if rpcs.len() == 1 { "s" } else { "" });
        let end = |node: &str, event| {
            Some(format!(
                "{node}’s log ends at entry {}",
                group_digits(ballot(event)?.last_index)
            ))
        };
        let ends = rpcs
            .iter()
            .filter_map(|rpc| end(rpc.to, rpc.response()))
            .take(1)
            .chain(end(asker, Some(round.request)));
        let ends = ends.map(|end| end + ". ").collect::<String>();
        let no = |reason: &str| format!("{who} refuse{s} {asker}: {reason}.");
        match self {
            Self::Yes if round.is_trial => (
                format!("{who} would vote for {asker}."),
                format!("A node says so only if it misses a leader too, and if its log is not newer than {asker}’s. This is not a vote yet."),
            ),
            Self::Yes => (
                format!("{who} vote{s} for {asker}, whose log is not behind."),
                format!("{ends}A node with a newer log would say no. That is why the winner has every message that was \
                         ever acknowledged."),
            ),
            Self::NewerLog => (
                no(&format!("{asker}’s log is behind")),
                format!("{ends}The term of the last entry counts first, then the length. {asker} might lack an \
                         acknowledged message, so it must not lead."),
            ),
            Self::AlreadyVoted => {
                let cast = rpcs.iter().filter_map(|rpc| Some([rpc.to, " has voted for ", facts.vote_of(rpc.to)?, ". "].concat()));
                (no("one vote in each term"), cast.collect::<String>() + "Nobody votes twice, so two candidates cannot both get a majority.")
            }
            Self::LaterTerm => (
                no(&format!("term {term} is over")),
                format!("The answer names a later term. A later term always wins, so {asker}’s request is outdated."),
            ),
            Self::NotYet => (
                no("not yet"),
                "Log and term would allow a yes. A node also refuses while it still trusts its leader, or has only just \
                 started. So a single node with a bad link cannot unseat a healthy leader.".to_owned(),
            ),
            Self::Unknown => (
                format!("{who} answer{s} {asker}."),
                "The answer is unknown: nodes of older versions do not record it.".to_owned(),
            ),
        }
    }
}
