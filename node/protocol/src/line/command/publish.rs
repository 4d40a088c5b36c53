//! The publish commands. The message of a `PUB` is the rest of its line. The message of a `PUBLISH` follows its line.

use super::{
    PublishOptions, USAGE_BATCH, USAGE_PUB, USAGE_PUBLISH,
    words::{
        check_id, check_message, check_topic, ensure, next_word, parse_number, push_option, push_words,
        take_id, take_number, take_word,
    },
};
use crate::line::{
    MAX_BATCH_RECORDS,
    error::LineError,
    headers::{check_headers, parse_header, push_header},
};

/// A `PUBLISH` line. The next `body_bytes` bytes of the connection are the message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PublishCommand<'a> {
    pub topic: &'a str,
    /// The size of the message in bytes. The parser accepts any size, so the caller must check it.
    pub body_bytes: u64,
    pub id: Option<&'a str>,
    /// The decoded headers. Every key is unique.
    pub headers: Vec<(String, String)>,
    /// If set, the message is stored only if the topic's newest record has this offset.
    pub expect: Option<u64>,
    pub options: PublishOptions,
}

/// The error for an invalid `PUBLISH` line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PublishError {
    pub error: LineError,
    /// The size of the message to skip, in bytes. If the size is unknown (`None`), the caller cannot find the next
    /// command.
    pub body_bytes: Option<u64>,
}

impl<'a> PublishCommand<'a> {
    /// Parses the arguments after the verb.
    pub(crate) fn parse(rest: &'a str) -> Result<Self, PublishError> {
        parse_body_command(rest, USAGE_PUBLISH, |topic, body_bytes, rest| {
            Self::parse_options(topic, body_bytes, rest, PublishOptions::parse_option)
        })
    }

    /// Parses the options of a `PUBLISH` line. Options that are not fields of this type are passed to the callback
    /// `take`, such as [`PublishOptions::parse_option`].
    pub(super) fn parse_options(
        topic: &'a str,
        body_bytes: u64,
        mut rest: &'a str,
        mut take: impl FnMut(&mut PublishOptions, &str, &'a str) -> Result<&'a str, LineError>,
    ) -> Result<Self, LineError> {
        check_topic(topic)?;
        let (mut id, mut expect, mut headers) = (None, None, Vec::new());
        let mut options = PublishOptions::default();
        loop {
            let (option, after) = next_word(rest);
            rest = match option {
                "" => break,
                "--id" => take_id(after, &mut id, USAGE_PUBLISH)?,
                "--header" => {
                    let (word, after) = take_word(after, USAGE_PUBLISH)?;
                    headers.push(parse_header(word)?);
                    // Check after each header, so that the list stays within the limits.
                    check_headers(&headers)?;
                    after
                }
                "--expect" => take_number(after, &mut expect, USAGE_PUBLISH)?,
                option => take(&mut options, option, after)?,
            };
        }
        options.check(expect)?;
        Ok(Self {
            topic,
            body_bytes,
            id,
            headers,
            expect,
            options,
        })
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) -> Result<(), LineError> {
        self.write_with_verb("PUBLISH", out)
    }

    pub(super) fn write_with_verb(&self, verb: &str, out: &mut Vec<u8>) -> Result<(), LineError> {
        check_topic(self.topic)?;
        self.id.map_or(Ok(()), check_id)?;
        check_headers(&self.headers)?;
        self.options.check(self.expect)?;
        if self.body_bytes == u64::MAX {
            return Err(USAGE_PUBLISH);
        }
        push_words(out, &[verb, self.topic, &self.body_bytes.to_string()]);
        if let Some(id) = self.id {
            push_option(out, "id", id);
        }
        for (key, value) in &self.headers {
            push_header(out, key, value);
        }
        if let Some(expect) = self.expect {
            push_option(out, "expect", expect);
        }
        self.options.write(out);
        Ok(())
    }
}

/// Parses the arguments of a command that is followed by a body. Reads the topic and the body's size, and passes them
/// to `parse` with the rest of the line.
pub(super) fn parse_body_command<'a, T>(
    rest: &'a str,
    usage: LineError,
    parse: impl FnOnce(&'a str, u64, &'a str) -> Result<T, LineError>,
) -> Result<T, PublishError> {
    let unknown_size = |error| PublishError {
        error,
        body_bytes: None,
    };
    let (topic, rest) = take_word(rest, usage).map_err(unknown_size)?;
    let (bytes, rest) = take_word(rest, usage).map_err(unknown_size)?;
    // Refuse `u64::MAX` as a size, because `parse_number` returns that value for numbers that are too large.
    let body_bytes = parse_number(bytes)
        .ok()
        .filter(|count| *count < u64::MAX)
        .ok_or_else(|| unknown_size(usage))?;
    parse(topic, body_bytes, rest).map_err(|error| PublishError {
        error,
        body_bytes: Some(body_bytes),
    })
}

pub(crate) fn check_batch(count: usize) -> Result<(), LineError> {
    ensure((1..=MAX_BATCH_RECORDS).contains(&count), USAGE_BATCH)
}

pub(crate) fn write_pub(
    topic: &str,
    id: Option<&str>,
    text: &str,
    out: &mut Vec<u8>,
) -> Result<(), LineError> {
    check_topic(topic)?;
    check_message(text)?;
    id.map_or(Ok(()), check_id)?;
    if id.is_none() && next_word(text).0 == "--id" {
        return Err(USAGE_PUB);
    }
    push_words(out, &["PUB", topic]);
    if let Some(id) = id {
        push_option(out, "id", id);
    }
    push_words(out, &["", text.trim()]);
    Ok(())
}
