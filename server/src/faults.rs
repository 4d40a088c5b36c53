//! Injects a clock fault into a node: sends `POST /faults/clock` to the node's admin port. The node rejects the request
//! unless it was started with `--allow-faults`.

use std::time::Duration;

use hyper::StatusCode;
use wiber_app::service::ServiceError;
use wiber_net::admin;
use wiber_protocol::{
    config::NodeSpec,
    status::{ClockFault, InjectedFault},
};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Injects `fault` into the clock of a node and returns the fault that is in effect from then on.
pub(crate) async fn inject(spec: &NodeSpec, fault: &ClockFault) -> Result<InjectedFault, ServiceError> {
    fault
        .check()
        .map_err(|why| ServiceError::Invalid(format!("{why}.")))?;
    let id = &spec.id;
    let fault = serde_json::to_vec(fault)
        .map_err(|error| ServiceError::Invalid(format!("The clock fault cannot be sent: {error}.")))?;
    let (status, body) = admin::fetch(spec, admin::post("/faults/clock", fault), RESPONSE_TIMEOUT)
        .await
        .map_err(|error| {
            crate::node_login::denied(&error.to_string())
                .unwrap_or_else(|| ServiceError::Unavailable(format!("{id} does not answer: {error}.")))
        })?;
    let text = String::from_utf8_lossy(&body);
    match status {
        StatusCode::OK => serde_json::from_str(&text).map_err(|error| {
            ServiceError::Unavailable(format!(
                "The response of {id} to the clock fault cannot be read: {error}."
            ))
        }),
        StatusCode::FORBIDDEN => Err(ServiceError::Forbidden(format!(
            "{id} was not started with --allow-faults."
        ))),
        StatusCode::UNPROCESSABLE_ENTITY | StatusCode::BAD_REQUEST => Err(ServiceError::Invalid(format!(
            "{id} rejected the clock fault: {}",
            text.trim()
        ))),
        StatusCode::NOT_FOUND => Err(ServiceError::Unavailable(format!(
            "{id} runs an older version than this gateway, without support for clock faults."
        ))),
        other => Err(ServiceError::Unavailable(format!("{id} answered {other}."))),
    }
}
