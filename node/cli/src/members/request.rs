//! Requests to `/members` of the nodes.

use std::time::Duration;

use anyhow::{anyhow, bail};
use serde::Deserialize;
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};
use wiber_net::admin::{self, StatusCode};
use wiber_protocol::{
    config::NodeSpec,
    members::{ChangeRequest, HEADER_SEEN_INDEX, Members},
    status::NodeStatus,
};

use super::text::StartHint;
use crate::{
    nodes::{NodeError, OwnCluster},
    output::warn,
};

/// Timeout for the answer to a change. It is longer than the nodes need for any change.
const CHANGE_TIMEOUT: Duration = Duration::from_mins(20);
/// How often the command asks for the progress of a change.
const PROGRESS_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A node counts as failed if it does not report the progress of the change for this long.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(5);
/// The command gives up after this long without an answer from any node, or without a majority.
const NO_MAJORITY_TIMEOUT: Duration = Duration::from_secs(15);
/// How long the command waits for a new node to ask to join, if that node is not in the configuration.
const UNKNOWN_NODE_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

#[derive(Deserialize)]
struct Detail {
    detail: String,
    /// Whether it is certain that nothing was changed.
    #[serde(default)]
    unchanged: bool,
}

/// When the change became blocked, or `None` if it is not blocked now. A brief block is normal and is not reported. A
/// new leader has not heard from any member yet, so for a moment it reports a lost majority.
#[derive(Default)]
struct BlockedSince(Option<Instant>);

impl BlockedSince {
    /// Records whether the change is blocked at `now`. Returns whether it has been blocked long enough to tell the
    /// user.
    fn is_blocked_long(&mut self, is_held_up: bool, now: Instant) -> bool {
        self.0 = is_held_up.then(|| self.0.unwrap_or(now));
        self.0.is_some_and(|since| now - since >= PROGRESS_POLL_INTERVAL)
    }
}

/// Asks all nodes for the members. Returns the first answer that names a leader, or else the newest answer.
pub(super) async fn list(nodes: &[NodeSpec], timeout: Duration) -> anyhow::Result<Members> {
    let mut requests = JoinSet::new();
    let own = OwnCluster::new(nodes);
    for node in nodes {
        let (node, own) = (node.clone(), own.clone());
        requests.spawn(async move {
            let answer = list_if_own_cluster(&node, &own, timeout).await;
            answer.map_err(|reason| format!("{}: {reason}", node.id))
        });
    }
    let mut newest: Option<Members> = None;
    let mut reasons = Vec::new();
    while let Some(answer) = requests.join_next().await {
        match answer? {
            Ok(members) if members.leader.is_some() => return Ok(members),
            Ok(members) => {
                let index = members.membership_index;
                if newest
                    .as_ref()
                    .is_none_or(|newest| newest.membership_index <= index)
                {
                    newest = Some(members);
                }
            }
            Err(reason) => reasons.push(reason),
        }
    }
    reasons.sort();
    newest
        .filter(|members| !members.members.is_empty())
        .ok_or_else(|| {
            if reasons.is_empty() {
                anyhow!("the nodes have not formed a cluster yet")
            } else {
                anyhow!(reasons.join("; "))
            }
        })
}

/// Like [`list_from_node`], but fails for a node of another cluster.
async fn list_if_own_cluster(
    node: &NodeSpec,
    own: &OwnCluster,
    timeout: Duration,
) -> Result<Members, NodeError> {
    let members = list_from_node(node, timeout).await?;
    own.check(node).await.map(|()| members)
}

async fn list_from_node(node: &NodeSpec, timeout: Duration) -> Result<Members, NodeError> {
    match admin::fetch(node, admin::get("/members"), timeout).await {
        Ok((StatusCode::OK, body)) => serde_json::from_slice(&body).map_err(NodeError::Json),
        Ok((code, _)) => Err(NodeError::Status(code.as_u16())),
        Err(error) => Err(NodeError::Request(error)),
    }
}

/// Sends a membership change to each node in turn, until a node answers. Returns the members after the change.
pub(super) async fn change(
    mut nodes: Vec<NodeSpec>,
    mut request: ChangeRequest,
    hint: Option<&StartHint>,
) -> anyhow::Result<Members> {
    // If a member is being removed, ask it last. It could shut down before it relays the leader's answer.
    nodes.sort_by_key(|node| node.id == request.id);
    let own = OwnCluster::new(&nodes);
    let mut failing_since = Instant::now();
    let (mut reported, mut holdup) = (None, BlockedSince::default());
    loop {
        let (mut reasons, mut no_majority) = (Vec::new(), None);
        // `is_denied` is true once a node has denied access. `may_pass` is true if another node could still carry out
        // the change.
        let (mut is_denied, mut may_pass) = (false, false);
        for node in &nodes {
            let answer = request_change(node, &own, &request, hint).await?;
            may_pass |= !matches!(&answer, Answer::NotSent(error) if !matches!(error, NodeError::NoLeader));
            is_denied |= matches!(&answer, Answer::NotSent(NodeError::Request(error)) if error.is_denied());
            let reason = match answer {
                Answer::Done(members) => return Ok(members),
                Answer::NotSent(error) => error.to_string(),
                Answer::NoMajority { reason, unchanged } => {
                    request.again |= !unchanged;
                    no_majority = Some(reason);
                    continue;
                }
                Answer::Lost(reason) => {
                    request.again = true;
                    // The node failed during the change. Restart the timeout, so that there is time to try the other
                    // nodes.
                    (failing_since, holdup) = (Instant::now(), BlockedSince::default());
                    reason
                }
            };

            reasons.push(format!("{}: {reason}", node.id));
        }
        let reason = no_majority.unwrap_or_else(|| reasons.join("; "));
        let failing = failing_since.elapsed();
        if failing >= NO_MAJORITY_TIMEOUT || (is_denied && !may_pass) {
            bail!(reason);
        }
        // Report only a lasting problem, because a new leader is usually elected quickly.
        if holdup.is_blocked_long(true, Instant::now()) && reported.as_ref() != Some(&reason) {
            warn(&format!("waiting: {reason}"));
            reported = Some(reason);
        }
        sleep(RETRY_PAUSE).await;
    }
}

