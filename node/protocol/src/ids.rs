//! Distinct types for ids and log positions, so that the compiler rejects mixing them up.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};

use crate::codec::{Compact, Fixed};

/// The id of a Raft group. Today there is only one group. Frames and entries carry the id, so that groups can be added
/// later.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct GroupId(pub u32);

/// The random id of a Raft member, stored in its data folder. A node that has lost its data folder gets a new id, so
/// that it cannot vote twice as the same member.
///
/// The text form has 16 hexadecimal digits, because JSON numbers are exact only up to 2^53.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RaftId(#[cfg_attr(feature = "schema", schemars(with = "String"))] pub u64);

/// The random id of a cluster. Its text form has 32 hexadecimal digits. Nodes reject requests from another cluster,
/// except discovery and join requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ClusterId(#[cfg_attr(feature = "schema", schemars(with = "String"))] pub u128);

/// The error for an id that does not have the expected number of hexadecimal digits.
#[derive(Debug, thiserror::Error)]
#[error("expected {digits} hex digits, found `{found}`")]
pub struct ParseIdError {
    digits: usize,
    found: String,
}

macro_rules! hex_id {
    ($name:ident, $int:ty, $digits:literal) => {
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!("{:0", $digits, "x}"), self.0)
            }
        }

        impl FromStr for $name {
            type Err = ParseIdError;

            fn from_str(text: &str) -> Result<Self, ParseIdError> {
                let error = || ParseIdError {
                    digits: $digits,
                    found: text.to_owned(),
                };
                if text.len() != $digits {
                    return Err(error());
                }
                <$int>::from_str_radix(text, 16)
                    .map(Self)
                    .map_err(|_| error())
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                String::deserialize(deserializer)?
                    .parse()
                    .map_err(D::Error::custom)
            }
        }
    };
}

hex_id!(RaftId, u64, 16);
hex_id!(ClusterId, u128, 32);

/// A position in the Raft log: the entry's index and the term of the leader that created the entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LogId {
    pub term: u64,
    pub index: u64,
}

/// A Raft vote: the term, the candidate, and whether a majority has confirmed that candidate as the leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Vote {
    pub term: u64,
    pub voted_for: RaftId,
    pub committed: bool,
}

crate::wire! { Fixed:
    struct RaftId { 0 }
    struct ClusterId { 0 }
    struct LogId { term, index }
    struct Vote { term, voted_for, committed }
}
crate::wire! { Compact: struct LogId { term, index } }
