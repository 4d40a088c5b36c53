//! The headline of the Time page. It says whether the clocks agree, and what this means for programs that use cluster
//! time.

use wiber_api::{
    injected::clock_fault as injected,
    node_state::{ClusterSummary, Colour},
    view::NodeView,
    words::{NBSP, ahead_of_or_behind, count_word, count_word_capital, error_bound, join_with_and},
};

use super::clocks::{Agreement, Clocks, OffsetOrigin};
use crate::ui::headline::{Headline, Piece, coloured, no_status, plain, unknown};

pub fn headline(nodes: &[NodeView], clocks: &Clocks) -> Headline {
    let summary = ClusterSummary::of_nodes(nodes);
    if summary.nodes.is_empty() {
        unknown()
    } else if summary.running.is_empty() {
        all_stopped_headline(&summary)
    } else if summary.live.is_empty() {
        no_status(nodes)
    } else if clocks.origin != OffsetOrigin::ClusterTime && has_just_started(nodes) {
        measuring_headline(clocks)
    } else if clocks.origin != OffsetOrigin::ClusterTime {
        unsynchronised_headline(clocks)
    } else if clocks.outvoted.is_empty() {
        agreed_headline(nodes, clocks)
    } else {
        outvoted_headline(nodes, clocks)
    }
}

/// A node can need this many milliseconds after its start to learn cluster time.
const STARTUP_MS: u64 = 5_000;

fn has_just_started(nodes: &[NodeView]) -> bool {
    nodes
        .iter()
        .filter_map(NodeView::live_status)
        .any(|status| status.uptime_ms < STARTUP_MS)
}

/// Returns the largest error bound of cluster time that a live node reports, in milliseconds.
pub fn largest_bound_ms(nodes: &[NodeView]) -> Option<f64> {
    nodes
        .iter()
        .filter_map(|node| node.live_status()?.clock.error_bound_ms)
        .reduce(f64::max)
}

fn all_stopped_headline(summary: &ClusterSummary) -> Headline {
    let clause = match summary.nodes.len() {
        1 => "One clock, and its node does not run".to_owned(),
        count => format!(
            "{} clocks, and none of their nodes runs",
            count_word_capital(count)
        ),
    };
    Headline::new(
        vec![vec![plain(clause)]],
        "Running nodes compare their clocks. The offsets are known within a second after the cluster starts.",
    )
}

fn error_bound_clause(nodes: &[NodeView]) -> Vec<Piece> {
    let bound = largest_bound_ms(nodes).map_or_else(|| "±".to_owned() + "?", error_bound);
    vec![plain(format!("Cluster time is known to {bound}"))]
}

fn agreed_headline(nodes: &[NodeView], clocks: &Clocks) -> Headline {
    let (agreeing, all) = (clocks.names(Agreement::Agrees).len(), clocks.clocks.len());
    let verb = if agreeing == 1 && all == 1 {
        "clock agrees"
    } else {
        "clocks agree"
    };
    let mut clauses = vec![
        error_bound_clause(nodes),
        vec![plain(format!("{agreeing} of {all} {verb}"))],
    ];
    let waiting = clocks.names(Agreement::Unsynchronised);
    if !waiting.is_empty() {
        clauses.push(vec![plain(format!(
            "{} not synchronised yet",
            with_verb(&waiting, "is", "are")
        ))]);
    }
    let offline = clocks.names(Agreement::Offline);
    let mut explanation = if all == 1 {
        "There is no other clock: cluster time is this machine’s.".to_owned()
    } else {
        "No measured clock is wrong. The nodes compare their clocks and stamp messages with the time that most agree on."
            .to_owned()
    };
    if let Some(offset_ms) = common_offset_ms(clocks) {
        explanation = format!(
            "The clocks agree, and cluster time is {} them. It moves towards them slowly, so that it never jumps.",
            ahead_of_or_behind(-offset_ms)
        );
    }
    if !offline.is_empty() {
        let spare = agreeing.saturating_sub(clocks.majority());
        let warning = if spare == 0 {
            " If another clock fails, no majority remains."
        } else {
            ""
        };
        explanation = format!(
            "{} offline. {explanation}{warning}",
            with_verb(&offline, "is", "are")
        );
    }
    Headline::new(clauses, explanation)
}

