//! Reads the parameters of a request from its query or from a JSON object. If a value is invalid, the error names the
//! parameter and the accepted values.

mod broken_text;

use std::{collections::BTreeMap, fmt, ops::RangeInclusive};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use schemars::JsonSchema;
use serde::{
    Deserialize,
    de::{Deserializer, Error as _, MapAccess, Visitor},
};
use serde_json::Value;
use wiber_protocol::{
    chat::{data::Data, labels::Json, raw::RawJson},
    jobs::DeferScope,
    line::{Consistency, LineError, parse_seconds},
    quantity::{json_rounded_up, rounded_up},
};

use super::error::{self, ApiError};

/// Maximum length of an invalid value in an error message, in characters. The rest is cut off.
const MAX_SHOWN_CHARS: usize = 60;

/// The keys whose values belong to the application. No content of theirs may fail the request's parsing, or change.
const OPAQUE_KEYS: [&str; 3] = ["data", "own", "lines"];

/// A rule for a text parameter: a description of the valid values for error messages, and a function that checks a
/// value.
pub(crate) type TextRule = (&'static str, fn(&str) -> bool);

/// A type that can be read from the named parameters of a request.
pub(crate) trait FromParams: Sized {
    /// The names of all parameters that the type accepts.
    const NAMES: &'static [&'static str];
    /// Whether unknown parameters are ignored instead of rejected.
    const IGNORES_UNKNOWN: bool = false;
    /// Whether an empty body counts as `{}`.
    const IS_OPTIONAL: bool = false;

    fn from_params(params: &Params) -> Result<Self, ApiError>;
}

/// Implements [`FromParams`] for a struct that has one field per parameter.
///
/// For each field, write the method of [`Params`] that reads it. Further method calls can follow, as in `limit:
/// number().unwrap_or(50)`. The optional parts are:
///
/// - `[null <value>]` after a field: the value to use for JSON's `null`.
/// - `=> given` after a field: refuses the request if the parameter is missing.
/// - `with <CONSTANT>` after the fields: sets this constant of the trait to true.
/// - `then <function>` at the end: checks the whole struct.
macro_rules! from_params {
    ($type:ty {
        $($field:ident: $read:ident($($how:expr),*) $(.$map:ident($($with:expr),*))* $([null $null:expr])? $(=> $required:ident)?),+ $(,)?
        $(; $fixed:ident = $value:expr)*
    } $(with $flag:ident)? $(then $check:expr)?) => {
        impl $crate::request::FromParams for $type {
            const NAMES: &'static [&'static str] = &[$(stringify!($field)),+];
            $(const $flag: bool = true;)?

            fn from_params(params: &$crate::request::Params) -> Result<Self, $crate::request::ApiError> {
                $(
                    let $field = params.$read(stringify!($field), $($how),*)?$(.$map($($with),*))*;
                    $(let $field = $field.or_else(|| params.has(stringify!($field)).then_some($null));)?
                    $(let $field = $crate::request::Params::$required(stringify!($field), $field)?;)?
                )+
                let read = Self { $($field,)+ $($fixed: $value),* };
                $($check(&read)?;)?
                Ok(read)
            }
        }
    };
}

pub(crate) use from_params;

/// For routes without parameters: any parameter is an error.
#[derive(JsonSchema)]
pub(crate) struct NoParams;

impl FromParams for NoParams {
    const NAMES: &'static [&'static str] = &[];

    fn from_params(_: &Params) -> Result<Self, ApiError> {
        Ok(Self)
    }
}

/// The parameters of a request, from a query or from a JSON object. In a query, every value is a string.
#[derive(Debug)]
pub(crate) struct Params {
    values: Vec<(String, Value)>,
    /// How error messages refer to a parameter: as `parameter` in a query, and as `key` in a JSON object.
    noun: &'static str,
    /// The values of [`OPAQUE_KEYS`], as they are written.
    written: Vec<(String, RawJson)>,
}

impl Params {
    pub(super) fn from_query(pairs: Vec<(String, String)>) -> Self {
        let value = |(name, text)| (name, Value::String(text));
        Self {
            values: pairs.into_iter().map(value).collect(),
            noun: "parameter",
            written: Vec::new(),
        }
    }

    /// Reads a `T` from a JSON object.
    pub(crate) fn read_json<T: FromParams>(json: &[u8]) -> Result<T, ApiError> {
        let json = if T::IS_OPTIONAL && json.is_empty() {
            b"{}"
        } else {
            json
        };
        Self::from_json(json, T::NAMES)?.read()
    }

