//! Makes the eight server functions of `wiber_app::api` behave like the REST routes when a script calls them.

use std::collections::BTreeMap;

use axum::{
    body::Body,
    extract::{FromRequest as _, Request},
    http::{HeaderValue, header},
    middleware::Next,
    response::Response,
};
use serde::de::IgnoredAny;
use url::form_urlencoded;

use crate::http::{
    access::accepts_html,
    body::RawBody,
    message::Content,
    records::{PublishQuery, ReadQuery},
};
use crate::request::require_utf8;
use crate::request::{ApiError, FromParams as _};

/// Refuses a request that has a parameter which only the REST route supports. The server function would silently ignore
/// that parameter.
///
/// Also sets `Accept: application/json` unless the request comes from a page's form. Leptos redirects every client that
/// accepts HTML, and a script must not be redirected.
pub(in crate::http) async fn check(request: Request, next: Next) -> Result<Response, ApiError> {
    let Some(name) = request.uri().path().strip_prefix("/api/fn/") else {
        return Ok(next.run(request).await);
    };
    let (of_rest, successor) = match name {
        "publish" => (
            [PublishQuery::NAMES, Content::NAMES, &["topic"]].concat(),
            "publish_record",
        ),
        "history" => ([ReadQuery::NAMES, &["topic"]].concat(), "read_records"),
        "start_cluster" | "stop_cluster" => (vec!["id", "node"], "act_on_node"),
        _ => (Vec::new(), ""),
    };
    let is_page = accepts_html(&request);
    let (mut head, body) = request.into_parts();
    let RawBody(body) = RawBody::from_request(Request::from_parts(head.clone(), body), &()).await?;
    let of_form = |form: &[u8]| {
        form_urlencoded::parse(form)
            .map(|(key, _)| key.split('[').next().unwrap_or_default().to_owned())
            .collect::<Vec<_>>()
    };
    let query = head.uri.query().unwrap_or_default().as_bytes();
    require_utf8(query)?;
    let mut keys = of_form(query);
    let is_json = body.trim_ascii_start().starts_with(b"{");
    if is_json || !is_page {
        head.headers
            .insert(header::ACCEPT, HeaderValue::from_static("application/json"));
    }
    if is_json {
        // Ignore invalid JSON here, because the server function reports it later.
        let fields: BTreeMap<String, Option<IgnoredAny>> = serde_json::from_slice(&body).unwrap_or_default();
        keys.extend(fields.into_iter().filter_map(|(key, value)| value.map(|_| key)));
    } else {
        require_utf8(&body)?;
        keys.extend(of_form(&body));
    }
    if head
        .headers
        .keys()
        .any(|name| name.as_str().starts_with("wiber-header-"))
    {
        keys.push("headers".to_owned());
    }
    if let Some(key) = keys.iter().find(|key| of_rest.contains(&key.as_str())) {
        let reason =
            format!("This function does not take `{key}`, so nothing was done. Use /api/fn/{successor}.");
        return Err(ApiError::invalid(reason).with("status", 422));
    }
    Ok(next.run(Request::from_parts(head, Body::from(body))).await)
}
