//! The `TOPIC` and `CANCEL` commands, which change a topic.

use super::{
    USAGE_CANCEL, USAGE_TOPIC,
    settings::{TOPIC_USAGE, parse_value, push_values},
    words::{
        check_id, check_key, check_topic, ensure, expect_no_more_words, next_word, push_option, push_words,
        set_option_once, take_id, take_key, take_number, take_topic, take_word,
    },
};
use crate::{
    line::{error::LineError, headers::push_encoded_option},
    pattern::Pattern,
    settings::{TopicPolicy, Values},
    topic_op::TopicAction,
};

const PATTERN_AS_NAME: LineError =
    LineError::Usage("a new topic needs a name without the parts * and >, which make it a pattern");
const NO_SETTING: LineError =
    LineError::Usage("--set needs at least one setting, such as --max-records 1000");
const SETTING_TWICE: LineError = LineError::Usage("give each setting only once");

/// A `TOPIC` command, or a `CANCEL` command if `op` is [`TopicAction::Cancel`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicCommand<'a> {
    pub topic: &'a str,
    pub op: TopicAction,
    /// The id of the change. A retry with the same id changes nothing, and receives the same answer as the first
    /// request.
    pub id: Option<&'a str>,
}

impl<'a> TopicCommand<'a> {
    /// Parses the arguments of `TOPIC`.
    pub(super) fn parse(rest: &'a str) -> Result<Self, LineError> {
        let usage = USAGE_TOPIC;
        let (topic, rest) = take_topic(rest, usage)?;
        let (action, mut rest) = take_word(rest, usage)?;
        let (mut id, mut from_one, mut before, mut key) = (None, None, None, None);
        let mut settings = Values::default();
        loop {
            let (option, after) = next_word(rest);
            rest = match (action, option) {
                (_, "") => break,
                (_, "--id") => take_id(after, &mut id, usage)?,
                ("--purge", "--before") => take_number(after, &mut before, usage)?,
                ("--purge", "--key") => take_key(after, &mut key, usage)?,
                ("--create", "--from-one") => set_option_once(&mut from_one, (), usage).map(|()| after)?,
                ("--create" | "--set", _) => {
                    let (value, after) = next_word(after);
                    let usage = LineError::Usage(&TOPIC_USAGE);
                    let mut fields = TopicPolicy::FIELDS.iter();
                    let field = fields
                        .find(|field| option.strip_prefix("--") == Some(field.option))
                        .ok_or(usage)?;
                    settings.0.push((field, parse_value(field, value, usage)?));
                    check_settings(&settings)?;
                    after
                }
                _ => return Err(usage),
            };
        }
        let op = match action {
            "--create" => TopicAction::Create {
                settings: TopicPolicy::DEFAULT.with(&settings),
                from_one: from_one.is_some(),
            },
            "--set" => TopicAction::Set(settings),
            "--purge" => TopicAction::Purge { before, key },
            "--delete" => TopicAction::Delete,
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
        expect_no_more_words(rest, USAGE_CANCEL)?;
        let op = TopicAction::Cancel {
            id: message_id.to_owned(),
        };
        Ok(Self { topic, op, id })
    }

    /// Parses a valid `CANCEL` that ends with `--own`. This is a separate function, because adding a field for the
    /// option would break the released API.
    pub fn parse_own_cancel(line: &'a [u8]) -> Option<Self> {
        let (verb, rest) = next_word(str::from_utf8(line).ok()?.trim_end().strip_suffix(" --own")?);
        Self::parse_cancel(rest)
            .ok()
            .filter(|_| verb.eq_ignore_ascii_case("CANCEL"))
    }

    fn check(&self) -> Result<(), LineError> {
        check_topic(self.topic)?;
        self.id.map_or(Ok(()), check_id)?;
        match &self.op {
            // Only `Create` refuses a name that looks like a pattern. A publish can still create a topic with such a
            // name, so the other actions must accept it.
            TopicAction::Create { settings, .. } => {
                ensure(
                    Pattern::new(self.topic).is_ok_and(|name| name.is_literal()),
                    PATTERN_AS_NAME,
                )?;
                check_settings(&settings.chosen())
            }
            TopicAction::Set(settings) if settings.0.is_empty() => Err(NO_SETTING),
            TopicAction::Set(settings) => check_settings(settings),
            TopicAction::Purge { key, .. } => key.as_deref().map_or(Ok(()), check_key),
            TopicAction::Delete => Ok(()),
            TopicAction::Cancel { id } => check_id(id),
        }
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) -> Result<(), LineError> {
        self.check()?;
        match &self.op {
            TopicAction::Create { settings, from_one } => {
                push_words(out, &["TOPIC", self.topic, "--create"]);
                if *from_one {
                    push_words(out, &["", "--from-one"]);
                }
                push_values(out, &settings.chosen());
            }
            TopicAction::Set(settings) => {
                push_words(out, &["TOPIC", self.topic, "--set"]);
                push_values(out, settings);
            }
            TopicAction::Purge { before, key } => {
                push_words(out, &["TOPIC", self.topic, "--purge"]);
                if let Some(offset) = before {
                    push_option(out, "before", offset);
                }
                if let Some(key) = key {
                    push_encoded_option(out, "key", key);
                }
            }
            TopicAction::Delete => push_words(out, &["TOPIC", self.topic, "--delete"]),
            TopicAction::Cancel { id } => push_words(out, &["CANCEL", self.topic, id]),
        }
        if let Some(id) = self.id {
            push_option(out, "id", id);
        }
        Ok(())
    }
}

fn check_settings(settings: &Values) -> Result<(), LineError> {
    settings.check()?;
    let mut named = settings.0.iter().enumerate();
    let is_once = named.all(|(at, (field, _))| {
        settings.0[..at]
            .iter()
            .all(|(earlier, _)| earlier.tag != field.tag)
    });
    ensure(is_once, SETTING_TWICE)
}
