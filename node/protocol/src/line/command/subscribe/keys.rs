//! `SUBSCRIBE` with `--key` or `--keys`, which delivers only some records of a topic.

use super::SubscribeCommand;
use crate::{
    line::{
        command::words::{check_key, ensure},
        error::LineError,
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
