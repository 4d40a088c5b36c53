//! The macro that generates Rust types from a table of settings.
//!
//! A row is `name: type = default => { … }`. The braces describe the setting, in the form of a `Field`. After the
//! default, `since` states which log format added the setting.
//!
//! A request to change a setting can use a different type. Give it with `as`, as in `keys: Option<String> as String`.

use super::{Field, TAGGED_FORMAT};

/// Declares a struct with all settings and a struct for changes to them. If the call has an `answer` clause, also
/// declares a struct for replies, with additional fields.
macro_rules! settings {
    ($rows:tt $(#[$of_all:meta])* all $all:ident; $(#[$of_changes:meta])* changes $changes:ident;) => {
        settings!(@types $rows [$(#[$of_all])*] $all [$(#[$of_changes])*] $changes);
    };
    ($rows:tt $(#[$of_all:meta])* all $all:ident; $(#[$of_changes:meta])* changes $changes:ident; answer $($answer:tt)+) => {
        settings!(@types $rows [$(#[$of_all])*] $all [$(#[$of_changes])*] $changes);
        settings!(@answer $rows $all $($answer)+);
    };
    (@first $first:ty $(, $second:ty)?) => { $first };
    (@types
        { $($(#[$doc:meta])* $name:ident: $type:ty $(as $named:ty)? = $default:expr $(, since $since:literal)? => { $($key:ident: $value:expr),+ $(,)? },)+ }
        [$($of_all:tt)*] $all:ident [$($of_changes:tt)*] $changes:ident
    ) => {
        #[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
        #[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
        $($of_all)*
        #[serde(default)]
        pub struct $all { $($(#[$doc])* pub $name: $type,)+ }

        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        #[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
        $($of_changes)*
        #[non_exhaustive]
        pub struct $changes { $($(#[$doc])* pub $name: Option<settings!(@first $($named,)? $type)>,)+ }

        impl Default for $all {
            fn default() -> Self {
                Self::DEFAULT
            }
        }

        impl $all {
            pub const DEFAULT: Self = Self { $($name: $default,)+ };
            pub const FIELDS: &[Field] = &[$(Field { name: stringify!($name), $(since: $since,)? $($key: $value,)+ ..Field::ROW_DEFAULTS },)+];

            /// Returns the settings that differ from the default, or with `all` every setting.
            fn values(&self, all: bool) -> Values {
                let values = [$((all || self.$name != Self::DEFAULT.$name).then(|| serde_json::json!(self.$name)),)+];
                let values = Self::FIELDS.iter().zip(values);
                Values(values.filter_map(|(field, value)| Some((field, field.kind.to_change_form(value?)))).collect())
            }

            pub fn all(&self) -> Values {
                self.values(true)
            }

            /// Returns the settings that differ from the default.
            pub fn chosen(&self) -> Values {
                self.values(false)
            }

            /// Applies `changes` to these settings and returns the result.
            ///
            /// # Panics
            /// If a value has the wrong type. This cannot happen for values that were decoded or checked.
            #[must_use]
            pub fn with(mut self, changes: &Values) -> Self {
                for (field, value) in &changes.0 {
                    $(if field.name == stringify!($name) {
                        self.$name = serde::Deserialize::deserialize(field.kind.to_stored_form(value)).expect("the kind fits the type");
                    })+
                }
                self
            }
        }

        crate::wire_with!(
            crate::codec::Compact,
            $all,
            |settings, out| settings.chosen().put(out),
            |reader, _| Ok(Self::DEFAULT.with(&Values::read(Self::FIELDS, reader)?))
        );

        impl $changes {
            /// Returns the settings that this change sets.
            pub fn values(&self) -> Values {
                let values = [$(self.$name.as_ref().map(|value| serde_json::json!(value)),)+];
                Values($all::FIELDS.iter().zip(values).filter_map(|(field, value)| Some((field, value?))).collect())
            }
        }

        /// Panics if a value has the wrong type, as `with` does above.
        impl From<&Values> for $changes {
            fn from(values: &Values) -> Self {
                let mut changes = Self::default();
                for (field, value) in &values.0 {
                    $(if field.name == stringify!($name) {
                        changes.$name = Some(serde::Deserialize::deserialize(value).expect("the kind fits the type"));
                    })+
                }
                changes
            }
        }
    };
    (@answer
        { $($(#[$doc:meta])* $name:ident: $type:ty $(as $named:ty)? = $default:expr $(, since $since:literal)? => $field:tt,)+ }
        $all:ident $(#[$about:meta])* $answer:ident { $($own:tt)+ }
    ) => {
        #[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
        #[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
        $(#[$about])*
        #[non_exhaustive]
        pub struct $answer {
            $($own)+
            $($(#[$doc])* $(#[doc = concat!("Nodes before log format ", $since, " omit it.")] #[serde(default)])? pub $name: $type,)+
        }

        impl $answer {
            pub fn settings(&self) -> $all {
                $all { $($name: Clone::clone(&self.$name),)+ }
            }
        }

        impl From<$all> for $answer {
            fn from(settings: $all) -> Self {
                Self { $($name: settings.$name,)+ ..Self::default() }
            }
        }
    };
}

pub(super) use settings;

/// Returns the newest log format that the settings in `fields[older..]` need, but at least `newest`.
///
/// Also checks these settings at compile time: each tag must equal the setting's index, and each `since` must be at
/// least `TAGGED_FORMAT`.
pub(super) const fn newest_format(fields: &[Field], older: usize, mut newest: u32) -> u32 {
    let mut at = older;
    while at < fields.len() {
        let field = &fields[at];
        assert!(
            field.tag as usize == at,
            "a new setting is the last row, with the next tag"
        );
        assert!(
            field.since >= TAGGED_FORMAT,
            "a new setting needs `since` and a log format"
        );
        if field.since > newest {
            newest = field.since;
        }
        at += 1;
    }
    newest
}
