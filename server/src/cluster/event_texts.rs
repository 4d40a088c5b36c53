//! Writes the texts of cluster events.
//!
//! A text starts with the name of the node and ends with the consequence, if there is one. Only elections, started and
//! ended nodes, nodes that form or join a cluster, and problems that may need an operator become cluster events.
//! Everything else is only in the trace.

mod reports;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use wiber_api::{
    node_state::ClusterSummary,
    view::NodeView,
    words::{age, join_with_and},
};
use wiber_protocol::members::tolerated_failures;

pub(super) use self::reports::{event_from_trace, events_from_status, non_participation_event};

/// An action of the gateway on a node, or a change that the gateway noticed in the node's process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum GatewayAction {
    Started {
        pid: u32,
    },
    StartFailed {
        why: String,
    },
    /// The gateway found a running node. `by_gateway` is true if an earlier gateway process started the node.
    Found {
        pid: u32,
        by_gateway: bool,
    },
    /// The node's process ended. `how` describes the end, for example `exit status 1`, or `stopped through the gateway`
    /// if the end was expected.
    Ended {
        how: String,
        expected: bool,
    },
    /// A node no longer answers on its admin port, and the gateway does not watch the node's process.
    Silent {
        host: String,
    },
}

/// A cluster event without its sequence number and its time, which are added later.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct EventText {
    pub(super) term: u64,
    pub(super) text: String,
    /// Whether the event may need the attention of an operator.
    pub(super) alarm: bool,
}

/// The state of all nodes at the time of the event.
pub(super) struct EventContext<'a> {
    pub(super) nodes: Vec<&'a NodeView>,
}

impl EventContext<'_> {
    /// Writes the text of the cluster event for an action on a node. If the node was lost while it was the leader,
    /// `led_term` is its term.
    pub(super) fn describe(&self, node: usize, action: &GatewayAction, led_term: Option<u64>) -> EventText {
        let id = &self.nodes[node].id;
        let say = |text: String, alarm: bool| EventText {
            term: led_term.unwrap_or_else(|| self.term()),
            text,
            alarm,
        };
        match action {
            GatewayAction::Started { pid } => say(format!("{id} was started (process {pid})."), false),
            GatewayAction::StartFailed { why } => say(format!("{id} could not be started: {why}."), true),
            GatewayAction::Found {
                pid,
                by_gateway: true,
            } => say(
                format!("{id} was found running (process {pid}); an earlier gateway had started it."),
                false,
            ),
            GatewayAction::Found {
                pid,
                by_gateway: false,
            } => say(
                format!("{id} was found running (process {pid}), started by hand."),
                false,
            ),
            GatewayAction::Ended { how, expected } => {
                let leading = while_leading_suffix(led_term);
                let text = if *expected {
                    format!("{id} was {how}{leading}")
                } else {
                    format!("{id} exited unexpectedly{leading}: {how}")
                };
                let (left, no_majority) = self.describe_remaining_voters(node);
                say(format!("{text}. {left}"), !expected || no_majority)
            }
            GatewayAction::Silent { host } => {
                let (left, _) = self.describe_remaining_voters(node);
                say(
                    format!(
                        "{id} no longer answers on {host}{}. {left}",
                        while_leading_suffix(led_term)
                    ),
                    true,
                )
            }
        }
    }

    /// Writes the text for a node whose process still exists but sends no status. The event is listed with the time and
    /// the term of the node's last status.
    pub(super) fn describe_silence(&self, node: usize, led_term: Option<u64>) -> EventText {
        let NodeView { id, status, .. } = self.nodes[node];
        let (left, _) = self.describe_remaining_voters(node);
        EventText {
            term: status.as_ref().map_or(0, |status| status.term),
            text: format!("{id} fell silent{}. {left}", while_leading_suffix(led_term)),
            alarm: true,
        }
    }

    /// Writes the text for a silent node that sends a status again at `at_ms`.
    pub(super) fn describe_return(&self, node: usize, at_ms: i64) -> EventText {
        let NodeView { id, status_at_ms, .. } = self.nodes[node];
        let silent_ms = status_at_ms.map_or(0, |since_ms| at_ms.abs_diff(since_ms));
        EventText {
            term: self.term(),
            text: format!("{id} answers again after {}.", age(silent_ms)),
            alarm: false,
        }
    }

    /// Writes the text of the cluster event for a change of the voters. `before` and `after` are their names.
    pub(super) fn describe_voters(&self, before: &BTreeSet<String>, after: &BTreeSet<String>) -> EventText {
        let names = |names: Vec<&String>| join_with_and(&names);
        let (gained, lost): (Vec<_>, Vec<_>) = (
            after.difference(before).collect(),
            before.difference(after).collect(),
        );
        let change = match (gained.is_empty(), lost.is_empty()) {
            (false, true) => format!("{} can vote now", names(gained)),
            (false, false) => format!("{} can vote now, in place of {}", names(gained), names(lost)),
            _ => format!("{} can no longer vote", names(lost)),
        };
        let (voters, failures) = (after.len(), tolerated_failures(after.len()));
        let noun = if voters == 1 { "voter" } else { "voters" };
        EventText {
            term: self.term(),
            text: format!("{change}. {voters} {noun}: {failures} may fail."),
            alarm: false,
        }
    }

    /// Returns the highest term that any node reported.
    fn term(&self) -> u64 {
        self.nodes
            .iter()
            .filter_map(|node| node.status.as_ref())
            .map(|status| status.term)
            .max()
            .unwrap_or(0)
    }

    /// Returns a text that says how many voters still run without the node `gone`, and whether the majority is lost.
    fn describe_remaining_voters(&self, gone: usize) -> (String, bool) {
        let summary =
            ClusterSummary::of_nodes(&self.nodes.iter().map(|node| (*node).clone()).collect::<Vec<_>>());
        let others = summary.answering().filter(|id| **id != self.nodes[gone].id);
        let (alive, all) = (others.count(), summary.voters);
        let majority = all / 2 + 1;
        let text = match alive.cmp(&majority) {
            std::cmp::Ordering::Less => format!("{alive} of {all} alive: no majority."),
            std::cmp::Ordering::Equal => {
                format!("{alive} of {all} alive: one more failure loses the majority.")
            }
            std::cmp::Ordering::Greater => format!("{alive} of {all} alive."),
        };
        (text, alive < majority)
    }
}

fn while_leading_suffix(led_term: Option<u64>) -> String {
    led_term.map_or_else(String::new, |term| format!(" while leading term {term}"))
}
