//! Sends faults to a node's admin port. The node rejects them unless it was started with `--allow-faults`.

use std::time::Duration;

use hyper::StatusCode;
use serde::{
    Serialize,
    de::{DeserializeOwned, IgnoredAny},
};
use wiber_api::service::ServiceError;
use wiber_net::admin;
use wiber_protocol::{
    config::NodeSpec,
    status::{ClockFault, Fault, InjectedFault},
};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Injects `fault` into the clock of a node and returns the fault that is in effect from then on.
pub(crate) async fn inject(spec: &NodeSpec, fault: &ClockFault) -> Result<InjectedFault, ServiceError> {
    fault
        .check()
        .map_err(|why| ServiceError::Invalid(format!("{why}.")))?;
    post(spec, "/faults/clock", "clock fault", fault).await
}

/// Injects or heals a fault of a link or of the disk.
pub(super) async fn set(spec: &NodeSpec, fault: &Fault) -> Result<(), ServiceError> {
    post::<IgnoredAny>(spec, "/faults/set", "link or disk fault", fault)
        .await
        .map(drop)
}

/// Heals the links, the disk and the clock of a node.
pub(super) async fn heal(spec: &NodeSpec) -> Result<(), ServiceError> {
    post::<IgnoredAny>(spec, "/faults/heal", "healing request", &serde_json::Map::new())
        .await
        .map(drop)
}

pub(super) async fn allow(spec: &NodeSpec, key: &str) -> Result<(), ServiceError> {
    post::<IgnoredAny>(spec, "/faults/allow", "key", &serde_json::json!({ "key": key }))
        .await
        .map(drop)
}

pub(super) fn not_allowed(id: &str) -> ServiceError {
    ServiceError::Forbidden(format!("{id} was not started with --allow-faults."))
}

/// Sends a request. `what` is its name in error messages.
async fn post<T: DeserializeOwned>(
    spec: &NodeSpec,
    path: &'static str,
    what: &str,
    fault: &impl Serialize,
) -> Result<T, ServiceError> {
    let id = &spec.id;
    let fault = serde_json::to_vec(fault)
        .map_err(|error| ServiceError::Invalid(format!("The {what} cannot be sent: {error}.")))?;
    let (status, body) = admin::fetch(spec, admin::post(path, fault), RESPONSE_TIMEOUT)
        .await
        .map_err(|error| crate::node_login::admin_request_error(id, &error))?;
    let text = String::from_utf8_lossy(&body);
    match status {
        StatusCode::OK => serde_json::from_str(&text).map_err(|error| {
            ServiceError::Unavailable(format!(
                "The response of {id} to the {what} cannot be read: {error}."
            ))
        }),
        StatusCode::FORBIDDEN => Err(not_allowed(id)),
        StatusCode::UNPROCESSABLE_ENTITY | StatusCode::BAD_REQUEST => Err(ServiceError::Invalid(format!(
            "{id} rejected the {what}: {}",
            text.trim()
        ))),
        other => Err(ServiceError::Unavailable(format!("{id} answered {other}."))),
    }
}
