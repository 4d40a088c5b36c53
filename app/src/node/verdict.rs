//! The headline of a node's page: its role, and the most serious thing that is wrong with it.

use wiber_api::{
    activity::ActivityReport,
    injected,
    log_match::ReferenceLog,
    node_state::{ClusterSummary, Colour, NodeState},
    view::{NodeView, ProcessState, newest_members},
    words::{count_with_noun, duration, group_digits, join_with_and, millis},
};
use wiber_protocol::status::{self, NodeStatus, Outlook, Role};

use super::format_us_as_ms;
use crate::{
    cluster::trouble::statuses,
    ui::headline::{Headline, coloured, plain},
};

/// A node's network counts as slow if all of its round trips meet two conditions. They take at least this many
/// milliseconds, and at least [`SLOW_FACTOR`] times as long as the round trips between other nodes.
const SLOW_ROUND_TRIP_MS: f64 = 20.0;
const SLOW_FACTOR: f64 = 5.0;

/// A clause of the headline and its explanation.
type Trouble = (String, String);

pub(super) fn headline(
    id: &str,
    nodes: &[NodeView],
    activity: Option<&ActivityReport>,
    outvoted: &[String],
) -> Headline {
    let summary = ClusterSummary::of_nodes(nodes);
    let Some(node) = nodes.iter().find(|node| node.id == id) else {
        let explanation = format!(
            "The gateway knows {}, but no “{id}”.",
            join_with_and(&summary.nodes)
        );
        return Headline::new(vec![vec![plain("There is no such node")]], explanation);
    };
    let state = NodeState::of(node);
    let name = coloured(id, state.colour());
    let (role, status) = match (state, &node.status) {
        (NodeState::Leader, Some(status)) => ("leads".to_owned(), status),
        (NodeState::Follower, Some(status)) => (
            format!("follows {} in", status.leader.as_deref().unwrap_or("nobody")),
            status,
        ),
        (NodeState::Candidate, Some(status)) => ("asks for votes in".to_owned(), status),
        (NodeState::Learner, Some(status)) => ("copies the log in".to_owned(), status),
        _ => {
            let verb = if state == NodeState::Failed { "has" } else { "is" };
            return Headline::new(
                vec![vec![name, plain(format!(" {verb} {}", state.label()))]],
                absence_explanation(node, nodes),
            );
        }
    };
    let trouble = integrity_trouble(status)
        .or_else(|| contact_trouble(status, &summary))
        .or_else(|| disk_trouble(node, nodes, activity, &summary))
        .or_else(|| network_trouble(status, nodes))
        .or_else(|| lag_trouble(status, nodes))
        .or_else(|| other_trouble(status, outvoted, &summary));
    let (verdict, mut explanation) = if let Some((clause, explanation)) = trouble {
        (coloured(clause, Colour::Alarm), explanation)
    } else {
        let flush = activity.and_then(|report| report.node(id)?.current_flush_us);
        let disk = flush.map_or_else(
            || "No flush was measured lately, so the speed of its disk is not known.".to_owned(),
            |us| format!("A flush to its disk takes {}.", format_us_as_ms(us)),
        );
        (
            plain("no trouble found"),
            format!(
                "Its log is committed up to entry {}. {disk}",
                group_digits(status.commit_index)
            ),
        )
    };
    if let Some(sentence) = divergence(status, nodes) {
        explanation = format!("{explanation} {sentence}");
    }
    if status.storage.repairs > 0 {
        let places = count_with_noun(status.storage.repairs, "damaged place", "damaged places");
        explanation =
            format!("{explanation} Since its start, it has repaired {places} in its log: check its disk.");
    }
    let faults: Vec<String> = injected::faults_of(node).iter().map(injected::describe).collect();
    if !faults.is_empty() {
        explanation = format!("{explanation} Injected: {}.", join_with_and(&faults));
    }
    Headline::new(
        vec![
            vec![name, plain(format!(" {role} term {}", status.term))],
            vec![verdict],
        ],
        explanation,
    )
}

/// Explains why `node` is not taking part in the cluster.
fn absence_explanation(node: &NodeView, nodes: &[NodeView]) -> String {
    let mut sentences: Vec<String> = node.denial.iter().cloned().collect();
    sentences.extend(node.repair.iter().map(|damage| quote_report(damage)));
    if let ProcessState::Exited { how, .. } = &node.process {
        sentences.push(format!("Its process ended: {how}."));
    }
    sentences.push(match &node.status {
        None => "It has not reported to this gateway yet.".to_owned(),
        Some(status) if node.live && node.deposed => format!(
            "It believes that it leads term {}, but the others are in a later term. It cannot commit anything.",
            status.term
        ),
        Some(status) if node.live => {
            let reason = newest_members(nodes.iter()).and_then(|members| members.why_no_part(status));
            reason.unwrap_or_else(|| "It does not take part in the cluster at the moment.".to_owned())
        }
        Some(status) => format!(
            "In its last report it was a {} in term {}, with a log up to entry {}.",
            status.role.as_str(),
            status.term,
            group_digits(status.last_log_index)
        ),
    });
    let own = node.status.as_ref().filter(|_| node.standing.takes_part());
    sentences.extend(own.and_then(|status| divergence(status, nodes)));
    sentences.extend(node.start_refusal.clone().filter(|_| !node.process.is_running()));
    sentences.join(" ")
}

