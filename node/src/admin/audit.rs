//! Writes a line to the session's audit log for each backup and for each request that can change something. Requests are
//! selected by HTTP method, so a new route only needs an action name here.

use std::sync::Arc;

use axum::{
    body::{Body, to_bytes},
    extract::Request,
    http::{Method, StatusCode},
    middleware::Next,
    response::Response,
};
use futures_util::TryStreamExt as _;
use parking_lot::Mutex;
use wiber_broker::Session;
use wiber_telemetry::audit::{Outcome, format_json_fields};

/// Returns the action name for a request's audit line, or `None` if the request is not audited here.
fn audit_action(method: &Method, path: &str) -> Option<&'static str> {
    Some(match path {
        "/backup" => "back up",
        _ if method.is_safe() => return None,
        // Write no audit line here, because the session itself audits the changes that these routes make.
        "/nats/tail" | "/nats/request" | "/backup/news" | "/import" | "/restore" => return None,
        "/members" => "change members",
        "/switch-format" => "switch log format",
        "/reload" => "reload",
        "/clean" => "clean",
        "/clean/cancel" => "cancel cleaning",
        _ if path.starts_with("/faults/") => "change faults",
        _ => "change",
    })
}

pub(super) async fn log(request: Request, next: Next) -> Response {
    let (method, path) = (request.method(), request.uri().path().to_owned());
    let Some((action, session)) = audit_action(method, &path).zip(request.extensions().get::<Session>())
    else {
        return next.run(request).await;
    };
    let entry = Arc::new(Mutex::new(Some(
        session.audit(action, &format!("{method} {path}")),
    )));
    // Copy the request body for the audit line while the handler reads it. The copy needs no size limit, because the
    // handler limits the body.
    let (described, mut seen) = (entry.clone(), Vec::new());
    let request = request.map(|body| {
        Body::from_stream(body.into_data_stream().inspect_ok(move |bytes| {
            seen.extend_from_slice(bytes);
            if let Some((entry, details)) = described.lock().as_mut().zip(format_json_fields(&seen)) {
                entry.describe(&details);
            }
        }))
    });
    let (head, mut body) = next.run(request).await.into_parts();
    let outcome = match head.status {
        status if status.is_success() => Outcome::Done(None),
        // Audit the outcome as unknown, because the leader may have begun the change before it became unavailable.
        StatusCode::SERVICE_UNAVAILABLE if matches!(&*path, "/members" | "/clean" | "/clean/cancel") => {
            Outcome::Unknown
        }
        // Audit only the status, not the answer's text, because the answer to a malformed body can quote a secret key.
        status @ StatusCode::UNPROCESSABLE_ENTITY => Outcome::refused(status),
        status => {
            // The body of a refusal is in memory, so reading it cannot fail.
            let bytes = to_bytes(body, usize::MAX).await.unwrap_or_default();
            let json = serde_json::from_slice::<serde_json::Value>(&bytes).unwrap_or_default();
            let text = String::from_utf8_lossy(&bytes).into_owned();
            body = bytes.into();
            Outcome::refused(format_args!(
                "{status}: {}",
                json["detail"].as_str().unwrap_or(text.trim())
            ))
        }
    };
    if let Some(entry) = entry.lock().take() {
        entry.end(outcome);
    }
    Response::from_parts(head, body)
}
