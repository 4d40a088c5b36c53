//! Adds CORS headers (see the Fetch Standard), so that pages from the origins in `--allow-origin` can read the answers.
//! These pages can never authenticate with the session cookie.

use std::sync::Arc;

use axum::{
    extract::{Request, State},
    http::{HeaderValue, Method, StatusCode, header},
    middleware::Next,
    response::{IntoResponse as _, Response},
};

use super::Access;

pub(in crate::http) async fn add_cors_headers(
    State(access): State<Arc<Access>>,
    request: Request,
    next: Next,
) -> Response {
    let [origin, method, headers] = [
        header::ORIGIN,
        header::ACCESS_CONTROL_REQUEST_METHOD,
        header::ACCESS_CONTROL_REQUEST_HEADERS,
    ]
    .map(|name| request.headers().get(name).cloned());
    let origin = origin.filter(|origin| access.reach.allow_origin.iter().any(|allowed| origin == allowed));
    let Some(origin) = origin else {
        return next.run(request).await;
    };
    // A browser first sends a preflight request, which has no token.
    let mut response = if request.method() == Method::OPTIONS && method.is_some() {
        (StatusCode::NO_CONTENT, [(header::ACCESS_CONTROL_MAX_AGE, "600")]).into_response()
    } else {
        next.run(request).await
    };
    for (name, value) in [
        (header::ACCESS_CONTROL_ALLOW_ORIGIN, Some(origin)),
        (header::ACCESS_CONTROL_ALLOW_METHODS, method),
        (header::ACCESS_CONTROL_ALLOW_HEADERS, headers),
        (
            header::ACCESS_CONTROL_EXPOSE_HEADERS,
            Some(HeaderValue::from_static("*")),
        ),
        (header::VARY, Some(HeaderValue::from_static("origin"))),
    ] {
        if let Some(value) = value {
            response.headers_mut().append(name, value);
        }
    }
    response
}
