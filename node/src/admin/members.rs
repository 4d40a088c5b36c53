//! `/members`: shows and changes the members of the cluster. Any node accepts a request, and forwards it to the leader.
//!
//! A forwarded request has the query `?local`. A node never forwards a request with this query, which prevents
//! forwarding loops.

use std::{borrow::Cow, time::Duration};

use axum::{
    Json,
    body::Body,
    extract::RawQuery,
    http::{HeaderMap, StatusCode, header},
    response::{IntoResponse, Response},
};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use wiber_broker::{ChangeError, Operator};
use wiber_net::admin;
use wiber_protocol::{
    config::NodeSpec,
    members::{ChangeRequest, HEADER_SEEN_INDEX, Members},
};

use super::{
    login::{MonitorAccess, OperatorAccess},
    post::json_body,
};

const EXAMPLE: &str = r#"send JSON such as {"action": "add", "id": "n4"}"#;
const LOCAL_QUERY: &str = "local";
const LOCAL_MEMBERS: &str = "/members?local";
/// Timeout for the leader's answer to a GET. After that, the node answers from its own state.
const GET_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for the leader's answer to a change. It is longer than the leader needs for any change.
const CHANGE_TIMEOUT: Duration = Duration::from_mins(15);
/// A membership change fails if there is no working leader for this long.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The body of an error.
#[derive(Serialize, Deserialize)]
struct ErrorBody<'a> {
    detail: Cow<'a, str>,
    /// Whether it is certain that nothing was changed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    unchanged: bool,
}

pub(super) fn refuse(status: StatusCode, detail: &str) -> Response {
    refuse_with(status, detail, false)
}

/// Returns HTTP 503, for a membership change that no leader could complete.
fn unavailable(detail: &str, unchanged: bool) -> Response {
    refuse_with(StatusCode::SERVICE_UNAVAILABLE, detail, unchanged)
}

fn refuse_with(status: StatusCode, detail: &str, unchanged: bool) -> Response {
    let detail = detail.into();
    (status, Json(ErrorBody { detail, unchanged })).into_response()
}

fn is_local(query: Option<&str>) -> bool {
    query == Some(LOCAL_QUERY)
}

pub(super) async fn get(MonitorAccess(report): MonitorAccess, RawQuery(query): RawQuery) -> Response {
    if let Some(leader) = report.members().1.filter(|_| !is_local(query.as_deref())) {
        let answer = admin::fetch(&leader, admin::get(LOCAL_MEMBERS), GET_TIMEOUT).await;
        // Use the answer only if it parses and its sender still names itself as the leader. The sender could run an
        // older version, or could have lost its leadership.
        if let Ok((StatusCode::OK, body)) = answer
            && let Ok(members) = serde_json::from_slice::<Members>(&body)
            && members.leader.as_ref() == Some(&leader.id)
        {
            return Json(members).into_response();
        }
    }
    Json(report.members().0).into_response()
}

pub(super) async fn post(
    OperatorAccess(controls): OperatorAccess,
    RawQuery(query): RawQuery,
    headers: HeaderMap,
    body: Body,
) -> Response {
    let bytes = match json_body(&headers, body, EXAMPLE).await {
        Ok(bytes) => bytes,
        Err((status, reason)) => return refuse(status, &reason),
    };
    let request: ChangeRequest = match serde_json::from_slice(&bytes) {
        Ok(request) => request,
        Err(error) => return refuse(StatusCode::BAD_REQUEST, &format!("{error}: {EXAMPLE}")),
    };
    let seen_index = match headers
        .get(HEADER_SEEN_INDEX)
        .map(|value| value.to_str().ok()?.parse().ok())
    {
        Some(None) => {
            return refuse(
                StatusCode::BAD_REQUEST,
                &format!("the header {HEADER_SEEN_INDEX} is no number"),
            );
        }
        index => index.flatten(),
    };
    let operator = match controls.members() {
        Ok(operator) => operator,
        Err(reason) => {
            let reason = format!("{reason}; ask a member to change the members");
            return refuse(StatusCode::SERVICE_UNAVAILABLE, &reason);
        }
    };
    if is_local(query.as_deref()) {
        if let Some(refusal) = refuse_if_outdated(operator, seen_index) {
            return refusal;
        }
        let changed = operator.change_members(&request).await;
        let unchanged = changed == Err(ChangeError::NoMajority);
        return change_response(operator, changed)
            .unwrap_or_else(|| unavailable(&why_unavailable(operator), unchanged));
    }
    change(operator, request, seen_index, LEADER_TIMEOUT, || {
        operator.other_leader()
    })
    .await
}

/// Refuses a request if the membership has changed since the client last read it. See [`HEADER_SEEN_INDEX`].
fn refuse_if_outdated(operator: &Operator, seen_index: Option<u64>) -> Option<Response> {
    let reason = "the members have changed since this request was made";
    (operator.members().membership_index > seen_index?)
        .then(|| refuse(StatusCode::PRECONDITION_FAILED, reason))
}

/// Returns an error message that explains why no leader is available for a membership change.
fn why_unavailable(operator: &Operator) -> String {
    let lost = operator.members().lost_majority();
    lost.unwrap_or_else(|| {
        "no leader is known: a majority of the voters must run to change the members".to_owned()
    })
}

