//! The JSON that an application keeps with a room or a person's row.

use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

use crate::{
    chat::raw::{RawJson, embed},
    codec::Compact,
    put, wire_with,
};

/// A small JSON value, as it was written but without the white space between its tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Json(Arc<str>);

impl Json {
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Json {
    /// Returns the size that counts for a limit. Many libraries escape each letter beyond ASCII, so an escape counts as the
    /// letter that it stands for, but at least as a third of its own size.
    pub fn counted_bytes(&self) -> usize {
        let mut bytes = self.0.len();
        let mut rest = &*self.0;
        while let Some((_, escape)) = rest.split_once('\\') {
            let digits = escape.strip_prefix('u').and_then(|digits| digits.get(..4));
            bytes -= match digits.and_then(|digits| u16::from_str_radix(digits, 16).ok()) {
                Some(..0x800 | 0xd800..0xe000) => 4,
                Some(_) => 3,
                None => usize::from(escape.starts_with('/')),
            };
            rest = escape.get(1..).unwrap_or_default();
        }
        bytes
    }
}

impl From<&Value> for Json {
    fn from(value: &Value) -> Self {
        Self(value.to_string().into())
    }
}

impl From<&RawJson> for Json {
    fn from(raw: &RawJson) -> Self {
        let mut is_in_string = false;
        let mut is_escaped = false;
        let mut text = raw.get().to_owned();
        text.retain(|sign| {
            is_in_string ^= sign == '"' && !is_escaped;
            is_escaped = sign == '\\' && !is_escaped;
            is_in_string || !sign.is_ascii_whitespace()
        });
        Self(text.into())
    }
}

impl Serialize for Json {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        embed(&self.0, to)
    }
}

impl<'de> Deserialize<'de> for Json {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        RawJson::deserialize(from).map(|raw| Self::from(&raw))
    }
}

#[cfg(feature = "schema")]
impl schemars::JsonSchema for Json {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "AnyJson".into()
    }

    fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
        schemars::json_schema!({"description": "Any JSON value."})
    }
}

wire_with! { Compact, Json, |json, out| put!(out, json.0), |reader, what| reader.get(what).map(Json) }

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_escaped_letter_counts_as_much_as_a_plain_one() {
        let counted = |text: &str| serde_json::from_str::<Json>(text).unwrap().counted_bytes();
        let plain = r#"["я€👍/\\u044f"]"#;
        assert_eq!(counted(r#"[ "\u044f\u20ac\ud83d\udc4d\/\\u044f" ]"#), plain.len());
        assert_eq!(counted(plain), plain.len());
    }
}
