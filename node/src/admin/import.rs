//! `POST /import` runs one step of copying a stream from `nats-server`. See [`wiber_protocol::import`].

use axum::{
    Extension, Json,
    body::{Body, HttpBody as _},
    http::{HeaderMap, StatusCode},
    response::{IntoResponse as _, Response},
};
use tokio::time::Instant;
use wiber_broker::{Session, jetstream::error::ApiError, streams::LEADER_TIMEOUT};
use wiber_protocol::{
    codec::Reader,
    import::{Answer, MAX_REQUEST_BYTES},
    line::ConnectionCommand,
    revocation::{HEADER_CONNECTION, HEADER_REVOKE},
};

use super::{Refusal, login::forbidden, members::refuse, post::binary_body};

pub(super) async fn post(Extension(session): Extension<Session>, headers: HeaderMap, body: Body) -> Response {
    match Box::pin(run_import_step(&session, &headers, body)).await {
        Ok(answer) => Json(answer).into_response(),
        Err((StatusCode::FORBIDDEN, reason)) => forbidden(reason),
        Err((status, reason)) => refuse(status, &reason),
    }
}

async fn run_import_step(session: &Session, headers: &HeaderMap, body: Body) -> Result<Answer, Refusal> {
    let bytes = body.size_hint().upper().and_then(|bytes| bytes.try_into().ok());
    let _memory = session
        .input_budget()
        .reserve_large_input(bytes.unwrap_or(MAX_REQUEST_BYTES).min(MAX_REQUEST_BYTES))
        .await;
    let bytes = binary_body(headers, body, "`wiber import --from` sends it", MAX_REQUEST_BYTES).await?;
    let request = Reader::new(bytes).get("request");
    let request = request.map_err(|error| (StatusCode::BAD_REQUEST, error.to_string()))?;
    let session = Box::pin(session_for_attempt(session, headers)).await?;
    let answer = async {
        let streams = session.streams(Instant::now() + LEADER_TIMEOUT).await?;
        streams.import(request).await
    };
    answer.await.map_err(|error: ApiError| {
        let status = match error.code {
            403 => StatusCode::FORBIDDEN,
            503 => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::CONFLICT,
        };
        (status, error.description.into())
    })
}

/// Returns a session for one attempt at an import step.
///
/// A retry must be able to revoke earlier attempts, so that they cannot take effect late. For that, the headers can
/// give this attempt a name, and can list the earlier attempts to revoke.
async fn session_for_attempt(session: &Session, headers: &HeaderMap) -> Result<Session, Refusal> {
    let text_of = |header| {
        headers
            .get(header)
            .map(|value| value.to_str().unwrap_or_default())
    };
    let malformed = |header| {
        (
            StatusCode::BAD_REQUEST,
            format!("the header {header} is malformed"),
        )
    };
    let session = session.fork();
    if let Some(text) = text_of(HEADER_CONNECTION) {
        let parse = |(name, index): (&str, &str)| Some((name.parse().ok()?, index.parse().ok()?));
        let parsed = text.split_once(' ').and_then(parse);
        let (name, opened_index) = parsed.ok_or_else(|| malformed(HEADER_CONNECTION))?;
        session.name_connection(name, Some(opened_index));
    }
    if let Some(text) = text_of(HEADER_REVOKE) {
        let names = ConnectionCommand::parse_names(text).ok_or_else(|| malformed(HEADER_REVOKE))?;
        let revoked = session.revoke(names).await;
        revoked.map_err(|error| (StatusCode::SERVICE_UNAVAILABLE, error.to_string()))?;
    }
    Ok(session)
}
