//! Reads the settings of groups and topics from the body of a request. Their keys, ranges and descriptions come from
//! the tables in [`wiber_protocol::settings`].

use schemars::Schema;
use wiber_protocol::settings::{Field, Kind, Value, Values};

use super::{ApiError, Params};

const RATE_DESCRIPTION: &str =
    r#"an object such as {"count":10,"per_ms":1000}, with 1 to 1000000000 jobs in 1 ms to 30 days"#;

/// Returns the keys of a body: first `own`, and then the keys of the settings. `N` is the total number of keys.
pub(crate) const fn body_keys<const N: usize>(own: &[&'static str], fields: &[Field]) -> [&'static str; N] {
    let (mut names, mut at) = ([""; N], 0);
    while at < N {
        names[at] = if at < own.len() {
            own[at]
        } else {
            fields[at - own.len()].name
        };
        at += 1;
    }
    names
}

/// Reads the settings that are present in the body. A setting that is `null` gets its value from `defaults`.
pub(crate) fn read(params: &Params, defaults: Values) -> Result<Values, ApiError> {
    let named = defaults.0.into_iter().filter(|(field, _)| params.has(field.name));
    let values = named.map(|(field, default)| {
        let name = field.name;
        let value = match &field.kind {
            Kind::Number(_, range) => params.number_in(name, range.clone())?.map(Value::from),
            Kind::Limit(_) => params.number_in(name, 1..=u64::MAX)?.map(Value::from),
            Kind::Delays => params.numbers(name)?.map(Value::from),
            Kind::Share => {
                let share = |value: &Value| value.as_f64().filter(|share| (0.0..=1.0).contains(share));
                params
                    .parsed(name, "a number from 0 to 1", share)?
                    .map(Value::from)
            }
            Kind::Rate => {
                let rate = |value: &Value| field.kind.accepts(value).then(|| value.clone());
                params.parsed(name, RATE_DESCRIPTION, rate)?
            }
            Kind::Flag => params
                .parsed(name, "`true` or `false`", Value::as_bool)?
                .map(Value::from),
            Kind::Choice(words) => {
                let words: Vec<_> = words.iter().map(|word| (*word, *word)).collect();
                params.one_of(name, &words)?.map(Value::from)
            }
            Kind::Text(_) | Kind::Keys => params.text(name)?.map(Value::from),
        };
        Ok((field, value.unwrap_or(default)))
    });
    values.collect::<Result<_, _>>().map(Values)
}

/// Adds the minimum and the maximum of each numeric setting in `fields` to the JSON schema `changes`.
pub(crate) fn schema(mut changes: Schema, fields: &[Field]) -> Schema {
    changes.remove("description");
    for field in fields {
        let (minimum, maximum) = match &field.kind {
            Kind::Number(_, range) => (*range.start(), Some(*range.end())),
            Kind::Limit(_) => (1, None),
            Kind::Share => (0, Some(1)),
            _ => continue,
        };
        let property = changes.pointer_mut(&format!("/properties/{}", field.name));
        if let Some(property) = property.and_then(serde_json::Value::as_object_mut) {
            property.insert("minimum".to_owned(), minimum.into());
            property.extend(maximum.map(|maximum| ("maximum".to_owned(), maximum.into())));
        }
    }
    changes
}
