//! Makes the server functions treat a script as the REST routes do.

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

use super::{
    body::RawBody,
    records::{PublishQuery, ReadQuery},
};
use crate::request::{ApiError, FromParams as _};

/// Refuses a key that the function would ignore although REST acts on it. Leptos redirects whoever accepts HTML, so a request
/// with JSON does not accept it.
pub(super) async fn check(request: Request, next: Next) -> Result<Response, ApiError> {
    let Some(name) = request.uri().path().strip_prefix("/api/fn/") else {
        return Ok(next.run(request).await);
    };
    let (of_rest, method) = match name {
        "publish" => ([PublishQuery::NAMES, &["headers", "data"]].concat(), "POST"),
        "history" => (ReadQuery::NAMES.to_vec(), "GET"),
        _ => (Vec::new(), ""),
    };
    let (mut head, body) = request.into_parts();
    let RawBody(body) = RawBody::from_request(Request::from_parts(head.clone(), body), &()).await?;
    let of_form = |form: &[u8]| {
        form_urlencoded::parse(form)
            .map(|(key, _)| key.into_owned())
            .collect::<Vec<_>>()
    };
    let mut keys = of_form(head.uri.query().unwrap_or_default().as_bytes());
    if body.trim_ascii_start().starts_with(b"{") {
        head.headers
            .insert(header::ACCEPT, HeaderValue::from_static("application/json"));
        // The function itself reports invalid JSON.
        let fields: BTreeMap<String, Option<IgnoredAny>> = serde_json::from_slice(&body).unwrap_or_default();
        keys.extend(fields.into_iter().filter_map(|(key, value)| value.map(|_| key)));
    } else {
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
        let reason = format!(
            "This function does not take `{key}`, so nothing was done. Use {method} /api/topics/{{topic}}/records."
        );
        return Err(ApiError::invalid(reason).with("status", 422));
    }
    Ok(next.run(Request::from_parts(head, Body::from(body))).await)
}
