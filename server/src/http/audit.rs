//! Writes a line to the audit log for each request that deletes or reconfigures something. The nodes see only the
//! gateway's own login, so only this line identifies the real client.
//!
//! Every route with a method other than GET is audited, unless [`UNAUDITED_PATHS`] lists it. This middleware runs
//! before the access check, so that it also logs refused requests.

use std::{net::SocketAddr, sync::Arc};

use axum::{
    body::Body,
    extract::{ConnectInfo, MatchedPath, Request, State},
    http::{HeaderMap, Method, StatusCode},
    middleware::Next,
    response::Response,
};
use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use serde_json::Value;
use url::form_urlencoded;
use wiber_api::role::UserRole;
use wiber_protocol::chat::calls::Role;
use wiber_telemetry::audit::{Actor, Audit, Entry, Outcome, PERIOD, format_fields, format_json_fields};

use crate::{openapi::Route, request::call_at};

/// The paths that are not audited, because a POST to them is routine traffic: a publish, a read, a login, or an answer
/// or signal for a job.
const UNAUDITED_PATHS: &[&str] = &[
    "/api/batch",
    "/api/conversations/messages",
    "/api/conversations/read",
    "/api/events/{pattern}/ticket",
    "/api/fn/history",
    "/api/fn/publish",
    "/api/groups/{topic}/{group}/ack",
    "/api/groups/{topic}/{group}/children",
    "/api/groups/{topic}/{group}/defer",
    "/api/groups/{topic}/{group}/extend",
    "/api/groups/{topic}/{group}/join",
    "/api/groups/{topic}/{group}/nack",
    "/api/groups/{topic}/{group}/progress",
    "/api/groups/{topic}/{group}/pull",
    "/api/groups/{topic}/{group}/reject",
    "/api/groups/{topic}/{group}/step",
    "/api/groups/{topic}/{group}/steps",
    "/api/groups/{topic}/{group}/wait",
    "/api/nats/tail",
    "/api/queues/{queue}/ack",
    "/api/queues/{queue}/children",
    "/api/queues/{queue}/defer",
    "/api/queues/{queue}/extend",
    "/api/queues/{queue}/job/again",
    "/api/queues/{queue}/job/signal",
    "/api/queues/{queue}/jobs",
    "/api/queues/{queue}/jobs/{id}/signal",
    "/api/queues/{queue}/join",
    "/api/queues/{queue}/nack",
    "/api/queues/{queue}/progress",
    "/api/queues/{queue}/pull",
    "/api/queues/{queue}/reject",
    "/api/queues/{queue}/step",
    "/api/queues/{queue}/steps",
    "/api/queues/{queue}/wait",
    "/api/topics/{topic}/records",
    "/api/topics/{topic}/republish",
    "/api/topics/{topic}/request",
    "/api/topics/{topic}/result",
    "/dm/{convo}",
    "/login",
    "/logout",
];
/// The server function with which the dashboard writes. It logs only a message that has a sender: see [`PageWriter`].
const PAGE_PUBLISH_PATH: &str = "/api/fn/publish";
/// This read is audited, because it can return all messages of all users.
const EXPORT_PATH: &str = "/api/chat/export";
/// The suffixes of the paths whose arguments are part of a job, such as its id or a report's reason, or are imported
/// messages. Their audit lines show only the queue, and the job's serial number.
const JOB_PATH_SUFFIXES: [&str; 8] = [
    "/api/chat/import",
    "/api/fn/import_chats",
    "/api/chat/report",
    "/api/fn/report_message",
    "/job/cancel",
    "/job/retry",
    "/api/fn/cancel_job",
    "/api/fn/retry_job",
];
/// The path of the WebSocket for group members. Its query parameters can change a group's settings.
const MEMBER_SOCKET: &str = "/live/records/{pattern}";
/// Maximum size of a body whose arguments are shown in the audit line.
const MAX_BODY_BYTES: usize = 64 << 10;
/// Maximum length of the logged list of proxies. A longer list keeps only its end, because the client can forge its start.
const MAX_FORWARDED_BYTES: usize = 200;

/// The audit log, and the methods and paths that are audited.
pub(super) struct AuditConfig {
    audit: Arc<Audit>,
    routes: Vec<(Method, String)>,
}

