//! Sends a command that changes the cluster's data. If a node gives no definite answer, the client tries the next node,
//! until the deadline passes.
//!
//! A node that does not answer might still have executed the command. So the client resends the command only if it is
//! idempotent, as a publish is. Before resending, the client [revokes](crate::revoke) the first copy.
//!
//! If no node gives a definite answer, the error is *unavailable* if the command certainly had no effect, and *unknown*
//! otherwise.

use bytes::Bytes;
use tokio::time::{Instant, sleep, timeout_at};
use wiber_protocol::line::Reply;

use crate::{
    Inner,
    dialer::ClusterId,
    link::Answer,
    reasons::{Failure, Reason, Reasons},
};

/// Whether it is safe to resend a command after a node did not answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Idempotency {
    /// A second execution of the command changes nothing.
    Idempotent,
    /// A second execution could undo a change that another client has made meanwhile.
    NotIdempotent,
}

/// The result of sending a command to one node.
pub(crate) enum Outcome<T> {
    /// The node gave a definite answer: a success or an error.
    Done(T),
    /// The command certainly had no effect. `hint` is the node to try next, if the answer named one.
    NotDone { reason: Reason, hint: Option<usize> },
    /// The command may have taken effect.
    Unknown { reason: Reason },
}

impl<T> Outcome<T> {
    pub(crate) fn map<U>(self, change: impl FnOnce(T) -> U) -> Outcome<U> {
        match self {
            Self::Done(result) => Outcome::Done(change(result)),
            Self::NotDone { reason, hint } => Outcome::NotDone { reason, hint },
            Self::Unknown { reason } => Outcome::Unknown { reason },
        }
    }
}

impl<T> From<Failure> for Outcome<T> {
    fn from(failure: Failure) -> Self {
        let is_lost = matches!(failure, Failure::Lost(_));
        let reason = failure.into();
        if is_lost {
            Self::Unknown { reason }
        } else {
            Self::NotDone { reason, hint: None }
        }
    }
}

/// No node gave a definite answer to a command. The text says for each node what went wrong.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum GaveUp {
    /// The command certainly had no effect.
    Unavailable(String),
    /// The command may have taken effect, or may still do so.
    Unknown(String),
    /// A password or a certificate was refused, so the command had no effect.
    Denied(String),
}

impl Inner {
    /// Sends `command` to one node after the other, until one gives a definite answer or the time `until` is reached.
    ///
    /// `judge` turns a node's answer into an [`Outcome`]. Its second argument is true if an earlier attempt may have
    /// taken effect.
    pub(crate) async fn retry_until<T>(
        &self,
        command: &Bytes,
        repeat: Idempotency,
        until: Instant,
        judge: impl Fn(&Answer, bool) -> Outcome<T>,
    ) -> Result<T, GaveUp> {
        self.retry_in_cluster(None, command, repeat, until, judge).await
    }

    /// Like [`Self::retry_until`]. If `cluster` is set, the command is sent only to nodes of that cluster.
    pub(crate) async fn retry_in_cluster<T>(
        &self,
        cluster: Option<&ClusterId>,
        command: &Bytes,
        repeat: Idempotency,
        until: Instant,
        judge: impl Fn(&Answer, bool) -> Outcome<T>,
    ) -> Result<T, GaveUp> {
        let judge = &judge;
        let attempt = |node, is_open| {
            self.attempt(node, cluster, command.clone(), until, move |answer: &Answer| {
                judge(answer, is_open)
            })
        };
        self.retry_with(repeat, until, attempt).await
    }

    /// Like [`Self::retry_until`], for a command that is safe to repeat in any cluster.
    pub(crate) async fn retry_idempotent<T>(
        &self,
        command: &Bytes,
        until: Instant,
        judge: impl Fn(&Answer, bool) -> Outcome<T>,
    ) -> Result<T, GaveUp> {
        let judge = &judge;
        let attempt = |node, is_open| {
            self.attempt(node, None, command.clone(), until, move |answer: &Answer| {
                judge(answer, is_open)
            })
        };
        self.retry_with(Idempotency::Idempotent, until, attempt).await
    }

