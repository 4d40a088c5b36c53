//! Blocking requests to a node's admin port, for threads without an async runtime.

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
