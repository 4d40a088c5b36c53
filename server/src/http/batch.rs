//! The route `/api/batch`, which publishes several messages atomically.

use std::collections::BTreeMap;

use axum::{Json, extract::State};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use schemars::JsonSchema;
use serde::{Deserialize as _, Serialize};
use wiber_client::{Publish, PublishOptions};
use wiber_protocol::line::{check_id, check_key};

use super::{body::JsonBody, records::Published};
use crate::{
    messages::CHANGE_TIMEOUT,
    openapi::{
        Route, Routes, Section,
        schemas::{MessageId, TopicName},
    },
    request::{ApiError, GatewayState, NoParams, QueryOf, batch_error, from_params},
};

pub(super) fn routes() -> Routes<GatewayState> {
    Routes::new().add(
        publish,
        Route::post("/api/batch", "publish_batch")
            .summary(Section::Messages, "Publish all or nothing")
            .details("All expectations refer to the state before the batch.")
            .errors(&[409, 504, 507]),
    )
}

#[derive(JsonSchema)]
struct Batch {
    /// 1 to 1,000 messages to any topics, with at most 2 MiB together.
    #[schemars(length(min = 1))]
    messages: Vec<BatchMessage>,
}

from_params!(Batch { messages: objects() });

/// One message of a batch.
#[derive(JsonSchema)]
#[schemars(deny_unknown_fields)]
struct BatchMessage {
    #[schemars(with = "TopicName")]
    topic: String,
    /// The message. Without `text` and `data`, it is empty.
    text: Option<String>,
    /// The message in base64, instead of `text`.
    #[schemars(with = "Option<String>")]
    data: Option<Vec<u8>>,
    headers: Option<BTreeMap<String, String>>,
    /// A message is stored once per id within ten minutes. Without an id, the gateway makes one.
    #[schemars(with = "Option<MessageId>")]
    id: Option<String>,
    /// The offset that the topic's newest record must have.
    expect: Option<u64>,
    /// The key of the record: any text of 1 to 256 bytes.
    key: Option<String>,
    /// Makes the record a tombstone: its key has no value afterwards.
    #[schemars(with = "Option<bool>")]
    end_key: bool,
    /// The offset that the key's value must have. 0 stands for no value.
    expect_key: Option<u64>,
    /// The record is deleted after this many milliseconds.
    #[schemars(range(min = 1))]
    ttl_ms: Option<u64>,
}

from_params!(BatchMessage {
    topic: required_text(),
    text: text(),
    data: parsed("base64", |data| BASE64_STANDARD.decode(data.as_str()?).ok()),
    headers: parsed("an object of strings", |all| BTreeMap::deserialize(all).ok()),
    id: checked(check_id),
    expect: number(),
    key: checked(check_key),
    end_key: flag(),
    expect_key: number(),
    ttl_ms: number_in(1..=u64::MAX),
} then has_one_body);

fn has_one_body(message: &BatchMessage) -> Result<(), ApiError> {
    if message.text.is_some() && message.data.is_some() {
        return Err(ApiError::invalid("`text` and `data` exclude each other."));
    }
    Ok(())
}

impl BatchMessage {
    fn into_publish(self, id: &str) -> Publish {
        let body = self
            .text
            .map(String::into_bytes)
            .or(self.data)
            .unwrap_or_default();
        let mut publish = Publish::new(self.topic, body).id(id).options(PublishOptions {
            key: self.key,
            ends_key: self.end_key,
            expect_key: self.expect_key,
            ttl_ms: self.ttl_ms,
            delay: None,
        });
        for (key, value) in self.headers.into_iter().flatten() {
            publish = publish.header(key, value);
        }
        if let Some(end) = self.expect {
            publish = publish.expect(end);
        }
        publish
    }
}

/// The answer to a stored batch.
#[derive(Serialize, JsonSchema)]
struct BatchPublished {
    /// One result for each message, in the order of the request.
    messages: Vec<Published>,
}

async fn publish(
    State(gateway): State<GatewayState>,
    _: QueryOf<NoParams>,
    JsonBody(Batch { messages }): JsonBody<Batch>,
) -> Result<Json<BatchPublished>, ApiError> {
    let client = gateway.messages.running_client()?;
    // With one new id, the batch cannot repeat an earlier request.
    let is_new = messages.iter().any(|message| message.id.is_none());
    let with_id = |mut message: BatchMessage| {
        let id = message.id.take().unwrap_or_else(|| client.make_id());
        (message.into_publish(&id), id)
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
