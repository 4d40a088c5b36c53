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
    settings::{TopicSettings, Values},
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
    /// Whether a cancellation has `--own`, or a purge has `--jobs`.
    pub is_flagged: bool,
}

impl<'a> TopicCommand<'a> {
    /// Parses the arguments of `TOPIC`.
    pub(crate) fn parse(rest: &'a str) -> Result<Self, LineError> {
        let usage = USAGE_TOPIC;
        let (topic, rest) = take_topic(rest, usage)?;
        let (action, mut rest) = take_word(rest, usage)?;
        let (mut id, mut from_one, mut before, mut key) = (None, None, None, None);
        let mut settings = Values::default();
        let mut jobs = None;
        loop {
            let (option, after) = next_word(rest);
            rest = match (action, option) {
                (_, "") => break,
                (_, "--id") => take_id(after, &mut id, usage)?,
                ("--purge", "--before") => take_number(after, &mut before, usage)?,
                ("--purge", "--key") => take_key(after, &mut key, usage)?,
                ("--purge", "--jobs") => set_option_once(&mut jobs, (), usage).map(|()| after)?,
                ("--create", "--from-one") => set_option_once(&mut from_one, (), usage).map(|()| after)?,
                ("--create" | "--set", _) => {
                    let (value, after) = next_word(after);
                    let usage = LineError::Usage(&TOPIC_USAGE);
                    let mut fields = TopicSettings::FIELDS.iter();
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
        ensure(jobs.is_none() || before.is_none() && key.is_none(), usage)?;
        let op = match action {
            "--create" => TopicAction::Create {
                settings: TopicSettings::DEFAULT.with(&settings),
                from_one: from_one.is_some(),
            },
            "--set" => TopicAction::Set(settings),
            "--purge" => TopicAction::Purge { before, key },
            "--delete" => TopicAction::Delete,
            _ => return Err(usage),
        };
        let command = Self {
            topic,
            op,
            id,
            is_flagged: jobs.is_some(),
        };
        command.check().map(|()| command)
    }

    /// Parses the arguments of `CANCEL`.
    pub(crate) fn parse_cancel(rest: &'a str) -> Result<Self, LineError> {
        let (topic, rest) = take_topic(rest, USAGE_CANCEL)?;
        let (message_id, mut rest) = take_word(rest, USAGE_CANCEL)?;
        check_id(message_id)?;
        let mut id = None;
        if let ("--id", after) = next_word(rest) {
            rest = take_id(after, &mut id, USAGE_CANCEL)?;
        }
        let (last, after) = next_word(rest);
        let is_flagged = last == "--own";
        expect_no_more_words(if is_flagged { after } else { rest }, USAGE_CANCEL)?;
        let op = TopicAction::Cancel {
            id: message_id.to_owned(),
        };
        Ok(Self {
            topic,
            op,
            id,
            is_flagged,
        })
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

    pub(crate) fn write(&self, out: &mut Vec<u8>) -> Result<(), LineError> {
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
        match self.op {
            TopicAction::Purge { .. } if self.is_flagged => push_words(out, &["", "--jobs"]),
            TopicAction::Cancel { .. } if self.is_flagged => push_words(out, &["", "--own"]),
            _ => {}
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
