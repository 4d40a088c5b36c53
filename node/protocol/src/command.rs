//! Parses and writes the command lines of clients.
//!
//! White space separates words. The message of a `PUB` is the rest of the line, without the white space at the
//! message's start and end. Verbs are upper case, except `PING`, which is accepted in any case.

mod listing;

use self::listing::{parse_delayed, parse_groups, parse_topics, write_delayed, write_groups, write_topics};
use crate::{
    chat::{call_lines, calls::Request, list_lines::ConversationCommand, people::PeopleCommand},
    line::{
        CommandError, ConnectionCommand, JobRequest, JobWrite, JobsCommand, LineError, MAX_HISTORY_RECORDS,
        PublishCommand, PublishError, ReadCommand, ReceiptCommand, ScheduleCommand, StopCommand,
        SubscribeCommand, TopicCommand, WorkCommand, check_group, check_id, check_message, check_pattern,
        check_topic,
        command::{
            USAGE_ACK, USAGE_BATCH, USAGE_NACK, USAGE_PUB,
            publish::{check_batch, write_pub},
        },
        gateway::Refusing,
        words::{
            expect_no_more_words, next_word, parse_number, parse_single_topic, push_option, push_words,
            take_group, take_number, take_topic, take_word,
        },
    },
    position::PositionCommand,
};

const USAGE_PING: LineError = LineError::Usage("PING");
const USAGE_SUB: LineError = LineError::Usage("SUB <topic>");
const USAGE_HISTORY: LineError = LineError::Usage("HISTORY <topic> <n>");
const USAGE_QUIT: LineError = LineError::Usage("QUIT");
const USAGE_UNSUB: LineError = LineError::Usage("UNSUB <topic>");
const USAGE_ORIGIN: LineError = LineError::Usage("ORIGIN <topic>");
const THROUGH_BEFORE_FIRST: LineError = LineError::Usage("--through must not be before the first offset");
const USAGE_TOPICS: LineError = LineError::Usage("TOPICS [<pattern>] [--after <topic>] [--limit <n>]");
const USAGE_GROUPS: LineError = LineError::Usage("GROUPS [<pattern>]");
const USAGE_GROUP: LineError = LineError::Usage(
    "GROUP <topic> <group> (--delete | --seek <offset> | --since <time> | --set [<settings>])",
);
const USAGE_DELAYED: LineError = LineError::Usage("DELAYED <topic> [--after <id>] [--limit <n>]");

