//! `READ --before`, which pages back through a topic.

use super::{
    Command, CommandError, ReadCommand, ReadSelect, ReadStart,
    words::{next_word, parse_number},
};
use crate::line::error::LineError;

const BAD_BEFORE_OPTION: LineError =
    LineError::Usage("--before <offset> goes with --last, and not with keys");

impl<'a> ReadCommand<'a> {
    /// Parses a `READ` that ends with `--before <offset>`. Returns the command and that offset, or `None` for any other
    /// line.
    pub fn parse_before(line: &'a [u8]) -> Option<Result<(Self, u64), LineError>> {
        let line = str::from_utf8(line)
            .ok()
            .filter(|line| next_word(line).0 == "READ")?;
        let (read, offset) = line.rsplit_once(" --before ")?;
        let (offset, rest) = next_word(offset);
        Some(match Command::parse(read.as_bytes()) {
            _ if !rest.trim().is_empty() => Err(LineError::Usage("--before <offset> is the last option")),
            Ok(Command::Read(
                read @ Self {
                    start: ReadStart::Last(_),
                    select: ReadSelect::All,
                    ..
                },
            )) => parse_number(offset).map(|offset| (read, offset.max(1))),
            Err(CommandError::Line(error)) => Err(error),
            _ => Err(BAD_BEFORE_OPTION),
        })
    }
}
