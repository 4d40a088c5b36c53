//! Types for topic settings that must never get a new field or variant, because that would break programs that
//! construct or match them. They cover a part of [`TopicPolicy`] and [`TopicAction`].

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{Discard, TopicAction};
use crate::settings::{TopicPolicy, Values};

/// The seven original settings of a topic. [`TopicPolicy`] also has those that were added later. The default keeps all
/// records for ever.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct TopicSettings {
    /// Records are deleted at this age, in milliseconds of the cluster's running time.
    pub max_age_ms: Option<u64>,
    /// The limit of the total size of the message bodies.
    pub max_bytes: Option<u64>,
    pub max_records: Option<u64>,
    pub discard: Discard,
    /// Only this many of the newest records of each key are kept.
    pub keep_per_key: Option<u64>,
    /// Whether deleting and purging the topic are refused.
    pub deny_delete: bool,
    pub description: String,
}

/// A new value for one field of [`TopicSettings`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Setting {
    MaxAgeMs(Option<u64>),
    MaxBytes(Option<u64>),
    MaxRecords(Option<u64>),
    Discard(Discard),
    KeepPerKey(Option<u64>),
    DenyDelete(bool),
    Description(String),
}

/// A change to a topic, limited to the settings in [`TopicSettings`]. [`TopicAction`] supports every setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TopicOp {
    /// Creates the topic. A topic that was deleted recently continues after its old offsets, unless `from_one` is set.
    Create { settings: TopicSettings, from_one: bool },
    /// Changes the named settings and leaves the others.
    Set(Vec<Setting>),
    /// Deletes the topic with its records, delayed records and consumer groups.
    Delete,
    /// Deletes the records that have this `key` and an offset below `before`. A condition that is `None` is not
    /// checked.
    Purge {
        before: Option<u64>,
        key: Option<String>,
    },
    /// Deletes the delayed record with this message id.
    Cancel { id: String },
}

impl TopicSettings {
    pub fn set(&mut self, setting: Setting) {
        match setting {
            Setting::MaxAgeMs(value) => self.max_age_ms = value,
            Setting::MaxBytes(value) => self.max_bytes = value,
            Setting::MaxRecords(value) => self.max_records = value,
            Setting::Discard(value) => self.discard = value,
            Setting::KeepPerKey(value) => self.keep_per_key = value,
            Setting::DenyDelete(value) => self.deny_delete = value,
            Setting::Description(value) => self.description = value,
        }
    }

    /// Returns the settings that differ from the default.
    pub fn chosen(&self) -> Vec<Setting> {
        let pairs = self.all().into_iter().zip(Self::default().all());
        pairs
            .filter_map(|(own, default)| (own != default).then_some(own))
            .collect()
    }

    /// Returns every setting.
    pub fn all(&self) -> [Setting; 7] {
        [
            Setting::MaxAgeMs(self.max_age_ms),
            Setting::MaxBytes(self.max_bytes),
            Setting::MaxRecords(self.max_records),
            Setting::Discard(self.discard),
            Setting::KeepPerKey(self.keep_per_key),
            Setting::DenyDelete(self.deny_delete),
            Setting::Description(self.description.clone()),
        ]
    }
}

impl FromIterator<Setting> for TopicSettings {
    fn from_iter<I: IntoIterator<Item = Setting>>(chosen: I) -> Self {
        let mut settings = Self::default();
        for setting in chosen {
            settings.set(setting);
        }
        settings
    }
}

impl FromIterator<Setting> for Values {
    fn from_iter<I: IntoIterator<Item = Setting>>(settings: I) -> Self {
        let values = settings.into_iter().map(|setting| match setting {
            Setting::MaxAgeMs(value) => (0, json!(value)),
            Setting::MaxBytes(value) => (1, json!(value)),
            Setting::MaxRecords(value) => (2, json!(value)),
            Setting::Discard(value) => (3, json!(value)),
            Setting::KeepPerKey(value) => (4, json!(value)),
            Setting::DenyDelete(value) => (5, json!(value)),
            Setting::Description(value) => (6, json!(value)),
        });
        Self(
            values
                .map(|(row, value)| (&TopicPolicy::FIELDS[row], value))
                .collect(),
        )
    }
}

impl From<&TopicSettings> for TopicPolicy {
    fn from(settings: &TopicSettings) -> Self {
        Self::DEFAULT.with(&settings.chosen().into_iter().collect())
    }
}

impl From<&TopicPolicy> for TopicSettings {
    fn from(policy: &TopicPolicy) -> Self {
        Self {
            max_age_ms: policy.max_age_ms,
            max_bytes: policy.max_bytes,
            max_records: policy.max_records,
            discard: policy.discard,
            keep_per_key: policy.keep_per_key,
            deny_delete: policy.deny_delete,
            description: policy.description.clone(),
        }
    }
}

impl From<TopicOp> for TopicAction {
    fn from(op: TopicOp) -> Self {
        match op {
            TopicOp::Create { settings, from_one } => Self::Create {
                settings: (&settings).into(),
                from_one,
            },
            TopicOp::Set(settings) => Self::Set(settings.into_iter().collect()),
            TopicOp::Delete => Self::Delete,
            TopicOp::Purge { before, key } => Self::Purge { before, key },
            TopicOp::Cancel { id } => Self::Cancel { id },
        }
    }
}