/// Converts the result of a membership change to an HTTP response. Returns `None` if this node is not the leader or has
/// no majority. The caller then forwards or retries the request.
fn change_response(operator: &Operator, changed: Result<(), ChangeError>) -> Option<Response> {
    let (status, reason) = match changed {
        Ok(()) => return Some(Json(operator.members()).into_response()),
        Err(ChangeError::NotLeader | ChangeError::NoMajority) => return None,
        Err(ChangeError::Invalid(reason)) => (StatusCode::BAD_REQUEST, reason),
        Err(ChangeError::NoSuchMember(reason)) => (StatusCode::NOT_FOUND, reason),
        Err(ChangeError::Refused(reason)) => (StatusCode::CONFLICT, reason),
    };
    Some(refuse(status, &reason))
}

/// Changes the members. If another node is the leader, forwards the request to it. If the leader changes meanwhile,
/// resends the request to the new leader. Fails if there is no working leader for the duration `longest`.
///
/// `other_leader` returns the current leader if it is another node.
pub(super) async fn change(
    operator: &Operator,
    mut request: ChangeRequest,
    seen_index: Option<u64>,
    longest: Duration,
    other_leader: impl Fn() -> Option<NodeSpec>,
) -> Response {
    // The start of the timeout. It is moved forward by any time that a leader spends on the change, so that only time
    // without a working leader counts.
    let mut failing_since = Instant::now();
    loop {
        if let Some(refusal) = refuse_if_outdated(operator, seen_index) {
            return refusal;
        }
        let (asked, has_led) = (Instant::now(), operator.is_leader());
        let changed = operator.change_members(&request).await;
        let unchanged = changed == Err(ChangeError::NoMajority);
        if let Some(answer) = change_response(operator, changed) {
            return answer;
        }
        if has_led && !unchanged {
            // Mark the request as repeated, because the change may have been done before leadership was lost.
            request.again = true;
            if operator.members().lost_majority().is_none() {
                failing_since += asked.elapsed();
            }
        }
        let reason = if let Some(leader) = other_leader() {
            let asked = Instant::now();
            match forward_to_leader(&leader, &request, seen_index, &other_leader).await {
                ForwardResult::Answered(response) => return response,
                ForwardResult::NotSent(reason) => reason,
                ForwardResult::Lost => {
                    request.again = true;
                    failing_since += asked.elapsed();
                    format!(
                        "the leader {} did not complete the change; try again later",
                        leader.id
                    )
                }
            }
        } else {
            why_unavailable(operator)
        };
        if failing_since.elapsed() >= longest {
            return unavailable(&reason, !request.again);
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

/// The result of passing a request to the leader.
enum ForwardResult {
    Answered(Response),
    /// The change was not applied: the request did not reach the leader, or the leader did nothing. Contains the
    /// reason.
    NotSent(String),
    /// The leader may have done the change, but its answer was lost.
    Lost,
}

/// Passes a request to `leader`, and waits for the answer as long as that node remains the leader.
async fn forward_to_leader(
    leader: &NodeSpec,
    request: &ChangeRequest,
    seen_index: Option<u64>,
    other_leader: &impl Fn() -> Option<NodeSpec>,
) -> ForwardResult {
    // First check with a quick GET that the leader is reachable. The change request has a long timeout, so it would
    // take too long to detect an unreachable leader.
    if let Err(error) = admin::fetch(leader, admin::get(LOCAL_MEMBERS), GET_TIMEOUT).await {
        let (id, host, port) = (&leader.id, &leader.host, leader.admin_port());
        return ForwardResult::NotSent(format!(
            "the leader {id} does not answer on its admin port, {host}:{port}: {error}"
        ));
    }
    let json = match serde_json::to_vec(request) {
        Ok(json) => json,
        Err(error) => return ForwardResult::NotSent(error.to_string()),
    };
    let mut post = admin::post(LOCAL_MEMBERS, json);
    if let Some(index) = seen_index {
        post.headers_mut().insert(HEADER_SEEN_INDEX, index.into());
    }
    let answer = admin::fetch(leader, post, CHANGE_TIMEOUT);
    let lost = async {
        while other_leader().as_ref() == Some(leader) {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        // The leader has changed. Wait a little longer, because the old leader's answer could still be in transit. That
        // happens, for example, if the change has just removed this node.
        tokio::time::sleep(GET_TIMEOUT).await;
    };
    let answer = tokio::select! {
        biased;
        answer = answer => answer,
        () = lost => return ForwardResult::Lost,
    };
    match answer {
        Ok((StatusCode::SERVICE_UNAVAILABLE, body)) => match serde_json::from_slice::<ErrorBody<'_>>(&body) {
            Ok(ErrorBody { detail, unchanged }) if unchanged => ForwardResult::NotSent(detail.into_owned()),
            _ => ForwardResult::Lost,
        },
        Err(_) => ForwardResult::Lost,
        Ok((status, body)) => {
            let json = [(header::CONTENT_TYPE, "application/json")];
            ForwardResult::Answered((status, json, body).into_response())
        }
    }
}
