//! Adds `code` to every JSON error under `/api/`.
//!
//! A middleware does this, because handlers cannot. Errors also come from server functions and other middlewares. And
//! some handlers also serve routes outside `/api/`, whose errors must not have `code`.

use axum::{
    body::{Body, to_bytes},
    extract::Request,
    http::header,
    middleware::Next,
    response::Response,
};

use crate::request::{ErrorCode, ErrorKind};

pub(super) async fn add_error_code(request: Request, next: Next) -> Response {
    let is_api = request.uri().path().starts_with("/api/");
    let response = next.run(request).await;
    let status = response.status().as_u16();
    let is_json = response
        .headers()
        .get(header::CONTENT_TYPE)
        .is_some_and(|kind| kind == "application/json");
    if !is_api || status < 400 || !is_json {
        return response;
    }
    let (mut head, body) = response.into_parts();
    let code = head
        .extensions
        .get()
        .map_or(ErrorKind::from_status(status).code, |ErrorCode(code)| code);
    // The body of an error is already in memory, so reading it needs no limit and cannot fail.
    let body = to_bytes(body, usize::MAX).await.unwrap_or_default();
    // Insert `code` into the JSON text without parsing it, so that the other keys keep their order. The leading comma
    // is valid because `detail` always comes before it. The empty body of a HEAD answer stays empty.
    let body = match body.strip_suffix(b"}") {
        Some(keys) => Body::from([keys, format!(r#","code":"{code}"}}"#).as_bytes()].concat()),
        None => Body::from(body),
    };
    head.headers.remove(header::CONTENT_LENGTH);
    Response::from_parts(head, body)
}