fn divergence(status: &NodeStatus, nodes: &[NodeView]) -> Option<String> {
    let reference = ReferenceLog::from_nodes(nodes)?;
    Some(format!(
        "It lacks {} of the leader, which will replace {} at the end of its log.",
        count_with_noun(reference.entries_behind(status), "entry", "entries"),
        count_with_noun(
            reference.entries_to_be_replaced(status)?.count,
            "doomed entry",
            "doomed entries"
        )
    ))
}

fn quote_report(text: &str) -> String {
    format!("It reports: {}.", text.trim_end_matches('.'))
}

fn integrity_trouble(status: &NodeStatus) -> Option<Trouble> {
    let storage = &status.storage;
    let damage = storage.damage.as_ref().map(|text| ("its log is damaged", text));
    let (clause, text) = damage.or(storage
        .lost_tail
        .as_ref()
        .map(|text| ("the end of its log is in doubt", text)))?;
    Some((clause.into(), quote_report(text)))
}

fn contact_trouble(status: &NodeStatus, summary: &ClusterSummary) -> Option<Trouble> {
    let (alive, voters, majority) = (summary.alive.len(), summary.voters, summary.majority());
    if !summary.has_quorum() {
        let why = if alive < majority {
            format!("Only {alive} of {voters} voters can be seen, and a commit needs {majority}.")
        } else {
            format!("{alive} of {voters} voters run, but no {majority} of them work together.")
        };
        return Some(("there is no quorum".into(), why));
    }
    if status.role == Role::Leader && summary.verdict.outlook == Outlook::LeaderCutOff {
        let why = "It cannot commit anything. The other nodes can elect a new leader.";
        return Some(("no majority answers it".into(), why.into()));
    }
    let why = match &summary.leader {
        Some(leader) => format!("{leader} leads, but its heartbeats do not arrive here."),
        None => "No node leads at the moment. Publishers wait until an election succeeds.".to_owned(),
    };
    status
        .leader
        .is_none()
        .then(|| ("it hears no leader".into(), why))
}

fn disk_trouble(
    node: &NodeView,
    nodes: &[NodeView],
    activity: Option<&ActivityReport>,
    summary: &ClusterSummary,
) -> Option<Trouble> {
    if node.status.as_ref()?.storage.is_full {
        return Some((
            "its disk is full".into(),
            "It takes no messages until space is free. Reads continue.".into(),
        ));
    }
    if summary.verdict.outlook == Outlook::DiskFull {
        let why = "Publishes are refused until a majority has disk space. Reads continue.";
        return Some(("the disks of others are full".into(), why.into()));
    }
    let own = format_us_as_ms(node.slow_flush_us?);
    let fast = nodes
        .iter()
        .filter(|other| other.slow_flush_us.is_none() && summary.alive.contains(&other.id));
    let fast: Vec<&str> = fast.map(|other| other.id.as_str()).collect();
    let fastest = fast
        .iter()
        .filter_map(|id| Some((activity?.node(id)?.current_flush_us?, id)))
        .min();
    let against = fastest.map_or_default(|(us, id)| format!(", against {} on {id}", format_us_as_ms(us)));
    let effect = if fast.len() >= summary.majority() {
        format!(
            "The faster disks of {} are a majority, which is enough for a commit.",
            join_with_and(&fast)
        )
    } else {
        "Every majority includes a slow disk, so publishers wait for it.".to_owned()
    };
    Some((
        "its disk is slow".into(),
        format!("A flush takes {own}{against}. {effect}"),
    ))
}

/// Detects a slow network. Uses the round trips of the clock probes, because followers send each other no other
/// messages.
fn network_trouble(status: &NodeStatus, nodes: &[NodeView]) -> Option<Trouble> {
    let fastest = |from: &NodeStatus| {
        let peers = from.clock.peers.iter().filter(|peer| peer.id != status.id);
        peers.filter_map(|peer| peer.delay_ms).reduce(f64::min)
    };
    let (own, others) = (
        fastest(status)?,
        statuses(nodes).filter_map(fastest).reduce(f64::min)?,
    );
    let why = format!(
        "Its fastest round trip takes {} ms, against {} ms between other nodes.",
        millis(own),
        millis(others)
    );
    (own >= SLOW_ROUND_TRIP_MS.max(SLOW_FACTOR * others)).then(|| ("its network is slow".into(), why))
}

