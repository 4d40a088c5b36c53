//! What a person may do in a channel.

use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::{codec::Compact, wire};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(
    feature = "schema",
    derive(schemars::JsonSchema),
    schemars(rename = "ChannelRight")
)]
pub enum Right {
    /// Subscribing, listing and marking as read.
    #[serde(rename = "sub")]
    Subscribe,
    /// Sending and typing.
    #[serde(rename = "pub")]
    Publish,
    /// Reading the history.
    #[serde(rename = "hst")]
    History,
    /// Seeing presence and participants.
    #[serde(rename = "prs")]
    Presence,
}

impl Right {
    pub const ALL: [Self; 4] = [Self::Subscribe, Self::Publish, Self::History, Self::Presence];

    pub fn name(self) -> &'static str {
        ["sub", "pub", "hst", "prs"][self as usize]
    }
}

/// A set of rights. Its text is their names with commas, or `none`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<Right>", into = "Vec<Right>")]
pub struct RightSet {
    bits: u8,
}

impl RightSet {
    pub const ALL: Self = Self { bits: 0b1111 };

    pub fn has(self, right: Right) -> bool {
        self.bits & (1 << right as u8) != 0
    }

    pub fn is_empty(self) -> bool {
        self.bits == 0
    }
}

impl From<Vec<Right>> for RightSet {
    fn from(rights: Vec<Right>) -> Self {
        let bits = rights
            .into_iter()
            .fold(0, |bits, right| bits | (1 << right as u8));
        Self { bits }
    }
}

impl From<RightSet> for Vec<Right> {
    fn from(set: RightSet) -> Self {
        Right::ALL.into_iter().filter(|right| set.has(*right)).collect()
    }
}

impl FromStr for RightSet {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let names = text.split(',').filter(|_| text != "none");
        let rights = names.map(|name| Right::ALL.into_iter().find(|right| right.name() == name));
        (rights.collect::<Option<Vec<_>>>().map(Self::from))
            .ok_or("the rights are sub, pub, hst and prs with commas between them, or none")
    }
}

impl std::fmt::Display for RightSet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let names: Vec<_> = Vec::from(*self).into_iter().map(Right::name).collect();
        f.pad(&if names.is_empty() {
            "none".to_owned()
        } else {
            names.join(",")
        })
    }
}

/// Which of a room's messages a participant may read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(
    feature = "schema",
    derive(schemars::JsonSchema),
    schemars(rename = "RoomHistory")
)]
#[serde(rename_all = "snake_case")]
pub enum History {
    #[default]
    SinceJoining,
    All,
}

impl History {
    pub fn name(self) -> &'static str {
        ["since_joining", "all"][self as usize]
    }
}

impl FromStr for History {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let found = [Self::SinceJoining, Self::All]
            .into_iter()
            .find(|history| history.name() == text);
        found.ok_or("the history is all or since_joining")
    }
}

/// What the backend lets a participant do. The default is all four rights, from the joining on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    pub allow: RightSet,
    pub history: History,
}

impl Default for Grant {
    fn default() -> Self {
        Self {
            allow: RightSet::ALL,
            history: History::SinceJoining,
        }
    }
}

/// The options of adding a participant. One that is `None` stays as it is, and has its default for a newcomer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GrantChange {
    pub allow: Option<RightSet>,
    pub history: Option<History>,
}

impl GrantChange {
    /// Returns the grant after this change, for a person who has `earlier` or is new.
    pub fn applied_to(self, earlier: Option<Grant>) -> Grant {
        let earlier = earlier.unwrap_or_default();
        Grant {
            allow: self.allow.unwrap_or(earlier.allow),
            history: self.history.unwrap_or(earlier.history),
        }
    }

    /// Returns the grant, if no option is left out.
    pub fn whole(self) -> Option<Grant> {
        Some(Grant {
            allow: self.allow?,
            history: self.history?,
        })
    }
}

impl From<Grant> for GrantChange {
    fn from(grant: Grant) -> Self {
        Self {
            allow: Some(grant.allow),
            history: Some(grant.history),
        }
    }
}

/// What the cluster knows of a person's access to a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// The topic is no room, so the person's tokens decide. The flags can be set only in the person's own conversation.
    ByToken { is_blocked: bool, is_blocking: bool },
    /// The person may see no message at or below the offset `floor`.
    Participant { allow: RightSet, floor: u64 },
    /// The topic is a room that does not list the person.
    Outsider,
}

impl Access {
    pub const PLAIN: Self = Self::ByToken {
        is_blocked: false,
        is_blocking: false,
    };

    /// `is_granted` says whether the person's tokens grant `right`.
    pub fn permits(self, right: Right, is_granted: bool) -> bool {
        match self {
            Self::ByToken { is_blocked, .. } => {
                is_granted && !(is_blocked && matches!(right, Right::Publish | Right::Presence))
            }
            Self::Participant { allow, .. } => allow.has(right),
            Self::Outsider => false,
        }
    }

    /// Returns the offset up to which all messages are hidden from the person.
    pub fn floor(self) -> u64 {
        match self {
            Self::ByToken { .. } => 0,
            Self::Participant { floor, .. } => floor,
            Self::Outsider => u64::MAX,
        }
    }
}

wire! { Compact:
    enum Right [Subscribe, Publish, History, Presence]
    struct RightSet { bits }
    enum History [SinceJoining, All]
    struct Grant { allow, history }
    struct GrantChange { allow, history }
    enum Access { 0 => ByToken { is_blocked, is_blocking }, 1 => Participant { allow, floor }, 2 => Outsider }
}