impl AuditConfig {
    pub(super) fn new(audit: Arc<Audit>, all: &[Route]) -> Arc<Self> {
        let changes = |route: &&Route| {
            let (method, path) =
                (route.rest.as_ref()).map_or((&route.method, &route.path), |rest| (&rest.0, &rest.1));
            let is_routine_call = call_at(path).is_some_and(|(_, rules)| rules.role == Role::Publish);
            let is_routine = method.is_safe()
                || method == Method::POST && (is_routine_call || UNAUDITED_PATHS.contains(&path.as_str()));
            !is_routine || path == EXPORT_PATH
        };
        let routes = all.iter().filter(changes);
        let routes = routes
            .map(|route| (route.method.clone(), route.path.clone()))
            .collect();
        Arc::new(Self { audit, routes })
    }

    /// Returns the request's route, or `None` if the request is not audited.
    fn route<'a>(&self, request: &'a Request) -> Option<&'a str> {
        let (method, path) = (
            request.method(),
            request.extensions().get::<MatchedPath>()?.as_str(),
        );
        let is_audited = if path == MEMBER_SOCKET {
            let mut names = form_urlencoded::parse(request.uri().query()?.as_bytes());
            names.any(|(name, _)| name == "ack_timeout" || name == "max_deliveries")
        } else {
            self.routes
                .iter()
                .any(|route| route.0 == method && route.1 == path)
        };
        is_audited.then_some(path)
    }
}

/// Periodically reports how many refusals were left out of the audit log. Never returns.
pub(crate) async fn report_suppressed_refusals(audit: Arc<Audit>) {
    loop {
        tokio::time::sleep(PERIOD).await;
        audit.end_period();
    }
}

/// The pending audit line, which an audited request carries as an extension.
#[derive(Clone)]
struct AuditLine(Arc<Mutex<Option<Entry>>>);

impl AuditLine {
    fn edit(&self, edit: impl FnOnce(&mut Entry)) {
        if let Some(entry) = self.0.lock().as_mut() {
            edit(entry);
        }
    }
}

/// The client of a call that the dashboard may have made, as an extension of its request.
#[derive(Clone)]
pub(super) struct PageWriter {
    audit: Arc<Audit>,
    actor: Actor,
}

impl PageWriter {
    /// Begins the line for a message that somebody writes on a page in the name of `sender`.
    pub(super) fn begin(&self, role: UserRole, topic: &str, sender: &str) -> Entry {
        let actor = Actor {
            role: Some(role.name()),
            ..self.actor.clone()
        };
        let mut entry = self.audit.begin(actor, "write in a person's name", topic);
        entry.describe(&format_fields([("sender", &Value::from(sender))]));
        entry
    }
}

/// Adds the role of a request's sender to its audit line.
pub(super) fn record_role(request: &Request, role: Option<UserRole>) {
    if let Some((line, role)) = request.extensions().get::<AuditLine>().zip(role) {
        line.edit(|entry| entry.actor.role = Some(role.name()));
    }
}

fn actor_of(request: &Request, peer: SocketAddr) -> Actor {
    Actor {
        role: Some("-"),
        from: Some(peer),
        forwarded_for: forwarded_for(request.headers()),
        user: None,
    }
}

pub(super) async fn log(
    State(audited): State<Arc<AuditConfig>>,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    mut request: Request,
    next: Next,
) -> Response {
    let Some(route) = audited.route(&request) else {
        if request.uri().path() == PAGE_PUBLISH_PATH {
            let writer = PageWriter {
                audit: audited.audit.clone(),
                actor: actor_of(&request, peer),
            };
            request.extensions_mut().insert(writer);
        }
        return next.run(request).await;
    };
    let action = format!("{} {route}", request.method());
    let path = request.uri().path();
    let object = match path.rsplit_once('/') {
        Some((start, _)) if route.ends_with("{message_id}") || route.ends_with("{lane}") => {
            format!("{start}/…")
        }
        Some((start, verb))
            if route.contains("/jobs/{id}/")
                && let Some((jobs, _)) = start.rsplit_once('/') =>
        {
            format!("{jobs}/…/{verb}")
        }
        _ => path.to_owned(),
    };
    let mut entry = audited.audit.begin(actor_of(&request, peer), action, &object);
    entry.describe(&format_query_arguments(&request));
    let line = AuditLine(Arc::new(Mutex::new(Some(entry))));
    request.extensions_mut().insert(line.clone());
    let response = next.run(request).await;
    if let Some(mut entry) = line.0.lock().take() {
        if let Some(crate::request::IsRoutine(true)) = response.extensions().get() {
            entry.mark_routine();
        }
        entry.end(match response.status() {
            // Log these statuses as an unknown outcome. Even a 503 can occur after the first steps of an action have
            // taken effect.
            StatusCode::INTERNAL_SERVER_ERROR
            | StatusCode::SERVICE_UNAVAILABLE
            | StatusCode::GATEWAY_TIMEOUT => Outcome::Unknown,
            status if status.as_u16() >= 400 => Outcome::refused(status),
            _ => Outcome::Done(None),
        });
    }
    response
}

