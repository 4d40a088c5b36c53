//! Asks the nodes whether they are ready to serve.

use std::time::Duration;

use wiber_net::admin::{self, AdminError};
use wiber_protocol::{
    config::NodeSpec,
    status::{MemberList, Role, Trouble},
};

use crate::format::escape_json_controls;

/// A node answers `/readyz` within 5 seconds, also with `network: wan`.
const TIMEOUT: Duration = Duration::from_secs(6);

/// Returns a reason for each voter that is not ready to serve. Voters without a row in `report` are checked only if
/// `asks_all` is set.
pub(super) async fn problems(report: &super::Report<'_>, asks_all: bool) -> Vec<String> {
    let voters = report.members.iter().flat_map(MemberList::voters);
    let checks = voters.map(async |voter| {
        let row = report
            .rows
            .iter()
            .find(|row| row.status().is_some_and(|status| status.raft_id == voter.raft_id));
        match row {
            Some(row) if row.status()?.storage.is_full => Some(format!("the disk of {} is full", row.id)),
            Some(row) => problem(row.id, row.address).await,
            None if asks_all => {
                problem(
                    &voter.id,
                    &NodeSpec {
                        id: voter.id.clone(),
                        host: voter.host.clone(),
                        port: voter.port,
                    },
                )
                .await
            }
            None => None,
        }
    });
    futures_util::future::join_all(checks)
        .await
        .into_iter()
        .flatten()
        .collect()
}

/// Returns the members that still copy the log: learners, and voters that the leader cannot count on yet.
pub(super) fn members_catching_up(report: &super::Report<'_>) -> Vec<String> {
    let members = report.members.iter().flat_map(|members| &members.0);
    let learners = members.filter(|member| !member.voter);
    let learners = learners.map(|member| (&member.id, Trouble::Behind));
    let voters = report.verdict.voters.iter();
    let all = learners.chain(voters.filter_map(|voter| Some((&voter.id, voter.trouble?))));
    all.filter_map(|(id, trouble)| match trouble {
        Trouble::Behind => Some(format!("{} has not copied the log yet", escape_json_controls(id))),
        Trouble::CutOff | Trouble::TailInDoubt => {
            Some(format!("{} {}", escape_json_controls(id), trouble.words()))
        }
        _ => None,
    })
    .collect()
}

/// Returns the nodes that have not joined a restored cluster yet. Until they join, they are not members.
pub(super) fn nodes_not_joined(report: &super::Report<'_>, is_configured: bool) -> Vec<String> {
    let statuses = report.rows.iter().filter_map(super::NodeRow::status);
    let advice = "start it with --rebuild, or take it out of cluster.yaml";
    statuses
        .flat_map(|status| &status.awaited)
        .filter(|id| !is_configured || report.rows.iter().any(|row| row.id == *id))
        .map(|id| {
            format!(
                "{} has not joined the new cluster yet: {advice}",
                escape_json_controls(id)
            )
        })
        .collect()
}

/// Returns the members whose `cluster.yaml` the leader has not yet compared with its own. The retention setting is not
/// final until it has.
///
/// Skips members that do not answer or do not report their configuration.
pub(super) fn members_not_compared(report: &super::Report<'_>) -> Vec<String> {
    let statuses = || report.rows.iter().filter_map(super::NodeRow::status);
    let leaders = statuses().filter(|status| status.role == Role::Leader);
    let unknown =
        leaders.flat_map(|leader| leader.configuration.iter().flat_map(|known| &known.not_compared));
    unknown
        .filter(|id| statuses().any(|status| status.id == **id && status.configuration.is_some()))
        .map(|id| {
            format!(
                "the leader has not read the cluster.yaml of {} yet",
                escape_json_controls(id)
            )
        })
        .collect()
}

/// Returns why the node is not ready, or `None` if it is.
async fn problem(id: &str, node: &NodeSpec) -> Option<String> {
    let reason = match tokio::time::timeout(TIMEOUT, not_ready_reason(node)).await {
        Ok(Ok(refusal)) => refusal?,
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("no answer within {} s", TIMEOUT.as_secs()),
    };
    Some(format!(
        "{id} is not ready: {}",
        escape_json_controls(reason.trim())
    ))
}

async fn not_ready_reason(node: &NodeSpec) -> Result<Option<String>, AdminError> {
    let answer = admin::send(&node.host, node.admin_port(), admin::get("/readyz"), TIMEOUT).await?;
    if answer.response.status().is_success() {
        return Ok(None);
    }
    Ok(Some(String::from_utf8_lossy(&answer.body().await?).into_owned()))
}
