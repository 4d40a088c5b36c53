//! Changes to topics, and their encoding. Each change is a record in the log, so it keeps its order among the
//! publishes of a connection.
//!
//! ```text
//! op = action u8 · by action:
//!      create    values that differ from the default · from_one flag
//!      set       values
//!      purge     before option · key option
//!      cancel    id bytes
//! ```

mod setting;

pub use self::setting::Setting;
use crate::{codec::Compact, settings::Values, wire, wire_with};
pub use crate::{
    pattern::CONVERSATION_PREFIX,
    settings::{Discard, MAX_DESCRIPTION_BYTES, TopicSettings},
};

/// A change to a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TopicAction {
    /// Creates the topic. If a topic of this name was deleted recently, the new offsets continue after the old ones,
    /// unless `from_one` is set.
    Create { settings: TopicSettings, from_one: bool },
    /// Changes the named settings and leaves the others.
    Set(Values),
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

impl TopicAction {
    /// Returns the word that confirms the change in a reply, such as `created` or `purged`.
    pub fn done_word(&self) -> &'static str {
        match self {
            Self::Create { .. } => "created",
            Self::Set(_) => "set",
            Self::Purge { .. } => "purged",
            Self::Delete => "deleted",
            Self::Cancel { .. } => "cancelled",
        }
    }

    /// Returns the oldest log format that can store the change.
    pub(crate) fn log_format(&self) -> u32 {
        match self {
            Self::Create { settings, .. } => settings.chosen().log_format(),
            Self::Set(settings) => settings.log_format(),
            _ => 0,
        }
        .max(2)
    }
}

/// A marker type that tells `wire!` to encode `Values` as the settings of a topic.
struct TopicSettingsStyle;

wire! { Compact:
    enum TopicAction {
        0 => Create { settings, from_one },
        1 => Set(settings as TopicSettingsStyle),
        2 => Delete,
        3 => Purge { before, key },
        4 => Cancel { id },
    }
}
wire_with! { TopicSettingsStyle, Values, |values, out| values.put(out), |reader, _| Self::read(TopicSettings::FIELDS, reader) }
