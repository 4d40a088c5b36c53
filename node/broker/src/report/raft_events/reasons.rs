//! Builds the log messages that explain why this node asks for votes, and how it has won an election.

use wiber_protocol::ids::RaftId;

use crate::{clock::Elapsed, raft::ElectionCause, replica::Replica, rpc::names::Names};

/// After the leader has been silent for this many election timeouts, an election is logged as caused by an outage. The
/// first election starts much sooner, so such a long silence means that earlier elections found no majority.
const OUTAGE_TIMEOUTS: u32 = 3;

/// Returns why this node is a candidate in `term`. `last_leader` is `(id, term)` of the last leader known to this node.
pub(super) fn election_cause(
    replica: &Replica,
    names: &Names,
    term: u64,
    last_leader: Option<(RaftId, u64)>,
) -> ElectionCause {
    if let Some(cause) = replica.candidacy.cause(term) {
        return cause;
    }
    match (last_leader, replica.leader_silence()) {
        _ if term <= 1 => ElectionCause::First,
        (None, None) => ElectionCause::NoLeaderSinceStart,
        (Some((_, led)), _) if led + 1 < term => ElectionCause::NoWinner { term: term - 1 },
        (Some((leader, _)), Some(silence))
            if leader != replica.own
                && silence.ran >= replica.timings.election_timeout_max * OUTAGE_TIMEOUTS =>
        {
            ElectionCause::Outage { leader, silence }
        }
        // Report the leader's silence as the cause only if it has lasted for at least an election timeout. A shorter
        // silence means that a late heartbeat has reset the measurement, so the value would be misleading.
        (Some((leader, _)), Some(silence))
            if leader != replica.own && silence.ran >= replica.timings.election_timeout_min =>
        {
            ElectionCause::Silent {
                leader,
                silence,
                suspicion: replica
                    .cluster_clock
                    .suspicion(&names.name_of(leader), silence.starved),
            }
        }
        _ => ElectionCause::Timeout,
    }
}

pub(super) fn describe_vote_request(term: u64, cause: ElectionCause, names: &Names) -> String {
    let why = match cause {
        ElectionCause::ProcessGone { leader } => format!("{}'s process is gone", names.name_of(leader)),
        ElectionCause::Silent {
            leader,
            silence,
            suspicion,
        } => {
            // φ measures how strongly the leader is suspected to have failed. Omit a value below 1, which does not
            // explain the election. φ stays that low if the leader sends no heartbeats but still answers time probes.
            let phi = suspicion
                .filter(|phi| *phi >= 1.0)
                .map_or_else(String::new, |phi| format!(", φ {phi:.0}"));
            format!("{} was {}{phi}", names.name_of(leader), describe_silence(silence))
        }
        ElectionCause::Outage { leader, silence } => format!(
            "{} was {}, and until now it found no majority",
            names.name_of(leader),
            describe_silence(silence)
        ),
        ElectionCause::Handover { leader } => format!("{} handed leadership over", names.name_of(leader)),
        ElectionCause::First => "the first election of a new cluster".to_owned(),
        ElectionCause::NoLeaderSinceStart => "it has heard no leader since it started".to_owned(),
        ElectionCause::NoWinner { term } => format!("it heard of no winner in term {term}"),
        ElectionCause::Timeout => "its election timeout passed".to_owned(),
    };
    format!("asks for votes in term {term}: {why}")
}

pub(super) fn describe_silence(Elapsed { ran, starved }: Elapsed) -> String {
    let stalled = match starved.as_millis() {
        0 => String::new(),
        ms => format!(" (the waiting node was stalled for {ms} ms)"),
    };
    format!("silent for {} ms{stalled}", (ran + starved).as_millis())
}

/// Describes an election that this node has won. `others` lists the other nodes that voted for this node. `voters` is
/// the total number of voters.
pub(super) fn describe_election_win(term: u64, mut others: Vec<String>, voters: usize) -> String {
    others.sort();
    let won = others.len() + 1;
    match &others[..] {
        [] if voters == 1 => format!("leads term {term}: it is the only voter"),
        [] => format!("leads term {term}"),
        _ => format!(
            "leads term {term}: {won} of {voters} votes, from {} and itself",
            others.join(", ")
        ),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_silent_leader_is_named_with_the_time_and_the_suspicion() {
        let names = Names::default();
        names.learn(RaftId(1), "n1");
        let text = |suspicion| {
            let silence = Elapsed {
                ran: Duration::from_millis(312),
                starved: Duration::ZERO,
            };
            describe_vote_request(
                3,
                ElectionCause::Silent {
                    leader: RaftId(1),
                    silence,
                    suspicion,
                },
                &names,
            )
        };
        assert_eq!(
            text(Some(14.2)),
            "asks for votes in term 3: n1 was silent for 312 ms, φ 14"
        );
        assert!(text(None).ends_with("312 ms"));
    }

    #[test]
    fn a_winner_names_its_votes() {
        assert_eq!(
            describe_election_win(3, vec!["n4".into(), "n2".into()], 5),
            "leads term 3: 3 of 5 votes, from n2, n4 and itself"
        );
        assert_eq!(
            describe_election_win(1, Vec::new(), 1),
            "leads term 1: it is the only voter"
        );
    }
}
