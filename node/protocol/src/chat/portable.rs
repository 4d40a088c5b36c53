//! Decides whether JSON is *portable*: whether the parsers of all SDKs accept it, and read the same value from it.

use std::{borrow::Cow, cell::Cell, fmt};

use serde::{
    Deserialize, Deserializer,
    de::{DeserializeSeed, Error, MapAccess, SeqAccess, Visitor},
};

use crate::line::{LineError, words::ensure};

/// Deeper JSON could overflow a client's parser, each time that the client recovers the record.
const MAX_DEPTH: usize = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotPortable {
    /// The text is no JSON, or has too many levels, a number beyond 64-bit floats, or half a surrogate pair.
    Unreadable,
    /// Parsers keep different values of such a key, so a filter could pass what a reader then sees.
    KeyTwice,
}

pub fn check_portable(text: &[u8]) -> Result<(), NotPortable> {
    let has_key_twice = Cell::new(false);
    let walk = Walk {
        depth: 0,
        has_key_twice: &has_key_twice,
    };
    let mut parser = serde_json::Deserializer::from_slice(text);
    match walk.deserialize(&mut parser).and_then(|()| parser.end()) {
        Err(_) => Err(NotPortable::Unreadable),
        Ok(()) if has_key_twice.get() => Err(NotPortable::KeyTwice),
        Ok(()) => Ok(()),
    }
}

/// Refuses JSON in which an object has a key twice. Any other content passes.
pub(super) fn check_keys(content: &[u8]) -> Result<(), LineError> {
    let may_have_keys = matches!(content.trim_ascii_start().first(), Some(b'{' | b'['));
    ensure(
        !may_have_keys || check_portable(content) != Err(NotPortable::KeyTwice),
        LineError::Usage("an object in the JSON has a key twice"),
    )
}

/// Visits one value, and keeps nothing of it.
#[derive(Clone, Copy)]
struct Walk<'a> {
    depth: usize,
    has_key_twice: &'a Cell<bool>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Deserialize)]
struct Key<'a>(#[serde(borrow)] Cow<'a, str>);

impl Walk<'_> {
    fn deeper<E: Error>(mut self) -> Result<Self, E> {
        self.depth += 1;
        if self.depth > MAX_DEPTH {
            return Err(E::custom("too many levels"));
        }
        Ok(self)
    }
}

impl<'de> DeserializeSeed<'de> for Walk<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<(), D::Error> {
        from.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Walk<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any JSON value")
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_bool<E>(self, _: bool) -> Result<(), E> {
        Ok(())
    }

    fn visit_i64<E>(self, _: i64) -> Result<(), E> {
        Ok(())
    }

    fn visit_u64<E>(self, _: u64) -> Result<(), E> {
        Ok(())
    }

    fn visit_f64<E>(self, _: f64) -> Result<(), E> {
        Ok(())
    }

    fn visit_str<E>(self, _: &str) -> Result<(), E> {
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        let inner = self.deeper()?;
        while items.next_element_seed(inner)?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<(), A::Error> {
        let inner = self.deeper()?;
        let mut keys = Vec::new();
        while let Some(key) = fields.next_key::<Key<'de>>()? {
            keys.push(key);
            fields.next_value_seed(inner)?;
        }
        keys.sort_unstable();
        if keys.array_windows().any(|[one, next]| one == next) {
            self.has_key_twice.set(true);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_counts_twice_only_within_one_object_and_in_any_spelling() {
        let check = |json: &str| check_portable(json.as_bytes());
        assert_eq!(check(r#"{"a":{"a":1},"b":[{"a":1},{"a":2}]}"#), Ok(()));
        assert_eq!(check(r#"{"$serde_json::private::RawValue":1}"#), Ok(()));
        assert_eq!(check(r#"[{"a":1,"b":2,"\u0061":3}]"#), Err(NotPortable::KeyTwice));
        assert_eq!(check(r#"{"a":1,"a":2} and more"#), Err(NotPortable::Unreadable));
    }
}
