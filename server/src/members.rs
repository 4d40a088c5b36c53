//! Changes the members of the cluster through a node's admin port (`POST /members`).

use std::{future::pending, time::Duration};

use serde::Deserialize;
use tokio::time::sleep;
use wiber_api::service::{MemberChange, MembersReport, ServiceError};
use wiber_net::admin::{self, AdminError, StatusCode};

use crate::{cluster::Cluster, own_cluster::members_from_leader, supervisor::Supervisor};

/// Timeout for a change. A new member first copies the whole log, and the node answers only after that.
const CHANGE_TIMEOUT: Duration = Duration::from_mins(20);

/// If a new member is not in the gateway's configuration, it must ask to join within this time. Otherwise the change is
/// cancelled.
const UNKNOWN_NODE_TIMEOUT: Duration = Duration::from_secs(15);

/// The body of a node's error answer.
#[derive(Deserialize)]
struct Refusal {
    detail: String,
}

/// Sends the change to the leader, or to another member if no leader is known. Returns when the change is complete.
pub(crate) async fn change(
    cluster: &Cluster,
    supervisor: &Supervisor,
    change: &MemberChange,
) -> Result<MembersReport, ServiceError> {
    let body = serde_json::to_vec(change)
        .map_err(|error| ServiceError::Invalid(format!("The change cannot be sent: {error}.")))?;
    let mut refused = ServiceError::Unavailable("No member of the cluster is running.".to_owned());
    for member in members_from_leader(&cluster.view()) {
        let spec = match member {
            Ok(spec) => spec,
            Err(error) => {
                refused = error;
                continue;
            }
        };
        let id = &spec.id;
        let answer = tokio::select! {
            biased;
            answer = admin::fetch(&spec, admin::post("/members", body.clone()), CHANGE_TIMEOUT) => answer,
            // Also stop waiting when the node ends, because a failed machine does not close the connection.
            () = supervisor.wait_until_ended(id) => return Err(outcome_unknown_error(id, "it no longer answers")),
            // Give up if the new node is unknown. Returning drops the request, which cancels the change.
            name = await_unknown_node(cluster, change) => return Err(ServiceError::UnknownNode(format!(
                "{name} does not ask to join, and the cluster.yaml of this gateway does not name it. Is the name right? If \
                 so, start {name} first."
            ))),
        };
        match answer {
            Ok((status, body)) => return read_answer(id, status, &body),
            // The connection was refused, so this node never received the change. It is safe to try the next node.
            Err(AdminError::Io(error)) if error.kind() == std::io::ErrorKind::ConnectionRefused => {
                refused = ServiceError::Unavailable(format!("{id} cannot be reached: {error}."));
            }
            Err(error) => {
                return Err(crate::node_login::access_denied_error(&error.to_string())
                    .unwrap_or_else(|| outcome_unknown_error(id, error)));
            }
        }
    }
    Err(refused)
}

/// Waits for `UNKNOWN_NODE_TIMEOUT`, and returns the new member's name if the node is still unknown: it is not
/// configured and has not asked to join. Never returns if the node is known, or if `change` adds no member.
async fn await_unknown_node<'a>(cluster: &Cluster, change: &'a MemberChange) -> &'a str {
    let (MemberChange::Add { id: name } | MemberChange::Replace { with: name, .. }) = change else {
        return pending().await;
    };
    sleep(UNKNOWN_NODE_TIMEOUT).await;
    // Keep waiting if the node is in the view. A new node appears there while it copies the log.
    if cluster.view().nodes.iter().any(|node| node.id == *name) {
        return pending().await;
    }
    name
}

fn outcome_unknown_error(id: &str, reason: impl std::fmt::Display) -> ServiceError {
    ServiceError::Unavailable(format!(
        "{id} did not say whether the change is complete: {reason}. See the list of members."
    ))
}

fn read_answer(id: &str, status: StatusCode, body: &[u8]) -> Result<MembersReport, ServiceError> {
    if status == StatusCode::OK {
        return serde_json::from_slice(body).map_err(|error| {
            ServiceError::Unavailable(format!("The answer of {id} cannot be read: {error}."))
        });
    }
    let Ok(Refusal { detail }) = serde_json::from_slice(body) else {
        return Err(ServiceError::Unavailable(format!("{id} answered {status}.")));
    };
    Err(match status {
        StatusCode::NOT_FOUND => ServiceError::UnknownNode(detail),
        StatusCode::CONFLICT => ServiceError::MembersConflict(detail),
        StatusCode::BAD_REQUEST | StatusCode::UNPROCESSABLE_ENTITY => ServiceError::Invalid(detail),
        StatusCode::FORBIDDEN => ServiceError::Forbidden(detail),
        _ => ServiceError::Unavailable(detail),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nodes_reason_is_passed_on() {
        let answer = |status, body: &str| read_answer("n1", status, body.as_bytes()).unwrap_err();
        assert_eq!(
            answer(StatusCode::CONFLICT, r#"{"detail":"n3 is the only voter"}"#),
            ServiceError::MembersConflict("n3 is the only voter".into())
        );
        assert_eq!(
            answer(StatusCode::NOT_FOUND, r#"{"detail":"no n9"}"#).http_status(),
            404
        );
        assert!(
            answer(StatusCode::NOT_FOUND, "")
                .detail()
                .contains("answered 404")
        );
        let report = br#"{"leader":"n1","membership_index":12,"members":[],"change":null}"#;
        assert_eq!(
            read_answer("n1", StatusCode::OK, report)
                .unwrap()
                .membership_index,
            12
        );
    }
}