    /// Parses a JSON object, and skips a leading byte order mark. The error message lists the expected `names`.
    pub(crate) fn from_json(json: &[u8], names: &[&str]) -> Result<Self, ApiError> {
        let json = json.strip_prefix("\u{feff}".as_bytes()).unwrap_or(json);
        let Pairs { values, written } = serde_json::from_slice(json).or_else(|error| {
            if let Some(mended) = broken_text::read(json) {
                return mended;
            }
            let reason = match error.classify() {
                // The text is valid JSON, but not an object.
                serde_json::error::Category::Data => String::new(),
                _ => format!(" ({error})"),
            };
            let known = join_names(names, "and");
            Err(ApiError::invalid(format!(
                "Expected a JSON object with {known}{reason}."
            )))
        })?;
        Ok(Self {
            values,
            noun: "key",
            written,
        })
    }

    /// Reads a `T` from each object in the required array `name`. If an object is invalid, the error includes that
    /// object's `index`.
    pub(crate) fn objects<T: FromParams>(&self, name: &str) -> Result<Vec<T>, ApiError> {
        let accepted = "an array of objects";
        let objects: Option<Vec<_>> = self.parsed(name, accepted, |value| {
            value
                .as_array()?
                .iter()
                .map(|item| item.as_object().cloned())
                .collect()
        })?;
        let objects = Self::required(name, accepted, objects)?.into_iter().enumerate();
        objects
            .map(|(index, object)| {
                let values = object.into_iter().collect();
                Self {
                    values,
                    noun: "key",
                    written: Vec::new(),
                }
                .read()
                .map_err(|error| error.with("index", index))
            })
            .collect()
    }

    /// Like [`Self::objects`], but returns `None` if the array is missing.
    pub(crate) fn optional_objects<T: FromParams>(&self, name: &str) -> Result<Option<Vec<T>>, ApiError> {
        self.get(name).map(|_| self.objects(name)).transpose()
    }

    /// Returns a parameter that must be an array of whole numbers.
    pub(crate) fn numbers(&self, name: &str) -> Result<Option<Vec<u64>>, ApiError> {
        self.parsed(name, "an array of whole numbers of at least 0", |value| {
            value
                .as_array()?
                .iter()
                .map(|item| self.number_of(name, item))
                .collect()
        })
    }

