//! The commands `DELETIONS` and `REFUSING`, which a gateway with a port for users sends.

use serde::{Deserialize, Serialize};

use super::words::next_word;
use crate::line::{check_topic, error::LineError};

const USAGE_DELETIONS: LineError = LineError::Usage("DELETIONS <topic>");
const USAGE_REFUSING: LineError = LineError::Usage("REFUSING disk|topics|unavailable|connections|rights");

/// Why a gateway refuses all users of an application.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum UserOutage {
    Disk,
    Topics,
    Unavailable,
    Connections,
    Rights,
}

impl UserOutage {
    pub const ALL: &[Self] = &[
        Self::Disk,
        Self::Topics,
        Self::Unavailable,
        Self::Connections,
        Self::Rights,
    ];

    /// Returns the name in `REFUSING` and in the metrics.
    pub fn word(self) -> &'static str {
        match self {
            Self::Disk => "disk",
            Self::Topics => "topics",
            Self::Unavailable => "unavailable",
            Self::Connections => "connections",
            Self::Rights => "rights",
        }
    }

    /// Returns the warning for the operator: the cause, and after a semicolon the way out.
    pub fn warning(self) -> &'static str {
        match self {
            Self::Disk => {
                "no user can send, because too few nodes have disk space beyond the backend's reserve; free more \
                 than 20 % or 2 GiB on a majority of the nodes"
            }
            Self::Topics => {
                "no user can begin a conversation, because four fifths of limits.max_topics are in use; raise the \
                 limit or delete topics"
            }
            Self::Unavailable => {
                "a gateway refuses all users, because it does not reach a working majority; check its way to the \
                 nodes' client and admin ports"
            }
            Self::Connections => {
                "a gateway refuses further users, because it has no sockets left; raise its limit of open files or \
                 add a gateway"
            }
            Self::Rights => {
                "a gateway refuses its users, because the nodes deny it access; its login needs monitor, and \
                 publish and subscribe for >"
            }
        }
    }

    /// Recognises one of the warnings in a node's status by its words before the first comma, which therefore must stay
    /// the same in all versions.
    pub fn from_warning(text: &str) -> Option<Self> {
        Self::ALL
            .iter()
            .copied()
            .find(|outage| outage.warning().split(',').next() == text.split(',').next())
    }
}

/// What the cluster remembers of the deleted topics of one name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deletions {
    /// The index of the log entry that created the topic. `None` for an unknown topic.
    pub created: Option<u64>,
    /// How often a topic of this name was deleted since the cluster last forgot the name.
    pub count: u64,
    /// How long the cluster normally remembers the name of a deleted topic.
    pub remembered_ms: u64,
    /// Set if so many topics were deleted that names may have been forgotten early. All deletions of the last
    /// `complete_ms` milliseconds are remembered.
    pub complete_ms: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GatewayCommand {
    /// Asks for the [`Deletions`] of a topic.
    Deletions(String),
    /// Makes the node show the warning for a few seconds.
    Refusing(UserOutage),
}

impl GatewayCommand {
    /// Parses a line without its end. Returns `None` for another verb.
    pub fn parse(line: &[u8]) -> Option<Result<Self, LineError>> {
        let (verb, rest) = next_word(str::from_utf8(line).ok()?);
        Some(match (verb, rest.trim()) {
            ("DELETIONS", "") => Err(USAGE_DELETIONS),
            ("DELETIONS", topic) => check_topic(topic).map(|()| Self::Deletions(topic.to_owned())),
            ("REFUSING", word) => {
                let found = UserOutage::ALL.iter().find(|outage| outage.word() == word);
                found.copied().map(Self::Refusing).ok_or(USAGE_REFUSING)
            }
            _ => return None,
        })
    }

    /// Returns the line, with its line end.
    pub fn line(&self) -> Result<Vec<u8>, LineError> {
        match self {
            Self::Deletions(topic) => check_topic(topic).map(|()| format!("DELETIONS {topic}\n").into()),
            Self::Refusing(outage) => Ok(format!("REFUSING {}\n", outage.word()).into()),
        }
    }
}

/// A line sent in reply to a [`GatewayCommand`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GatewayReply {
    Deletions(Deletions),
    Noted,
}

impl GatewayReply {
    /// Appends the line, with its line end.
    pub fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Deletions(deletions) => super::people::push_json(out, "OK deletions", deletions),
            Self::Noted => out.extend_from_slice(b"OK noted\n"),
        }
    }

    /// Returns `None` for any other line.
    pub fn parse(line: &str) -> Option<Self> {
        match next_word(line.strip_prefix("OK ")?) {
            ("deletions", json) => serde_json::from_str(json).ok().map(Self::Deletions),
            ("noted", _) => Some(Self::Noted),
            _ => None,
        }
    }
}
