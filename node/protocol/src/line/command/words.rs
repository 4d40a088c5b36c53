//! Splits a command line into words and checks topics, ids, numbers and times.

use crate::{
    group_op::MAX_GROUP_BYTES,
    line::{Seconds, error::LineError, headers::decode, push_fmt},
    pattern::Pattern,
    quantity::rounded_up,
    record::{LARGEST_BODY_BYTES, MAX_ID_BYTES, MAX_KEY_BYTES, MAX_TOPIC_BYTES},
};

const BAD_TOPIC: LineError =
    LineError::Usage("a topic has 1 to 249 bytes and no white space or control characters");
const BAD_PATTERN: LineError =
    LineError::Usage("in a topic pattern, > must be the last part; it matches one or more parts");
const BAD_ID: LineError =
    LineError::Usage("an id has 1 to 256 bytes and no white space or control characters");
const BAD_GROUP: LineError =
    LineError::Usage("a group has 1 to 64 bytes and no white space or control characters");
pub(super) const GROUP_IS_NATS_CONSUMER: LineError =
    LineError::Usage("this is a NATS consumer: use or change it with a NATS client");
const BAD_KEY: LineError = LineError::Usage("a key has 1 to 256 bytes");
const BAD_ENCODING: LineError =
    LineError::Usage("keys and descriptions are UTF-8 with %20 for a space and %25 for %");
const BAD_TIME: LineError = LineError::Usage("a time is Unix seconds, such as 1795378200.123456");
const MESSAGE_TOO_LONG: LineError = LineError::Usage("a message has at most 8388608 bytes");

/// Splits `text` after its first word. If `text` has no word, both parts are empty.
pub(crate) fn next_word(text: &str) -> (&str, &str) {
    let text = text.trim_start();
    let end = match text.bytes().position(|byte| !byte.is_ascii_graphic()) {
        None => text.len(),
        Some(at) if text.as_bytes()[at] == b' ' => at,
        // This byte can be part of a non-ASCII character. So continue character by character to find the white space
        // that ends the word.
        Some(at) => text[at..]
            .find(char::is_whitespace)
            .map_or(text.len(), |found| at + found),
    };
    text.split_at(end)
}

pub(crate) fn expect_no_more_words(rest: &str, usage: LineError) -> Result<(), LineError> {
    if rest.trim().is_empty() {
        Ok(())
    } else {
        Err(usage)
    }
}

/// Returns the first word of `rest` and the text after it, or the error `usage` if `rest` has no word.
pub(crate) fn take_word(rest: &str, usage: LineError) -> Result<(&str, &str), LineError> {
    match next_word(rest) {
        ("", _) => Err(usage),
        found => Ok(found),
    }
}

/// Returns the topic name at the start of `rest` and the text after it. An invalid topic name is an error.
pub(crate) fn take_topic(rest: &str, usage: LineError) -> Result<(&str, &str), LineError> {
    let (topic, rest) = take_word(rest, usage)?;
    check_topic(topic)?;
    Ok((topic, rest))
}

pub(crate) fn take_group(rest: &str, usage: LineError) -> Result<(&str, &str), LineError> {
    let (group, rest) = take_word(rest, usage)?;
    check_group(group)?;
    Ok((group, rest))
}

pub(crate) fn parse_single_topic(rest: &str, usage: LineError) -> Result<&str, LineError> {
    let (topic, rest) = take_topic(rest, usage)?;
    expect_no_more_words(rest, usage).map(|()| topic)
}

/// Stores the value of an option. Returns the error `usage` if the option already has a value.
pub(crate) fn set_option_once<T>(slot: &mut Option<T>, value: T, usage: LineError) -> Result<(), LineError> {
    match slot.replace(value) {
        None => Ok(()),
        Some(_) => Err(usage),
    }
}

/// Parses the number that follows an option, and stores it in `slot`. Returns the rest of the line. An option that is
/// given twice is an error.
pub(crate) fn take_number<'a>(
    rest: &'a str,
    slot: &mut Option<u64>,
    usage: LineError,
) -> Result<&'a str, LineError> {
    let (word, rest) = take_word(rest, usage)?;
    set_option_once(slot, parse_number(word)?, usage)?;
    Ok(rest)
}

/// Like [`take_number`], for milliseconds.
pub(super) fn take_millis<'a>(
    rest: &'a str,
    slot: &mut Option<u64>,
    usage: LineError,
) -> Result<&'a str, LineError> {
    let (word, rest) = take_word(rest, usage)?;
    set_option_once(slot, parse_millis(word)?, usage).map(|()| rest)
}