    /// Returns whether the request names this parameter, even with the value `null`.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.values.iter().any(|(known, _)| known == name)
    }

    /// Rejects unknown and repeated names, then reads a `T`.
    pub(super) fn read<T: FromParams>(&self) -> Result<T, ApiError> {
        self.check_names(T::NAMES, T::IGNORES_UNKNOWN)?;
        T::from_params(self)
    }

    pub(crate) fn check_names(&self, names: &[&str], ignores_unknown: bool) -> Result<(), ApiError> {
        for (at, (name, _)) in self.values.iter().enumerate() {
            if !names.contains(&name.as_str()) {
                if ignores_unknown {
                    continue;
                }
                let (noun, name) = (self.noun, truncate_for_error(name));
                let known = match names {
                    [] => format!("no {noun} is allowed here"),
                    names => format!("expected {}", join_names(names, "or")),
                };
                return Err(ApiError::invalid(format!("Unknown {noun} `{name}`: {known}.")));
            }
            if self.values[..at].iter().any(|(before, _)| before == name) {
                return Err(ApiError::invalid(format!("`{name}` is given twice.")));
            }
        }
        Ok(())
    }

    /// Returns the value of a parameter. A JSON `null` counts as absent.
    fn get(&self, name: &str) -> Option<&Value> {
        let found = self.values.iter().find(|(known, _)| known == name);
        found.map(|(_, value)| value).filter(|value| !value.is_null())
    }

    /// Returns the value of a parameter, converted by `read`. If `read` returns `None`, fails with an error that quotes
    /// `accepted`, the description of the valid values.
    pub(crate) fn parsed<T>(
        &self,
        name: &str,
        accepted: &str,
        read: impl FnOnce(&Value) -> Option<T>,
    ) -> Result<Option<T>, ApiError> {
        let Some(value) = self.get(name) else {
            return Ok(None);
        };
        if let Some(read) = read(value) {
            return Ok(Some(read));
        }
        let text = value
            .as_str()
            .map_or_else(|| value.to_string(), ToOwned::to_owned);
        // If a JSON string looks like another JSON value, such as `"5"`, say in the error that it is a string.
        // Otherwise the error would seem to refuse a valid number.
        let is_quoted = self.noun == "key" && value.is_string() && text.parse::<Value>().is_ok();
        let (kind, text) = (
            if is_quoted { "the string " } else { "" },
            truncate_for_error(&text),
        );
        Err(ApiError::invalid(format!(
            "`{name}` must be {accepted}, not {kind}`{text}`."
        )))
    }

    fn required<T>(name: &str, accepted: &str, value: Option<T>) -> Result<T, ApiError> {
        value.ok_or_else(|| ApiError::invalid(format!("`{name}` is missing: it must be {accepted}.")))
    }

    pub(crate) fn given<T>(name: &str, value: Option<T>) -> Result<T, ApiError> {
        value.ok_or_else(|| ApiError::invalid(format!("`{name}` is missing.")))
    }

    /// Returns a string parameter. Fails if `fits` returns false for it.
    pub(crate) fn text_that(
        &self,
        name: &str,
        (accepted, fits): TextRule,
    ) -> Result<Option<String>, ApiError> {
        self.parsed(name, accepted, |value| {
            value.as_str().filter(|text| fits(text)).map(str::to_owned)
        })
    }

    pub(crate) fn text(&self, name: &str) -> Result<Option<String>, ApiError> {
        self.parsed(name, "a string", |value| value.as_str().map(ToOwned::to_owned))
    }

    pub(crate) fn base64(&self, name: &str) -> Result<Option<Vec<u8>>, ApiError> {
        self.parsed(name, "base64", |data| BASE64_STANDARD.decode(data.as_str()?).ok())
    }

    fn written(&self, name: &str) -> Option<&RawJson> {
        let found = self.written.iter().find(|(known, _)| known == name);
        found.map(|(_, raw)| raw)
    }

    /// Returns one of [`OPAQUE_KEYS`] that takes any JSON value. `null` counts as absent.
    pub(crate) fn any_json(&self, name: &str) -> Option<Json> {
        self.written(name)
            .filter(|raw| raw.get() != "null")
            .map(Json::from)
    }

    /// Returns the key `data` as the data of a message, with regard to the key `encoding`. `null` is a value.
    pub(crate) fn message_data(&self, name: &str) -> Result<Option<Data>, ApiError> {
        let encoding = self.text("encoding")?;
        let data = self
            .written(name)
            .map(|raw| Data::from_json(raw.get(), encoding.as_deref()));
        data.transpose()
            .map_err(|error| ApiError::invalid(format!("{error}.")))
    }

    /// Returns the parameters as a JSON object, in which the values of [`OPAQUE_KEYS`] are as they were written.
    pub(crate) fn to_json(&self) -> String {
        let pairs = self.values.iter().map(|(name, value)| {
            let value = self
                .written(name)
                .map_or_else(|| value.to_string(), |raw| raw.get().to_owned());
            format!("{}:{value}", Value::from(name.as_str()))
        });
        format!("{{{}}}", pairs.collect::<Vec<_>>().join(","))
    }

    pub(crate) fn texts_by_name(&self, name: &str) -> Result<Option<BTreeMap<String, String>>, ApiError> {
        self.parsed(name, "an object of strings", |all| {
            BTreeMap::deserialize(all).ok()
        })
    }

    pub(crate) fn required_text(&self, name: &str) -> Result<String, ApiError> {
        Self::required(name, "a string", self.text(name)?)
    }

    /// Returns a string parameter, validated by `check`. An example of `check` is the line protocol's check for topic
    /// names.
    pub(crate) fn checked(
        &self,
        name: &str,
        check: fn(&str) -> Result<(), LineError>,
    ) -> Result<Option<String>, ApiError> {
        let text = self.text(name)?;
        if let Some(Err(error)) = text.as_deref().map(check) {
            let reason = error::with_parameter_names(&error.to_string());
            return Err(ApiError::invalid(format!("`{name}`: {reason}.")));
        }
        Ok(text)
    }

    /// Returns a parameter that must be a whole number. In a query, a number beyond 64 bits counts as `u64::MAX`.
    pub(crate) fn number(&self, name: &str) -> Result<Option<u64>, ApiError> {
        self.number_in(name, 0..=u64::MAX)
    }

    pub(crate) fn required_number(&self, name: &str) -> Result<u64, ApiError> {
        Self::required(name, "a whole number of at least 0", self.number(name)?)
    }

    pub(crate) fn number_in(&self, name: &str, range: RangeInclusive<u64>) -> Result<Option<u64>, ApiError> {
        let accepted = match (range.start(), range.end()) {
            (first, &u64::MAX) => format!("a whole number of at least {first}"),
            (first, last) => format!("a whole number from {first} to {last}"),
        };
        self.parsed(name, &accepted, |value| {
            self.number_of(name, value)
                .filter(|number| range.contains(number))
        })
    }

    /// Converts `value` to a whole number. A parameter whose name ends in `_ms` also accepts a fraction, which is
    /// rounded up, because programs compute durations as floats.
    fn number_of(&self, name: &str, value: &Value) -> Option<u64> {
        match (value, name.ends_with("_ms")) {
            (Value::String(text), true) if self.noun == "parameter" => rounded_up(text),
            (Value::String(text), false) if self.noun == "parameter" => parse_whole_number(text),
            (_, true) => json_rounded_up(value),
            (_, false) => value.as_u64(),
        }
    }

    /// Returns a parameter that must be `true` or `false`. If it is absent, returns `false`.
    pub(crate) fn flag(&self, name: &str) -> Result<bool, ApiError> {
        let flag = self.parsed(name, "`true` or `false`", |value| match value {
            Value::String(text) if self.noun == "parameter" => text.parse().ok(),
            other => other.as_bool(),
        })?;
        Ok(flag.unwrap_or(false))
    }

    /// Returns a parameter that must be one of a few words. `words` maps each accepted word to the value to return.
    pub(crate) fn one_of<T: Copy>(&self, name: &str, words: &[(&str, T)]) -> Result<Option<T>, ApiError> {
        let names: Vec<&str> = words.iter().map(|(word, _)| *word).collect();
        self.parsed(name, &join_names(&names, "or"), |value| {
            let given = value.as_str()?;
            words
                .iter()
                .find(|(word, _)| *word == given)
                .map(|(_, value)| *value)
        })
    }

    /// Returns the consistency of a read, by default `strong`.
    pub(crate) fn consistency(&self, name: &str) -> Result<Consistency, ApiError> {
        let levels = [Consistency::Strong, Consistency::Local].map(|level| (level.as_str(), level));
        Ok(self.one_of(name, &levels)?.unwrap_or(Consistency::Strong))
    }

    /// Returns the scope of a deferral: only the job, its lane, or its whole group.
    pub(crate) fn defer_scope(&self, name: &str) -> Result<Option<DeferScope>, ApiError> {
        self.one_of(name, &DeferScope::ALL)
    }

    /// Like [`Self::number`], but caps the number at `u32::MAX`. Later checks reject that value.
    pub(crate) fn count(&self, name: &str) -> Result<Option<u32>, ApiError> {
        Ok(self
            .number(name)?
            .map(|number| u32::try_from(number).unwrap_or(u32::MAX)))
    }

    /// Returns a parameter that must be a time in Unix seconds. The result is in microseconds since the Unix epoch.
    pub(crate) fn seconds(&self, name: &str) -> Result<Option<i64>, ApiError> {
        let accepted = "a time in Unix seconds, such as 1795378200.123456";
        self.parsed(name, accepted, |value| match value {
            Value::Number(number) => parse_seconds(&format!("{:.6}", number.as_f64()?)).ok(),
            other => parse_seconds(other.as_str()?).ok(),
        })
    }
}

