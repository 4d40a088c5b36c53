//! The `TOPIC` and `CANCEL` commands, which change a topic.

use std::mem::discriminant;

use super::{
    LineError, USAGE_CANCEL, USAGE_TOPIC,
    headers::push_encoded_option,
    settings::{check_setting, parse_setting, push_setting},
    words::{
        check, check_id, check_key, check_topic, next_word, no_words, once, push_option, push_words, take_id,
        take_key, take_number, take_topic, take_word,
    },
};
use crate::{
    pattern::Pattern,
    topic_op::{Setting, TopicOp},
};

const PATTERN_AS_NAME: LineError =
    LineError::Usage("a new topic needs a name without the parts * and >, which make it a pattern");
const NO_SETTING: LineError =
    LineError::Usage("--set needs at least one setting, such as --max-records 1000");
const SETTING_TWICE: LineError = LineError::Usage("give each setting only once");

/// A `TOPIC` command, or a `CANCEL` command if `op` is [`TopicOp::Cancel`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicCommand<'a> {
    pub topic: &'a str,
    pub op: TopicOp,
    /// The id of the change. A retry with the same id changes nothing and gets the first answer.
    pub id: Option<&'a str>,
}

impl<'a> TopicCommand<'a> {
    /// Parses the arguments of `TOPIC`.
    pub(super) fn parse(rest: &'a str) -> Result<Self, LineError> {
        let usage = USAGE_TOPIC;
        let (topic, rest) = take_topic(rest, usage)?;
        let (action, mut rest) = take_word(rest, usage)?;
        let (mut id, mut from_one, mut before, mut key) = (None, None, None, None);
        let mut settings = Vec::new();
        loop {
            let (option, after) = next_word(rest);
            rest = match (action, option) {
                (_, "") => break,
                (_, "--id") => take_id(after, &mut id, usage)?,
                ("--purge", "--before") => take_number(after, &mut before, usage)?,
                ("--purge", "--key") => take_key(after, &mut key, usage)?,
                ("--create", "--from-one") => once(&mut from_one, (), usage).map(|()| after)?,
                ("--create" | "--set", _) => {
                    let (value, after) = next_word(after);
                    settings.push(parse_setting(option, value)?);
                    check_settings(&settings)?;
                    after
                }
                _ => return Err(usage),
            };
        }
        let op = match action {
            "--create" => TopicOp::Create {
                settings: settings.into_iter().collect(),
                from_one: from_one.is_some(),
            },
            "--set" => TopicOp::Set(settings),
            "--purge" => TopicOp::Purge { before, key },
            "--delete" => TopicOp::Delete,
            _ => return Err(usage),
        };
        let command = Self { topic, op, id };
        command.check().map(|()| command)
    }

    /// Parses the arguments of `CANCEL`.
    pub(super) fn parse_cancel(rest: &'a str) -> Result<Self, LineError> {
        let (topic, rest) = take_topic(rest, USAGE_CANCEL)?;
        let (message_id, mut rest) = take_word(rest, USAGE_CANCEL)?;
        check_id(message_id)?;
        let mut id = None;
        if let ("--id", after) = next_word(rest) {
            rest = take_id(after, &mut id, USAGE_CANCEL)?;
        }
        no_words(rest, USAGE_CANCEL)?;
        let op = TopicOp::Cancel {
            id: message_id.to_owned(),
        };
        Ok(Self { topic, op, id })
    }

    fn check(&self) -> Result<(), LineError> {
        check_topic(self.topic)?;
        self.id.map_or(Ok(()), check_id)?;
        match &self.op {
            // A publish can create a topic with such a name, so the other changes accept it.
            TopicOp::Create { settings, .. } => {
                check(
                    Pattern::new(self.topic).is_ok_and(|name| name.is_literal()),
                    PATTERN_AS_NAME,
                )?;
                check_settings(&settings.chosen())
            }
            TopicOp::Set(settings) if settings.is_empty() => Err(NO_SETTING),
            TopicOp::Set(settings) => check_settings(settings),
            TopicOp::Purge { key, .. } => key.as_deref().map_or(Ok(()), check_key),
            TopicOp::Delete => Ok(()),
            TopicOp::Cancel { id } => check_id(id),
        }
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) -> Result<(), LineError> {
        self.check()?;
        match &self.op {
            TopicOp::Create { settings, from_one } => {
                push_words(out, &["TOPIC", self.topic, "--create"]);
                if *from_one {
                    push_words(out, &["", "--from-one"]);
                }
                for setting in &settings.chosen() {
                    push_setting(out, setting);
                }
            }
            TopicOp::Set(settings) => {
                push_words(out, &["TOPIC", self.topic, "--set"]);
                for setting in settings {
                    push_setting(out, setting);
                }
            }
            TopicOp::Purge { before, key } => {
                push_words(out, &["TOPIC", self.topic, "--purge"]);
                if let Some(offset) = before {
                    push_option(out, "before", offset);
                }
                if let Some(key) = key {
                    push_encoded_option(out, "key", key);
                }
            }
            TopicOp::Delete => push_words(out, &["TOPIC", self.topic, "--delete"]),
            TopicOp::Cancel { id } => push_words(out, &["CANCEL", self.topic, id]),
        }
        if let Some(id) = self.id {
            push_option(out, "id", id);
        }
        Ok(())
    }
}

fn check_settings(settings: &[Setting]) -> Result<(), LineError> {
    settings.iter().enumerate().try_for_each(|(at, setting)| {
        check_setting(setting)?;
        let is_first = settings[..at]
            .iter()
            .all(|earlier| discriminant(earlier) != discriminant(setting));
        check(is_first, SETTING_TWICE)
    })
}
