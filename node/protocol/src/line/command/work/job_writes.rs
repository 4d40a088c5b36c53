//! The commands that add a job to a queue, and that end an attempt with its result or its error. They need log format 5.

use super::{
    super::{
        PublishCommand, PublishError, USAGE_PUBLISH,
        publish::{check_batch, parse_body_command},
        words::{
            check_topic, ensure, next_word, percent_decode, push_option, push_words, take_topic, take_word,
        },
    },
    BAD_ERROR, LineError, Options,
    job_words::{BAD_UNIQUE, check_name, push_text},
    jobs::push_option_if_set,
    steps::{StepCommand, USAGE_STEP},
};
use crate::{
    job::{JobOptions, MAX_NAME_BYTES, MAX_PRIORITY, OnDuplicate, kept_error},
    line::headers::{decode_bytes, push_encoded_option},
    settings::GroupChanges,
    work::{MAX_DELAY_MS, MAX_ERROR_BYTES, stored_error},
    work_op::Verdict,
};

const USAGE_ENQUEUE: LineError = LineError::Usage(
    "ENQUEUE <queue> <bytes> [<options of PUBLISH>] [--name <name>] [--priority <n>] [--max-deliveries <n>] [--keep-result <ms>] [--sole | --unique <name> [--on-duplicate keep|replace] [--max-delay <ms>]]",
);
const USAGE_DONE: LineError = LineError::Usage(
    "DONE <queue> <bytes> --receipt <receipt> [--type <content type> | --missing <cause>] [--with <count>]",
);
const USAGE_FAIL: LineError = LineError::Usage(
    "FAIL <queue> --receipt <receipt> --error <text> [--kind <kind>] [--join <name>] [--delay <ms> | --reject]",
);
const BAD_PRIORITY: LineError = LineError::Usage("a priority is a whole number from -2 to 2");
const BAD_ON_DUPLICATE: LineError = LineError::Usage("on_duplicate is keep or replace");
const NEEDS_UNIQUE: LineError = LineError::Usage("on_duplicate needs a unique name");
const NEEDS_REPLACE: LineError =
    LineError::Usage("max_delay needs a unique name, and on_duplicate set to replace");
const UNIQUE_EXPECTATION: LineError =
    LineError::Usage("a unique job cannot have an expectation, because it may have to wait");
const BAD_DELAY: LineError = LineError::Usage("the delay of a retry is at most 30 days");

/// A line that writes to a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum JobWrite<'a> {
    /// `ENQUEUE`. The job's data follows the line, like the message of a `PUBLISH`. The command can be part of a batch.
    Enqueue(PublishCommand<'a>, JobOptions),
    Done(DoneCommand),
    Fail(FailCommand),
    /// `STEP`. The caller must validate the command's values. The parser does not, because a parse error could force
    /// the node to close the connection.
    Step(StepCommand),
    /// A `FAIL` that was caused by child jobs. The string names the step that waited for them. A retry of the job runs
    /// those children again.
    FailInJoin(FailCommand, String),
    /// `STEP` with `--stay`, see [`crate::job_op::StepOp::stays`].
    StayingStep(StepCommand),
}

/// `DONE` acknowledges a job. Its result follows like the message of a `PUBLISH`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DoneCommand {
    pub queue: String,
    pub receipt: String,
    /// The size of the result in bytes. An empty result without a content type, or a JSON `null`, means that the
    /// handler has returned nothing.
    pub result_bytes: u64,
    pub content_type: Option<String>,
    /// Why the worker cannot send the result: for example, it cannot be encoded as JSON.
    pub missing: Option<String>,
    /// The number of messages that follow the result. If set, they are stored together with the acknowledgement, and
    /// the command is answered like `BATCH --ack`.
    pub with: Option<usize>,
}

