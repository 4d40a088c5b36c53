//! The options of `PUBLISH` for keys, expiry and later delivery.

use super::{
    USAGE_PUBLISH,
    words::{
        check_key, ensure, parse_millis, parse_seconds, push_option, push_time, push_words, set_option_once,
        take_key, take_millis, take_number, take_word,
    },
};
use crate::{
    line::{error::LineError, headers::push_encoded_option},
    record::{Delay, Extras},
};

const NEEDS_KEY: LineError = LineError::Usage("--end-key and --expect-key need --key");
const BAD_TTL: LineError = LineError::Usage("--ttl is at least 1 millisecond");
/// The latest allowed delivery time: the start of the year 10,000. A later time is refused as a mistake, because the
/// record would stay delayed for ever and count towards the limit of delayed records.
const LATEST_DELIVERY_US: i64 = 253_402_300_800_000_000;
const BAD_AT: LineError =
    LineError::Usage("--at is a time before the year 10000 in Unix seconds, not milliseconds");
const DELAYED_EXPECTATION: LineError =
    LineError::Usage("--delay and --at cannot be combined with --expect or --expect-key");

/// The fields of [`Extras`] that a publisher may set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PublishOptions {
    /// The decoded key.
    pub key: Option<String>,
    /// Whether the record is a tombstone, which marks its key as deleted.
    pub ends_key: bool,
    /// If set, the message is stored only if the key's current value is at this offset. 0 requires that the key has no
    /// value.
    pub expect_key: Option<u64>,
    pub ttl_ms: Option<u64>,
    pub delay: Option<Delay>,
}

impl PublishOptions {
    /// Parses the value of `option` from the start of `rest`. Returns the rest of the line.
    pub(super) fn parse_option<'a>(&mut self, option: &str, rest: &'a str) -> Result<&'a str, LineError> {
        let usage = USAGE_PUBLISH;
        match option {
            "--key" => take_key(rest, &mut self.key, usage),
            "--end-key" if !self.ends_key => {
                self.ends_key = true;
                Ok(rest)
            }
            "--expect-key" => take_number(rest, &mut self.expect_key, usage),
            "--ttl" => take_millis(rest, &mut self.ttl_ms, usage),
            "--delay" => {
                let (word, rest) = take_word(rest, usage)?;
                set_option_once(&mut self.delay, Delay::ForMs(parse_millis(word)?), usage).map(|()| rest)
            }
            "--at" => {
                let (word, rest) = take_word(rest, usage)?;
                set_option_once(&mut self.delay, Delay::UntilUs(parse_seconds(word)?), usage).map(|()| rest)
            }
            _ => Err(usage),
        }
    }

    /// Checks the values and their combination. `expect` is the value of the command's `--expect`.
    pub fn check(&self, expect: Option<u64>) -> Result<(), LineError> {
        match &self.key {
            Some(key) => check_key(key)?,
            None => ensure(!self.ends_key && self.expect_key.is_none(), NEEDS_KEY)?,
        }
        ensure(self.ttl_ms != Some(0), BAD_TTL)?;
        ensure(
            !matches!(self.delay, Some(Delay::UntilUs(LATEST_DELIVERY_US..))),
            BAD_AT,
        )?;
        ensure(
            self.delay.is_none() || expect.or(self.expect_key).is_none(),
            DELAYED_EXPECTATION,
        )
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        if let Some(key) = &self.key {
            push_encoded_option(out, "key", key);
        }
        if self.ends_key {
            push_words(out, &["", "--end-key"]);
        }
        if let Some(offset) = self.expect_key {
            push_option(out, "expect-key", offset);
        }
        if let Some(ms) = self.ttl_ms {
            push_option(out, "ttl", ms);
        }
        match self.delay {
            Some(Delay::ForMs(ms)) => push_option(out, "delay", ms),
            Some(Delay::UntilUs(us)) => push_time(out, "at", us),
            None => {}
        }
    }
}

impl From<PublishOptions> for Extras {
    fn from(options: PublishOptions) -> Self {
        Self {
            key: options.key,
            ends_key: options.ends_key,
            expect_key: options.expect_key,
            ttl_ms: options.ttl_ms,
            delay: options.delay,
            ..Self::default()
        }
    }
}
