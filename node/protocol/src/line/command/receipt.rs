//! The `RECEIPT` command, which asks whether a worker's answer to a job has taken effect. It is not a variant of
//! [`super::Command`], because a new variant would break programs that match that type exhaustively.

use super::words::{
    check_group, check_topic, ensure, expect_no_more_words, next_word, percent_decode, push_words,
    take_topic, take_word,
};
use crate::{
    line::{error::LineError, headers::push_encoded_option},
    work::MAX_RECEIPT_BYTES,
};

const USAGE: LineError = LineError::Usage("RECEIPT <topic> <group> --receipt <receipt>");

/// Asks whether a worker's answer to one delivery, identified by its receipt, has taken effect. See
/// [`crate::work::LastAnswer`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReceiptCommand<'a> {
    pub topic: &'a str,
    pub group: &'a str,
    pub receipt: String,
}

impl<'a> ReceiptCommand<'a> {
    /// Parses a line without its end. Fails with [`LineError::Unknown`] for another verb.
    pub fn parse(line: &'a [u8]) -> Result<Self, LineError> {
        let (verb, rest) = next_word(str::from_utf8(line).map_err(|_| LineError::NOT_UTF8)?);
        ensure(verb == "RECEIPT", LineError::Unknown)?;
        let (topic, rest) = take_topic(rest, USAGE)?;
        let (group, rest) = take_word(rest, USAGE)?;
        let (option, rest) = take_word(rest, USAGE)?;
        let (receipt, rest) = take_word(rest, USAGE)?;
        ensure(option == "--receipt", USAGE)?;
        expect_no_more_words(rest, USAGE)?;
        let receipt = percent_decode(receipt)?;
        let command = Self {
            topic,
            group,
            receipt,
        };
        command.check().map(|()| command)
    }

    /// Appends the line, with its line end.
    pub fn write(&self, out: &mut Vec<u8>) -> Result<(), LineError> {
        self.check()?;
        push_words(out, &["RECEIPT", self.topic, self.group]);
        push_encoded_option(out, "receipt", &self.receipt);
        out.push(b'\n');
        Ok(())
    }

    fn check(&self) -> Result<(), LineError> {
        check_topic(self.topic)?;
        check_group(self.group)?;
        ensure((1..=MAX_RECEIPT_BYTES).contains(&self.receipt.len()), USAGE)
    }
}
