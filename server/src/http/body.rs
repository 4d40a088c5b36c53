//! Reads the body of a request. Limits its size and the time between two chunks.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use axum::{
    body::{Body, Bytes, HttpBody as _},
    extract::{FromRequest, Request, State},
    http::StatusCode,
    middleware::Next,
    response::{IntoResponse as _, Response},
};
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use parking_lot::Mutex;
use schemars::JsonSchema;
use serde_json::json;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tower_http::timeout::TimeoutBody;
use wiber_protocol::record::MAX_BODY_BYTES;

use crate::{
    openapi::{Describe, Operation},
    request::{ApiError, Arguments, FromParams, Params},
};

/// A request's body can be this many times as large as the message size limit, where a limit below 1 MiB counts as 1
/// MiB. So the largest message fits even if JSON escaping triples its size, as `\u00e9` does for `é`.
const BODY_FACTOR: usize = 4;
/// Timeout for the next chunk of a request's body.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(15);

/// Maximum total size of the large bodies of all requests. Further requests wait. A body of unknown size reserves the
/// maximum body size until it has been read.
const ALL_BODIES_BYTES: usize = 1 << 30;
/// A request body up to this size never waits for the memory budget.
const SMALL_BODY_BYTES: u32 = 16 << 10;

/// The state of [`limit`].
#[derive(Clone)]
pub(super) struct Bodies {
    /// The memory budget for request bodies: one permit per byte.
    budget: Arc<Semaphore>,
    max_bytes: usize,
}

impl Bodies {
    pub(super) fn new(max_message_bytes: usize) -> Self {
        Self {
            budget: Arc::new(Semaphore::new(ALL_BODIES_BYTES)),
            max_bytes: BODY_FACTOR * max_message_bytes.max(MAX_BODY_BYTES),
        }
    }
}

/// Rejects a body that is too large: at once if the request has a `Content-Length`, otherwise while reading.
pub(super) async fn limit(
    State(Bodies { budget, max_bytes }): State<Bodies>,
    request: Request,
    next: Next,
) -> Response {
    if request.body().size_hint().lower() > max_bytes as u64 {
        return too_large(max_bytes).into_response();
    }
    let size = request.body().size_hint().upper();
    let permit = match u32::try_from(size.unwrap_or(max_bytes as u64)) {
        Ok(bytes) if bytes > SMALL_BODY_BYTES => budget.acquire_many_owned(bytes).await.ok(),
        _ => None,
    };
    let room = permit.map(|permit| Arc::new(Mutex::new(permit)));
    let request = match &room {
        Some(room) if size.is_none() => {
            request.map(|body| with_shrinking_reservation(body, Arc::clone(room)))
        }
        _ => request,
    };
    let was_too_large = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&was_too_large);
    let request = request.map(|body| {
        let limited = Limited::new(Body::new(TimeoutBody::new(CHUNK_TIMEOUT, body)), max_bytes);
        Body::new(limited.map_err(move |error| {
            flag.fetch_or(error.is::<LengthLimitError>(), Ordering::Relaxed);
            error
        }))
    });
    let response = next.run(super::audit::capture_arguments(request)).await;
    // If the body was too large, replace the handler's answer, so that all routes report this in the same way. Each
    // handler has its own error for a failed read: server functions, for example, report invalid arguments.
    if was_too_large.load(Ordering::Relaxed) {
        too_large(max_bytes).into_response()
    } else {
        response
    }
}

/// Wraps `body`. Dropping the wrapper shrinks the reservation `room` to the number of bytes actually read. Otherwise a
/// pull would keep the full reservation during its long wait for records.
fn with_shrinking_reservation(body: Body, room: Arc<Mutex<OwnedSemaphorePermit>>) -> Body {
    let mut received = BodyReservation { room, bytes: 0 };
    Body::new(body.map_frame(move |frame| {
        received.count(frame.data_ref().map_or(0, Bytes::len));
        frame
    }))
}

/// The memory reservation for a body of unknown size, and how much of the body has arrived.
struct BodyReservation {
    room: Arc<Mutex<OwnedSemaphorePermit>>,
    bytes: usize,
}

impl BodyReservation {
    fn count(&mut self, bytes: usize) {
        self.bytes += bytes;
    }
}

impl Drop for BodyReservation {
    fn drop(&mut self) {
        let is_small = self.bytes <= SMALL_BODY_BYTES as usize;
        let kept = if is_small { 0 } else { self.bytes };
        let mut room = self.room.lock();
        let unused = room.num_permits().saturating_sub(kept);
        drop(room.split(unused));
    }
}

fn too_large(max_bytes: usize) -> ApiError {
    let reason = format!("The request body is larger than {max_bytes} bytes.");
    ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, reason)
}

/// A body of arbitrary bytes. The content type is ignored.
pub(super) struct RawBody(pub(super) Bytes);

impl<S: Send + Sync> FromRequest<S> for RawBody {
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &S) -> Result<Self, ApiError> {
        let bytes = Bytes::from_request(request, state).await;
        bytes.map(Self).map_err(|rejection| {
            ApiError::new(
                rejection.status(),
                "The request body ended early or arrived too slowly.",
            )
        })
    }
}

/// A JSON body. The content type is not checked, because `curl -d` sends a wrong one. Other sites cannot exploit this,
/// because [`super::access`] rejects their requests.
pub(super) struct JsonBody<T>(pub(super) T);

impl<T: FromParams, S: Send + Sync> FromRequest<S> for JsonBody<T> {
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &S) -> Result<Self, ApiError> {
        if let Some(Arguments(arguments)) = request.extensions().get() {
            return T::from_params(arguments).map(Self);
        }
        let RawBody(bytes) = RawBody::from_request(request, state).await?;
        Params::read_json(&bytes).map(Self)
    }
}

/// An empty body, or `{}`.
#[derive(JsonSchema)]
pub(super) struct NoKeys {}

impl FromParams for NoKeys {
    const NAMES: &'static [&'static str] = &[];
    const IS_OPTIONAL: bool = true;

    fn from_params(_: &Params) -> Result<Self, ApiError> {
        Ok(Self {})
    }
}

/// Like `JsonBody<NoKeys>`, but OpenAPI describes no body. A route that deletes data takes this, so that it never
/// ignores a filter.
pub(super) struct NoBody;

impl<S: Send + Sync> FromRequest<S> for NoBody {
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &S) -> Result<Self, ApiError> {
        JsonBody::from_request(request, state)
            .await
            .map(|JsonBody(NoKeys {})| Self)
    }
}

impl Describe for NoBody {}

impl Describe for RawBody {
    fn describe(operation: &mut Operation<'_>) {
        operation.set_body(
            "application/octet-stream",
            &json!({"type": "string", "format": "binary"}),
        );
    }
}

impl<T: FromParams + JsonSchema> Describe for JsonBody<T> {
    fn describe(operation: &mut Operation<'_>) {
        let schema = operation.params::<T>();
        operation.set_body("application/json", &schema);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_body_of_unknown_size_keeps_only_the_room_that_it_needs() {
        for (bytes, kept) in [(20, 0), (100_000, 100_000)] {
            let budget = Bodies::new(0).budget;
            let permit = budget.clone().try_acquire_many_owned(4 << 20).unwrap();
            let room = Arc::new(Mutex::new(permit));
            let body = with_shrinking_reservation(Body::from("x".repeat(bytes)), room.clone());
            assert_eq!(body.collect().await.unwrap().to_bytes().len(), bytes);
            assert_eq!(budget.available_permits(), ALL_BODIES_BYTES - kept);
        }
    }
}