/// Returns the smallest offset of several clocks, if all their error bars lie on one side of cluster time.
fn common_offset_ms(clocks: &Clocks) -> Option<f64> {
    let all: Vec<_> = clocks.clocks.iter().filter_map(|clock| clock.estimate).collect();
    let is_one_sided =
        all.iter().all(|of| of.lowest_ms() > 0.0) || all.iter().all(|of| of.highest_ms() < 0.0);
    let offsets = all
        .iter()
        .map(|of| of.offset_ms)
        .filter(|_| is_one_sided && all.len() > 1);
    offsets.min_by(|one, other| one.abs().total_cmp(&other.abs()))
}

fn outvoted_headline(nodes: &[NodeView], clocks: &Clocks) -> Headline {
    let names: Vec<&str> = clocks.outvoted.iter().map(|one| one.id.as_str()).collect();
    let agreeing = clocks.names(Agreement::Agrees).len();
    let clause = if let [one] = &clocks.outvoted[..] {
        // Show the clock's measured offset. Without a measurement, show how far the clock is outside the time range on
        // which the majority of clocks agree.
        let off_ms = clocks
            .clock(&one.id)
            .and_then(|clock| clock.estimate)
            .map_or(one.off_ms, |estimate| estimate.offset_ms);
        vec![
            coloured(format!("{}’s clock is outvoted:", one.id), Colour::Alarm),
            plain(format!(
                " {} the {} that agree",
                ahead_of_or_behind(off_ms),
                count_word(agreeing)
            )),
        ]
    } else {
        vec![
            coloured(
                format!("The clocks of {} are outvoted", join_with_and(&names)),
                Colour::Alarm,
            ),
            plain(format!(" by the {} that agree", count_word(agreeing))),
        ]
    };
    let is_injected = |node: &NodeView| {
        let clock = node.status.as_ref().map(|status| &status.clock);
        clocks.is_outvoted(&node.id) && clock.and_then(injected).is_some()
    };
    let advice = if nodes.iter().filter(|node| is_injected(node)).count() == names.len() {
        "This fault was injected on purpose."
    } else {
        "Check the time service there."
    };
    Headline::new(
        vec![clause, error_bound_clause(nodes)],
        format!(
            "{} the wrong time. {advice} Messages keep their order, and their corrected time follows the clocks that agree.",
            with_verb(&names, "has", "have")
        ),
    )
}

fn measuring_headline(clocks: &Clocks) -> Headline {
    let reference = clocks.reference.as_deref().unwrap_or_default();
    Headline::new(
        vec![vec![plain(format!(
            "Measuring: {reference} reaches {} of {} clocks so far",
            clocks.reachable,
            clocks.clocks.len()
        ))]],
        "The nodes have just started and are measuring each other's clocks.",
    )
}

fn unsynchronised_headline(clocks: &Clocks) -> Headline {
    let (reachable, all) = (clocks.reachable, clocks.clocks.len());
    let reference = clocks.reference.as_deref().unwrap_or_default();
    let rest = if reachable >= clocks.majority() && reachable > 1 {
        format!(" {reference} reaches {reachable} of {all} clocks, and no majority of them agrees")
    } else {
        format!(" {reference} reaches {reachable} of {all} clocks")
    };
    let reason = clocks
        .clock(reference)
        .and_then(|clock| clock.reason.as_deref())
        .unwrap_or_default();
    let explanation = format!(
        "{} Until a majority of clocks agrees, the times of messages may be wrong by any amount. Their order and safety do not depend on clocks.",
        with_full_stop(reason)
    );
    Headline::new(
        vec![vec![coloured("Unsynchronised:", Colour::Alarm), plain(rest)]],
        explanation.trim_start(),
    )
}

fn with_verb(names: &[&str], one: &str, many: &str) -> String {
    format!(
        "{}{NBSP}{}",
        join_with_and(names),
        if names.len() == 1 { one } else { many }
    )
}

