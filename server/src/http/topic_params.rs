//! The queries and bodies of the requests that change a topic.

use schemars::{JsonSchema, Schema, SchemaGenerator};
use wiber_protocol::{
    line::{check_id, check_key},
    settings::{TopicChanges, TopicSettings, Values},
};

use crate::{
    openapi::schemas::MessageId,
    request::{ApiError, FromParams, Params, from_params, settings},
};

#[derive(JsonSchema)]
pub(super) struct ChangeQuery {
    /// Makes the request safe to repeat. Another request with the same id within ten minutes changes nothing, and gets
    /// the same answer as the first.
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
    /// Starts the topic at offset 1. Without this flag, a topic that is recreated within a week of its deletion
    /// continues at its old offsets.
    pub(super) from_one: bool,
}

from_params!(CreateQuery {
    id: checked(check_id),
    from_one: flag(),
});

/// The settings given in the request. A value of `null` selects the setting's default.
#[derive(JsonSchema)]
pub(super) struct Settings {
    #[schemars(flatten, schema_with = "settings_schema")]
    pub(super) named: Values,
}

fn settings_schema(generator: &mut SchemaGenerator) -> Schema {
    settings::schema(TopicChanges::json_schema(generator), TopicSettings::FIELDS)
}

impl FromParams for Settings {
    const NAMES: &'static [&'static str] =
        &settings::body_keys::<{ TopicSettings::FIELDS.len() }>(&[], TopicSettings::FIELDS);
    const IS_OPTIONAL: bool = true;

    fn from_params(params: &Params) -> Result<Self, ApiError> {
        settings::read(params, TopicSettings::DEFAULT.all()).map(|named| Self { named })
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
        // Refuse a parameter that is present but has no value, so that an unset variable in a script does not purge the
        // whole topic.
        if params.has("before") != before.is_some() || params.has("key") != key.is_some() {
            return Err(ApiError::invalid(
                "`before` and `key` must not be `null`: leave them out to purge without this condition.",
            ));
        }
        Ok(Self { before, key })
    }
}
