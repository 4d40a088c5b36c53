//! The `TOPICS`, `GROUPS` and `DELAYED` commands, which list by name.

use super::{Command, USAGE_DELAYED, USAGE_GROUPS, USAGE_TOPICS};
use crate::line::{
    LineError, MAX_LISTED,
    words::{
        check_id, check_pattern, check_topic, ensure, expect_no_more_words, next_word, push_option,
        push_words, set_option_once, take_id, take_number, take_topic,
    },
};

/// A limit of 0 is refused, because it would return an empty page, which clients take for the end of the list.
const ZERO_TOPIC_LIMIT: LineError = LineError::Usage("--limit is a number of topics from 1 up");
const ZERO_MESSAGE_LIMIT: LineError = LineError::Usage("--limit is a number of messages from 1 up");
const OPTION_AS_PATTERN: LineError = LineError::Usage("a pattern must not begin with --");

pub(super) fn parse_topics(rest: &str) -> Result<Command<'_>, LineError> {
    let (mut pattern, mut after, mut limit) = (None, None, None);
    let mut rest = rest;
    loop {
        let (word, behind) = next_word(rest);
        rest = match word {
            "" => break,
            "--after" => {
                let (topic, behind) = take_topic(behind, USAGE_TOPICS)?;
                set_option_once(&mut after, topic, USAGE_TOPICS)?;
                behind
            }
            "--limit" => take_number(behind, &mut limit, USAGE_TOPICS)?,
            word if word.starts_with("--") => return Err(USAGE_TOPICS),
            word => {
                check_pattern(word)?;
                set_option_once(&mut pattern, word, USAGE_TOPICS)?;
                behind
            }
        };
    }
    if limit == Some(0) {
        return Err(ZERO_TOPIC_LIMIT);
    }
    Ok(Command::Topics {
        pattern,
        after,
        limit: limit.unwrap_or(MAX_LISTED).min(MAX_LISTED),
    })
}

pub(super) fn write_topics(
    pattern: Option<&str>,
    after: Option<&str>,
    limit: u64,
    out: &mut Vec<u8>,
) -> Result<(), LineError> {
    push_words(out, &["TOPICS"]);
    if let Some(pattern) = pattern {
        check_pattern(pattern)?;
        if pattern.starts_with("--") {
            return Err(OPTION_AS_PATTERN);
        }
        push_words(out, &["", pattern]);
    }
    if let Some(after) = after {
        check_topic(after)?;
        push_option(out, "after", after);
    }
    if limit == 0 {
        return Err(ZERO_TOPIC_LIMIT);
    }
    if limit < MAX_LISTED {
        push_option(out, "limit", limit);
    }
    Ok(())
}

pub(super) fn parse_groups(rest: &str) -> Result<Command<'_>, LineError> {
    let (pattern, rest) = next_word(rest);
    expect_no_more_words(rest, USAGE_GROUPS)?;
    let pattern = (!pattern.is_empty()).then_some(pattern);
    pattern.map_or(Ok(()), check_pattern)?;
    Ok(Command::Groups { pattern })
}

pub(super) fn write_groups(pattern: Option<&str>, out: &mut Vec<u8>) -> Result<(), LineError> {
    push_words(out, &["GROUPS"]);
    if let Some(pattern) = pattern {
        check_pattern(pattern)?;
        push_words(out, &["", pattern]);
    }
    Ok(())
}

pub(super) fn parse_delayed(rest: &str) -> Result<Command<'_>, LineError> {
    let (topic, mut rest) = take_topic(rest, USAGE_DELAYED)?;
    let (mut after, mut limit) = (None, None);
    loop {
        rest = match next_word(rest) {
            ("", _) => break,
            ("--after", behind) => take_id(behind, &mut after, USAGE_DELAYED)?,
            ("--limit", behind) => take_number(behind, &mut limit, USAGE_DELAYED)?,
            _ => return Err(USAGE_DELAYED),
        };
    }
    ensure(limit != Some(0), ZERO_MESSAGE_LIMIT)?;
    let limit = limit.unwrap_or(MAX_LISTED).min(MAX_LISTED);
    Ok(Command::Delayed { topic, after, limit })
}

pub(super) fn write_delayed(
    topic: &str,
    after: Option<&str>,
    limit: u64,
    out: &mut Vec<u8>,
) -> Result<(), LineError> {
    check_topic(topic).and(after.map_or(Ok(()), check_id))?;
    ensure(limit > 0, ZERO_MESSAGE_LIMIT)?;
    push_words(out, &["DELAYED", topic]);
    if let Some(after) = after {
        push_option(out, "after", after);
    }
    push_option(out, "limit", limit);
    Ok(())
}
