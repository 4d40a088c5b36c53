//! Access to the gateway's REST API. The pages use the same routes as scripts, with the same rights.
//!
//! [`load`] keeps the answer of a `GET` in a signal, on the server too. [`send`] and [`get`] make one request from an
//! event handler or an effect.

mod load;
mod rendered;

use serde::{Serialize, de::DeserializeOwned};
use wiber_api::words::percent_encode;

use crate::api::ApiError;

#[cfg(feature = "ssr")]
pub use self::rendered::Answers;
pub use self::{
    load::{Loaded, Refresh, load},
    rendered::share_answers,
};

/// The status and the body of an answer. The status is 0 if no answer arrived.
pub type Answer = (u16, String);

/// The body of a request.
#[derive(Clone, Debug)]
pub struct Body {
    pub content_type: &'static str,
    pub bytes: Vec<u8>,
}

impl Body {
    /// # Panics
    /// If `value` contains a map whose keys are not strings.
    pub fn json(value: &impl Serialize) -> Self {
        Self {
            content_type: "application/json",
            bytes: serde_json::to_vec(value).expect("a request has string keys only"),
        }
    }
}

/// Sends a request from the browser and parses its JSON answer. `path` must not include the gateway's prefix.
pub async fn send<T: DeserializeOwned>(method: &str, path: &str, body: Option<Body>) -> Result<T, ApiError> {
    send_with_headers(method, path, &[], body).await
}

/// Like [`send`], with further HTTP headers. Their names and values must be valid in HTTP.
pub async fn send_with_headers<T: DeserializeOwned>(
    method: &str,
    path: &str,
    headers: &[(String, String)],
    body: Option<Body>,
) -> Result<T, ApiError> {
    parse(&request(method, path, headers, body).await)
}

pub async fn get<T: DeserializeOwned>(path: &str) -> Result<T, ApiError> {
    send("GET", path, None).await
}

/// Returns the answer for `path` that the server used to render the page, if there is one. Sends no request from the
/// browser.
pub fn get_server_rendered<T: DeserializeOwned>(path: &str) -> Option<Result<T, ApiError>> {
    rendered::answer(path).as_ref().map(parse)
}

/// The answer to [`topic_listing_path`].
#[derive(serde::Deserialize)]
pub struct Listing {
    pub topics: Vec<wiber_protocol::line::TopicDetails>,
}

/// Returns the path of a request that lists topics, with the narrowest pattern that matches `topic`. Unlike a request
/// for a single topic, a list request needs no majority and causes no messages between the nodes.
pub fn topic_listing_path(topic: &str) -> String {
    // A part of a topic name can be `>`, which a pattern would read as a wildcard for all remaining parts. Replace it
    // with `*`, which matches one part.
    let parts: Vec<_> = topic
        .split('.')
        .map(|part| if part == ">" { "*" } else { part })
        .collect();
    format!("/api/topics?pattern={}", percent_encode(&parts.join(".")))
}

fn parse<T: DeserializeOwned>(answer: &Answer) -> Result<T, ApiError> {
    serde_json::from_str(success_body(answer)?).map_err(|error| {
        ApiError::new(format!(
            "The gateway’s answer cannot be read: {error}. Reload the page."
        ))
    })
}

fn success_body((status, body): &Answer) -> Result<&str, ApiError> {
    let detail = match status {
        200..300 => return Ok(if body.is_empty() { "null" } else { body }),
        0 => "The gateway did not answer.".to_owned(),
        _ => serde_json::from_str::<ApiError>(body).map_or_else(
            |_| format!("The request failed with status {status}."),
            |error| error.detail,
        ),
    };
    Err(ApiError {
        detail,
        status: Some(*status).filter(|status| *status != 0),
    })
}

#[cfg(feature = "hydrate")]
async fn request(method: &str, path: &str, headers: &[(String, String)], body: Option<Body>) -> Answer {
    /// The request timeout. It is longer than any timeout of the gateway's requests to the cluster.
    const TIMEOUT_MS: u32 = 60_000;
    let attempt = async {
        let builder = gloo_net::http::RequestBuilder::new(&crate::prefix::prefixed(path))
            .method(method.parse().expect("the pages use standard methods"))
            .abort_signal(Some(&web_sys::AbortSignal::timeout_with_u32(TIMEOUT_MS)));
        let builder = headers
            .iter()
            .fold(builder, |builder, (name, value)| builder.header(name, value));
        let request = match body {
            Some(body) => builder
                .header("content-type", body.content_type)
                .body(js_sys::Uint8Array::from(&body.bytes[..])),
            None => builder.build(),
        };
        let response = request?.send().await?;
        Ok::<_, gloo_net::Error>((response.status(), response.text().await?))
    };
    attempt.await.unwrap_or_default()
}

/// A stub for the server build that never completes. The server runs no event handlers or effects, so it sends no
/// requests.
#[cfg(not(feature = "hydrate"))]
fn request(_: &str, _: &str, _: &[(String, String)], _: Option<Body>) -> impl Future<Output = Answer> {
    std::future::pending()
}
