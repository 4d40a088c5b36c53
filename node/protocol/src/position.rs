//! The commands `POSITION` and `PROGRESS`, with which a gateway proves that its subscriptions are current.

use crate::{ids::LogId, line::LineError, rpc::LogMark};

const USAGE_POSITION: LineError = LineError::Usage("POSITION [<mark of an earlier answer>]");

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PositionCommand {
    /// A strong read of the cluster's log index. With a mark, it also asks whether the log still has that history.
    Position(Option<LogMark>),
    /// Asks up to which log index the connection has been sent the records of its subscriptions.
    Progress,
}

/// The answer to `POSITION`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PositionLine {
    /// Every entry that was committed before the command is at or below this index.
    pub log_index: u64,
    /// The cluster time, in microseconds since the Unix epoch.
    pub now_us: i64,
    /// Whether the log has other entries than those of the command's mark.
    pub has_diverged: bool,
    /// The fingerprint of the log for the next command, if the node has one for this user.
    pub mark: Option<LogMark>,
}

/// The answer to `PROGRESS`: all records up to this log index precede the answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProgressLine(pub u64);

impl PositionCommand {
    /// Parses a line without its end. Returns `None` for another verb.
    pub fn parse(line: &[u8]) -> Option<Result<Self, LineError>> {
        let line = str::from_utf8(line).ok()?.trim();
        let (verb, rest) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
        Some(match (verb, rest.trim()) {
            ("PROGRESS", "") => Ok(Self::Progress),
            ("PROGRESS", _) => Err(LineError::Usage("PROGRESS")),
            ("POSITION", "") => Ok(Self::Position(None)),
            ("POSITION", word) => (parse_mark(word).map(Some).map(Self::Position)).ok_or(USAGE_POSITION),
            _ => return None,
        })
    }

    /// Returns the line, with its line end.
    pub fn line(self) -> Vec<u8> {
        match self {
            Self::Position(mark) => format!("POSITION{}\n", mark_word(mark)).into(),
            Self::Progress => b"PROGRESS\n".into(),
        }
    }
}

impl PositionLine {
    /// Returns the line, with its line end.
    pub fn line(self) -> Vec<u8> {
        let (history, mark) = (
            if self.has_diverged { "other" } else { "same" },
            mark_word(self.mark),
        );
        format!("OK position {} {} {history}{mark}\n", self.log_index, self.now_us).into()
    }

    /// Returns `None` for any other line.
    pub fn parse(line: &str) -> Option<Self> {
        let mut words = line.strip_prefix("OK position ")?.split(' ');
        Some(Self {
            log_index: words.next()?.parse().ok()?,
            now_us: words.next()?.parse().ok()?,
            has_diverged: words.next()? == "other",
            mark: words.next().and_then(parse_mark),
        })
    }
}

impl ProgressLine {
    /// Returns the line, with its line end.
    pub fn line(self) -> Vec<u8> {
        format!("OK progress {}\n", self.0).into()
    }

    /// Returns `None` for any other line.
    pub fn parse(line: &str) -> Option<Self> {
        line.strip_prefix("OK progress ")?.parse().ok().map(Self)
    }
}

/// Returns the mark as one word with a space before it, or nothing.
fn mark_word(mark: Option<LogMark>) -> String {
    mark.map_or_else(String::new, |mark| {
        let (LogId { term, index }, LogMark { from, hash, .. }) = (mark.log_id, mark);
        let crc = mark.entry_crc.map_or_else(String::new, |crc| format!(".{crc}"));
        format!(" {index}.{term}.{from}.{hash}{crc}")
    })
}

fn parse_mark(word: &str) -> Option<LogMark> {
    let mut numbers = word.splitn(5, '.');
    let mut next = || numbers.next()?.parse().ok();
    let (index, term, from, hash) = (next()?, next()?, next()?, next()?);
    Some(LogMark {
        log_id: LogId { term, index },
        from,
        hash,
        entry_crc: numbers.next().map(str::parse).transpose().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mark_of_an_answer_goes_unchanged_into_the_next_command() {
        for word in ["", " 9.2.0.18446744073709551615", " 9.2.0.7.5"] {
            let text = format!("OK position 9 1700 other{word}");
            let answer = PositionLine::parse(&text).unwrap();
            assert_eq!(answer.line().trim_ascii_end(), text.as_bytes());
            let (command, line) = (
                PositionCommand::Position(answer.mark),
                format!("POSITION{word}\n"),
            );
            assert_eq!(command.line(), line.as_bytes());
            assert_eq!(
                PositionCommand::parse(line.trim_end().as_bytes()),
                Some(Ok(command))
            );
        }
        for wrong in ["POSITION 9", "POSITION 9.2.0.7.5.1", "PROGRESS 1"] {
            assert!(
                PositionCommand::parse(wrong.as_bytes()).unwrap().is_err(),
                "{wrong}"
            );
        }
    }
}
