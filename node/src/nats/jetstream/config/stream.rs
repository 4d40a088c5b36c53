//! The configuration of a stream. Its limits become the settings of the stream's topic.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use wiber_protocol::{
    pattern::Pattern,
    stream_op::{StreamDefinition, StreamOp},
    topic_op::{Discard, MAX_DESCRIPTION_BYTES, TopicSettings},
};
use wiber_state::WindowLimits;

use super::{
    MAX_CONFIG_BYTES, SECOND, SHORTEST_TIME, have_overlap, is_default, is_name, limit, millis, pattern,
    refuse_unknown,
};
use crate::nats::jetstream::error::{ApiError, require};

const INVALID: (u16, u16) = (500, 10052);
const MAX_SUBJECTS: usize = 256;
/// JavaScript counts exactly only up to 2^53.
const MAX_FIRST_SEQUENCE: u64 = 1 << 52;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(in crate::nats) enum Retention {
    #[default]
    Limits,
    Interest,
    WorkQueue,
}

/// Both kinds are stored on disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Storage {
    #[default]
    File,
    Memory,
}

/// Has no effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Compression {
    #[default]
    None,
    S2,
}

/// The defaults and the highest values for the stream's consumers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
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
pub(in crate::nats) struct StreamConfig {
    pub name: String,
    #[serde(skip_serializing_if = "is_default")]
    description: String,
    pub subjects: Vec<String>,
    pub retention: Retention,
    pub max_consumers: i64,
    max_msgs: i64,
    max_bytes: i64,
    max_age: i64,
    max_msgs_per_subject: i64,
    pub max_msg_size: i64,
    discard: Discard,
    #[serde(skip_serializing_if = "is_default")]
    discard_new_per_subject: bool,
    storage: Storage,
    pub num_replicas: u64,
    #[serde(skip_serializing_if = "is_default")]
    pub no_ack: bool,
    duplicate_window: i64,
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
    #[serde(flatten)]
    unknown: Map<String, Value>,
}

impl StreamConfig {
    pub(in crate::nats) fn stored(definition: &StreamDefinition) -> Self {
        super::stored(&definition.config)
    }