/// Like [`take_number`], for a message id.
pub(crate) fn take_id<'a>(
    rest: &'a str,
    slot: &mut Option<&'a str>,
    usage: LineError,
) -> Result<&'a str, LineError> {
    let (word, rest) = take_word(rest, usage)?;
    check_id(word)?;
    set_option_once(slot, word, usage).map(|()| rest)
}

/// Like [`take_number`], for a percent-encoded key.
pub(super) fn take_key<'a>(
    rest: &'a str,
    slot: &mut Option<String>,
    usage: LineError,
) -> Result<&'a str, LineError> {
    let (word, rest) = take_word(rest, usage)?;
    let key = percent_decode(word)?;
    check_key(&key)?;
    set_option_once(slot, key, usage).map(|()| rest)
}

/// Decodes a percent-encoded key or description.
pub(crate) fn percent_decode(word: &str) -> Result<String, LineError> {
    decode(word).ok_or(BAD_ENCODING)
}

/// Parses a whole number from 0 up. A number above `u64::MAX` becomes `u64::MAX`.
pub(crate) fn parse_number(word: &str) -> Result<u64, LineError> {
    let digits = word.strip_prefix('+').unwrap_or(word);
    if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(LineError::NotAnInt);
    }
    Ok(digits.parse().unwrap_or(u64::MAX))
}

/// Parses milliseconds. A fraction is rounded up.
pub(super) fn parse_millis(word: &str) -> Result<u64, LineError> {
    rounded_up(word).ok_or(LineError::NotAnInt)
}

/// Parses Unix seconds, with or without decimals, into microseconds. Digits after the sixth decimal are ignored.
pub fn parse_seconds(word: &str) -> Result<i64, LineError> {
    let (sign, digits) = match word.strip_prefix('-') {
        Some(digits) => (-1, digits),
        None => (1, word),
    };
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let are_digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    if whole.is_empty() || !are_digits(whole) || !are_digits(fraction) {
        return Err(BAD_TIME);
    }
    let micros = fraction
        .bytes()
        .chain(std::iter::repeat(b'0'))
        .take(6)
        .fold(0_i64, |micros, digit| micros * 10 + i64::from(digit - b'0'));
    let whole: i64 = whole.parse().map_err(|_| BAD_TIME)?;
    let us = whole
        .checked_mul(1_000_000)
        .and_then(|us| us.checked_add(micros))
        .ok_or(BAD_TIME)?;
    Ok(sign * us)
}

pub(crate) fn push_words(out: &mut Vec<u8>, words: &[&str]) {
    out.extend_from_slice(words.join(" ").as_bytes());
}

/// Appends the option ` --name value`.
pub(crate) fn push_option(out: &mut Vec<u8>, name: &str, value: impl std::fmt::Display) {
    push_fmt(out, format_args!(" --{name} {value}"));
}

pub(super) fn push_time(out: &mut Vec<u8>, name: &str, us: i64) {
    push_option(out, name, Seconds(us));
}

fn is_word(text: &str, max_bytes: usize) -> bool {
    !text.is_empty()
        && text.len() <= max_bytes
        && !text.contains(|c: char| c.is_whitespace() || c.is_control())
}

pub(crate) fn ensure(is_right: bool, error: LineError) -> Result<(), LineError> {
    if is_right { Ok(()) } else { Err(error) }
}

/// Checks that `topic` is a valid topic name.
pub fn check_topic(topic: &str) -> Result<(), LineError> {
    ensure(is_word(topic, MAX_TOPIC_BYTES), BAD_TOPIC)
}

/// Checks that `pattern` is a valid topic name or topic pattern.
pub fn check_pattern(pattern: &str) -> Result<(), LineError> {
    check_topic(pattern)?;
    ensure(Pattern::new(pattern).is_ok(), BAD_PATTERN)
}

/// Checks that `id` is a valid message id.
pub fn check_id(id: &str) -> Result<(), LineError> {
    ensure(is_word(id, MAX_ID_BYTES), BAD_ID)
}

/// Checks that `key` is a valid key of a record.
pub fn check_key(key: &str) -> Result<(), LineError> {
    ensure((1..=MAX_KEY_BYTES).contains(&key.len()), BAD_KEY)
}

/// Checks that `group` is a valid consumer-group name.
pub fn check_group(group: &str) -> Result<(), LineError> {
    ensure(
        crate::group_op::nats_consumer(group).is_none(),
        GROUP_IS_NATS_CONSUMER,
    )?;
    ensure(is_word(group, MAX_GROUP_BYTES), BAD_GROUP)
}

/// Checks that `text` can be the message of a `PUB` line.
pub fn check_message(text: &str) -> Result<(), LineError> {
    let text = text.trim();
    ensure(text.len() <= LARGEST_BODY_BYTES, MESSAGE_TOO_LONG)?;
    ensure(!text.is_empty() && !text.contains('\n'), super::USAGE_PUB)
}
