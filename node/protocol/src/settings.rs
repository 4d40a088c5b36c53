//! The settings of groups and topics. Each is one row in the table of `settings/group.rs` or `settings/topic.rs`. The log,
//! the line protocol, the library, HTTP, OpenAPI, the command and the page all follow from the row.
//!
//! To add a setting:
//!
//! 1. Append a row with a free tag, and with `since` and a log format that no release has. Its default must be the
//!    behaviour without the setting, and never changes, because stored settings omit their defaults.
//! 2. Write its rule in `node/state`, which finds it in `consumer.definition.settings` or in `topic.bounds()`.
//! 3. If the log format is new, the compiler asks for `NEWEST_LOG_FORMAT` in `upkeep.rs`, and for `NEWEST_VERSION` in
//!    `node/storage/src/format.rs`.
//!
//! ```text
//! /// Whether the group delivers nothing.
//! paused: bool = false, since 4 => { tag: 8, option: "paused", kind: Kind::Flag, help: "Deliver nothing" },
//! ```
//!
//! The first request that names the setting switches the log to its format. It is refused while a member does not read
//! that format, so no node meets a tag that it does not know. Decoding such a tag is an error.
//!
//! ```text
//! values = count varint · { tag u8 · value, see `Kind` }*
//! ```

mod group;
mod kind;
mod lane;
mod table;
#[cfg(test)]
mod tests;
mod topic;
mod values;

use bytes::{BufMut, BytesMut};
pub use serde_json::Value;

pub use self::{
    group::{GroupChanges, GroupConfig, GroupPolicy},
    kind::{ALL_KEYS, Kind, Unit},
    lane::{LaneChanges, LaneConfig, LanePolicy},
    topic::{TopicChanges, TopicPolicy},
    values::*,
};
use crate::codec::{DecodeError, Reader, put_varint};

/// The first log format in which the settings of groups and NATS consumers have tags. Those of topics always had them.
pub const TAGGED_FORMAT: u32 = 4;

/// The description of one setting.
#[derive(Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Field {
    /// The name in Rust and in JSON.
    pub name: &'static str,
    /// The number in the log. It never changes.
    pub tag: u8,
    /// The log format that added the setting, or 0 if it is older than [`TAGGED_FORMAT`].
    pub since: u32,
    /// The option of the line protocol and of the command, without its dashes.
    pub option: &'static str,
    pub kind: Kind,
    /// The help of the command's option.
    pub help: &'static str,
    /// The error text for a value that does not fit `kind`. If this is empty, a general text is used.
    pub error: &'static str,
    /// Whether a group's setting needs the right `manage`. Every change of a topic needs it.
    pub needs_manage: bool,
    /// The setting's label in the dashboard. The next field is the placeholder text of its empty input. If `label` is
    /// empty, the dashboard shows `option`.
    pub label: &'static str,
    pub placeholder: &'static str,
}

impl Field {
    /// The defaults for the fields that a row of a settings table leaves out.
    const ROW_DEFAULTS: Self = Self {
        name: "",
        tag: 0,
        since: 0,
        option: "",
        kind: Kind::Flag,
        help: "",
        error: "",
        needs_manage: true,
        label: "",
        placeholder: "",
    };
}

/// Some settings with their values as JSON, for code that treats all settings alike.
///
/// They keep the order in which a client named them, because a retry is recognised by the bytes of its request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Values(pub Vec<(&'static Field, Value)>);

impl Values {
    /// Returns the log format that added the newest of these settings, see [`Field::since`].
    pub fn log_format(&self) -> u32 {
        self.0.iter().map(|(field, _)| field.since).max().unwrap_or(0)
    }

    pub fn put(&self, out: &mut BytesMut) {
        put_varint(out, self.0.len() as u64);
        for (field, value) in &self.0 {
            out.put_u8(field.tag);
            field.kind.put(value, out);
        }
    }

    pub fn read(fields: &'static [Field], reader: &mut Reader) -> Result<Self, DecodeError> {
        let values = reader.list("settings", |reader| {
            let tag = reader.u8("setting")?;
            let field = fields.iter().find(|field| field.tag == tag);
            let field = field.ok_or(DecodeError::unknown("setting", tag))?;
            Ok((field, field.kind.read(field.name, reader)?))
        });
        values.map(Self)
    }
}

/// Returns the newest log format of all settings.
pub(crate) const fn newest_format() -> u32 {
    table::newest_format(
        GroupPolicy::FIELDS,
        6,
        table::newest_format(TopicPolicy::FIELDS, 7, TAGGED_FORMAT),
    )
}
