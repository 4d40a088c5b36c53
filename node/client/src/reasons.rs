//! Combines the errors of all nodes into one error text. Unreachable nodes are listed last, because the answers of
//! running nodes are more informative.

use std::{collections::BTreeMap, fmt};

use wiber_protocol::{denial, line::Reply};

use crate::connection_error::ConnectionError;

/// Why one node did not execute a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    /// The node answered with an error.
    Said(String),
    /// The node did not answer in time. It may have received the command.
    Silent(String),
    /// The connection failed, so the command was not sent.
    Unreached(String),
}

impl Reason {
    /// Converts a node's error answer to a readable reason.
    pub(crate) fn from_error_line(line: &str) -> Self {
        Self::Said(match Reply::parse(line) {
            Some(Reply::NotLeader) => "no leader is known".to_owned(),
            Some(Reply::TimeoutWaitingCommit) => "not committed in time".to_owned(),
            Some(Reply::Redirect { host, port }) => format!("cannot reach the leader at {host}:{port}"),
            Some(Reply::Unavailable { reason: text } | Reply::Refused { text }) => text.to_owned(),
            _ if line.starts_with("HTTP/") => {
                "this is an HTTP port, not the client port of a node".to_owned()
            }
            _ => format!("answered `{line}`"),
        })
    }

    pub(crate) fn no_answer_in_time() -> Self {
        Self::Silent("no answer in time".to_owned())
    }

    pub(crate) fn behind_the_cluster() -> Self {
        Self::Said("has not delivered the newest records in time".to_owned())
    }
}

impl ConnectionError {
    /// Converts a node's error answer.
    pub(crate) fn from_answer(line: &str) -> Self {
        match Reason::from_error_line(line).to_string() {
            text if denial::is_of_connection(&text) => Self::Denied(text),
            text => Self::Refused(text),
        }
    }

    /// Returns why a command was not sent.
    pub(crate) fn not_sent_reason(&self) -> Reason {
        match self {
            Self::Denied(text) | Self::Refused(text) => Reason::Said(text.clone()),
            Self::Connect(..) | Self::ClusterReplaced => Reason::Unreached(self.to_string()),
            _ => Reason::Silent(self.to_string()),
        }
    }
}

impl From<Failure> for Reason {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::NotSent(reason) => reason,
            Failure::Lost(reason) => Self::Silent(reason),
        }
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Said(text) | Self::Silent(text) | Self::Unreached(text)) = self;
        f.write_str(text)
    }
}

/// For each node, the reason why it did not execute the command.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reasons {
    /// The reasons, by the node's position in the configuration.
    nodes: BTreeMap<usize, NodeErrors>,
}

#[derive(Clone, Debug)]
struct NodeErrors {
    /// The error of the latest attempt whose outcome is unknown: this node might have executed the command.
    open: Option<Reason>,
    last: Reason,
}

/// The categories of errors, in the order that the error text lists them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ListingOrder {
    /// The command may have taken effect at this node.
    Open,
    Said,
    Silent,
    Unreached,
}

impl NodeErrors {
    fn rank(&self) -> ListingOrder {
        match (&self.open, &self.last) {
            (Some(_), _) => ListingOrder::Open,
            (None, Reason::Said(_)) => ListingOrder::Said,
            (None, Reason::Silent(_)) => ListingOrder::Silent,
            (None, Reason::Unreached(_)) => ListingOrder::Unreached,
        }
    }

    fn text(&self) -> String {
        match &self.open {
            Some(open) if *open != self.last => format!("{open}, then {}", self.last),
            _ => self.last.to_string(),
        }
    }
}

impl Reasons {
    /// Stores the error of an attempt that had no effect.
    pub(crate) fn record_no_effect(&mut self, node: usize, reason: Reason) {
        // The deadline can end an attempt before its connection is refused again. The earlier refusal says more.
        let was_unreached =
            (self.nodes.get(&node)).is_some_and(|noted| matches!(noted.last, Reason::Unreached(_)));
        if was_unreached && reason == Reason::no_answer_in_time() {
            return;
        }
        let open = self.nodes.remove(&node).and_then(|noted| noted.open);
        self.nodes.insert(node, NodeErrors { open, last: reason });
    }