/// Wraps the body of an audited request, so that the body's arguments are copied into the audit line.
///
/// The wrapper hides the body's size. So `body::limit` checks the size first, and then calls this function.
pub(super) fn capture_arguments(request: Request) -> Request {
    let Some(line) = request.extensions().get::<AuditLine>() else {
        return request;
    };
    // Exclude the routes of groups. They have no job id, but their paths can match `JOB_PATH_SUFFIXES`: for a group
    // named `job`, a path ends in `/job/cancel`.
    let route = request.extensions().get::<MatchedPath>().map(MatchedPath::as_str);
    let is_of_group = route.is_some_and(|route| route.contains("/api/groups/"));
    let mut arguments = Arguments {
        line: line.clone(),
        query: format_query_arguments(&request),
        body: Vec::new(),
        names_job: !is_of_group
            && JOB_PATH_SUFFIXES
                .iter()
                .any(|end| request.uri().path().ends_with(end)),
    };
    request.map(|body| {
        Body::new(body.map_frame(move |frame| {
            arguments.add(frame.data_ref().map_or(&[][..], |bytes| bytes));
            frame
        }))
    })
}

/// A copy of a request's body. It is added to the audit line when the handler has read and dropped the body.
struct Arguments {
    line: AuditLine,
    query: String,
    body: Vec<u8>,
    names_job: bool,
}

impl Arguments {
    fn add(&mut self, bytes: &[u8]) {
        let room = MAX_BODY_BYTES - self.body.len();
        self.body.extend_from_slice(&bytes[..bytes.len().min(room)]);
    }
}

impl Drop for Arguments {
    fn drop(&mut self) {
        if self.names_job {
            let arguments: Value = serde_json::from_slice(&self.body).unwrap_or_default();
            let serial = arguments.get("serial").filter(|serial| serial.is_u64());
            let fields = [("queue", arguments.get("queue")), ("serial", serial)];
            let given = fields
                .into_iter()
                .filter_map(|(name, value)| Some((name, value?)));
            return self.line.edit(|entry| entry.describe(&format_fields(given)));
        }
        // Log the body only if it is JSON or a form, which the page's server functions also accept. Any other body may
        // be a message, and must not be logged.
        let is_form = self.body.contains(&b'=') && !self.body.contains(&b'"');
        let body =
            format_json_fields(&self.body).or_else(|| is_form.then(|| format_form_arguments(&self.body)));
        let details = format!("{} {}", self.query, body.unwrap_or_default());
        self.line.edit(|entry| entry.describe(details.trim()));
    }
}

fn format_query_arguments(request: &Request) -> String {
    format_form_arguments(request.uri().query().unwrap_or_default().as_bytes())
}

fn format_form_arguments(form: &[u8]) -> String {
    let pairs: Vec<_> = form_urlencoded::parse(form)
        .map(|(name, value)| (name, Value::from(value)))
        .collect();
    format_fields(pairs.iter().map(|(name, value)| (&**name, value)))
}

/// Returns the client's address as reported in the proxies' headers.
fn forwarded_for(headers: &HeaderMap) -> Option<String> {
    let mut names = ["x-forwarded-for", "x-real-ip", "forwarded"].into_iter();
    let values = headers.get_all(names.find(|name| headers.contains_key(*name))?);
    let list = values
        .iter()
        .map(axum::http::HeaderValue::as_bytes)
        .collect::<Vec<_>>()
        .join(&b", "[..]);
    Some(String::from_utf8_lossy(&list[list.len().saturating_sub(MAX_FORWARDED_BYTES)..]).into_owned())
}