enum Answer {
    Done(Members),
    /// The node cannot be reached.
    NotSent(NodeError),
    /// The node knows no leader that has a majority.
    NoMajority {
        reason: String,
        unchanged: bool,
    },
    /// The node's answer was lost, so it is unknown whether the change was made.
    Lost(String),
}

/// Requests a change from a node. Returns an error if the cluster refuses the change.
async fn request_change(
    node: &NodeSpec,
    own: &OwnCluster,
    request: &ChangeRequest,
    hint: Option<&StartHint>,
) -> anyhow::Result<Answer> {
    // First check that the node answers and knows a leader. The change request has a long timeout, so it would take
    // long to reveal either problem.
    let unchanged = true;
    let seen_index = match list_if_own_cluster(node, own, PROGRESS_POLL_INTERVAL).await {
        Err(reason) => return Ok(Answer::NotSent(reason)),
        Ok(members) => {
            if let Some(reason) = members.lost_majority() {
                return Ok(Answer::NoMajority { reason, unchanged });
            }
            if members.leader.is_none() {
                return Ok(Answer::NotSent(NodeError::NoLeader));
            }
            members.membership_index
        }
    };
    let mut post = admin::post("/members", serde_json::to_vec(request)?);
    post.headers_mut().insert(HEADER_SEEN_INDEX, seen_index.into());
    let answer = tokio::select! {
        biased;
        answer = admin::fetch(node, post, CHANGE_TIMEOUT) => answer,
        end = watch(node, hint) => match end {
            GiveUpReason::Silent => return Ok(Answer::Lost("it no longer answers".to_owned())),
            // Returning drops the pending HTTP request, which cancels the change.
            GiveUpReason::UnknownNode(reason) => bail!(reason),
        },
    };
    let (code, body) = match answer {
        Ok((StatusCode::OK, body)) => return Ok(Answer::Done(serde_json::from_slice(&body)?)),
        Ok(refusal) => refusal,
        Err(error) if error.is_denied() => bail!("{}: {error}", node.id),
        Err(error) => return Ok(Answer::Lost(error.to_string())),
    };
    let Detail { detail, unchanged } = serde_json::from_slice(&body).unwrap_or_else(|_| Detail {
        detail: format!("{}: HTTP {}", node.id, code.as_u16()),
        unchanged: false,
    });
    if code == StatusCode::SERVICE_UNAVAILABLE {
        let reason = detail;
        return Ok(Answer::NoMajority { reason, unchanged });
    }
    // Treat the outcome as unknown: the node may already have begun the change before the leader changed.
    if code == StatusCode::PRECONDITION_FAILED {
        return Ok(Answer::Lost(detail));
    }
    bail!(detail)
}

/// Why the command no longer waits for the answer to a change.
enum GiveUpReason {
    /// The node no longer answers.
    Silent,
    /// The new member has not asked to join, and probably does not exist.
    UnknownNode(String),
}

/// Polls `node`, and prints what the membership change is waiting for each time the reason changes. Returns when the
/// command should give up.
async fn watch(node: &NodeSpec, hint: Option<&StartHint>) -> GiveUpReason {
    let started = Instant::now();
    let mut answered = started;
    let (mut reported, mut holdup) = (None, BlockedSince::default());
    while answered.elapsed() < SILENCE_TIMEOUT {
        sleep(PROGRESS_POLL_INTERVAL).await;
        let Ok(members) = list_from_node(node, PROGRESS_POLL_INTERVAL).await else {
            continue;
        };
        answered = Instant::now();
        let mut progress = members.lost_majority().map(|reason| format!("waiting: {reason}"));
        if !holdup.is_blocked_long(progress.is_some(), answered) && progress.is_some() {
            continue;
        }
        if let Some(hint) = hint.filter(|_| progress.is_none()) {
            progress = hint.progress(&members);
            if hint.awaits_start(&members) {
                if let Some(unknown) = hint
                    .unknown_member_text()
                    .filter(|_| started.elapsed() >= UNKNOWN_NODE_TIMEOUT)
                {
                    return GiveUpReason::UnknownNode(unknown);
                }
                if let Some(status) = status_of(hint).await {
                    progress = Some(hint.running_member_text(&status));
                }
            }
        }
        if let Some(text) = &progress
            && progress != reported
        {
            warn(text);
            reported = progress;
        }
    }
    GiveUpReason::Silent
}

/// Returns the status of the new member if it runs.
async fn status_of(hint: &StartHint) -> Option<NodeStatus> {
    let node = hint.node.as_ref()?;
    let (_, body) = admin::fetch(node, admin::get("/status"), PROGRESS_POLL_INTERVAL)
        .await
        .ok()?;
    let status: NodeStatus = serde_json::from_slice(&body).ok()?;
    (status.id == node.id).then_some(status)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_majority_that_is_missed_only_once_is_not_reported() {
        let (mut holdup, mut now) = (BlockedSince::default(), Instant::now());
        let told = [true, false, true, true].map(|is_held_up| {
            now += PROGRESS_POLL_INTERVAL;
            holdup.is_blocked_long(is_held_up, now)
        });
        assert_eq!(told, [false, false, false, true]);
    }
}
