//! Asks a node whether it serves.

use std::time::Duration;

use wiber_net::admin::{self, AdminError};
use wiber_protocol::config::NodeSpec;

use crate::format::escaped;

/// A node answers `/readyz` within 5 seconds, also with `network: wan`.
const TIMEOUT: Duration = Duration::from_secs(6);

/// Returns why the node is not ready, or `None` if it is.
pub(super) async fn problem(id: &str, node: &NodeSpec) -> Option<String> {
    let reason = match tokio::time::timeout(TIMEOUT, refusal(node)).await {
        Ok(Ok(refusal)) => refusal?,
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("no answer within {} s", TIMEOUT.as_secs()),
    };
    Some(format!("{id} is not ready: {}", escaped(reason.trim())))
}

async fn refusal(node: &NodeSpec) -> Result<Option<String>, AdminError> {
    let answer = admin::send(&node.host, node.admin_port(), admin::get("/readyz"), TIMEOUT).await?;
    if answer.response.status().is_success() {
        return Ok(None);
    }
    Ok(Some(String::from_utf8_lossy(&answer.body().await?).into_owned()))
}
