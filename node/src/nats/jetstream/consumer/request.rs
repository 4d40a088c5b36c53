//! The body of a request for a consumer's messages.

use std::time::Duration;

use serde::Deserialize;
use wiber_broker::jetstream::{
    config::{self, ConsumerConfig},
    times::duration_text,
};

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(in crate::nats) struct PullRequest {
    pub batch: i64,
    pub expires: u64,
    pub idle_heartbeat: u64,
    pub max_bytes: i64,
    pub no_wait: bool,
    /// `min_pending`, `min_ack_pending` and `id` belong to the NATS priority groups feature.
    pub min_pending: i64,
    pub min_ack_pending: i64,
    pub id: String,
}

impl PullRequest {
    /// Parses a request. On failure, returns the status to send to the client.
    pub(in crate::nats) fn parse(body: &[u8]) -> Result<Self, String> {
        let body = body.trim_ascii();
        if !body.starts_with(b"{") {
            let batch = String::from_utf8_lossy(body).parse().unwrap_or(1);
            return Ok(Self {
                batch,
                ..Self::default()
            });
        }
        let request: Self =
            config::parse(body).map_err(|error| format!("400 Bad Request - {}", error.description))?;
        if request.expires > 0 && request.idle_heartbeat > request.expires / 2 {
            return Err("400 Bad Request - heartbeat value too large".to_owned());
        }
        if request.min_pending != 0 || request.min_ack_pending != 0 {
            return Err("400 Bad Request - Not a Overflow Priority consumer".to_owned());
        }
        if !request.id.is_empty() {
            return Err("400 Bad Request - Not a Pinned Client Priority consumer".to_owned());
        }
        Ok(request)
    }

    /// Checks the request against the consumer's limits. On failure, returns the status to send to the client.
    pub(super) fn check(&self, config: &ConsumerConfig) -> Result<(), String> {
        let exceeds = |asked: u64, max: i64| u64::try_from(max).is_ok_and(|max| max > 0 && asked > max);
        Err(if config.is_push() {
            "409 Consumer is push based".to_owned()
        } else if exceeds(self.batch_size(), config.max_batch) {
            format!("409 Exceeded MaxRequestBatch of {}", config.max_batch)
        } else if exceeds(self.expires, config.max_expires) {
            format!(
                "409 Exceeded MaxRequestExpires of {}",
                duration_text(Duration::from_nanos(config.max_expires.unsigned_abs()))
            )
        } else if exceeds(self.max_bytes.max(0).unsigned_abs(), config.max_bytes) {
            format!("409 Exceeded MaxRequestMaxBytes of {}", config.max_bytes)
        } else {
            return Ok(());
        })
    }

    pub(super) fn batch_size(&self) -> u64 {
        self.batch.max(1).unsigned_abs()
    }
}
