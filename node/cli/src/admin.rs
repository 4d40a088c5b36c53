//! Requests to a node's admin port. The public functions block, and are meant for threads without an async runtime.

use std::time::Duration;

use wiber_net::admin;
use wiber_protocol::{config::NodeSpec, status::NodeStatus};

/// Timeout for a whole request. A healthy node answers within milliseconds.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Sends a `GET` request. Returns status code and body, or `None` if the node does not answer.
pub fn get(node: &NodeSpec, path: &'static str) -> Option<(u16, Vec<u8>)> {
    let (code, body) = admin::fetch_blocking(node, admin::get(path), TIMEOUT).ok()?;
    Some((code.as_u16(), body.into()))
}

/// Sends a `POST` request with a JSON body. Returns status code and body, or `None` if the node does not answer.
pub fn post(node: &NodeSpec, path: &'static str, json: String) -> Option<(u16, Vec<u8>)> {
    let (code, body) = admin::fetch_blocking(node, admin::post(path, json), TIMEOUT).ok()?;
    Some((code.as_u16(), body.into()))
}

/// Requests the node's `/status` document; `None` if the node does not answer with one.
pub fn status(node: &NodeSpec) -> Option<NodeStatus> {
    match get(node, "/status")? {
        (200, body) => serde_json::from_slice(&body).ok(),
        _ => None,
    }
}

/// The reason why an admin request failed.
#[derive(Debug)]
pub(crate) struct Refusal {
    pub reason: String,
    /// Whether the failure is temporary, so that a retry can succeed.
    pub may_pass: bool,
}

/// Sends a request and parses the answer as JSON. Use it for requests that the node answers only after a commit.
pub(crate) async fn request_json<T: serde::de::DeserializeOwned>(
    node: &NodeSpec,
    request: admin::AdminRequest,
) -> Result<T, Refusal> {
    request_json_within(node, request, 5 * TIMEOUT).await
}

pub(crate) async fn request_json_within<T: serde::de::DeserializeOwned>(
    node: &NodeSpec,
    request: admin::AdminRequest,
    timeout: Duration,
) -> Result<T, Refusal> {
    let refusal = |reason: &str, may_pass| Refusal {
        reason: format!("{}: {}", node.id, reason.trim()),
        may_pass,
    };
    let answer = admin::fetch(node, request, timeout).await;
    let (status, body) = answer.map_err(|error| refusal(&error.to_string(), !error.is_denied()))?;
    match status.as_u16() {
        200 => serde_json::from_slice(&body).map_err(|error| refusal(&error.to_string(), false)),
        404 => Err(refusal("it runs an older version: upgrade it", false)),
        code => {
            let (document, text) = (
                serde_json::from_slice::<serde_json::Value>(&body).unwrap_or_default(),
                String::from_utf8_lossy(&body),
            );
            Err(refusal(document["detail"].as_str().unwrap_or(&text), code == 503))
        }
    }
}
