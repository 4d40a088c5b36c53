//! The commands `CONVERSATIONS`, which lists a person's conversations, and `MARK`, which marks them as read.

use crate::{
    chat::conversation::{
        ConversationPage, DEFAULT_CONVERSATIONS, MAX_AT_ONCE, Mark, check_person, people_of, side_of,
    },
    line::{
        Consistency, LineError,
        headers::push_encoded,
        push_fmt,
        words::{
            check_topic, ensure, next_word, parse_number, percent_decode, push_option, set_option_once,
            take_number, take_topic, take_word,
        },
    },
    topic_op::CONVERSATION_PREFIX,
};

const USAGE_CONVERSATIONS: LineError = LineError::Usage(
    "CONVERSATIONS <person> [--topic <topic> | --after <next_after>] [--limit <n>] [--rooms] [--local] [--watch]",
);
const USAGE_MARK: LineError = LineError::Usage("MARK <topic> <person> <offset>, with up to 256 such triples");
const BAD_AFTER: LineError = LineError::Usage("after takes the next_after of the previous page");

/// A request for one page of a person's conversations.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConversationQuery {
    pub person: String,
    /// Lists only this conversation.
    pub topic: Option<String>,
    /// The [`ConversationPage::next_after`] of the previous page.
    pub after: Option<String>,
    pub limit: u64,
    pub consistency: Consistency,
    /// Whether the list has the person's rooms, too.
    pub rooms: bool,
}

impl ConversationQuery {
    /// Requests the first page, with a strong read.
    pub fn new(person: impl Into<String>) -> Self {
        Self {
            person: person.into(),
            topic: None,
            after: None,
            limit: DEFAULT_CONVERSATIONS,
            consistency: Consistency::Strong,
            rooms: false,
        }
    }

    /// Parses the cursor `after`, which has the form `<log index>-<topic>`. Returns `None` if it is missing or invalid.
    pub fn place(&self) -> Option<(u64, &str)> {
        let (log_index, topic) = self.after.as_ref()?.split_once('-')?;
        check_topic(topic).ok()?;
        Some((log_index.parse().ok()?, topic))
    }

    fn check(&self) -> Result<(), LineError> {
        check_person(&self.person)?;
        ensure(self.after.is_none() || self.place().is_some(), BAD_AFTER)?;
        ensure(
            self.limit > 0 && (self.topic.is_none() || self.after.is_none()),
            USAGE_CONVERSATIONS,
        )?;
        self.topic.iter().try_for_each(|topic| {
            check_participant(topic, &self.person)?;
            ensure(
                self.rooms || people_of(topic).is_some(),
                LineError::NOT_A_PARTICIPANT,
            )
        })
    }
}

/// Checks that `topic` is a conversation of `person`, or might be one of their rooms.
pub fn check_participant(topic: &str, person: &str) -> Result<(), LineError> {
    check_topic(topic)?;
    let may_be_room = || !topic.starts_with(CONVERSATION_PREFIX) && check_person(person).is_ok();
    ensure(
        side_of(topic, person).is_some() || may_be_room(),
        LineError::NOT_A_PARTICIPANT,
    )
}

/// A command about conversations.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConversationCommand {
    List(ConversationQuery),
    /// Like `List`, but the node also sends the page again whenever the page changes.
    Watch(ConversationQuery),
    /// Moves these read markers.
    Mark(Vec<Mark>),
}

impl ConversationCommand {
    /// Parses a line without its end. Returns `None` for another verb.
    pub fn parse(line: &[u8]) -> Option<Result<Self, LineError>> {
        match next_word(str::from_utf8(line).ok()?) {
            ("CONVERSATIONS", rest) => Some(Self::parse_list(rest)),
            ("MARK", rest) => Some(Self::parse_mark(rest)),
            _ => None,
        }
    }

