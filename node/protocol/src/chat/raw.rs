//! Carries a JSON value through `serde_json` as its text.
//!
//! `Value` rounds numbers, sorts keys, and gives one key a meaning. `RawValue` refuses an object that begins with that
//! key. So neither can hold what a user has written. This module asks `serde_json` for a value's text in the way that
//! `RawValue` does (`src/raw.rs` of that crate), and accepts every key.

use std::fmt;

use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{self, IgnoredAny, MapAccess, Visitor},
    ser::{self, SerializeStruct as _},
};

/// The name of the type for which `serde_json` reads and writes a value's text.
const RAW_TYPE: &str = "$serde_json::private::RawValue";

/// One JSON value, as it was written. Write it only to text: `serde_json::to_value` and `json!` would parse it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RawJson(String);

impl RawJson {
    pub fn get(&self) -> &str {
        &self.0
    }

    pub fn into_text(self) -> String {
        self.0
    }

    /// Returns the content of a string, or `None` for any other value.
    pub fn string(&self) -> Option<String> {
        serde_json::from_str(&self.0).ok()
    }
}

/// Writes `json` as it is. Fails unless it is one JSON value.
pub fn embed<S: Serializer>(json: &str, to: S) -> Result<S::Ok, S::Error> {
    serde_json::from_str::<IgnoredAny>(json).map_err(ser::Error::custom)?;
    let mut raw = to.serialize_struct(RAW_TYPE, 1)?;
    raw.serialize_field(RAW_TYPE, json.trim_ascii())?;
    raw.end()
}

impl Serialize for RawJson {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        embed(&self.0, to)
    }
}

impl<'de> Deserialize<'de> for RawJson {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_newtype_struct(RAW_TYPE, TextVisitor)
    }
}

struct TextVisitor;

impl<'de> Visitor<'de> for TextVisitor {
    type Value = RawJson;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any JSON value")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<RawJson, A::Error> {
        let entry: Option<(IgnoredAny, String)> = map.next_entry()?;
        let (_, text) = entry.ok_or_else(|| de::Error::custom("expected the text of a JSON value"))?;
        Ok(RawJson(text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_key_and_no_number_changes() {
        let json = format!(r#"[{{"{RAW_TYPE}":"1"}},{{"b":0.18184349682314438,"a":[1.0,1E2,-0]}}]"#);
        let items: Vec<RawJson> = serde_json::from_str(&json).unwrap();
        assert_eq!(serde_json::to_string(&items).unwrap(), json);
    }
}
