//! The command `REFUSING`, which a gateway with a port for users sends.

use super::words::next_word;
use crate::line::error::LineError;

const USAGE_REFUSING: LineError =
    LineError::Usage("REFUSING disk|topics|unavailable|connections|rights|memory|check");

/// Why a gateway refuses all users of an application.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum UserOutage {
    Disk,
    Topics,
    Unavailable,
    Connections,
    Rights,
    Memory,
    Check,
}

impl UserOutage {
    pub const ALL: &[Self] = &[
        Self::Disk,
        Self::Topics,
        Self::Unavailable,
        Self::Connections,
        Self::Rights,
        Self::Memory,
        Self::Check,
    ];

    /// Returns the name in `REFUSING` and in the metrics.
    pub fn word(self) -> &'static str {
        match self {
            Self::Disk => "disk",
            Self::Topics => "topics",
            Self::Unavailable => "unavailable",
            Self::Connections => "connections",
            Self::Rights => "rights",
            Self::Memory => "memory",
            Self::Check => "check",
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
            Self::Memory => {
                "no user can begin a conversation or join a room, because a node is short of memory; give that \
                 node more memory or delete topics"
            }
            Self::Check => {
                "a gateway refuses all messages of users, because the backend of its --app-check does not answer as \
                 it must; the gateway's log has the cause"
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

/// The command `REFUSING`, which makes the node show the warning for a few seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refusing(pub UserOutage);

impl Refusing {
    /// The reply, without its line end.
    pub const NOTED: &str = "OK noted";

    /// Parses a line without its end. Returns `None` for another verb.
    pub fn parse(line: &[u8]) -> Option<Result<Self, LineError>> {
        let ("REFUSING", word) = next_word(str::from_utf8(line).ok()?) else {
            return None;
        };
        let found = UserOutage::ALL.iter().find(|outage| outage.word() == word.trim());
        Some(found.copied().map(Self).ok_or(USAGE_REFUSING))
    }

    /// Returns the line, with its line end.
    pub fn line(self) -> Vec<u8> {
        format!("REFUSING {}\n", self.0.word()).into()
    }
}