    /// Stores the error of an attempt that may have taken effect.
    pub(crate) fn record_unknown_outcome(&mut self, node: usize, reason: Reason) {
        let open = Some(reason.clone());
        self.nodes.insert(node, NodeErrors { open, last: reason });
    }

    /// Whether at least one node could be reached.
    pub(crate) fn is_any_reached(&self) -> bool {
        self.nodes
            .values()
            .any(|noted| noted.rank() < ListingOrder::Unreached)
    }

    /// Returns the text of a denial if the cluster as a whole denies access: all `count` nodes were tried, and every
    /// reachable one denied the connection. Returns `None` if none was reachable.
    ///
    /// One node's denial is not enough while others might accept, because that node could have an expired certificate
    /// or an outdated list of users.
    pub(crate) fn denial(&self, count: usize) -> Option<String> {
        let mut found = None;
        for noted in self.nodes.values() {
            match (&noted.open, &noted.last) {
                (None, Reason::Said(text)) if denial::is_of_connection(text) => found = Some(text),
                (None, Reason::Unreached(_)) => {}
                _ => return None,
            }
        }
        found.filter(|_| self.nodes.len() >= count).cloned()
    }

    /// Stores why the connection of a subscription or of a group member ended, and returns [`Self::denial`].
    pub(crate) fn record_disconnect(
        &mut self,
        node: usize,
        error: &ConnectionError,
        count: usize,
    ) -> Option<String> {
        if matches!(error, ConnectionError::Denied(_) | ConnectionError::Connect(..)) {
            self.record_no_effect(node, error.not_sent_reason());
        } else {
            self.clear();
        }
        self.denial(count)
    }

    /// Removes the reasons of all nodes, after a success.
    pub(crate) fn clear(&mut self) {
        self.nodes.clear();
    }

    /// Keeps only the errors of nodes that may have executed the command.
    pub(crate) fn retain_unknown_outcomes(&mut self) {
        self.nodes.retain(|_, noted| noted.open.is_some());
    }

    /// Joins the errors of all nodes into one text. Details of connection errors are left out if some node was reached.
    /// They are always kept for a node that might have executed the command.
    pub(crate) fn to_error_text(&self, name: impl Fn(usize) -> String) -> String {
        if self.nodes.is_empty() {
            return "the deadline had already passed".to_owned();
        }
        let is_told_more = self.is_any_reached();
        let mut parts: Vec<(ListingOrder, String, Vec<String>)> = Vec::new();
        for (node, noted) in &self.nodes {
            let rank = noted.rank();
            let text = match rank {
                ListingOrder::Unreached if is_told_more => "cannot be reached".to_owned(),
                _ => noted.text(),
            };
            let same = parts.iter_mut().find(|part| (part.0, &part.1) == (rank, &text));
            match same {
                Some((_, _, names)) => names.push(name(*node)),
                None => parts.push((rank, text, vec![name(*node)])),
            }
        }
        parts.sort_by_key(|part| part.0);
        let parts: Vec<String> = parts
            .into_iter()
            .map(|(_, text, names)| format!("{}: {text}", names.join(", ")))
            .collect();
        parts.join("; ")
    }
}