    fn parse_list(rest: &str) -> Result<Self, LineError> {
        let (person, mut rest) = take_word(rest, USAGE_CONVERSATIONS)?;
        let (mut query, mut limit, mut watches) =
            (ConversationQuery::new(percent_decode(person)?), None, false);
        loop {
            let (option, value);
            (option, rest) = next_word(rest);
            match option {
                "" => break,
                "--local" => query.consistency = Consistency::Local,
                "--rooms" => query.rooms = true,
                "--watch" => watches = true,
                "--limit" => rest = take_number(rest, &mut limit, USAGE_CONVERSATIONS)?,
                "--topic" | "--after" => {
                    (value, rest) = take_word(rest, USAGE_CONVERSATIONS)?;
                    let slot = if option == "--topic" {
                        &mut query.topic
                    } else {
                        &mut query.after
                    };
                    set_option_once(slot, value.to_owned(), USAGE_CONVERSATIONS)?;
                }
                _ => return Err(USAGE_CONVERSATIONS),
            }
        }
        query.limit = limit.unwrap_or(query.limit);
        query.check()?;
        Ok(if watches {
            Self::Watch(query)
        } else {
            Self::List(query)
        })
    }

    fn parse_mark(mut rest: &str) -> Result<Self, LineError> {
        let mut marks = Vec::new();
        while marks.is_empty() || !rest.trim().is_empty() {
            ensure(marks.len() < MAX_AT_ONCE, USAGE_MARK)?;
            let (topic, person, offset);
            (topic, rest) = take_topic(rest, USAGE_MARK)?;
            (person, rest) = take_word(rest, USAGE_MARK)?;
            (offset, rest) = take_word(rest, USAGE_MARK)?;
            let (topic, person, offset) = (topic.to_owned(), percent_decode(person)?, parse_number(offset)?);
            check_participant(&topic, &person)?;
            marks.push(Mark {
                topic,
                person,
                offset,
            });
        }
        Ok(Self::Mark(marks))
    }

    /// Returns the line, with its line end.
    pub fn line(&self) -> Result<Vec<u8>, LineError> {
        let mut line = Vec::new();
        let out = &mut line;
        match self {
            Self::List(query) | Self::Watch(query) => {
                query.check()?;
                out.extend_from_slice(b"CONVERSATIONS ");
                push_encoded(out, &query.person);
                push_option(out, "limit", query.limit);
                for (name, value) in [("topic", &query.topic), ("after", &query.after)] {
                    if let Some(value) = value {
                        push_option(out, name, value);
                    }
                }
                if query.rooms {
                    out.extend_from_slice(b" --rooms");
                }
                if query.consistency == Consistency::Local {
                    out.extend_from_slice(b" --local");
                }
                if matches!(self, Self::Watch(_)) {
                    out.extend_from_slice(b" --watch");
                }
            }
            Self::Mark(marks) => {
                ensure((1..=MAX_AT_ONCE).contains(&marks.len()), USAGE_MARK)?;
                out.extend_from_slice(b"MARK");
                for Mark {
                    topic,
                    person,
                    offset,
                } in marks
                {
                    check_participant(topic, person)?;
                    push_fmt(out, format_args!(" {topic} "));
                    push_encoded(out, person);
                    push_fmt(out, format_args!(" {offset}"));
                }
            }
        }
        line.push(b'\n');
        Ok(line)
    }
}

/// A line sent in reply to a [`ConversationCommand`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConversationReply {
    Page(ConversationPage),
    /// An updated page, sent to a client that watches its conversations.
    Changed(ConversationPage),
    /// The current offset of each read marker in the `MARK` command.
    Marked(Vec<u64>),
}

impl ConversationReply {
    /// Appends the line, with its line end.
    ///
    /// # Panics
    /// Never: JSON can represent every page.
    pub fn write(&self, out: &mut Vec<u8>) {
        let (start, page) = match self {
            Self::Page(page) => ("OK conversations", page),
            Self::Changed(page) => ("CONVERSATIONS", page),
            Self::Marked(offsets) => {
                let offsets: Vec<_> = offsets.iter().map(u64::to_string).collect();
                return push_fmt(out, format_args!("OK marked {}\n", offsets.join(" ")));
            }
        };
        let json = serde_json::to_string(page).expect("JSON can represent every page");
        push_fmt(out, format_args!("{start} {json}\n"));
    }

    /// Returns `None` for any other line.
    pub fn parse(line: &str) -> Option<Self> {
        let page = |start| serde_json::from_str(line.strip_prefix(start)?).ok();
        (page("OK conversations ").map(Self::Page))
            .or_else(|| page("CONVERSATIONS ").map(Self::Changed))
            .or_else(|| {
                let offsets = line
                    .strip_prefix("OK marked ")?
                    .split(' ')
                    .map(|word| word.parse().ok());
                offsets.collect::<Option<_>>().map(Self::Marked)
            })
    }
}
