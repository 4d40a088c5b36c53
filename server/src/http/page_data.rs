//! Fetches the REST answers that a page needs, so that its HTML is complete without wasm.
//!
//! Rendering a page records which answers it lacks ([`Answers`]). This middleware gets them from the gateway's own
//! routes, with the user's role, and renders the page again.

use std::time::Duration;

use axum::{
    Router,
    body::{Body, to_bytes},
    extract::{Request, State},
    http::{Extensions, Method, StatusCode},
    middleware::Next,
    response::{IntoResponse as _, Response},
};
use futures_util::future::join_all;
use leptos::prelude::GetValue as _;
use tokio::time::{Instant, timeout_at};
use tower::ServiceExt as _;
use wiber_app::rest::{Answer, Answers};

use crate::request::ApiError;

/// Maximum number of fetch rounds for one page. A page can need several, because rendering one answer can trigger more
/// requests.
const MAX_ROUNDS: usize = 3;
/// How long the server waits for the API answers that it embeds in a page. The browser requests the missing ones
/// itself.
const TIMEOUT: Duration = Duration::from_millis(1_500);
/// Maximum size of an answer that is embedded in the page. The browser requests a larger answer itself.
const MAX_ANSWER_BYTES: usize = 2 << 20;

pub(super) async fn render_with_data(State(api): State<Router>, request: Request, next: Next) -> Response {
    if request.method() != Method::GET {
        return next.run(request).await;
    }
    let (parts, _) = request.into_parts();
    let deadline = Instant::now() + TIMEOUT;
    let mut known = Vec::new();
    let mut rounds = 0..MAX_ROUNDS;
    loop {
        let answers = Answers {
            known: known.clone(),
            ..Answers::default()
        };
        let missing = answers.missing.clone();
        let mut request = Request::from_parts(parts.clone(), Body::empty());
        request.extensions_mut().insert(answers);
        let page = await_full_render(next.clone().run(request).await).await;
        if rounds.next().is_none() {
            return page;
        }
        let fetching = (missing.get_value().into_iter())
            .map(|path| timeout_at(deadline, fetch(api.clone(), path, &parts.extensions)));
        let before = known.len();
        known.extend(join_all(fetching).await.into_iter().flatten().flatten());
        if known.len() == before {
            return page;
        }
    }
}

/// Waits until the whole page is rendered.
async fn await_full_render(page: Response) -> Response {
    let (head, body) = page.into_parts();
    match to_bytes(body, usize::MAX).await {
        Ok(html) => Response::from_parts(head, html.into()),
        Err(error) => {
            let reason = format!("The page cannot be rendered: {error}.");
            ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, &reason).into_response()
        }
    }
}

/// Sends a GET for `path` to the gateway's own routes. Returns `None` if the answer cannot be embedded in the page, for
/// example because it is too large or not UTF-8.
async fn fetch(api: Router, path: String, user: &Extensions) -> Option<(String, Answer)> {
    let request = super::access::inner_request(user)?.uri(&path);
    let Ok(response) = api.oneshot(request.body(Body::empty()).ok()?).await;
    let status = response.status().as_u16();
    let body = to_bytes(response.into_body(), MAX_ANSWER_BYTES).await.ok()?;
    Some((path, (status, String::from_utf8(body.into()).ok()?)))
}
