//! Reads the body of a POST request. Web pages must not change anything, so two kinds of requests are refused:
//!
//! - Requests with an `Origin` header. Browsers add this header to every POST.
//! - Requests with a content type other than JSON. Browsers send JSON to another site only with that site's permission
//!   (CORS).

use std::time::Duration;

use axum::{
    body::{Body, Bytes, to_bytes},
    http::{HeaderMap, StatusCode, header},
};

use super::Refusal;

const MAX_BODY_BYTES: usize = 1_024;
/// Timeout for receiving the whole request body.
const BODY_TIMEOUT: Duration = Duration::from_secs(5);

/// Reads a JSON request body. On failure, returns the HTTP status and the reason for the refusal. The reason includes
/// `example`, a valid body.
pub(super) async fn json_body(headers: &HeaderMap, body: Body, example: &str) -> Result<Bytes, Refusal> {
    large_json_body(headers, body, example, MAX_BODY_BYTES).await
}

pub(super) async fn large_json_body(
    headers: &HeaderMap,
    body: Body,
    example: &str,
    max_bytes: usize,
) -> Result<Bytes, Refusal> {
    typed_body(
        headers,
        body,
        ("application/json", example),
        (max_bytes, BODY_TIMEOUT),
    )
    .await
}

/// Reads a binary body. As with JSON, requiring the content type keeps web pages out: a browser sends that type to
/// another site only with that site's permission.
pub(super) async fn binary_body(
    headers: &HeaderMap,
    body: Body,
    example: &str,
    max_bytes: usize,
) -> Result<Bytes, Refusal> {
    typed_body(
        headers,
        body,
        ("application/octet-stream", example),
        (max_bytes, 12 * BODY_TIMEOUT),
    )
    .await
}

async fn typed_body(
    headers: &HeaderMap,
    body: Body,
    (content_type, example): (&str, &str),
    (max_bytes, timeout): (usize, Duration),
) -> Result<Bytes, Refusal> {
    if headers.contains_key(header::ORIGIN) {
        let reason = "requests of a web page are refused; use curl or the gateway";
        return Err((StatusCode::FORBIDDEN, reason.to_owned()));
    }
    let kind = headers
        .get(header::CONTENT_TYPE)
        .and_then(|kind| kind.to_str().ok());
    if kind.is_none_or(|kind| kind.split(';').next() != Some(content_type)) {
        let reason = format!("the content type must be {content_type}: {example}");
        return Err((StatusCode::UNSUPPORTED_MEDIA_TYPE, reason));
    }
    match tokio::time::timeout(timeout, to_bytes(body, max_bytes)).await {
        Ok(Ok(bytes)) => Ok(bytes),
        Ok(Err(_)) | Err(_) => Err((
            StatusCode::PAYLOAD_TOO_LARGE,
            format!("the body is larger than {max_bytes} bytes or incomplete: {example}"),
        )),
    }
}
