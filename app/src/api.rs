//! The server functions that the pages call. Other programs can call them with JSON:
//!
//! `curl -d '{"node":"n2","action":"kill"}' -H 'content-type: application/json' http://…/api/fn/node_action`.
//!
//! They also accept HTML forms, so that the page's buttons work without wasm. Errors have the same form as in the REST
//! API: an HTTP status and `{"detail": …}`.

use leptos::{
    prelude::*,
    server::ServerActionError,
    server_fn::{
        Bytes, ContentType, Decodes, Encodes, Format, FormatType, Http,
        codec::{Json, JsonEncoding, Post},
        error::{FromServerFnError, ServerFnErrorErr, ServerFnUrlError},
    },
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use wiber_api::service::{ActionReport, HistoryPage, MembersReport, NodeAction, PublishReport, StartReport};
use wiber_protocol::status::InjectedFault;

#[cfg(feature = "ssr")]
use wiber_api::service::MemberChange;

/// Starts every node that is not running.
#[server(prefix = "/api/fn", endpoint = "start_cluster", protocol = Http<JsonOrForm, Json>)]
pub async fn start_cluster() -> Result<StartReport, ApiError> {
    to_api_result(on_server::cluster_service()?.start_cluster().await)
}

/// Stops all running nodes gracefully and concurrently. Skips a node that has a `start_refusal`, because the gateway
/// could not start that node again.
#[server(prefix = "/api/fn", endpoint = "stop_cluster", protocol = Http<JsonOrForm, Json>)]
pub async fn stop_cluster() -> Result<Vec<ActionReport>, ApiError> {
    let service = on_server::cluster_service()?;
    let running: Vec<String> = service
        .view()
        .nodes
        .into_iter()
        .filter(|node| node.start_refusal.is_none() && node.is_up())
        .map(|node| node.id)
        .collect();
    let stopping = running
        .into_iter()
        .map(|node| service.act(node, NodeAction::Stop));
    let stopped = futures_util::future::join_all(stopping).await;
    to_api_result(stopped.into_iter().collect())
}

/// Starts, stops, kills or restarts one node.
#[server(name = ActOnNode, prefix = "/api/fn", endpoint = "node_action", protocol = Http<JsonOrForm, Json>)]
pub async fn node_action(node: String, action: NodeAction) -> Result<ActionReport, ApiError> {
    to_api_result(on_server::cluster_service()?.act(node, action).await)
}

/// Adds the node `id` to the cluster. If `replaces` names a member, the new node replaces that member.
#[server(prefix = "/api/fn", endpoint = "add_member", protocol = Http<JsonOrForm, Json>)]
pub async fn add_member(
    id: String,
    #[server(default)] replaces: Option<String>,
) -> Result<MembersReport, ApiError> {
    let change = match replaces.filter(|old| !old.is_empty()) {
        Some(old) => MemberChange::Replace { id: old, with: id },
        None => MemberChange::Add { id },
    };
    to_api_result(on_server::cluster_service()?.change_members(change).await)
}

/// Removes a member from the cluster. Its process keeps running.
#[server(prefix = "/api/fn", endpoint = "remove_member", protocol = Http<JsonOrForm, Json>)]
pub async fn remove_member(id: String) -> Result<MembersReport, ApiError> {
    to_api_result(
        on_server::cluster_service()?
            .change_members(MemberChange::Remove { id })
            .await,
    )
}

/// Injects a clock fault into a node: an offset of `skew_ms` and a drift of `drift_ppm`. If a value is missing, the
/// node keeps its current offset or drift.
#[server(name = InjectClockFault, prefix = "/api/fn", endpoint = "clock_fault", protocol = Http<JsonOrForm, Json>)]
pub async fn clock_fault(
    node: String,
    #[server(default)] skew_ms: Option<f64>,
    #[server(default)] drift_ppm: Option<f64>,
) -> Result<InjectedFault, ApiError> {
    let fault = wiber_protocol::status::ClockFault { skew_ms, drift_ppm };
    to_api_result(on_server::cluster_service()?.clock_fault(node, fault).await)
}

/// Publishes one message to a conversation. A retry with the same `message_id` does not publish the message twice.
/// With `exact`, the message keeps its lines and its white space.
#[server(prefix = "/api/fn", endpoint = "publish", protocol = Http<JsonOrForm, Json>)]
pub async fn publish(
    convo: String,
    message: String,
    #[server(default)] sender: Option<String>,
    #[server(default)] message_id: Option<String>,
    #[server(default)] exact: Option<bool>,
    #[server(default)] seen: Option<u64>,
    #[server(default)] in_room: Option<bool>,
) -> Result<PublishReport, ApiError> {
    let request = wiber_api::service::PublishRequest {
        message,
        sender,
        message_id,
        exact: exact.unwrap_or(false),
        seen,
        in_room: in_room.unwrap_or(false),
    };
    to_api_result(on_server::cluster_service()?.publish(convo, request).await)
}

/// Returns the last `count` records of a conversation, oldest first.
#[server(name = ReadHistory, prefix = "/api/fn", endpoint = "history", protocol = Http<JsonOrForm, Json>)]
pub async fn history(convo: String, count: usize) -> Result<HistoryPage, ApiError> {
    to_api_result(
        on_server::cluster_service()?
            .history(convo, count.min(wiber_api::service::HISTORY_LIMIT))
            .await,
    )
}

/// The error of a failed call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{detail}")]
pub struct ApiError {
    /// A sentence that says what went wrong.
    pub detail: String,
    /// The HTTP status of the gateway's answer; `None` if no readable answer arrived.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<u16>,
}

impl ApiError {
    /// Creates an error that the page detected itself. The error has no HTTP status.
    pub fn new(detail: String) -> Self {
        Self { detail, status: None }
    }

    /// Returns true if the status is 4xx or 507 (the topic is full). The page does not retry a publish request after
    /// these errors.
    pub fn is_refusal(&self) -> bool {
        matches!(self.status, Some(400..500 | 507))
    }
}

impl FromServerFnError for ApiError {
    type Encoder = JsonEncoding;

    fn from_server_fn_error(error: ServerFnErrorErr) -> Self {
        let (detail, status) = match error {
            ServerFnErrorErr::Request(_) => ("The gateway did not answer.".to_owned(), None),
            ServerFnErrorErr::Deserialization(text) | ServerFnErrorErr::Args(text) => {
                #[cfg(feature = "ssr")]
                on_server::set_status(422);
                // If the server cannot parse a request, the status is 422. If the browser cannot parse an answer, there
                // is no status, because the call may have succeeded.
                let status = cfg!(feature = "ssr").then_some(422);
                (format!("Cannot be parsed: {text}"), status)
            }
            other => (other.to_string(), None),
        };
        Self { detail, status }
    }
}

/// Returns the error from submitting an HTML form to one of `paths`. Without wasm, the server passes the error to the
/// page in the page's URL.
pub fn submitted_form_error(paths: &[&str]) -> Option<ApiError> {
    let error = use_context::<ServerActionError>()?;
    paths
        .contains(&error.path())
        .then(|| ServerFnUrlError::<ApiError>::decode_err(error.err()))
}

/// The arguments of a server function, as JSON or as HTML form fields. A request body that starts with `{` is JSON.
pub type JsonOrForm = Post<JsonOrFormEncoding>;

/// Reads JSON and HTML form fields, and writes JSON.
pub struct JsonOrFormEncoding;

impl ContentType for JsonOrFormEncoding {
    const CONTENT_TYPE: &'static str = "application/json";
}

impl FormatType for JsonOrFormEncoding {
    const FORMAT_TYPE: Format = Format::Text;
}

impl<T: Serialize> Encodes<T> for JsonOrFormEncoding {
    type Error = serde_json::Error;

    fn encode(value: &T) -> Result<Bytes, Self::Error> {
        JsonEncoding::encode(value)
    }
}

impl<T: DeserializeOwned> Decodes<T> for JsonOrFormEncoding {
    type Error = String;

    fn decode(body: Bytes) -> Result<T, Self::Error> {
        let is_json = body.iter().find(|byte| !byte.is_ascii_whitespace()) == Some(&b'{');
        if is_json {
            serde_json::from_slice(&body).map_err(|error| error.to_string())
        } else {
            serde_urlencoded::from_bytes(&body).map_err(|error| error.to_string())
        }
    }
}

#[cfg(feature = "ssr")]
fn to_api_result<T>(result: Result<T, wiber_api::service::ServiceError>) -> Result<T, ApiError> {
    result.map_err(|error| {
        on_server::set_status(error.http_status());
        ApiError {
            detail: error.detail().to_owned(),
            status: Some(error.http_status()),
        }
    })
}

#[cfg(feature = "ssr")]
mod on_server {
    use std::sync::Arc;

    use axum::http::{HeaderMap, StatusCode, header::ACCEPT, request::Parts};
    use leptos::prelude::use_context;
    use leptos_axum::ResponseOptions;

    use super::ApiError;
    use wiber_api::service::ClusterService;

    pub(super) fn cluster_service() -> Result<Arc<dyn ClusterService>, ApiError> {
        use_context().ok_or_else(|| {
            set_status(503);
            ApiError {
                detail: "This server is not connected to a cluster.".to_owned(),
                status: Some(503),
            }
        })
    }

    /// Sets the HTTP status of a server function's JSON response. Does nothing while rendering a page, or if the
    /// request accepts HTML.
    pub(super) fn set_status(status: u16) {
        let is_own_answer = use_context::<Parts>()
            .is_some_and(|parts| parts.uri.path().starts_with("/api/fn/") && !accepts_html(&parts.headers));
        if !is_own_answer {
            return;
        }
        if let (Some(response), Ok(status)) = (use_context::<ResponseOptions>(), StatusCode::from_u16(status))
        {
            response.set_status(status);
        }
    }

    fn accepts_html(headers: &HeaderMap) -> bool {
        headers
            .get(ACCEPT)
            .and_then(|value| value.to_str().ok())
            .is_some_and(|value| value.contains("text/html"))
    }
}
