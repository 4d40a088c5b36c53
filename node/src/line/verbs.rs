//! Maps the verb of a command line to its parser.
//!
//! [`Command`] is a released API, and programs match it exhaustively, so no variants can be added. Each newer verb or
//! option therefore has a separate type. [`Request`] combines [`Command`] and these types for the node.

use wiber_protocol::{
    chat::{call_lines, list_lines::ConversationCommand, people::PeopleCommand, requests},
    gateway::Refusing,
    line::{
        Command, CommandError, ConnectionCommand, JobRequest, JobWrite, JobsCommand, KeySubscribeCommand,
        LineError, PublishError, ReadCommand, ReceiptCommand, ScheduleCommand, StopCommand, TopicCommand,
    },
    position::PositionCommand,
    topic_op::TopicAction,
};

/// A parsed command line. The commands that wait in the responder's queue are boxed.
pub(super) enum Request<'a> {
    Command(Command<'a>),
    /// A change with a last option that [`Command`] cannot represent: `--own` for `CANCEL`, or `--jobs` for a purge.
    FlaggedChange(TopicCommand<'a>),
    /// A `READ` command with the option `--before`. The number is that option's offset.
    ReadBefore(ReadCommand<'a>, u64),
    /// A `SUBSCRIBE` with options that [`Command`] cannot represent. The flag is true if `--deletions` is set.
    Subscribe(KeySubscribeCommand<'a>, bool),
    /// A command that writes a job, or the error from parsing it. The error is kept here because the kind of command
    /// decides whether the connection can continue after it.
    JobWrite(Result<JobWrite<'a>, PublishError>),
    Job(Box<JobRequest>),
    Jobs(Box<JobsCommand>),
    Schedule(Box<ScheduleCommand>),
    Conversation(Box<ConversationCommand>),
    People(Box<PeopleCommand>),
    /// A call, or the line that says what is wrong with it.
    Call(Result<Box<requests::Request>, String>),
    Refusing(Refusing),
    Position(PositionCommand),
    Calls,
    Connection(ConnectionCommand),
    Receipt(ReceiptCommand<'a>),
    Stop(StopCommand<'a>),
}

/// The result of one parser. `None` means that the parser does not handle the line, so it is parsed as a [`Command`].
type Parsed<T> = Option<Result<T, LineError>>;

/// Parses a command line without its line end.
pub(super) fn parse(line: &[u8]) -> Result<Request<'_>, CommandError> {
    let parsed = match verb(line) {
        "ENQUEUE" | "DONE" | "FAIL" | "STEP" => JobWrite::parse(line).map(Request::JobWrite).map(Ok),
        "JOB" | "OUTLINE" | "SEARCH" | "WAIT" | "UNWAIT" | "CRASHED" | "STEPS" | "CHILDREN" | "SIGNAL"
        | "WORKER" | "WORKERS" | "FIGURES" | "FORMAT" | "LEADER" => {
            wrap(JobRequest::parse(line), Request::Job)
        }
        "QUEUE" | "QUEUES" | "PAUSE" | "RESUME" | "RUN" | "JOBS" | "DISMISS" | "LANE" | "LANES" | "FIND"
        | "TAKEN" | "HOLD" => wrap(JobsCommand::parse(line), Request::Jobs),
        "SCHEDULE" | "SCHEDULES" => wrap(ScheduleCommand::parse(line), Request::Schedule),
        "CONVERSATIONS" | "MARK" => wrap(ConversationCommand::parse(line), Request::Conversation),
        "REMOVE" | "REMOVED" | "RELAY" => wrap(PeopleCommand::parse(line), Request::People),
        "SEND" | "ROOM" | "ROOMS" | "BLOCK" | "UNBLOCK" | "DELETE" | "ERASE" | "CALL" => {
            Some(Ok(Request::Call(call_lines::parse_request(line).map(Box::new))))
        }
        "REFUSING" => wrap(Refusing::parse(line), Request::Refusing),
        "POSITION" | "PROGRESS" => wrap(PositionCommand::parse(line), Request::Position),
        "CALLS" => Some(Ok(Request::Calls)),
        "CONNECTION" | "REVOKE" => wrap(ConnectionCommand::parse(line), Request::Connection),
        "RECEIPT" => Some(ReceiptCommand::parse(line).map(Request::Receipt)),
        "STOP" => Some(StopCommand::parse(line).map(Request::Stop)),
        "READ" => return parse_command_or_extension(line, read_before),
        "TOPIC" => return parse_command_or_extension(line, purge_with_jobs),
        "SUBSCRIBE" => return parse_command_or_extension(line, subscribe),
        verb if verb.eq_ignore_ascii_case("CANCEL") => return parse_command_or_extension(line, cancel),
        // Leave all other verbs to the parser of `Command`. It also reports an unknown verb, and a line that is not
        // UTF-8.
        _ => None,
    };
    match parsed {
        Some(parsed) => Ok(parsed?),
        None => Command::parse(line).map(Request::Command),
    }
}

/// Returns the first word. The rest of the line may be long, and need not be UTF-8.
fn verb(line: &[u8]) -> &str {
    line.split(u8::is_ascii_whitespace)
        .find_map(|word| word.utf8_chunks().next()?.valid().split_whitespace().next())
        .unwrap_or_default()
}

fn wrap<'a, T, Field: From<T>>(parsed: Parsed<T>, variant: fn(Field) -> Request<'a>) -> Parsed<Request<'a>> {
    Some(parsed?.map(|command| variant(command.into())))
}

/// Parses the line as a [`Command`]. If that fails, tries `newer`, which parses the same verb with its newer options.
/// `Command` is tried first, because a topic or an id can look like one of the newer options.
fn parse_command_or_extension(
    line: &[u8],
    newer: fn(&[u8]) -> Parsed<Request<'_>>,
) -> Result<Request<'_>, CommandError> {
    match Command::parse(line) {
        Ok(command) => Ok(Request::Command(command)),
        Err(error) => Ok(newer(line).ok_or(error)??),
    }
}

fn read_before(line: &[u8]) -> Parsed<Request<'_>> {
    Some(ReadCommand::parse_before(line)?.map(|(read, before)| Request::ReadBefore(read, before)))
}

fn subscribe(line: &[u8]) -> Parsed<Request<'_>> {
    let (command, deletions) = KeySubscribeCommand::parse_with_deletions(line)?;
    Some(Ok(Request::Subscribe(command, deletions)))
}