    /// Returns the configuration with the current settings of its topic, which Wiber's own clients can change too.
    pub(in crate::nats) fn with_settings(self, settings: &TopicSettings) -> Self {
        let number = |limit: Option<u64>| limit.map_or(-1, |limit| i64::try_from(limit).unwrap_or(i64::MAX));
        let max_age = match settings.max_age_ms {
            same if same == millis(self.max_age) => self.max_age,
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

    /// Checks a client's configuration for the stream `name`, and fills in the defaults.
    pub(in crate::nats) fn complete(mut self, name: &str) -> Result<Self, ApiError> {
        if self.name != name {
            return Err(ApiError::OTHER_STREAM);
        }
        let text = "a stream name has 1 to 249 bytes, without white space, '.', '*', '>' or path separators";
        require(is_name(name), INVALID, text)?;
        // nats.py sends `allow_msg_ttl` for every bucket. A message with a time to live is refused instead.
        self.unknown
            .retain(|key, value| key != "allow_msg_ttl" && (key != "persist_mode" || *value != "default"));
        refuse_unknown(&self.unknown, INVALID)?;
        require(
            self.retention != Retention::Interest,
            INVALID,
            "Wiber does not support the retention policy interest",
        )?;
        require(
            !self.mirror_direct,
            INVALID,
            "stream has no mirror but does have mirror direct",
        )?;
        self.metadata.retain(|key, _| !key.starts_with("_nats."));
        if self.subjects.is_empty() {
            self.subjects.push(self.name.clone());
        }
        self.num_replicas = self.num_replicas.max(1);
        let limits = [
            &mut self.max_consumers,
            &mut self.max_msgs,
            &mut self.max_bytes,
            &mut self.max_msgs_per_subject,
            &mut self.max_msg_size,
        ];
        limits
            .into_iter()
            .filter(|limit| **limit <= 0)
            .for_each(|limit| *limit = -1);
        if self.sealed {
            (self.max_age, self.discard) = (0, Discard::New);
            (self.deny_delete, self.deny_purge, self.allow_rollup_hdrs) = (true, true, false);
        }
        if self.duplicate_window == 0 {
            self.duplicate_window = Some(self.max_age)
                .filter(|age| (1..120 * SECOND).contains(age))
                .unwrap_or(120 * SECOND);
        }
        self.check_limits()?;
        self.check_subjects()?;
        Ok(self)
    }

    fn check_limits(&self) -> Result<(), ApiError> {
        let check = |condition, text| require(condition, INVALID, text);
        let (age, window) = (self.max_age, self.duplicate_window);
        check(age == 0 || age >= SHORTEST_TIME, "max age needs to be >= 100ms")?;
        check(window >= SHORTEST_TIME, "duplicates window needs to be >= 100ms")?;
        check(
            age == 0 || window <= age,
            "duplicates window can not be larger then max age",
        )?;
        let is_remembered = millis(window) <= Some(WindowLimits::DEFAULT.age_ms);
        check(
            is_remembered,
            "Wiber does not support a duplicate_window over 10 minutes",
        )?;
        check(
            self.first_seq <= MAX_FIRST_SEQUENCE,
            "Wiber does not support a first_seq over 2^52",
        )?;
        check(
            !(self.deny_purge && self.allow_rollup_hdrs),
            "roll-ups require the purge permission",
        )?;
        if self.discard_new_per_subject {
            check(
                self.discard == Discard::New,
                "discard new per subject requires discard new policy to be set",
            )?;
            check(
                self.max_msgs_per_subject > 0,
                "discard new per subject requires max msgs per subject > 0",
            )?;
        }
        check(
            json!(self).to_string().len() <= MAX_CONFIG_BYTES,
            "a stream's configuration has at most 16 KiB",
        )
    }

    fn check_subjects(&self) -> Result<(), ApiError> {
        require(
            self.subjects.len() <= MAX_SUBJECTS,
            INVALID,
            "a stream has at most 256 subjects",
        )?;
        let subjects = self.patterns();
        require(subjects.len() == self.subjects.len(), INVALID, "invalid subject")?;
        require(
            !have_overlap(&subjects),
            INVALID,
            "the subjects of the stream overlap",
        )?;
        let captures_api =
            pattern("$JS.>").is_some_and(|api| subjects.iter().any(|subject| subject.overlaps(&api)));
        require(
            !captures_api,
            INVALID,
            "the subjects of a stream must not overlap with $JS.>",
        )
    }

    /// Fails if the stream must not change from `old` to this configuration.
    pub(in crate::nats) fn check_update(&self, old: &Self) -> Result<(), ApiError> {
        let forbidden = [
            (self.storage != old.storage, "change storage type"),
            (
                self.retention != old.retention,
                "change retention policy to/from workqueue",
            ),
            (old.sealed && !self.sealed, "unseal a sealed stream"),
            (
                old.deny_delete && !self.deny_delete,
                "cancel deny message deletes",
            ),
            (old.deny_purge && !self.deny_purge, "cancel deny purge"),
        ];
        match forbidden.into_iter().find(|(is_changed, _)| *is_changed) {
            Some((_, what)) => Err(ApiError::new(
                500,
                10052,
                format!("stream configuration update can not {what}"),
            )),
            None => Ok(()),
        }
    }

    pub(super) fn patterns(&self) -> Vec<Pattern> {
        self.subjects
            .iter()
            .filter_map(|subject| pattern(subject))
            .collect()
    }

    /// Returns the change that gives the stream this configuration in place of the revision `replaces`.
    pub(in crate::nats) fn define(&self, replaces: u64) -> StreamOp {
        let description = &self.description[..self.description.floor_char_boundary(MAX_DESCRIPTION_BYTES)];
        StreamOp::Define {
            definition: StreamDefinition {
                subjects: self.patterns(),
                duplicate_window_ms: millis(self.duplicate_window).unwrap_or(0),
                max_consumers: limit(self.max_consumers),
                refuses_full_subjects: self.discard_new_per_subject,
                is_sealed: self.sealed,
                is_work_queue: self.retention == Retention::WorkQueue,
                config: json!(self).to_string(),
            },
            settings: TopicSettings {
                max_age_ms: millis(self.max_age),
                max_bytes: limit(self.max_bytes),
                max_records: limit(self.max_msgs),
                discard: self.discard,
                keep_per_key: limit(self.max_msgs_per_subject),
                deny_delete: false,
                description: description.to_owned(),
            },
            first_offset: self.first_seq,
            replaces,
        }
    }
}
