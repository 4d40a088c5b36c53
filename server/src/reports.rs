//! Fetches reports from the nodes' admin ports.

use std::time::Duration;

use axum::http::StatusCode;
use serde::de::DeserializeOwned;
use wiber_api::service::ServiceError;
use wiber_net::admin;

use crate::{cluster::Cluster, own_cluster::members_from_leader};

/// Fetches the report at `path` from the leader, or from another member if that fails. Returns `None` if the node does
/// not support the report or denies access, or if no member is running.
pub(crate) async fn fetch_report<T: DeserializeOwned>(
    cluster: &Cluster,
    path: &str,
    timeout: Duration,
) -> Result<Option<T>, ServiceError> {
    let mut failure = None;
    for member in members_from_leader(&cluster.view()) {
        let node = match member {
            Ok(node) => node,
            Err(error) => {
                failure = Some(error.detail().to_owned());
                continue;
            }
        };
        let mut request = admin::get("/");
        *request.uri_mut() = path
            .parse()
            .map_err(|_| ServiceError::Invalid("The query is too long.".to_owned()))?;
        let reason = match admin::fetch(&node, request, timeout).await {
            Ok((StatusCode::OK, body)) => match serde_json::from_slice(&body) {
                Ok(report) => return Ok(Some(report)),
                Err(error) => error.to_string(),
            },
            Ok((StatusCode::NOT_FOUND | StatusCode::FORBIDDEN, _)) => return Ok(None),
            Err(error) if error.is_denied() => return Ok(None),
            Ok((status, _)) => status.to_string(),
            Err(error) => error.to_string(),
        };
        failure = Some(format!("{} gave no report: {reason}.", node.id));
    }
    failure.map_or(Ok(None), |reason| Err(ServiceError::Unavailable(reason)))
}
