//! Extracts fields from JSON bodies, for columns and conditions. Numbers keep the exact text that was published.

use std::collections::BTreeMap;

use wiber_api::preview::{Needle, Preview, excerpt};
use wiber_client::RecordDetails;
use wiber_protocol::chat::{
    conversation::{HEADER_SENDER, split_sender},
    raw::RawJson,
};

use crate::request::ApiError;

const MAX_FIELDS: usize = 8;
const MAX_DEPTH: usize = 8;

/// The JSON fields that a search filters by and returns as columns.
#[derive(Default)]
pub(super) struct Fields {
    columns: Vec<String>,
    /// `[path, comparison operator, value]` of each condition.
    conditions: Vec<[String; 3]>,
    /// The only person whose messages match.
    sender: Option<String>,
}

/// Returns the field at a path such as `items.0.name`. A string comes without its quotes.
fn field(json: &str, path: &str) -> Option<String> {
    let raw = path.split('.').try_fold(json.to_owned(), |json, name| {
        let value = if json.trim_start().starts_with('[') {
            let items: Vec<RawJson> = serde_json::from_str(&json).ok()?;
            items.into_iter().nth(name.parse().ok()?)
        } else {
            serde_json::from_str::<BTreeMap<String, RawJson>>(&json)
                .ok()?
                .remove(name)
        };
        value.map(RawJson::into_text)
    })?;
    Some(serde_json::from_str(&raw).unwrap_or(raw))
}

impl Fields {
    /// Parses `columns` and `conditions`, which are comma-separated lists.
    pub(super) fn parse(columns: Option<&str>, conditions: Option<&str>) -> Result<Self, ApiError> {
        let [columns, conditions] = [columns, conditions].map(|list| {
            list.unwrap_or_default()
                .split(',')
                .map(str::trim)
                .filter(|part| !part.is_empty())
        });
        let condition = |text: &str| {
            let (path, rest) = text.split_at(text.find(['=', '!', '<', '>'])?);
            if [" and ", " or ", "&&", "||"].iter().any(|word| {
                rest.to_lowercase()
                    .split_once(word)
                    .is_some_and(|(_, next)| next.contains(['=', '<', '>']))
            }) {
                return None;
            }
            let sign = ["!=", "<=", ">=", "==", "=", "<", ">"]
                .into_iter()
                .find(|sign| rest.starts_with(sign))?;
            Some([path.trim(), sign, rest[sign.len()..].trim().trim_matches('"')].map(str::to_owned))
        };
        let conditions: Option<_> = conditions.map(condition).collect();
        let fields = conditions.map(|conditions| Self {
            columns: columns.map(str::to_owned).collect(),
            conditions,
            sender: None,
        });
        let paths = fields.iter().flat_map(|of| {
            of.columns
                .iter()
                .chain(of.conditions.iter().map(|[path, ..]| path))
        });
        if paths.into_iter().any(|path| path.split('.').count() > MAX_DEPTH) {
            return Err(ApiError::invalid(
                "The path of a field has at most 8 parts. Search for its text instead.",
            ));
        }
        fields
            .filter(|fields| fields.columns.len().max(fields.conditions.len()) <= MAX_FIELDS)
            .ok_or_else(|| {
                ApiError::invalid(
                    "Give up to 8 fields, and up to 8 conditions such as `order=4711, total>100`.",
                )
            })
    }

    pub(super) fn with_sender(self, sender: Option<String>) -> Self {
        Self { sender, ..self }
    }

    pub(super) fn has_conditions(&self) -> bool {
        !self.conditions.is_empty() || self.sender.is_some()
    }

    fn matches_sender(&self, record: &RecordDetails) -> bool {
        self.sender.as_deref().is_none_or(|wanted| {
            let header = record.headers.get(HEADER_SENDER).map(String::as_str);
            split_sender(&record.text, &record.topic, header).0 == Some(wanted)
        })
    }

    fn matches_conditions(&self, json: &str) -> bool {
        self.conditions.iter().all(|[path, sign, wanted]| {
            field(json, path).is_some_and(|found| {
                // Compare as integers if possible, because long integers lose precision as floats.
                let whole = || Some(found.parse::<i128>().ok()?.cmp(&wanted.parse().ok()?));
                let order = whole()
                    .or_else(|| found.parse::<f64>().ok()?.partial_cmp(&wanted.parse().ok()?))
                    .unwrap_or_else(|| found.cmp(wanted));
                match sign.as_str() {
                    "!=" => order.is_ne(),
                    "<" => order.is_lt(),
                    "<=" => order.is_le(),
                    ">" => order.is_gt(),
                    ">=" => order.is_ge(),
                    _ => order.is_eq(),
                }
            })
        })
    }

    /// Returns `None` if the record does not match.
    pub(super) fn preview(&self, record: &RecordDetails, needle: &Needle) -> Option<Preview> {
        if !self.matches_sender(record) {
            return None;
        }
        let preview = self
            .matches_conditions(&record.text)
            .then(|| Preview::of_match(record, needle))??;
        let fields = self
            .columns
            .iter()
            .map(|path| field(&record.text, path).map(|value| excerpt(&value, None)))
            .collect();
        Some(Preview { fields, ..preview })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_compare_numbers_as_numbers_and_need_their_field() {
        let json = r#"{"id":9007199254740993,"total":9.50,"items":[{"name":"a=b"}]}"#;
        assert_eq!(field(json, "total").as_deref(), Some("9.50"));
        for (conditions, holds) in [
            ("total<10, items.0.name = a=b", true),
            ("total>=9.5", true),
            ("id=9007199254740992", false),
            ("other!=1", false),
        ] {
            assert_eq!(
                Fields::parse(None, Some(conditions))
                    .unwrap()
                    .matches_conditions(json),
                holds,
                "{conditions}"
            );
        }
        assert!(Fields::parse(None, Some("total")).is_err());
        assert!(Fields::parse(Some("a.b.c.d.e.f.g.h"), None).is_ok());
        assert!(Fields::parse(Some("a.b.c.d.e.f.g.h.i"), None).is_err());
        assert!(Fields::parse(None, Some("a.b.c.d.e.f.g.h.i=1")).is_err());
        assert!(Fields::parse(None, Some("total>1 and total<9")).is_err());
    }
}