/// `FAIL` ends an attempt with an error. It is answered like `NACK` or `REJECT`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FailCommand {
    pub queue: String,
    pub receipt: String,
    pub error: String,
    pub kind: Option<String>,
    /// Replaces the queue's backoff.
    pub delay_ms: Option<u64>,
    /// If true, the job becomes dead at once, without further attempts.
    pub rejects: bool,
}

impl JobOptions {
    const OPTION_NAMES: [&str; 9] = [
        "--sole",
        "--own",
        "--name",
        "--priority",
        "--max-deliveries",
        "--unique",
        "--on-duplicate",
        "--max-delay",
        "--keep-result",
    ];

    fn from_options(options: &mut Options<'_>) -> Result<Self, LineError> {
        let on_duplicate = |word: &str| match word {
            "keep" => Ok(OnDuplicate::Keep),
            "replace" => Ok(OnDuplicate::Replace),
            _ => Err(BAD_ON_DUPLICATE),
        };
        Ok(Self {
            name: options.take_parsed("--name", percent_decode)?,
            priority: options
                .take_parsed("--priority", |word| word.parse().map_err(|_| BAD_PRIORITY))?
                .unwrap_or(0),
            max_deliveries: options.take_number("--max-deliveries")?,
            unique: options.take_parsed("--unique", percent_decode)?,
            on_duplicate: options
                .take_parsed("--on-duplicate", on_duplicate)?
                .unwrap_or_default(),
            max_delay_ms: options.take_millis("--max-delay")?,
            keep_result_ms: options.take_millis("--keep-result")?,
            is_sole: options.take("--sole").is_some(),
            only_own: options.take("--own").is_some(),
        })
    }

    /// Checks the values and their combination.
    pub fn check(&self) -> Result<(), LineError> {
        self.name.as_deref().map_or(Ok(()), check_name)?;
        ensure(
            (-MAX_PRIORITY..=MAX_PRIORITY).contains(&self.priority),
            BAD_PRIORITY,
        )?;
        if self.max_deliveries.is_some() {
            GroupChanges {
                max_deliveries: self.max_deliveries,
                ..GroupChanges::default()
            }
            .check()?;
        }
        let replaces = self.on_duplicate == OnDuplicate::Replace;
        ensure(!self.is_sole || self.unique.is_none(), USAGE_ENQUEUE)?;
        match &self.unique {
            Some(name) => ensure((1..=MAX_NAME_BYTES).contains(&name.len()), BAD_UNIQUE)?,
            None => ensure(!replaces, NEEDS_UNIQUE)?,
        }
        ensure(replaces || self.max_delay_ms.is_none(), NEEDS_REPLACE)
    }

    fn write(&self, out: &mut Vec<u8>) {
        push_text(out, "name", self.name.as_deref());
        push_option_if_set(
            out,
            "priority",
            Some(self.priority).filter(|priority| *priority != 0),
        );
        push_option_if_set(out, "max-deliveries", self.max_deliveries);
        push_text(out, "unique", self.unique.as_deref());
        if self.on_duplicate == OnDuplicate::Replace {
            push_option(out, "on-duplicate", "replace");
        }
        push_option_if_set(out, "max-delay", self.max_delay_ms);
        push_option_if_set(out, "keep-result", self.keep_result_ms);
        if self.only_own {
            out.extend_from_slice(b" --own");
        }
        if self.is_sole {
            out.extend_from_slice(b" --sole");
        }
    }
}

impl FailCommand {
    /// Converts this failure to a `Verdict` for the consumer group.
    ///
    /// A long error text is shortened to the part that names the cause: the end of a Python traceback, or the start of
    /// a JavaScript stack. A text that begins with `self.kind` counts as a JavaScript stack.
    pub fn verdict(&self) -> Verdict {
        let is_stack = self
            .kind
            .as_ref()
            .is_some_and(|kind| self.error.starts_with(kind));
        let end = self
            .error
            .floor_char_boundary(if is_stack { MAX_ERROR_BYTES } else { usize::MAX });
        let error = Some(stored_error(&self.error[..end]).to_owned());
        if self.rejects {
            Verdict::Reject { error }
        } else {
            Verdict::Nack {
                delay_ms: self.delay_ms,
                error,
            }
        }
    }
}

