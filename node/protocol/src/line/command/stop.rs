//! The `STOP` command, with which a group member stops its deliveries and names the last record that it has accepted.
//!
//! It is not a variant of [`super::Command`], because a new variant would break programs that match that type
//! exhaustively.

use super::words::{
    check_group, check_topic, ensure, next_word, percent_decode, push_words, set_option_once, take_topic,
    take_word,
};
use crate::{
    line::{error::LineError, headers::push_encoded_option},
    work::MAX_RECEIPT_BYTES,
};

const USAGE: LineError = LineError::Usage("STOP <topic> <group> [--after <receipt>] [--detach]");

/// Stops deliveries to this connection's group member. Records that were delivered later than the receipt `after` go
/// back to the group, and those deliveries do not count as attempts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StopCommand<'a> {
    pub topic: &'a str,
    pub group: &'a str,
    /// The receipt of the last record that the worker has accepted. `None` if the worker has accepted no record.
    pub after: Option<String>,
    /// If true, the worker also leaves the group. The records that it has accepted stay assigned to it until their
    /// deadlines.
    pub detaches: bool,
}

impl<'a> StopCommand<'a> {
    /// Parses a line without its end. Fails with [`LineError::Unknown`] for another verb.
    pub fn parse(line: &'a [u8]) -> Result<Self, LineError> {
        let (verb, rest) = next_word(str::from_utf8(line).map_err(|_| LineError::NOT_UTF8)?);
        ensure(verb == "STOP", LineError::Unknown)?;
        let (topic, rest) = take_topic(rest, USAGE)?;
        let (group, mut rest) = take_word(rest, USAGE)?;
        let (mut after, mut detach) = (None, None);
        loop {
            rest = match next_word(rest) {
                ("", _) => break,
                ("--detach", rest) => set_option_once(&mut detach, (), USAGE).map(|()| rest)?,
                ("--after", rest) => {
                    let (receipt, rest) = take_word(rest, USAGE)?;
                    set_option_once(&mut after, percent_decode(receipt)?, USAGE).map(|()| rest)?
                }
                _ => return Err(USAGE),
            };
        }
        let command = Self {
            topic,
            group,
            after,
            detaches: detach.is_some(),
        };
        command.check().map(|()| command)
    }

    /// Appends the line, with its line end.
    pub fn write(&self, out: &mut Vec<u8>) -> Result<(), LineError> {
        self.check()?;
        push_words(out, &["STOP", self.topic, self.group]);
        if let Some(receipt) = &self.after {
            push_encoded_option(out, "after", receipt);
        }
        if self.detaches {
            push_words(out, &["", "--detach"]);
        }
        out.push(b'\n');
        Ok(())
    }

    fn check(&self) -> Result<(), LineError> {
        check_topic(self.topic)?;
        check_group(self.group)?;
        let fits = |receipt: &String| (1..=MAX_RECEIPT_BYTES).contains(&receipt.len());
        ensure(self.after.as_ref().is_none_or(fits), USAGE)
    }
}
