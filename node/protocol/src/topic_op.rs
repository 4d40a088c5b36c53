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

mod compat;

use bytes::{BufMut, BytesMut};

pub use self::compat::{Setting, TopicOp, TopicSettings};
pub use crate::settings::{Discard, MAX_DESCRIPTION_BYTES};
use crate::{
    codec::{DecodeError, Reader, put_bytes, put_option, put_optional_text},
    settings::{TopicPolicy, Values},
};

/// A topic whose name begins like this is a conversation. Its first message gives it settings, so that the cluster's
/// `retention` does not apply.
pub const CONVERSATION_PREFIX: &str = "dm:";

/// A change to a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TopicAction {
    /// Creates the topic. A topic that was deleted recently continues after its old offsets, unless `from_one` is set.
    Create { settings: TopicPolicy, from_one: bool },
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
    /// Returns the oldest log format that can store the change.
    pub(crate) fn log_format(&self) -> u32 {
        match self {
            Self::Create { settings, .. } => settings.chosen().log_format(),
            Self::Set(settings) => settings.log_format(),
            _ => 0,
        }
        .max(2)
    }

    pub fn put(&self, out: &mut BytesMut) {
        match self {
            Self::Create { settings, from_one } => {
                out.put_u8(0);
                settings.put(out);
                out.put_u8(u8::from(*from_one));
            }
            Self::Set(settings) => {
                out.put_u8(1);
                settings.put(out);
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
                settings: TopicPolicy::read(reader)?,
                from_one: reader.flag("from one")?,
            },
            1 => Self::Set(Values::read(TopicPolicy::FIELDS, reader)?),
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
