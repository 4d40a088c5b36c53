//! The queries and bodies of the requests that change a topic.

use schemars::JsonSchema;
use wiber_client::{Discard, Setting};
use wiber_protocol::line::{check_id, check_key};

use crate::{
    openapi::schemas::MessageId,
    request::{ApiError, FromParams, Params, from_params},
};

#[derive(JsonSchema)]
pub(super) struct ChangeQuery {
    /// A repeat with the same id within ten minutes changes nothing and gets the first answer.
    #[schemars(with = "Option<MessageId>")]
    pub(super) id: Option<String>,
}

from_params!(ChangeQuery {
    id: checked(check_id),
});

#[derive(JsonSchema)]
pub(super) struct CreateQuery {
    #[schemars(flatten, with = "ChangeQuery")]
    pub(super) id: Option<String>,
    /// Starts at offset 1, even if a topic of this name was deleted within the last week.
    pub(super) from_one: bool,
}

from_params!(CreateQuery {
    id: checked(check_id),
    from_one: flag(),
});

/// The settings that a request names. `null` stands for the default.
#[derive(JsonSchema)]
pub(super) struct Settings {
    #[schemars(flatten, with = "SettingsSchema")]
    pub(super) named: Vec<Setting>,
}

#[derive(JsonSchema)]
#[expect(dead_code, reason = "only describes the JSON of `Settings`")]
struct SettingsSchema {
    /// Records are deleted at this age, in milliseconds.
    #[schemars(range(min = 1))]
    max_age_ms: Option<u64>,
    /// The limit of the total size of the message bodies.
    #[schemars(range(min = 1))]
    max_bytes: Option<u64>,
    /// The limit of the number of records.
    #[schemars(range(min = 1))]
    max_records: Option<u64>,
    /// At a limit, `old` deletes the oldest records, and `new` refuses the publish. The default is `old`.
    discard: Option<Discard>,
    /// Only this many of the newest records of each key are kept.
    #[schemars(range(min = 1))]
    keep_per_key: Option<u64>,
    /// Whether deleting and purging the topic are refused.
    deny_delete: Option<bool>,
    /// Any text of up to 1,024 bytes.
    description: Option<String>,
}

impl FromParams for Settings {
    const NAMES: &'static [&'static str] = &[
        "max_age_ms",
        "max_bytes",
        "max_records",
        "discard",
        "keep_per_key",
        "deny_delete",
        "description",
    ];
    const IS_OPTIONAL: bool = true;

    fn from_params(params: &Params) -> Result<Self, ApiError> {
        let bound = |name| params.number_in(name, 1..=u64::MAX);
        let discard = params.one_of("discard", &[("old", Discard::Old), ("new", Discard::New)])?;
        // In the order of `NAMES`.
        let all = [
            Setting::MaxAgeMs(bound("max_age_ms")?),
            Setting::MaxBytes(bound("max_bytes")?),
            Setting::MaxRecords(bound("max_records")?),
            Setting::Discard(discard.unwrap_or_default()),
            Setting::KeepPerKey(bound("keep_per_key")?),
            Setting::DenyDelete(params.flag("deny_delete")?),
            Setting::Description(params.text("description")?.unwrap_or_default()),
        ];
        let named = Self::NAMES
            .iter()
            .zip(all)
            .filter_map(|(name, setting)| params.has(name).then_some(setting))
            .collect();
        Ok(Self { named })
    }
}

#[derive(JsonSchema)]
pub(super) struct Purge {
    /// Deletes only the records below this offset.
    #[schemars(with = "u64", default, skip_serializing_if = "Option::is_none")]
    pub(super) before: Option<u64>,
    /// Deletes only the records of this key.
    #[schemars(with = "String", default, skip_serializing_if = "Option::is_none")]
    pub(super) key: Option<String>,
}

impl FromParams for Purge {
    const NAMES: &'static [&'static str] = &["before", "key"];
    const IS_OPTIONAL: bool = true;

    fn from_params(params: &Params) -> Result<Self, ApiError> {
        let (before, key) = (params.number("before")?, params.checked("key", check_key)?);
        // An unset variable in a script must not purge the whole topic.
        if params.has("before") != before.is_some() || params.has("key") != key.is_some() {
            return Err(ApiError::invalid(
                "`before` and `key` must not be `null`: leave them out to purge without this condition.",
            ));
        }
        Ok(Self { before, key })
    }
}