/// A parsed command. If a client asks for too many records, the count is reduced to the command's limit.
#[derive(Clone, Debug, PartialEq)]
pub enum Command<'a> {
    Ping,
    /// Publishes `text`, which is not empty and has no white space at its ends.
    Pub {
        topic: &'a str,
        id: Option<&'a str>,
        text: &'a str,
    },
    Publish(PublishCommand<'a>),
    /// Announces that `count` `PUBLISH` commands follow. Their messages are stored atomically: all or none.
    Batch {
        count: usize,
    },
    Topic(TopicCommand<'a>),
    Sub {
        topic: &'a str,
    },
    History {
        topic: &'a str,
        count: u64,
    },
    Read(ReadCommand<'a>),
    Subscribe(SubscribeCommand<'a>),
    /// Ends the connection's subscriptions to this topic or pattern.
    Unsub {
        pattern: &'a str,
    },
    /// Acknowledges the records `first..=last` for a consumer group.
    Ack {
        topic: &'a str,
        group: &'a str,
        first: u64,
        last: u64,
    },
    /// Rejects a delivered record, so that the group delivers it again.
    Nack {
        topic: &'a str,
        group: &'a str,
        offset: u64,
    },
    /// Lists topics by name.
    Topics {
        pattern: Option<&'a str>,
        /// The list continues after this topic, the last one of the previous page.
        after: Option<&'a str>,
        /// Maximum number of topics to list, at least 1.
        limit: u64,
    },
    /// Lists the consumer groups of the matching topics.
    Groups {
        pattern: Option<&'a str>,
    },
    /// Lists the members of the cluster with their addresses.
    Nodes,
    /// Asks which log entry created a topic, and so started its offsets. A topic pattern gets the same answer as an
    /// unknown topic.
    Origin {
        topic: &'a str,
    },
    DeleteGroup {
        topic: &'a str,
        group: &'a str,
    },
    /// Makes a consumer group continue with the record at this offset.
    SeekGroup {
        topic: &'a str,
        group: &'a str,
        next_offset: u64,
    },
    Work(WorkCommand<'a>),
    /// Lists the delayed messages of a topic by id.
    Delayed {
        topic: &'a str,
        /// The list continues after this id.
        after: Option<&'a str>,
        limit: u64,
    },
    Quit,
    /// A command that writes a job, or the error from parsing it. The kind of command decides whether the connection can
    /// continue after the error.
    JobWrite(Result<JobWrite<'a>, PublishError>),
    Job(Box<JobRequest>),
    Jobs(Box<JobsCommand>),
    Schedule(Box<ScheduleCommand>),
    Conversation(Box<ConversationCommand>),
    People(Box<PeopleCommand>),
    /// A call, or the line that says what is wrong with it.
    Call(Result<Box<Request>, String>),
    Refusing(Refusing),
    Position(PositionCommand),
    Calls,
    Connection(ConnectionCommand),
    Receipt(ReceiptCommand<'a>),
    Stop(StopCommand<'a>),
}

impl<'a> Command<'a> {
    /// Parses a command line. `line` must not include the line end.
    pub fn parse(line: &'a [u8]) -> Result<Self, CommandError> {
        match Self::parse_whole_line(line) {
            Some(parsed) => Ok(parsed?),
            None => Self::parse_arguments(line),
        }
    }

    /// Parses the verbs whose parsers take the whole line. Returns `None` for any other line.
    fn parse_whole_line(line: &'a [u8]) -> Option<Result<Self, LineError>> {
        match verb(line) {
            "ENQUEUE" | "DONE" | "FAIL" | "STEP" => JobWrite::parse(line).map(Self::JobWrite).map(Ok),
            "JOB" | "OUTLINE" | "SEARCH" | "WAIT" | "UNWAIT" | "CRASHED" | "STEPS" | "CHILDREN"
            | "SIGNAL" | "WORKER" | "WORKERS" | "FIGURES" | "FORMAT" | "LEADER" => {
                wrap(JobRequest::parse(line), Self::Job)
            }
            "QUEUE" | "QUEUES" | "PAUSE" | "RESUME" | "RUN" | "JOBS" | "DISMISS" | "LANE" | "LANES"
            | "FIND" | "TAKEN" | "HOLD" => wrap(JobsCommand::parse(line), Self::Jobs),
            "SCHEDULE" | "SCHEDULES" => wrap(ScheduleCommand::parse(line), Self::Schedule),
            "CONVERSATIONS" | "MARK" => wrap(ConversationCommand::parse(line), Self::Conversation),
            "REMOVE" | "REMOVED" | "RELAY" => wrap(PeopleCommand::parse(line), Self::People),
            "SEND" | "ROOM" | "ROOMS" | "BLOCK" | "UNBLOCK" | "DELETE" | "ERASE" | "CALL" => {
                Some(Ok(Self::Call(call_lines::parse_request(line).map(Box::new))))
            }
            "REFUSING" => wrap(Refusing::parse(line), Self::Refusing),
            "POSITION" | "PROGRESS" => wrap(PositionCommand::parse(line), Self::Position),
            "CALLS" => Some(Ok(Self::Calls)),
            "CONNECTION" | "REVOKE" => wrap(ConnectionCommand::parse(line), Self::Connection),
            "RECEIPT" => Some(ReceiptCommand::parse(line).map(Self::Receipt)),
            "STOP" => Some(StopCommand::parse(line).map(Self::Stop)),
            // `CANCEL` deletes a delayed message, or with further options cancels jobs.
            verb if verb.eq_ignore_ascii_case("CANCEL") => {
                let message = Self::parse_arguments(line).ok().map(Ok);
                message.or_else(|| wrap(JobsCommand::parse(line), Self::Jobs))
            }
            _ => None,
        }
    }

    fn parse_arguments(line: &'a [u8]) -> Result<Self, CommandError> {
        let Ok(line) = std::str::from_utf8(line) else {
            return Err(not_utf8_error(line));
        };
        let (verb, rest) = next_word(line);
        Ok(match verb {
            "PUB" => parse_pub(rest)?,
            "PUBLISH" => Self::Publish(PublishCommand::parse(rest).map_err(CommandError::Publish)?),
            "BATCH" => match WorkCommand::parse_finish(rest) {
                Some(finish) => finish.map(Self::Work),
                None => parse_batch(rest),
            }
            .map_err(CommandError::Batch)?,
            _ if let Some(work) = WorkCommand::parse(verb, rest) => Self::Work(work?),
            "DELAYED" => parse_delayed(rest)?,
            "TOPIC" => Self::Topic(TopicCommand::parse(rest)?),
            "CANCEL" => Self::Topic(TopicCommand::parse_cancel(rest)?),
            "SUB" => Self::Sub {
                topic: parse_single_topic(rest, USAGE_SUB)?,
            },
            "HISTORY" => parse_history(rest)?,
            "READ" => Self::Read(ReadCommand::parse(rest)?),
            "SUBSCRIBE" => Self::Subscribe(SubscribeCommand::parse(rest)?),
            "UNSUB" => {
                let (pattern, rest) = take_word(rest, USAGE_UNSUB)?;
                check_pattern(pattern)?;
                expect_no_more_words(rest, USAGE_UNSUB)?;
                Self::Unsub { pattern }
            }
            "ACK" => parse_ack(rest)?,
            "NACK" => {
                let (topic, group, rest) = take_topic_and_group(rest, USAGE_NACK)?;
                let (offset, rest) = take_word(rest, USAGE_NACK)?;
                expect_no_more_words(rest, USAGE_NACK)?;
                let offset = parse_number(offset)?;
                Self::Nack { topic, group, offset }
            }
            "TOPICS" => parse_topics(rest)?,
            "GROUPS" => parse_groups(rest)?,
            "NODES" => expect_no_more_words(rest, LineError::Usage("NODES")).map(|()| Self::Nodes)?,
            "ORIGIN" => Self::Origin {
                topic: parse_single_topic(rest, USAGE_ORIGIN)?,
            },
            "GROUP" => parse_group(rest)?,
            "QUIT" => expect_no_more_words(rest, USAGE_QUIT).map(|()| Self::Quit)?,
            ping if ping.eq_ignore_ascii_case("PING") => {
                expect_no_more_words(rest, USAGE_PING).map(|()| Self::Ping)?
            }
            _ => return Err(LineError::Unknown.into()),
        })
    }

    /// Appends the command line, without the message of a `PUBLISH`. Refuses an invalid topic, id or message, because
    /// it could contain a second command or an option.
    pub fn write(&self, out: &mut Vec<u8>) -> Result<(), LineError> {
        match self {
            Self::Ping => push_words(out, &["PING"]),
            Self::Nodes => push_words(out, &["NODES"]),
            Self::Origin { topic } => check_topic(topic).map(|()| push_words(out, &["ORIGIN", topic]))?,
            Self::Quit => push_words(out, &["QUIT"]),
            Self::Pub { topic, id, text } => write_pub(topic, *id, text, out)?,
            Self::Publish(publish) => publish.write(out)?,
            Self::Batch { count } => {
                check_batch(*count).map(|()| push_words(out, &["BATCH", &count.to_string()]))?;
            }
            Self::Topic(change) => change.write(out)?,
            Self::Work(work) => work.write(out)?,
            Self::Delayed { topic, after, limit } => write_delayed(topic, *after, *limit, out)?,
            Self::Sub { topic } => check_topic(topic).map(|()| push_words(out, &["SUB", topic]))?,
            Self::History { topic, count } => {
                check_topic(topic)?;
                push_words(out, &["HISTORY", topic, &count.to_string()]);
            }
            Self::Read(read) => read.write(out)?,
            Self::Subscribe(subscribe) => subscribe.write(out)?,
            Self::Unsub { pattern } => {
                check_pattern(pattern).map(|()| push_words(out, &["UNSUB", pattern]))?;
            }
            Self::Ack {
                topic,
                group,
                first,
                last,
            } => {
                check_topic(topic).and(check_group(group))?;
                if last < first {
                    return Err(THROUGH_BEFORE_FIRST);
                }
                push_words(out, &["ACK", topic, group, &first.to_string()]);
                if last != first {
                    push_option(out, "through", last);
                }
            }
            Self::Nack { topic, group, offset } => {
                check_topic(topic).and(check_group(group))?;
                push_words(out, &["NACK", topic, group, &offset.to_string()]);
            }
            Self::Topics {
                pattern,
                after,
                limit,
            } => write_topics(*pattern, *after, *limit, out)?,
            Self::Groups { pattern } => write_groups(*pattern, out)?,
            Self::DeleteGroup { topic, group } => {
                check_topic(topic).and(check_group(group))?;
                push_words(out, &["GROUP", topic, group, "--delete"]);
            }
            Self::SeekGroup {
                topic,
                group,
                next_offset,
            } => {
                check_topic(topic).and(check_group(group))?;
                push_words(out, &["GROUP", topic, group, "--seek", &next_offset.to_string()]);
            }
            // The arguments of the other verbs write their own lines.
            _ => return Err(LineError::Unknown),
        }
        out.push(b'\n');
        Ok(())
    }
}

/// Returns the first word. The rest of the line may be long, and need not be UTF-8.
fn verb(line: &[u8]) -> &str {
    line.split(u8::is_ascii_whitespace)
        .find_map(|word| word.utf8_chunks().next()?.valid().split_whitespace().next())
        .unwrap_or_default()
}

fn wrap<'a, T, Field: From<T>>(
    parsed: Option<Result<T, LineError>>,
    variant: fn(Field) -> Command<'a>,
) -> Option<Result<Command<'a>, LineError>> {
    Some(parsed?.map(|command| variant(command.into())))
}

/// Returns the error for a line that is not UTF-8. Uses separate error variants for `PUBLISH` and `BATCH`, because the
/// caller must also deal with the messages that follow these lines.
fn not_utf8_error(line: &[u8]) -> CommandError {
    // Read the verb from a lossy conversion. `from_utf8_lossy` inserts no white space, so the first word is still the
    // verb.
    match next_word(&String::from_utf8_lossy(line)).0 {
        "PUBLISH" => CommandError::Publish(PublishError {
            error: LineError::NOT_UTF8,
            body_bytes: None,
        }),
        "BATCH" => CommandError::Batch(LineError::NOT_UTF8),
        _ => LineError::NOT_UTF8.into(),
    }
}

fn take_topic_and_group(rest: &str, usage: LineError) -> Result<(&str, &str, &str), LineError> {
    let (topic, rest) = take_topic(rest, usage)?;
    let (group, rest) = take_group(rest, usage)?;
    Ok((topic, group, rest))
}

fn parse_ack(rest: &str) -> Result<Command<'_>, LineError> {
    let (topic, group, rest) = take_topic_and_group(rest, USAGE_ACK)?;
    let (first, rest) = take_word(rest, USAGE_ACK)?;
    let first = parse_number(first)?;
    let mut last = None;
    let rest = match next_word(rest) {
        ("--through", after) => take_number(after, &mut last, USAGE_ACK)?,
        _ => rest,
    };
    expect_no_more_words(rest, USAGE_ACK)?;
    let last = last.unwrap_or(first);
    if last < first {
        return Err(THROUGH_BEFORE_FIRST);
    }
    Ok(Command::Ack {
        topic,
        group,
        first,
        last,
    })
}

fn parse_group(rest: &str) -> Result<Command<'_>, LineError> {
    let (topic, group, rest) = take_topic_and_group(rest, USAGE_GROUP)?;
    match next_word(rest) {
        ("--delete", rest) => {
            expect_no_more_words(rest, USAGE_GROUP).map(|()| Command::DeleteGroup { topic, group })
        }
        ("--seek", rest) => {
            let (offset, rest) = take_word(rest, USAGE_GROUP)?;
            expect_no_more_words(rest, USAGE_GROUP)?;
            Ok(Command::SeekGroup {
                topic,
                group,
                next_offset: parse_number(offset)?,
            })
        }
        _ => Err(USAGE_GROUP),
    }
}

fn parse_batch(rest: &str) -> Result<Command<'_>, LineError> {
    let (count, rest) = take_word(rest, USAGE_BATCH)?;
    expect_no_more_words(rest, USAGE_BATCH)?;
    let count = count.parse().map_err(|_| USAGE_BATCH)?;
    check_batch(count).map(|()| Command::Batch { count })
}

fn parse_pub(rest: &str) -> Result<Command<'_>, LineError> {
    let (topic, mut rest) = take_topic(rest, USAGE_PUB)?;
    let mut id = None;
    // Test the prefix first. Most messages have no `--id`, and `starts_with` is faster than `next_word`.
    if rest.trim_start().starts_with("--id")
        && let ("--id", after) = next_word(rest)
    {
        let (word, after) = take_word(after, USAGE_PUB)?;
        check_id(word)?;
        (id, rest) = (Some(word), after);
    }
    let text = rest.trim();
    check_message(text)?;
    Ok(Command::Pub { topic, id, text })
}

fn parse_history(rest: &str) -> Result<Command<'_>, LineError> {
    let (topic, rest) = take_topic(rest, USAGE_HISTORY)?;
    let (count, rest) = take_word(rest, USAGE_HISTORY)?;
    expect_no_more_words(rest, USAGE_HISTORY)?;
    Ok(Command::History {
        topic,
        count: parse_number(count)?.min(MAX_HISTORY_RECORDS),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_looks_like_an_option_stays_a_name() {
        assert!(matches!(
            Command::parse(b"CANCEL t --own"),
            Ok(Command::Topic(TopicCommand {
                is_flagged: false,
                ..
            }))
        ));
        assert!(matches!(
            Command::parse(b"CANCEL t m --own"),
            Ok(Command::Topic(TopicCommand { is_flagged: true, .. }))
        ));
        assert!(matches!(
            Command::parse(b"CANCEL t m --id --key"),
            Ok(Command::Topic(_))
        ));
        assert!(matches!(
            Command::parse(b"CANCEL t g --key k"),
            Ok(Command::Jobs(_))
        ));
        assert!(matches!(
            Command::parse(b"READ --before --last 1"),
            Ok(Command::Read(ReadCommand { before: None, .. }))
        ));
        assert!(matches!(
            Command::parse(b"READ t --last 1 --before 7"),
            Ok(Command::Read(ReadCommand { before: Some(7), .. }))
        ));
    }

    #[test]
    fn the_verb_is_found_behind_white_space_and_before_invalid_text() {
        assert!(matches!(
            Command::parse(" \u{a0}\tQUEUES\u{2003}".as_bytes()),
            Ok(Command::Jobs(_))
        ));
        assert!(matches!(
            Command::parse(b"ENQUEUE q 3 --name \xff"),
            Ok(Command::JobWrite(Err(_)))
        ));
        let error = |line: &[u8]| Command::parse(line).err().map(CommandError::line_error);
        assert_eq!(error(b"QUEUE \xff"), Some(LineError::NOT_UTF8));
        assert_eq!(error(b"queues"), Some(LineError::Unknown));
    }
}
