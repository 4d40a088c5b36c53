//! A `TOPIC` line with all of its fields. This is a separate type because a new field in [`TopicLine`] would break
//! programs that build it with struct literals.

use std::ops::Deref;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{
    RecordLineError, TopicLine,
    listing::{TOPIC_VERB, parse, write},
};
use crate::{settings::TopicPolicy, topic_op::TopicSettings};

/// A topic with its counts and settings. It dereferences to the other fields.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[cfg_attr(feature = "schema", schemars(rename = "Topic", description = "A topic."))]
#[serde(remote = "Self")]
#[non_exhaustive]
pub struct TopicDetails {
    #[serde(flatten)]
    pub line: TopicLine,
    /// The number of stored records.
    #[serde(default)]
    pub records: u64,
    /// The number of keys, if there are any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys: Option<u64>,
    /// The number of delayed records that are not delivered yet, if there are any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delayed: Option<u64>,
    /// A topic without settings follows the cluster's `retention`.
    #[serde(default, rename = "settings", skip_serializing_if = "Option::is_none")]
    pub policy: Option<TopicPolicy>,
    /// The same settings as `policy`, in the form of [`TopicSettings`].
    #[serde(skip)]
    pub settings: Option<TopicSettings>,
    /// `done` if the topic deletes its done jobs. `work_queue` or `interest` if it is a NATS stream that deletes acknowledged
    /// messages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retention: Option<String>,
}

impl Serialize for TopicDetails {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Self::serialize(self, serializer)
    }
}

impl<'de> Deserialize<'de> for TopicDetails {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut details = Self::deserialize(deserializer)?;
        details.settings = details.policy.as_ref().map(Into::into);
        Ok(details)
    }
}

impl TopicDetails {
    pub fn write(&self, out: &mut Vec<u8>) {
        write(TOPIC_VERB, self, out);
    }

    /// Parses a line without its line end. Returns `None` if it is not a `TOPIC` line.
    pub fn parse(line: &str) -> Option<Result<Self, RecordLineError>> {
        if line.contains(r#""records":"#) {
            return parse(TOPIC_VERB, line);
        }
        // The line comes from an older node, so parse only the basic fields.
        TopicLine::parse(line).map(|line| line.map(Self::from))
    }
}

impl Deref for TopicDetails {
    type Target = TopicLine;

    fn deref(&self) -> &TopicLine {
        &self.line
    }
}

impl From<TopicLine> for TopicDetails {
    /// Converts a basic `TOPIC` line. Assumes that the topic has no settings and no gaps between its offsets.
    fn from(line: TopicLine) -> Self {
        Self {
            records: line
                .high_watermark
                .saturating_sub(line.log_start_offset.saturating_sub(1)),
            line,
            ..Self::default()
        }
    }
}

impl From<TopicDetails> for TopicLine {
    fn from(details: TopicDetails) -> Self {
        details.line
    }
}