impl<'a> JobWrite<'a> {
    /// Parses a command line, given without its line ending. Returns `None` if the command is not a `JobWrite`. The
    /// parse error of a `FAIL` has no `body_bytes`, because that command has no body.
    pub fn parse(line: &'a [u8]) -> Option<Result<Self, PublishError>> {
        let chunk = line.utf8_chunks().next()?;
        // Parse the valid prefix even if the line is not valid UTF-8, because the caller needs the body's size to skip
        // the body.
        let is_text = chunk.invalid().is_empty();
        Some(match next_word(chunk.valid()) {
            ("ENQUEUE", rest) => parse_body_command(rest, USAGE_ENQUEUE, |queue, bytes, rest| {
                ensure(is_text, USAGE_ENQUEUE).and_then(|()| Self::parse_enqueue(queue, bytes, rest))
            }),
            ("DONE", rest) => parse_body_command(rest, USAGE_DONE, |queue, bytes, rest| {
                ensure(is_text, USAGE_DONE).and_then(|()| Self::parse_done(queue, bytes, rest))
            }),
            ("STEP", rest) => parse_body_command(rest, USAGE_STEP, |queue, bytes, rest| {
                ensure(is_text, USAGE_STEP)
                    .and_then(|()| StepCommand::parse(queue, bytes, rest))
                    .map(|(step, stays)| {
                        if stays {
                            Self::StayingStep(step)
                        } else {
                            Self::Step(step)
                        }
                    })
            }),
            ("FAIL", rest) if is_text => Self::parse_fail(rest).map_err(|error| PublishError {
                error,
                body_bytes: None,
            }),
            _ => return None,
        })
    }

    fn parse_enqueue(queue: &'a str, bytes: u64, rest: &'a str) -> Result<Self, LineError> {
        let mut own = Options::parse("", USAGE_ENQUEUE)?;
        let message = PublishCommand::parse_options(queue, bytes, rest, |of_message, option, rest| {
            let Some(name) = JobOptions::OPTION_NAMES.into_iter().find(|name| *name == option) else {
                return of_message.parse_option(option, rest);
            };
            let (value, rest) = if matches!(name, "--sole" | "--own") {
                ("", rest)
            } else {
                take_word(rest, USAGE_ENQUEUE)?
            };
            own.given.push((name, value));
            ensure(own.given.len() <= JobOptions::OPTION_NAMES.len(), USAGE_ENQUEUE).map(|()| rest)
        });
        let message = message.map_err(|error| {
            if error == USAGE_PUBLISH {
                USAGE_ENQUEUE
            } else {
                error
            }
        })?;
        Self::Enqueue(message, JobOptions::from_options(&mut own)?).validate_parsed(&own)
    }

    fn parse_done(queue: &str, result_bytes: u64, rest: &str) -> Result<Self, LineError> {
        let mut options = Options::parse(rest, USAGE_DONE)?;
        let command = DoneCommand {
            queue: queue.to_owned(),
            receipt: options.take_receipt()?,
            result_bytes,
            content_type: options.take_parsed("--type", percent_decode)?,
            missing: options.take_parsed("--missing", decode_lossy)?,
            with: options.take_parsed("--with", |word| word.parse().map_err(|_| USAGE_DONE))?,
        };
        Self::Done(command).validate_parsed(&options)
    }

    fn parse_fail(rest: &str) -> Result<Self, LineError> {
        let (queue, rest) = take_topic(rest, USAGE_FAIL)?;
        let mut options = Options::parse(rest, USAGE_FAIL)?;
        let command = FailCommand {
            queue: queue.to_owned(),
            receipt: options.take_receipt()?,
            error: options.take_parsed("--error", decode_lossy)?.ok_or(USAGE_FAIL)?,
            kind: options.take_parsed("--kind", percent_decode)?,
            delay_ms: options.take_millis("--delay")?,
            rejects: options.take("--reject").is_some(),
        };
        Self::failure(command, options.take_parsed("--join", percent_decode)?).validate_parsed(&options)
    }

