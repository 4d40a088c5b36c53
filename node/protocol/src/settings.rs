//! The settings of groups and topics. Each setting is one row in the table in `settings/group.rs` or
//! `settings/topic.rs`. The row defines how the setting appears in the log, the line protocol, the library, HTTP,
//! OpenAPI, the CLI and the dashboard.
//!
//! To add a setting:
//!
//! 1. Append a row with an unused tag, and set `since` to an unreleased log format. The default must match the
//!    behaviour without the setting. Never change the default, because stored settings omit default values.
//! 2. Implement the behaviour in `node/state`. Read the value from `consumer.definition.settings` or `topic.bounds()`.
//! 3. If the log format is new, raise `NEWEST_LOG_FORMAT` in `upkeep.rs` and `NEWEST_VERSION` in
//!    `node/storage/src/format.rs`. The build fails until both are raised.
//!
//! ```text
//! /// Whether the group delivers nothing.
//! paused: bool = false, since 4 => { tag: 8, option: "paused", kind: Kind::Flag, help: "Deliver nothing" },
//! ```
//!
//! The first request that uses the setting switches the log to the setting's format. The request is refused while any
//! member cannot read that format. So no node ever decodes an unknown tag, which would be an error.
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
    topic::{TopicChanges, TopicSettings},
    values::*,
};
use crate::codec::{DecodeError, Reader, put_varint};

/// The first log format that encodes the settings of groups and NATS consumers with tags. Topic settings have tags in
/// every format.
pub const TAGGED_FORMAT: u32 = 4;

/// The description of one setting.
#[derive(Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Field {
    /// The name in Rust and in JSON.
    pub name: &'static str,
    /// The number that identifies the setting in the log. It never changes.
    pub tag: u8,
    /// The log format that added the setting, or 0 if it is older than [`TAGGED_FORMAT`].
    pub since: u32,
    /// The setting's option name in the line protocol and the CLI, without the leading dashes.
    pub option: &'static str,
    pub kind: Kind,
    /// The help of the command's option.
    pub help: &'static str,
    /// The error text for a value that does not fit `kind`. If this is empty, a general text is used.
    pub error: &'static str,
    /// Whether changing this group setting requires the `manage` right. Changing a topic setting always requires that
    /// right.
    pub needs_manage: bool,
    /// The setting's label in the dashboard. If it is empty, the dashboard shows `option`.
    ///
    /// The next field, `placeholder`, is the text shown in the empty input field.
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

/// A list of settings with their JSON values, for code that handles all settings generically.
///
/// The list keeps the client's order, because nodes recognise a retry by the bytes of its request.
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

/// Returns the newest log format that any setting needs.
pub(crate) const fn newest_format() -> u32 {
    table::newest_format(
        GroupPolicy::FIELDS,
        6,
        table::newest_format(TopicSettings::FIELDS, 7, TAGGED_FORMAT),
    )
}