/// Detects that the node lags behind the leader. Takes both log positions from the leader's report, so that they are
/// from the same moment.
fn lag_trouble(status: &NodeStatus, nodes: &[NodeView]) -> Option<Trouble> {
    let leader = statuses(nodes).find(|other| other.role == Role::Leader && other.term == status.term)?;
    let own = leader.peers.iter().find(|peer| peer.raft_id == status.raft_id)?;
    if let Some(ms) = own.last_ack_ms.filter(|ms| leader.is_silence(*ms)) {
        return Some((
            "its answers do not arrive".into(),
            format!("{} last heard from it {} ago.", leader.id, duration(ms)),
        ));
    }
    let behind = leader.commit_index.saturating_sub(own.match_index?);
    let why = format!(
        "It lacks {} that {} has committed.",
        count_with_noun(behind, "entry", "entries"),
        leader.id
    );
    leader
        .is_far_ahead_of(own.match_index?)
        .then(|| ("it is behind".into(), why))
}

fn other_trouble(status: &NodeStatus, outvoted: &[String], summary: &ClusterSummary) -> Option<Trouble> {
    if outvoted.contains(&status.id) {
        let why = "The other clocks outvote it, so it does not affect cluster time. The Time page has the measurements.";
        return Some(("its clock is wrong".into(), why.into()));
    }
    let silent = status
        .peers
        .iter()
        .filter(|peer| !peer.connected || peer.last_ack_ms.is_some_and(|ms| status.is_silence(ms)));
    let silent: Vec<&str> = silent.map(|peer| peer.id.as_str()).collect();
    if status.role == Role::Leader && !silent.is_empty() {
        let why = "It commits as long as a majority answers, and sends the missing entries later.";
        return Some((format!("it cannot reach {}", join_with_and(&silent)), why.into()));
    }
    let mut voters = summary.verdict.voters.iter();
    if voters.any(|voter| voter.id == status.id && voter.trouble == Some(status::Trouble::Apart)) {
        let why = "If the leader fails, these nodes cannot elect each other.";
        return Some(("it does not reach all other voters".into(), why.into()));
    }
    if !status.warnings.is_empty() {
        return Some((
            "it has a warning".into(),
            quote_report(&status.warnings.join("; ")),
        ));
    }
    let why = "Its log is intact again.";
    (status.storage.repairs > 0).then(|| ("its disk has damaged data".into(), why.into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use wiber_api::fixture::{killed_node, live_node, with_members};

    fn headline_of_n2(change: impl FnOnce(&mut [NodeView])) -> String {
        let mut nodes = [
            live_node("n1", Role::Leader, 7),
            live_node("n2", Role::Follower, 7),
            live_node("n3", Role::Follower, 7),
        ];
        nodes[1].status.as_mut().unwrap().leader = Some("n1".into());
        change(&mut nodes);
        with_members(&mut nodes, &["n1", "n2", "n3"], 3);
        let headline = headline("n2", &nodes, None, &[]);
        format!("{}: {}", headline.plain_text(), headline.explanation)
    }

    #[test]
    fn a_slow_disk_delays_publishers_only_if_every_majority_needs_it() {
        let text = headline_of_n2(|nodes| nodes[1].slow_flush_us = Some(31_000));
        assert!(
            text.contains("its disk is slow") && text.contains("n1 and n3 are a majority"),
            "{text}"
        );
        let text = headline_of_n2(|nodes| {
            (nodes[1].slow_flush_us, nodes[2]) = (Some(31_000), killed_node("n3", true));
        });
        assert!(text.ends_with("publishers wait for it."), "{text}");
    }

    #[test]
    fn damage_is_named_until_it_is_repaired_and_the_disk_stays_suspect() {
        let with = |change: fn(&mut status::StorageStatus)| {
            headline_of_n2(|nodes| change(&mut nodes[1].status.as_mut().unwrap().storage))
        };
        let text = with(|storage| storage.damage = Some("1.seg".into()));
        assert!(text.ends_with("its log is damaged: It reports: 1.seg."), "{text}");
        assert!(with(|storage| storage.lost_tail = Some("n1".into())).contains("is in doubt"));
        assert!(with(|storage| storage.repairs = 2).contains("repaired 2"));
        let text = headline_of_n2(|nodes| (nodes[1].live, nodes[1].repair) = (false, Some("1.seg".into())));
        assert!(text.starts_with("n2 is repairing: It reports: 1.seg."), "{text}");
    }

    #[test]
    fn the_headline_names_the_role_and_the_trouble() {
        assert!(headline_of_n2(|_| {}).starts_with("n2 follows n1 in term 7 · no trouble found"));
        assert!(
            headline_of_n2(|nodes| nodes[1] = killed_node("n2", false))
                .starts_with("n2 has failed: Its process ended")
        );
        assert!(
            headline_of_n2(|nodes| nodes[1].status.as_mut().unwrap().leader = None)
                .contains("hears no leader")
        );
        let behind = headline_of_n2(|nodes| {
            let leader = nodes[0].status.as_mut().unwrap();
            (leader.commit_index, leader.peers[0].match_index) = (5_000, Some(9));
        });
        assert!(behind.contains("it is behind: It lacks 4,991"), "{behind}");
    }
}
