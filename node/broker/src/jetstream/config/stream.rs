//! The configuration of a stream. Its limits become the settings of the stream's topic.

mod checks;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use wiber_protocol::{
    pattern::Pattern,
    stream_op::{StreamDefinition, StreamOp, StreamRules},
    topic_op::{Discard, MAX_DESCRIPTION_BYTES, TopicSettings},
};
use wiber_state::WindowLimits;

use super::{SECOND_NS, is_default, parse_pattern, positive_limit, positive_ns_to_ms, transform::Transform};

/// A key in a stream's metadata. If it is set to `cluster`, a stream that an earlier release created measures the ages
/// of its messages by cluster time.
const CLOCK_METADATA_KEY: &str = "wiber.clock";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Retention {
    #[default]
    Limits,
    Interest,
    WorkQueue,
}

/// The storage type that a client asks for. Wiber stores both types on disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Storage {
    #[default]
    File,
    Memory,
}

/// The compression that a client asks for. Wiber accepts the setting and ignores it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Compression {
    #[default]
    None,
    S2,
}

/// A subject transform, or the destination of republished messages.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Mapping {
    src: String,
    dest: String,
    #[serde(skip_serializing_if = "is_default")]
    headers_only: bool,
}

/// Settings that a stream imposes on its consumers. Each value is both the default and the maximum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct ConsumerLimits {
    #[serde(skip_serializing_if = "is_default")]
    pub inactive_threshold: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub max_ack_pending: i64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "the protocol defines these switches"
)]
pub struct StreamConfig {
    pub name: String,
    #[serde(skip_serializing_if = "is_default")]
    description: String,
    pub subjects: Vec<String>,
    pub retention: Retention,
    pub max_consumers: i64,
    max_msgs: i64,
    max_bytes: i64,
    max_age: i64,
    pub max_msgs_per_subject: i64,
    pub max_msg_size: i64,
    discard: Discard,
    #[serde(skip_serializing_if = "is_default")]
    discard_new_per_subject: bool,
    storage: Storage,
    pub num_replicas: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub no_ack: bool,
    pub(crate) duplicate_window: i64,
    compression: Compression,
    #[serde(skip_serializing_if = "is_default")]
    first_seq: u64,
    pub allow_direct: bool,
    mirror_direct: bool,
    pub sealed: bool,
    pub deny_delete: bool,
    pub deny_purge: bool,
    pub allow_rollup_hdrs: bool,
    pub(super) consumer_limits: ConsumerLimits,
    #[serde(skip_serializing_if = "is_default")]
    metadata: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "is_default")]
    pub allow_msg_ttl: bool,
    #[serde(skip_serializing_if = "is_default")]
    subject_delete_marker_ttl: i64,
    #[serde(skip_serializing_if = "is_default")]
    pub allow_atomic: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub allow_msg_schedules: bool,
    #[serde(skip_serializing_if = "is_default")]
    subject_transform: Option<Mapping>,
    #[serde(skip_serializing_if = "is_default")]
    republish: Option<Mapping>,
    /// If true, a configuration that the server would otherwise correct is refused.
    #[serde(skip_serializing)]
    pedantic: bool,
    #[serde(flatten)]
    unknown: Map<String, Value>,
}

impl StreamConfig {
    pub(crate) fn from_definition(definition: &StreamDefinition) -> Self {
        super::parse_stored(&definition.config)
    }

    /// Returns this stream configuration, updated from the current `settings` of its topic. The configuration can be
    /// outdated, because non-NATS clients can change the topic's settings directly.
    pub(crate) fn with_settings(self, settings: &TopicSettings) -> Self {
        let number = |limit: Option<u64>| limit.map_or(-1, |limit| i64::try_from(limit).unwrap_or(i64::MAX));
        let max_age = match settings.max_age_ms {
            same if same == positive_ns_to_ms(self.max_age) => self.max_age,
            other => number(other).max(0).saturating_mul(1_000_000),
        };
        Self {
            max_msgs: number(settings.max_records),
            max_bytes: number(settings.max_bytes),
            max_msgs_per_subject: number(settings.keep_per_key),
            discard: settings.discard,
            max_age,
            duplicate_window: if max_age > 0 {
                self.duplicate_window.min(max_age)
            } else {
                self.duplicate_window
            },
            ..self
        }
    }

    /// Returns the configuration as `nats-server` shows it.
    pub fn to_client_json(&self) -> Value {
        let mut shown = json!(self);
        shown["allow_msg_ttl"] = json!(self.allow_msg_ttl);
        shown
    }

    pub(crate) fn delete_marker_ttl_seconds(&self) -> Option<u64> {
        positive_limit(self.subject_delete_marker_ttl / SECOND_NS)
    }

    pub(crate) fn transform(&self) -> Option<Transform> {
        self.subject_transform
            .as_ref()
            .and_then(|of| Transform::new(&of.src, &of.dest).ok())
    }

    pub(crate) fn republisher(&self) -> Option<Transform> {
        self.republish
            .as_ref()
            .and_then(|of| Transform::new(&of.src, &of.dest).ok())
    }

    pub(crate) fn republishes_headers_only(&self) -> bool {
        self.republish
            .as_ref()
            .is_some_and(|republish| republish.headers_only)
    }

    fn rules(&self, may_begin_ages: bool) -> StreamRules {
        let has_long_window = positive_ns_to_ms(self.duplicate_window) > Some(WindowLimits::DEFAULT.age_ms);
        let has_advisories = self.subjects.iter().any(|subject| subject.starts_with("$JS."));
        StreamRules {
            by_interest: self.retention == Retention::Interest,
            by_cluster_time: self.metadata.contains_key(CLOCK_METADATA_KEY)
                || (may_begin_ages && self.max_age > 0),
            has_markers: self.delete_marker_ttl_seconds().is_some(),
            republishes: self.republish.is_some(),
            is_extended: self.allow_msg_ttl
                || self.allow_atomic
                || self.allow_msg_schedules
                || self.subject_transform.is_some()
                || has_long_window
                || has_advisories,
        }
    }

    pub(super) fn patterns(&self) -> Vec<Pattern> {
        self.subjects
            .iter()
            .filter_map(|subject| parse_pattern(subject))
            .collect()
    }

    /// Builds the operation that stores this configuration. `replaces` is the stream's current revision, or 0 for a new
    /// stream, which uses cluster time to enforce `max_age`.
    pub(crate) fn define_op(&self, replaces: u64) -> StreamOp {
        let description = &self.description[..self.description.floor_char_boundary(MAX_DESCRIPTION_BYTES)];
        StreamOp::Define {
            definition: StreamDefinition {
                subjects: self.patterns(),
                duplicate_window_ms: positive_ns_to_ms(self.duplicate_window).unwrap_or(0),
                max_consumers: positive_limit(self.max_consumers),
                refuses_full_subjects: self.discard_new_per_subject,
                is_sealed: self.sealed,
                is_work_queue: self.retention == Retention::WorkQueue,
                rules: self.rules(replaces == 0),
                config: json!(self).to_string(),
            },
            settings: TopicSettings {
                max_age_ms: positive_ns_to_ms(self.max_age),
                max_bytes: positive_limit(self.max_bytes),
                max_records: positive_limit(self.max_msgs),
                discard: self.discard,
                keep_per_key: positive_limit(self.max_msgs_per_subject),
                description: description.to_owned(),
                ..TopicSettings::default()
            },
            first_offset: self.first_seq,
            replaces,
        }
    }
}