/// Why a command got no answer.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The command was not sent, so it had no effect.
    NotSent(Reason),
    /// The command was sent and may have taken effect.
    Lost(String),
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error_answer(line: &str) -> Reason {
        Reason::from_error_line(line)
    }

    fn lost_connection() -> Reason {
        Reason::Silent("the node closed the connection".to_owned())
    }

    fn unreachable_at(port: u16) -> Reason {
        Reason::Unreached(format!("cannot connect to 127.0.0.1:{port}: connection refused"))
    }

    /// Checks that the errors in `noted` give the text `expected`. Nodes are counted from 1.
    fn assert_error_text(noted: &[(usize, Reason)], expected: &str) {
        let mut reasons = Reasons::default();
        for (node, reason) in noted {
            reasons.record_no_effect(*node, reason.clone());
        }
        assert_eq!(reasons.to_error_text(|node| format!("n{node}")), expected);
    }

    #[test]
    fn a_denial_is_final_only_if_no_other_node_may_serve() {
        let mut reasons = Reasons::default();
        reasons.record_no_effect(0, error_answer("ERR unauthorized: wrong"));
        reasons.record_no_effect(1, unreachable_at(9102));
        assert_eq!(reasons.denial(3), None);
        reasons.record_no_effect(2, error_answer("ERR not_leader"));
        assert_eq!(reasons.denial(3), None);
        reasons.record_no_effect(2, unreachable_at(9103));
        assert_eq!(reasons.denial(3).as_deref(), Some("unauthorized: wrong"));
        reasons.record_unknown_outcome(1, lost_connection());
        reasons.record_no_effect(1, unreachable_at(9102));
        assert_eq!(reasons.denial(3), None, "the command may have taken effect");
    }

    #[test]
    fn an_attempt_that_the_deadline_ends_does_not_hide_a_refused_connection() {
        let mut reasons = Reasons::default();
        reasons.record_no_effect(0, error_answer("ERR not_leader"));
        reasons.record_no_effect(1, unreachable_at(9102));
        reasons.record_no_effect(1, Reason::no_answer_in_time());
        assert_eq!(
            reasons.to_error_text(|node| format!("n{}", node + 1)),
            "n1: no leader is known; n2: cannot be reached"
        );
    }

    #[test]
    fn answers_come_before_unreachable_nodes_in_any_order_of_attempts() {
        assert_error_text(
            &[
                (1, error_answer("ERR not_leader")),
                (2, unreachable_at(9102)),
                (3, unreachable_at(9103)),
            ],
            "n1: no leader is known; n2, n3: cannot be reached",
        );
        assert_error_text(
            &[
                (2, unreachable_at(9102)),
                (3, lost_connection()),
                (1, error_answer("ERR unavailable no majority answered")),
            ],
            "n1: no majority answered; n3: the node closed the connection; n2: cannot be reached",
        );
        assert_error_text(
            &[
                (1, error_answer("ERR not_leader")),
                (3, error_answer("ERR not_leader")),
                (2, error_answer("REDIRECT 127.0.0.1 9103")),
            ],
            "n1, n3: no leader is known; n2: cannot reach the leader at 127.0.0.1:9103",
        );
        assert_error_text(
            &[
                (1, error_answer("ERR cannot_read a sector")),
                (2, Reason::no_answer_in_time()),
                (3, error_answer("PONG")),
            ],
            "n1: cannot_read a sector; n3: answered `PONG`; n2: no answer in time",
        );
    }

    #[test]
    fn if_no_node_can_be_reached_the_connection_errors_are_included() {
        assert_error_text(
            &[(1, unreachable_at(9101)), (2, unreachable_at(9102))],
            "n1: cannot connect to 127.0.0.1:9101: connection refused; \
             n2: cannot connect to 127.0.0.1:9102: connection refused",
        );
        assert_error_text(&[], "the deadline had already passed");
    }

    #[test]
    fn the_last_reason_of_a_node_counts_and_open_attempts_come_first() {
        assert_error_text(
            &[
                (1, error_answer("ERR not_leader")),
                (2, unreachable_at(9102)),
                (1, unreachable_at(9101)),
                (2, lost_connection()),
            ],
            "n2: the node closed the connection; n1: cannot be reached",
        );
        let mut reasons = Reasons::default();
        reasons.record_no_effect(0, error_answer("ERR not_leader"));
        reasons.record_unknown_outcome(1, Reason::no_answer_in_time());
        reasons.record_unknown_outcome(2, error_answer("ERR timeout_waiting_commit"));
        reasons.record_no_effect(1, unreachable_at(9102));
        assert_eq!(
            reasons.to_error_text(|node| format!("n{}", node + 1)),
            "n2: no answer in time, then cannot connect to 127.0.0.1:9102: connection refused; \
             n3: not committed in time; n1: no leader is known"
        );
        reasons.retain_unknown_outcomes();
        assert_eq!(
            reasons.to_error_text(|node| format!("n{}", node + 1)),
            "n2: no answer in time, then cannot connect to 127.0.0.1:9102: connection refused; \
             n3: not committed in time"
        );
        reasons.clear();
        assert_eq!(
            reasons.to_error_text(|_| String::new()),
            "the deadline had already passed"
        );
    }
}
