//! Changes to topics, and their encoding. Each change is a record in the log, so it keeps its order among the
//! publishes of a connection.
//!
//! ```text
//! op = action u8 · by action:
//!      create    settings · from_one flag
//!      set       count varint · { setting }*
//!      purge     before option · key option
//!      cancel    id bytes
//! settings = count varint · { setting }*      only those that differ from the default
//! setting = name u8 · value
//! ```

use bytes::{BufMut, BytesMut};
use serde::{Deserialize, Serialize};

use crate::codec::{DecodeError, Reader, put_bytes, put_option, put_optional_text, put_varint};

/// Maximum length of a topic's description, in bytes.
pub const MAX_DESCRIPTION_BYTES: usize = 1_024;
/// A topic whose name begins like this is a conversation. Its first message gives it settings, so that the cluster's
/// `retention` does not apply.
pub const CONVERSATION_PREFIX: &str = "dm:";

/// What a topic does with a new record when it has reached `max_bytes` or `max_records`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Discard {
    /// Deletes the oldest records.
    #[default]
    Old,
    /// Refuses the new record.
    New,
}

/// The settings of a topic. The default keeps all records for ever.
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

/// A change to a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TopicOp {
    /// Creates the topic. A topic that was deleted recently continues after its old offsets, unless `from_one` is set.
    Create { settings: TopicSettings, from_one: bool },
    /// Changes the named settings and leaves the others.
    Set(Vec<Setting>),
    /// Deletes the topic with its records, delayed records and consumer groups.
    Delete,
    /// Deletes the records below the offset `before` that have this `key`. `None` stands for all offsets or all keys.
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

    fn all(&self) -> [Setting; 7] {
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

    pub fn put(&self, out: &mut BytesMut) {
        put_settings(out, &self.chosen());
    }

    pub fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(read_settings(reader)?.into_iter().collect())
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

impl TopicOp {
    pub fn put(&self, out: &mut BytesMut) {
        match self {
            Self::Create { settings, from_one } => {
                out.put_u8(0);
                settings.put(out);
                out.put_u8(u8::from(*from_one));
            }
            Self::Set(settings) => {
                out.put_u8(1);
                put_settings(out, settings);
            }
            Self::Delete => out.put_u8(2),
            Self::Purge { before, key } => {
                out.put_u8(3);
                put_option(out, *before);
                put_optional_text(out, key.as_deref());
            }
            Self::Cancel { id } => {
                out.put_u8(4);
                put_bytes(out, id.as_bytes());
            }
        }
    }

    pub fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(match reader.u8("topic action")? {
            0 => Self::Create {
                settings: TopicSettings::read(reader)?,
                from_one: reader.flag("from one")?,
            },
            1 => Self::Set(read_settings(reader)?),
            2 => Self::Delete,
            3 => Self::Purge {
                before: reader.option("purge offset")?,
                key: reader.optional_text("purge key")?,
            },
            4 => Self::Cancel {
                id: reader.string("delayed id")?,
            },
            other => return Err(DecodeError::unknown("topic action", other)),
        })
    }
}

fn put_settings(out: &mut BytesMut, settings: &[Setting]) {
    let put_limit = |out: &mut BytesMut, name, value: &Option<u64>| {
        out.put_u8(name);
        put_option(out, *value);
    };
    put_varint(out, settings.len() as u64);
    for setting in settings {
        match setting {
            Setting::MaxAgeMs(value) => put_limit(out, 0, value),
            Setting::MaxBytes(value) => put_limit(out, 1, value),
            Setting::MaxRecords(value) => put_limit(out, 2, value),
            Setting::KeepPerKey(value) => put_limit(out, 3, value),
            Setting::Discard(value) => out.put_slice(&[4, u8::from(*value == Discard::New)]),
            Setting::DenyDelete(value) => out.put_slice(&[5, u8::from(*value)]),
            Setting::Description(value) => {
                out.put_u8(6);
                put_bytes(out, value.as_bytes());
            }
        }
    }
}

fn read_settings(reader: &mut Reader) -> Result<Vec<Setting>, DecodeError> {
    reader.list("topic settings", |reader| {
        Ok(match reader.u8("topic setting")? {
            0 => Setting::MaxAgeMs(reader.option("max age")?),
            1 => Setting::MaxBytes(reader.option("max bytes")?),
            2 => Setting::MaxRecords(reader.option("max records")?),
            3 => Setting::KeepPerKey(reader.option("keep per key")?),
            4 => Setting::Discard(if reader.flag("discard")? {
                Discard::New
            } else {
                Discard::Old
            }),
            5 => Setting::DenyDelete(reader.flag("deny delete")?),
            6 => Setting::Description(reader.string("description")?),
            other => return Err(DecodeError::unknown("topic setting", other)),
        })
    })
}
