//! The options of `wiber pub` for keys, expiry and later delivery.

use clap::Args;
use wiber_client::{Delay, PublishOptions};

use crate::{topic, when};

#[derive(Clone, Debug, Args)]
pub(super) struct RecordOptions {
    /// The key of every message. The newest record of a key is its value
    #[arg(long, value_parser = topic::key, allow_negative_numbers = true)]
    key: Option<String>,
    /// End the key, so that it has no value. Needs no message
    #[arg(long, requires = "key")]
    end_key: bool,
    /// Store the message only if the key's current value is at offset N. With 0, only if the key has no value
    #[arg(long, value_name = "N", requires = "key")]
    expect_key: Option<u64>,
    /// Delete each record after this time, such as `30s` or `1h`
    #[arg(long, value_name = "TIME", value_parser = when::span_ms)]
    ttl: Option<u64>,
    /// Add each message to the topic only after this time, such as `10m`. `wiber cancel` takes it back
    #[arg(long, value_name = "TIME", value_parser = when::span_ms)]
    delay: Option<u64>,
    /// Add each message to the topic only at this time: `2030-01-01 09:00` (local, or with a zone), `14:38`,
    /// `tomorrow 9:00` or Unix seconds
    #[arg(long, value_name = "TIME", value_parser = when::parse_due_time, conflicts_with = "delay")]
    at: Option<i64>,
}

impl RecordOptions {
    pub(super) fn resolve(&self) -> PublishOptions {
        PublishOptions {
            key: self.key.clone(),
            ends_key: self.end_key,
            expect_key: self.expect_key,
            ttl_ms: self.ttl,
            delay: self.delay.map(Delay::ForMs).or(self.at.map(Delay::UntilUs)),
        }
    }

    pub(super) fn is_given(&self) -> bool {
        self.resolve() != PublishOptions::default()
    }
}
