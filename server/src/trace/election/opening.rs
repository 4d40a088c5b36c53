//! The first steps of an election: why it began.

use wiber_api::{election::ElectionRole as Role, words::duration_from_us};

use super::{
    draft::{Change, StepDraft},
    facts::{Cause, ElectionFacts},
};

/// Returns the first steps in the explanation of an election. `acted_us` is the earliest time at which any node acted.
pub(super) fn steps(facts: &ElectionFacts<'_>, acted_us: i64) -> Vec<StepDraft> {
    let (node, before) = (
        facts.first_actor().unwrap_or_default(),
        facts.term.saturating_sub(1),
    );
    let reason = facts
        .reason()
        .map_or_default(|(node, reason)| format!(" {node} reports: {reason}."));
    let heard_us = facts.last_heard_us().unwrap_or(acted_us).min(acted_us);
    let acts = |names, sentence, explanation| StepDraft::new(acted_us, names, sentence, explanation);
    match facts.cause {
        Cause::First => vec![acts(
            ["new cluster", "bootstrap"],
            "A new cluster has no leader.".to_owned(),
            "One node must decide the order of all messages. The nodes elect it, and accept no message until then.".to_owned(),
        )],
        Cause::Undecided => vec![acts(
            ["again", "election timeout"],
            format!("Term {before} had no winner, so {node} tries again."),
            format!("The votes of a term cannot be taken back. A new term gives every node a new vote.{reason}"),
        )],
        Cause::NoLeader => vec![acts(
            ["no leader", "election timeout"],
            format!("{node} knows no leader."),
            format!("A node that hears no leader for a while tries to become the leader itself.{reason}"),
        )],
        Cause::Handover(old) => vec![
            old_leader_step(facts, old, acted_us),
            acts(
                ["hands over", "leadership transfer"],
                format!("{old} asks {node} to take over."),
                "A leader does so when it stops, leaves the cluster, has trouble with its disk or hears no majority. Nobody \
                 has to wait for a timeout, but the successor still needs a majority.".to_owned(),
            ).arrow([old, node], "Take over.", false),
        ],
        Cause::Gone(old) | Cause::Silent(old) if facts.had_outage() => outage_steps(facts, [old, node], heard_us, acted_us),
        Cause::Gone(old) => vec![
            old_leader_step(facts, old, heard_us).arrow([old, node], "I am here.", false),
            acts(
                ["gone", "failure detection"],
                format!("{old}’s process is gone."),
                format!("Its connections have closed, and its port refuses new ones. So {node} need not wait for a timeout. \
                         Until there is a new leader, no message is acknowledged."),
            ).change(old, Change::Role(Role::Gone)),
        ],
        Cause::Silent(old) => vec![
            old_leader_step(facts, old, heard_us).arrow([old, node], "I am here.", false),
            StepDraft::new(
                heard_us,
                ["silence", "failure detection"],
                format!("{node} hears nothing from {old} for {}.", duration_from_us(acted_us - heard_us)),
                format!("{old} may be dead, frozen, cut off or only slow: nobody can tell. So {node} acts when its timeout \
                         passes, or when time probes fail, too.{reason}"),
            ).change(old, Change::Role(Role::Silent)),
        ],
    }
}

fn old_leader_step(facts: &ElectionFacts<'_>, old: &str, at_us: i64) -> StepDraft {
    let term = facts.term.saturating_sub(1);
    StepDraft::new(
        at_us,
        ["before", "term, heartbeat"],
        format!("{old} leads term {term}."),
        format!("A term is a numbered period with at most one leader. {old} decides the order of all messages, and \
                 regularly tells the other nodes that it is alive."),
    )
    .change(old, Change::Role(Role::Leader))
    .change(old, Change::Term(term))
}

/// The steps of a cluster that has lost its leader and its majority.
fn outage_steps(
    facts: &ElectionFacts<'_>,
    [old, node]: [&str; 2],
    heard_us: i64,
    acted_us: i64,
) -> Vec<StepDraft> {
    let waits = StepDraft::new(
        heard_us,
        ["no majority", "no quorum"],
        format!(
            "{node} loses {old}, and finds no majority for {}.",
            duration_from_us(acted_us - heard_us)
        ),
        format!(
            "A new leader needs {} of {} votes. So {node} keeps asking until enough nodes say yes. Meanwhile, it can get no message acknowledged.",
            facts.voters.len() / 2 + 1,
            facts.voters.len()
        ),
    );
    let mut steps = vec![
        old_leader_step(facts, old, heard_us).arrow([old, node], "I am here.", false),
        waits.change(old, Change::Role(Role::Silent)),
    ];
    let mut starts: Vec<_> = facts
        .voters
        .iter()
        .filter_map(|id| Some((facts.started_us(id)?, *id)))
        .filter(|(us, _)| (heard_us..=acted_us).contains(us))
        .collect();
    starts.sort_unstable();
    steps.extend(starts.into_iter().map(|(at_us, id)| {
        StepDraft::new(
            at_us,
            ["started", "crash recovery"],
            format!("{id} is started again."),
            "It reads its log and its last vote from its disk, and waits for a leader.".to_owned(),
        )
        .change(id, Change::Role(Role::Follower))
    }));
    steps
}
