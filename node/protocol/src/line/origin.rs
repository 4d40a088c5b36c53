//! The answer to `ORIGIN`: `OK origin <created index or -> <applied index> <time>`.

use super::{Seconds, parse_seconds, push_fmt};

/// Identifies the log entry that created a topic. A reader can compare it with an earlier answer: if the entry differs,
/// the topic's offsets have restarted at 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OriginLine {
    /// The index of the log entry that created the topic. `None` for an unknown topic.
    pub created_index: Option<u64>,
    /// The index of the last entry that the answering node has applied.
    pub applied_index: u64,
    /// The node's cluster time, in microseconds since the Unix epoch.
    pub now_us: i64,
}

impl OriginLine {
    /// Appends the line, with its line end.
    pub fn write(&self, out: &mut Vec<u8>) {
        let created = self
            .created_index
            .map_or("-".to_owned(), |index| index.to_string());
        let (applied, now) = (self.applied_index, Seconds(self.now_us));
        push_fmt(out, format_args!("OK origin {created} {applied} {now}\n"));
    }

    /// Parses an `OK origin` line. Returns `None` for any other line.
    pub fn parse(line: &str) -> Option<Self> {
        let mut words = line.strip_prefix("OK origin ")?.split(' ');
        Some(Self {
            created_index: match words.next()? {
                "-" => None,
                index => Some(index.parse().ok()?),
            },
            applied_index: words.next()?.parse().ok()?,
            now_us: parse_seconds(words.next()?).ok()?,
        })
    }
}
