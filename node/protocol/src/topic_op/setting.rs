//! One value of a topic's settings.

use serde_json::json;

use super::{Discard, TopicAction};
use crate::settings::{TopicSettings, Values};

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
                .map(|(row, value)| (&TopicSettings::FIELDS[row], value))
                .collect(),
        )
    }
}

impl FromIterator<Setting> for TopicSettings {
    fn from_iter<I: IntoIterator<Item = Setting>>(chosen: I) -> Self {
        Self::DEFAULT.with(&chosen.into_iter().collect())
    }
}

impl TopicAction {
    /// Changes these settings, and leaves the others.
    pub fn set(settings: impl IntoIterator<Item = Setting>) -> Self {
        Self::Set(settings.into_iter().collect())
    }
}