fn parse_whole_number(text: &str) -> Option<u64> {
    let is_whole = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    is_whole.then(|| text.parse().unwrap_or(u64::MAX))
}

/// Joins names into a list, such as `a, b and c`.
fn join_names(names: &[&str], before_last: &str) -> String {
    let quoted: Vec<String> = names.iter().map(|name| format!("`{name}`")).collect();
    match &quoted[..] {
        [] => "no keys".to_owned(),
        [one] => one.clone(),
        [firsts @ .., last] => format!("{} {before_last} {last}", firsts.join(", ")),
    }
}

/// Truncates a long value for an error message.
fn truncate_for_error(text: &str) -> String {
    match text.char_indices().nth(MAX_SHOWN_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// The keys and values of a JSON object. Repeated keys are kept, so that they can be reported as an error.
#[derive(Default)]
struct Pairs {
    values: Vec<(String, Value)>,
    written: Vec<(String, RawJson)>,
}

impl<'de> Deserialize<'de> for Pairs {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct PairsVisitor;

        impl<'de> Visitor<'de> for PairsVisitor {
            type Value = Pairs;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Pairs, A::Error> {
                let mut pairs = Pairs::default();
                while let Some(name) = map.next_key::<String>()? {
                    let value = if OPAQUE_KEYS.contains(&name.as_str()) {
                        let raw: RawJson = map.next_value()?;
                        // The parsed value serves the routes in which this key is a text, and their errors.
                        let parsed = match raw.get().parse() {
                            Err(error) if raw.get().starts_with('"') => return Err(A::Error::custom(error)),
                            parsed => parsed.unwrap_or_else(|_| Value::Array(Vec::new())),
                        };
                        pairs.written.push((name.clone(), raw));
                        parsed
                    } else {
                        map.next_value()?
                    };
                    pairs.values.push((name, value));
                }
                Ok(pairs)
            }
        }

        deserializer.deserialize_map(PairsVisitor)
    }
}

#[cfg(test)]
mod tests;
