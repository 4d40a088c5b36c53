//! A message that is published as part of a batch, or when a job is finished.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Serialize;
use wiber_client::{Delay, Publish, PublishOptions};
use wiber_protocol::line::{check_id, check_key};

use crate::{
    openapi::schemas::{MessageId, TopicName},
    request::{ApiError, from_params},
};

/// One message of a batch.
#[derive(Debug, JsonSchema)]
#[schemars(deny_unknown_fields)]
pub(crate) struct BatchMessage {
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
    pub(crate) id: Option<String>,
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
    /// The record is delivered after this many milliseconds. Cannot be combined with `at`, `expect` or `expect_key`.
    delay_ms: Option<u64>,
    /// The time of delivery, in microseconds since the Unix epoch.
    #[schemars(with = "Option<f64>", description = "The time of delivery, in Unix seconds.")]
    at: Option<i64>,
}

from_params!(BatchMessage {
    topic: required_text(),
    text: text(),
    data: base64(),
    headers: texts_by_name(),
    id: checked(check_id),
    expect: number(),
    key: checked(check_key),
    end_key: flag(),
    expect_key: number(),
    ttl_ms: number_in(1..=u64::MAX),
    delay_ms: number(),
    at: seconds(),
} then check);

fn check(message: &BatchMessage) -> Result<(), ApiError> {
    check_one_delay(message.delay_ms, message.at)?;
    check_one_body(message.text.as_deref(), message.data.as_deref())
}

pub(crate) fn check_one_delay(delay_ms: Option<u64>, at_us: Option<i64>) -> Result<(), ApiError> {
    if delay_ms.is_some() && at_us.is_some() {
        return Err(ApiError::invalid("`delay_ms` and `at` exclude each other."));
    }
    Ok(())
}

pub(crate) fn check_one_body(text: Option<&str>, data: Option<&[u8]>) -> Result<(), ApiError> {
    if text.is_some() && data.is_some() {
        return Err(ApiError::invalid("`text` and `data` exclude each other."));
    }
    Ok(())
}

impl BatchMessage {
    pub(crate) fn into_publish(self) -> Publish {
        let body = self
            .text
            .map(String::into_bytes)
            .or(self.data)
            .unwrap_or_default();
        let mut publish = Publish::new(self.topic, body).options(PublishOptions {
            key: self.key,
            ends_key: self.end_key,
            expect_key: self.expect_key,
            ttl_ms: self.ttl_ms,
            delay: self.delay_ms.map(Delay::ForMs).or(self.at.map(Delay::UntilUs)),
        });
        for (key, value) in self.headers.into_iter().flatten() {
            publish = publish.header(key, value);
        }
        if let Some(id) = self.id {
            publish = publish.id(id);
        }
        if let Some(end) = self.expect {
            publish = publish.expect(end);
        }
        publish
    }
}

/// A message that was stored as a result of the job. If the request to finish the job is repeated, it returns the same
/// values.
#[derive(Serialize, JsonSchema)]
pub(crate) struct StoredResult {
    id: String,
    /// `null` for a delayed message.
    offset: Option<u64>,
}

impl From<wiber_client::Published> for StoredResult {
    fn from(published: wiber_client::Published) -> Self {
        Self {
            id: published.id,
            offset: published.offset,
        }
    }
}
