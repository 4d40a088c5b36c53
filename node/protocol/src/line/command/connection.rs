//! `CONNECTION` and `REVOKE`, see [`crate::revocation`]. They are not variants of [`super::Command`], because a new
//! variant would break programs that match that type exhaustively.

use super::words::next_word;
use crate::{
    line::{error::LineError, push_fmt},
    revocation::{ConnectionName, MAX_REVOKED_NAMES},
};

const USAGE_CONNECTION: LineError =
    LineError::Usage("CONNECTION <name>; a name is 16 random hexadecimal digits");
const USAGE_REVOKE: LineError = LineError::Usage("REVOKE <name>..., with 1 to 1000 names of connections");

/// A command about a client's connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConnectionCommand {
    /// Assigns this name to the connection that sends the command.
    Name(ConnectionName),
    /// Revokes these connections. From now on, the cluster refuses every change that they request.
    Revoke(Vec<ConnectionName>),
}

impl ConnectionCommand {
    /// Parses a line without its end. Returns `None` for another verb.
    pub fn parse(line: &[u8]) -> Option<Result<Self, LineError>> {
        match next_word(str::from_utf8(line).ok()?) {
            ("CONNECTION", name) => Some(name.trim().parse().ok().map(Self::Name).ok_or(USAGE_CONNECTION)),
            ("REVOKE", names) => Some(Self::parse_names(names).map(Self::Revoke).ok_or(USAGE_REVOKE)),
            _ => None,
        }
    }

    /// Parses 1 to [`MAX_REVOKED_NAMES`] connection names, separated by white space.
    pub fn parse_names(text: &str) -> Option<Vec<ConnectionName>> {
        let words = text.split_whitespace().take(MAX_REVOKED_NAMES + 1);
        let names: Vec<_> = words.map(|word| word.parse().ok()).collect::<Option<_>>()?;
        (1..=MAX_REVOKED_NAMES).contains(&names.len()).then_some(names)
    }

    /// Appends the line, with its line end.
    pub fn write(&self, out: &mut Vec<u8>) {
        let (verb, names) = match self {
            Self::Name(name) => ("CONNECTION", std::slice::from_ref(name)),
            Self::Revoke(names) => ("REVOKE", &names[..]),
        };
        out.extend_from_slice(verb.as_bytes());
        for name in names {
            push_fmt(out, format_args!(" {name}"));
        }
        out.push(b'\n');
    }
}