    /// Wraps `command` in `FailInJoin` if `join` is set, and otherwise in `Fail`.
    pub fn failure(command: FailCommand, join: Option<String>) -> Self {
        match join {
            Some(join) => Self::FailInJoin(command, join),
            None => Self::Fail(command),
        }
    }

    /// For a `FAIL` that was caused by child jobs, returns the name of the step that waited for them.
    pub fn failed_join(&self) -> Option<&str> {
        match self {
            Self::FailInJoin(_, join) => Some(join),
            _ => None,
        }
    }

    fn validate_parsed(self, options: &Options<'_>) -> Result<Self, LineError> {
        ensure(options.given.is_empty(), options.usage)?;
        self.check().map(|()| self)
    }

    fn check(&self) -> Result<(), LineError> {
        match self {
            Self::Enqueue(message, options) => {
                let expects = message.expect.or(message.options.expect_key).is_some();
                options
                    .check()
                    .and(ensure(!expects || options.unique.is_none(), UNIQUE_EXPECTATION))
            }
            Self::Step(step) | Self::StayingStep(step) => step.check(),
            Self::Done(done) => {
                check_topic(&done.queue)?;
                ensure(
                    !done.receipt.is_empty() && done.missing.as_deref() != Some(""),
                    USAGE_DONE,
                )?;
                done.content_type.as_deref().map_or(Ok(()), check_name)?;
                done.with.map_or(Ok(()), check_batch)
            }
            Self::Fail(fail) | Self::FailInJoin(fail, _) => {
                check_topic(&fail.queue)?;
                ensure(!fail.receipt.is_empty() && !fail.error.is_empty(), USAGE_FAIL)?;
                ensure(!fail.rejects || fail.delay_ms.is_none(), USAGE_FAIL)?;
                ensure(fail.delay_ms <= Some(MAX_DELAY_MS), BAD_DELAY)?;
                self.failed_join().map_or(Ok(()), check_name)?;
                fail.kind.as_deref().map_or(Ok(()), check_name)
            }
        }
    }

    /// Appends the line, with its line end.
    pub fn write(&self, out: &mut Vec<u8>) -> Result<(), LineError> {
        self.check()?;
        match self {
            Self::Enqueue(message, options) => {
                message.write_with_verb("ENQUEUE", out)?;
                options.write(out);
            }
            Self::Step(step) => step.write(false, out),
            Self::StayingStep(step) => step.write(true, out),
            Self::Done(done) => {
                push_words(out, &["DONE", &done.queue, &done.result_bytes.to_string()]);
                push_encoded_option(out, "receipt", &done.receipt);
                push_text(out, "type", done.content_type.as_deref());
                push_text(out, "missing", done.missing.as_deref().map(kept_error).as_deref());
                push_option_if_set(out, "with", done.with);
            }
            Self::Fail(fail) | Self::FailInJoin(fail, _) => {
                push_words(out, &["FAIL", &fail.queue]);
                push_encoded_option(out, "receipt", &fail.receipt);
                push_encoded_option(out, "error", &kept_error(&fail.error));
                push_text(out, "kind", fail.kind.as_deref());
                push_text(out, "join", self.failed_join());
                push_option_if_set(out, "delay", fail.delay_ms);
                if fail.rejects {
                    push_words(out, &["", "--reject"]);
                }
            }
        }
        out.push(b'\n');
        Ok(())
    }
}

/// Decodes a percent-encoded error text. Invalid UTF-8 is replaced, because a worker may have truncated the text inside
/// a character.
fn decode_lossy(word: &str) -> Result<String, LineError> {
    let bytes = decode_bytes(word).ok_or(BAD_ERROR)?;
    Ok(kept_error(&String::from_utf8_lossy(&bytes)))
}
