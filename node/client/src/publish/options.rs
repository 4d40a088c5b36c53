//! The options of a message for keys, expiry and later delivery.

use std::time::{Duration, SystemTime};

use crate::{Delay, Publish, PublishOptions};

impl Publish {
    /// Sets the key: any text of 1 to 256 bytes. The newest record of a key is its value.
    #[must_use]
    pub fn key(mut self, key: impl Into<String>) -> Self {
        self.options.key = Some(key.into());
        self
    }

    /// Makes the message a tombstone, which deletes the value of its [key](Self::key).
    #[must_use]
    pub fn end_key(mut self) -> Self {
        self.options.ends_key = true;
        self
    }

    /// Stores the message only if the current value of its [key](Self::key) is the record at `offset`. With 0, stores
    /// it only if the key has no value. Otherwise the publish fails with [`crate::Refusal::KeyMismatch`].
    #[must_use]
    pub fn expect_key(mut self, offset: u64) -> Self {
        self.options.expect_key = Some(offset);
        self
    }

    /// Deletes the record after `ttl`, rounded up to milliseconds. Only time during which the cluster is running
    /// counts.
    #[must_use]
    pub fn ttl(mut self, ttl: Duration) -> Self {
        self.options.ttl_ms = Some(duration_to_ms(ttl));
        self
    }

    /// Adds the message to its topic only after `delay`. Only time during which the cluster is running counts. Until
    /// then, the message has no offset, and [`crate::Client::cancel`] can delete it. A delay cannot be combined with
    /// `expect` or `expect_key`.
    #[must_use]
    pub fn delay(mut self, delay: Duration) -> Self {
        self.options.delay = Some(Delay::ForMs(duration_to_ms(delay)));
        self
    }

    /// Like [`Self::delay`], but delays the message until this cluster time. If the time is in the past, the message is
    /// added at once.
    #[must_use]
    pub fn at(mut self, time: SystemTime) -> Self {
        let us = time
            .duration_since(SystemTime::UNIX_EPOCH)
            .unwrap_or_default()
            .as_micros();
        self.options.delay = Some(Delay::UntilUs(us.try_into().unwrap_or(i64::MAX)));
        self
    }

    /// Sets all options at once: key, tombstone flag, expected offset of the key, time to live and delay. Earlier
    /// values are replaced.
    #[must_use]
    pub fn options(mut self, options: PublishOptions) -> Self {
        self.options = options;
        self
    }
}

pub(super) fn duration_to_ms(time: Duration) -> u64 {
    time.as_nanos().div_ceil(1_000_000).try_into().unwrap_or(u64::MAX)
}