fn purge_with_jobs(line: &[u8]) -> Parsed<Request<'_>> {
    match Command::parse(line.trim_ascii_end().strip_suffix(b" --jobs")?) {
        Ok(Command::Topic(change))
            if matches!(
                change.op,
                TopicAction::Purge {
                    before: None,
                    key: None
                }
            ) =>
        {
            Some(Ok(Request::FlaggedChange(change)))
        }
        _ => None,
    }
}

fn cancel(line: &[u8]) -> Parsed<Request<'_>> {
    match TopicCommand::parse_own_cancel(line) {
        Some(change) => Some(Ok(Request::FlaggedChange(change))),
        None => wrap(JobsCommand::parse(line), Request::Jobs),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_looks_like_a_newer_option_stays_a_name() {
        assert!(matches!(parse(b"CANCEL t --own"), Ok(Request::Command(_))));
        assert!(matches!(
            parse(b"CANCEL t m --own"),
            Ok(Request::FlaggedChange(_))
        ));
        assert!(matches!(parse(b"CANCEL t m --id --key"), Ok(Request::Command(_))));
        assert!(matches!(parse(b"CANCEL t g --key k"), Ok(Request::Jobs(_))));
        assert!(matches!(
            parse(b"READ --before --last 1"),
            Ok(Request::Command(_))
        ));
        assert!(matches!(
            parse(b"READ t --last 1 --before 7"),
            Ok(Request::ReadBefore(_, 7))
        ));
    }

    #[test]
    fn the_verb_is_found_behind_white_space_and_before_invalid_text() {
        assert!(matches!(
            parse(" \u{a0}\tQUEUES\u{2003}".as_bytes()),
            Ok(Request::Jobs(_))
        ));
        assert!(matches!(
            parse(b"ENQUEUE q 3 --name \xff"),
            Ok(Request::JobWrite(Err(_)))
        ));
        let error = |line: &[u8]| parse(line).err().map(CommandError::line_error);
        assert_eq!(error(b"QUEUE \xff"), Some(LineError::NOT_UTF8));
        assert_eq!(error(b"queues"), Some(LineError::Unknown));
    }
}
