//! Why a command line is refused.

use std::fmt;

/// The error for a line that is not a valid command. Its `Display` text is the reply line without the line end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LineError {
    /// The verb is unknown.
    Unknown,
    /// A count or an offset is not a whole number from 0 up.
    NotAnInt,
    /// The line has another mistake, for example wrong arguments. The text shows the right form or names the mistake.
    Usage(&'static str),
    /// The message has more than `max_bytes` bytes, the limit of this node.
    TooLarge { max_bytes: usize },
}

impl LineError {
    pub const NOT_UTF8: Self = Self::Usage("the line is not UTF-8 text");
    pub const TOO_LONG: Self = Self::Usage("a line has at most 1052672 bytes");
    pub const BATCH_TOO_LARGE: Self =
        Self::Usage("a batch has at most 2097152 bytes of messages, ids, keys and headers");
    pub const NEEDS_KEY: Self =
        Self::Usage("this topic is a NATS work queue, so a message needs --key with its subject");
    pub const NOT_A_PARTICIPANT: Self = Self::Usage(
        "the topic is not a conversation dm:<a>:<b> of this person, nor a room in which they have the right sub",
    );
    pub const NOT_IN_BATCH: Self = Self::Usage("a batch contains only PUBLISH commands");

    /// Returns what is wrong, without the start of the reply line.
    pub fn reason(self) -> String {
        self.to_string().trim_start_matches("ERR usage: ").to_owned()
    }

    /// Appends the reply line, with its line end.
    pub fn write(self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.to_string().as_bytes());
        out.push(b'\n');
    }
}

impl fmt::Display for LineError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unknown => f.write_str("ERR unknown"),
            Self::NotAnInt => f.write_str("ERR n_must_be_int"),
            Self::Usage(form) => write!(f, "ERR usage: {form}"),
            Self::TooLarge { max_bytes } => write!(f, "ERR too_large {max_bytes}"),
        }
    }
}

impl std::error::Error for LineError {}