/// Adds a full stop to the sentence, unless the sentence is empty or already ends in a punctuation mark.
fn with_full_stop(sentence: &str) -> String {
    let sentence = sentence.trim();
    if sentence.is_empty() {
        return String::new();
    }
    let stop = if sentence.ends_with(['.', '!', '?']) {
        ""
    } else {
        "."
    };
    format!("{sentence}{stop}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use wiber_api::fixture::{clocks_agree, killed_node, one_wrong_clock, unstarted_node, unsynchronised};

    fn headline_and_explanation(nodes: &[NodeView]) -> (String, String) {
        let headline = headline(nodes, &Clocks::from_nodes(nodes));
        (headline.plain_text().replace(NBSP, " "), headline.explanation)
    }

    #[test]
    fn clocks_that_agree_are_shown_with_the_largest_bound() {
        assert_eq!(
            headline_and_explanation(&clocks_agree()).0,
            "Cluster time is known to ± 14 µs · 3 of 3 clocks agree"
        );
    }

    #[test]
    fn cluster_time_outside_all_error_bars_is_explained() {
        let mut nodes = clocks_agree();
        assert!(
            headline_and_explanation(&nodes)
                .1
                .starts_with("No measured clock is wrong.")
        );
        for status in nodes.iter_mut().filter_map(|node| node.status.as_mut()) {
            status.clock.offset_ms = Some(-0.4);
        }
        let explanation = headline_and_explanation(&nodes).1.replace(NBSP, " ");
        assert!(
            explanation.contains("cluster time is 400 µs ahead of them"),
            "{explanation}"
        );
    }

    #[test]
    fn an_outvoted_clock_is_named_with_its_offset_and_its_reason() {
        let (clause, explanation) = headline_and_explanation(&one_wrong_clock());
        assert_eq!(
            clause,
            "n3’s clock is outvoted: 5.000 s ahead of the two that agree · Cluster time is known to ± 14 µs"
        );
        assert!(
            explanation.starts_with("n3\u{a0}has the wrong time."),
            "{explanation}"
        );
    }

    #[test]
    fn nodes_that_have_just_started_raise_no_alarm() {
        let mut nodes = unsynchronised();
        if let Some(status) = &mut nodes[0].status {
            status.uptime_ms = 900;
        }
        assert_eq!(
            headline_and_explanation(&nodes).0,
            "Measuring: n1 reaches 1 of 3 clocks so far"
        );
    }

    #[test]
    fn a_node_on_its_own_says_how_many_clocks_it_reaches() {
        let (clause, explanation) = headline_and_explanation(&unsynchronised());
        assert_eq!(clause, "Unsynchronised: n1 reaches 1 of 3 clocks");
        assert!(explanation.starts_with("Too few clocks answer."), "{explanation}");
    }

    #[test]
    fn an_offline_clock_is_named_with_its_consequence() {
        let mut nodes = clocks_agree();
        nodes[2].live = false;
        let (clause, explanation) = headline_and_explanation(&nodes);
        assert_eq!(clause, "Cluster time is known to ± 13 µs · 2 of 3 clocks agree");
        assert!(
            explanation.starts_with("n3\u{a0}is offline.") && explanation.ends_with("no majority remains."),
            "{explanation}"
        );
    }

    #[test]
    fn without_a_live_node_the_headline_names_no_offset() {
        assert_eq!(headline_and_explanation(&[]).0, "No nodes are known");
        assert_eq!(
            headline_and_explanation(&[
                unstarted_node("n1"),
                unstarted_node("n2"),
                killed_node("n3", true)
            ])
            .0,
            "Three clocks, and none of their nodes runs"
        );
        let mut unresponsive = killed_node("n1", true);
        unresponsive.process = wiber_api::view::ProcessState::Running {
            pid: 41_000,
            by_gateway: true,
        };
        assert!(
            headline_and_explanation(&[unresponsive])
                .0
                .starts_with("Not responding:")
        );
    }
}
