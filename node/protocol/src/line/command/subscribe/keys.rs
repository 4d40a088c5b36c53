//! `SUBSCRIBE` with `--key` or `--keys`, which delivers only some records of a topic. [`SubscribeCommand`] has no field
//! for the keys, because a new field would break programs that build it with struct literals.

use super::SubscribeCommand;
use crate::{
    line::{
        command::words::{check_key, ensure, next_word},
        error::LineError,
        headers::push_encoded_option,
    },
    pattern::Pattern,
};

const BAD_PATTERN: LineError =
    LineError::Usage("in a pattern of keys, > must be the last part; it matches one or more parts");
const NEEDS_SINGLE_TOPIC: LineError = LineError::Usage("--key and --keys need a single topic, not a pattern");
const KEYS_WITH_GROUP: LineError = LineError::Usage(
    "--key and --keys cannot be combined with --group; the group's own setting `keys` selects its records",
);

/// A filter that limits a subscription to certain keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Keys {
    /// Exactly this key. `*` and `>` are ordinary characters here, not wildcards.
    One(String),
    /// The keys that match this pattern. As in a group's filter, `>` alone matches all records, including records
    /// without a key.
    Matching(Pattern),
}

impl Keys {
    /// Parses a pattern of keys.
    pub fn matching(pattern: &str) -> Result<Self, LineError> {
        check_key(pattern)?;
        Pattern::new(pattern).map(Self::Matching).map_err(|_| BAD_PATTERN)
    }

    /// Returns the key or the pattern.
    pub fn as_str(&self) -> &str {
        match self {
            Self::One(key) => key,
            Self::Matching(pattern) => pattern.as_str(),
        }
    }

    /// Returns whether this filter matches every record, which is true only for the pattern `>`.
    pub fn is_all(&self) -> bool {
        matches!(self, Self::Matching(pattern) if pattern.as_str() == ">")
    }

    /// Checks that the key or pattern is valid, and that the options of `subscribe` can be combined with a key filter.
    pub(super) fn check(&self, subscribe: &SubscribeCommand<'_>) -> Result<(), LineError> {
        check_key(self.as_str())?;
        ensure(subscribe.group.is_none(), KEYS_WITH_GROUP)?;
        ensure(
            Pattern::new(subscribe.pattern).is_ok_and(|topics| topics.is_literal()),
            NEEDS_SINGLE_TOPIC,
        )
    }
}

/// A `SUBSCRIBE` command with an optional key filter. Use this type to parse a line with `--key` or `--keys`, because
/// [`crate::line::Command::parse`] refuses these options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeySubscribeCommand<'a> {
    pub subscribe: SubscribeCommand<'a>,
    pub keys: Option<Keys>,
}

impl<'a> KeySubscribeCommand<'a> {
    /// Parses a line, given without its line break. Returns `None` unless it is a valid `SUBSCRIBE`. To learn why one
    /// is invalid, call [`crate::line::Command::parse`].
    pub fn parse(line: &'a [u8]) -> Option<Self> {
        Self::parse_with_deletions(line).map(|(command, _)| command)
    }

    /// Like [`Self::parse`], and returns whether the line has `--deletions`.
    pub fn parse_with_deletions(line: &'a [u8]) -> Option<(Self, bool)> {
        let ("SUBSCRIBE", rest) = next_word(str::from_utf8(line).ok()?) else {
            return None;
        };
        let (subscribe, keys, deletions) = SubscribeCommand::parse_with_keys(rest).ok()?;
        Some((Self { subscribe, keys }, deletions))
    }

    /// Appends the line, with its line end.
    pub fn write(&self, out: &mut Vec<u8>) -> Result<(), LineError> {
        self.write_with_deletions(false, out)
    }

    /// Like [`Self::write`]. With `deletions`, the command asks for a `DELETED` line whenever records that match the
    /// pattern are deleted before the subscriber has read them.
    pub fn write_with_deletions(&self, deletions: bool, out: &mut Vec<u8>) -> Result<(), LineError> {
        if let Some(keys) = &self.keys {
            keys.check(&self.subscribe)?;
        }
        self.subscribe.write(out)?;
        match &self.keys {
            None => {}
            Some(Keys::One(key)) => push_encoded_option(out, "key", key),
            Some(Keys::Matching(pattern)) => push_encoded_option(out, "keys", pattern.as_str()),
        }
        if deletions {
            out.extend_from_slice(b" --deletions");
        }
        out.push(b'\n');
        Ok(())
    }
}
