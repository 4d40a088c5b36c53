//! The route `/api/batch`, which publishes several messages atomically.

use axum::{Json, extract::State};
use schemars::JsonSchema;
use serde::Serialize;

use super::{body::JsonBody, records::Published, trace_context::TraceContext};
use crate::{
    batch_message::BatchMessage,
    messages::CHANGE_TIMEOUT,
    openapi::{Routes, Section},
    request::{ApiError, GatewayState, NoParams, QueryOf, batch_error, from_params},
};

pub(super) fn routes() -> Routes<GatewayState> {
    Routes::new(Section::Messages)
        .for_publish("POST /api/batch", publish)
        .summary("publish_batch", "Publish all or nothing")
        .details("All expectations refer to the state before the batch.")
        .errors(&[409, 504, 507])
}

#[derive(JsonSchema)]
struct Batch {
    /// 1 to 1,000 messages to any topics, with at most 2 MiB together.
    #[schemars(length(min = 1))]
    messages: Vec<BatchMessage>,
}

from_params!(Batch { messages: objects() });

/// The answer to a stored batch.
#[derive(Serialize, JsonSchema)]
struct BatchPublished {
    /// One result for each message, in the order of the request.
    messages: Vec<Published>,
}

async fn publish(
    State(gateway): State<GatewayState>,
    _: QueryOf<NoParams>,
    trace: TraceContext,
    JsonBody(Batch { messages }): JsonBody<Batch>,
) -> Result<Json<BatchPublished>, ApiError> {
    let client = gateway.messages.running_client()?;
    // If the gateway generates any of the ids, the batch cannot be a retry of an earlier request.
    let is_new = messages.iter().any(|message| message.id.is_none());
    let with_id = |mut message: BatchMessage| {
        let id = message.id.get_or_insert_with(|| client.make_id()).clone();
        (trace.add_to(message.into_publish()), id)
    };
    let (batch, ids): (Vec<_>, Vec<_>) = messages.into_iter().map(with_id).unzip();
    let stored = client.send_batch(&batch, CHANGE_TIMEOUT).await;
    let stored = stored.map_err(|error| batch_error(error, &ids))?;
    let messages = stored
        .into_iter()
        .map(|one| Published::new(one, is_new))
        .collect();
    Ok(Json(BatchPublished { messages }))
}