    /// Like [`Self::retry_until`], but calls `try_node` for each attempt. Its arguments are the node's index, and
    /// whether an earlier attempt might have taken effect.
    pub(crate) async fn retry_with<T, F: Future<Output = Outcome<T>>>(
        &self,
        repeat: Idempotency,
        until: Instant,
        try_node: impl Fn(usize, bool) -> F,
    ) -> Result<T, GaveUp> {
        let mut backoff = self.backoff();
        let mut reasons = Reasons::default();
        let mut is_open = false;
        let mut node = self.preferred_node();
        for attempt in 1_usize.. {
            if Instant::now() >= until {
                break;
            }
            let mut next = self.next_node_after(node);
            let outcome = match self.revoke_lost(node, until).await {
                Ok(()) => try_node(node, is_open).await,
                Err(reason) => Outcome::NotDone { reason, hint: None },
            };
            match outcome {
                Outcome::Done(result) => {
                    self.set_preferred_node(node);
                    return Ok(result);
                }
                Outcome::NotDone { reason, hint } => {
                    reasons.record_no_effect(node, reason);
                    next = hint.unwrap_or(next);
                }
                Outcome::Unknown { reason } => {
                    reasons.record_unknown_outcome(node, reason);
                    is_open = true;
                    if repeat == Idempotency::NotIdempotent {
                        break;
                    }
                }
            }
            if let Some(denial) = reasons.denial(self.nodes.count()) {
                return Err(GaveUp::Denied(denial));
            }
            node = next;
            if attempt % self.nodes.count() == 0 {
                let left = until.saturating_duration_since(Instant::now());
                sleep(backoff.next().min(left)).await;
            }
        }
        let reasons = self.format_reasons(&reasons);
        Err(if is_open {
            GaveUp::Unknown(reasons)
        } else {
            GaveUp::Unavailable(reasons)
        })
    }

    async fn attempt<T>(
        &self,
        node: usize,
        cluster: Option<&ClusterId>,
        command: Bytes,
        until: Instant,
        judge: impl Fn(&Answer) -> Outcome<T>,
    ) -> Outcome<T> {
        let (to, attempt_end) = (
            self.nodes.get(node),
            Instant::now() + self.options.attempt_timeout,
        );
        let answer = timeout_at(
            until.min(attempt_end),
            to.publishes.ask(command, cluster.cloned()),
        )
        .await;
        // Mark the connection as lost only if the attempt used its full timeout. All calls share this connection, so
        // one caller's short deadline must not break it for the others.
        if answer.is_err() && attempt_end < until {
            self.dialer.lost.mark_lost(to.publishes.name());
        }
        match answer {
            Ok(Ok(answer)) => judge(&answer),
            Ok(Err(failure)) => Outcome::from(failure),
            Err(_) => Outcome::Unknown {
                reason: Reason::no_answer_in_time(),
            },
        }
    }

    /// Turns an error answer into an [`Outcome`]. Handles the errors that every command can get.
    pub(crate) fn judge_failure<T>(&self, line: &str) -> Outcome<T> {
        let not_done = |hint| Outcome::NotDone {
            reason: Reason::from_error_line(line),
            hint,
        };
        match Reply::parse(line) {
            Some(Reply::Redirect { host, port }) => not_done(self.nodes.position_of(host, port)),
            Some(Reply::NotLeader | Reply::Unavailable { .. }) => not_done(None),
            Some(Reply::Refused { text }) if text.starts_with("cannot_read") => not_done(None),
            Some(Reply::TimeoutWaitingCommit) => Outcome::Unknown {
                reason: Reason::from_error_line(line),
            },
            // An unexpected answer does not tell whether the command took effect.
            _ => Outcome::Unknown {
                reason: Reason::Said(format!("unexpected answer `{line}`")),
            },
        }
    }

    /// Formats the reasons why a command failed, with the nodes' names.
    pub(crate) fn format_reasons(&self, reasons: &Reasons) -> String {
        reasons.to_error_text(|node| self.nodes.get(node).spec.id.clone())
    }

    /// Adds the node's name in front of `reason`.
    pub(crate) fn prefix_node_name(&self, node: usize, reason: &str) -> String {
        format!("{}: {reason}", self.nodes.get(node).spec.id)
    }
}
