//! The commands for the steps, signals and children of jobs. They need log format 5.

use super::{
    super::{
        publish::check_batch,
        words::{check_id, check_topic, ensure, percent_decode, push_option, push_words, take_word},
    },
    LineError, Options,
    job_words::{BAD_LIMIT, BAD_STATE, check_name, push_text},
    jobs::push_option_if_set,
};
use crate::{
    job::{
        ChildQuery, JobProgress, JobRef, JobSignal, JobStatus, MAX_NAME_BYTES, MAX_SIGNAL_BYTES, MAX_WAIT_MS,
        StepsOf,
    },
    job_op::{Piece, StepAction},
    jobs::MAX_LISTED_JOBS,
    line::headers::{decode_bytes, push_encoded_bytes, push_encoded_option},
};

pub(super) const USAGE_STEP: LineError = LineError::Usage(
    "STEP <queue> <bytes> --receipt <receipt> [--name <name> [--type <content type>] [--ran <ms>] | --wait <name> [--timeout <ms>] | --join <name> [--from <position>] [--more] [--no-wait] | --last] [--stay] [--progress <0 to 1> [--text <text>]] [--with <count>]",
);
const USAGE_STEPS: LineError = LineError::Usage(
    "STEPS <queue> (--receipt <receipt> | --id <id> [--serial <n>]) [--name <name>] [--from <n>]",
);
const USAGE_CHILDREN: LineError = LineError::Usage(
    "CHILDREN <queue> (--receipt <receipt> | --id <id> [--serial <n>]) --join <name> [--state <state>] [--from <position>] [--limit <n>]",
);
const USAGE_SIGNAL: LineError = LineError::Usage(
    "SIGNAL <queue> --id <id> [--serial <n>] --name <name> [--data <data>] [--type <content type>]",
);
const BAD_PROGRESS: LineError =
    LineError::Usage("progress is a number from 0 to 1, and its text has 1 to 256 bytes");
const BAD_TIMEOUT: LineError =
    LineError::Usage("the timeout of a wait is at most 3650 days; leave it out to wait for ever");
const SIGNAL_TOO_LARGE: LineError =
    LineError::Usage("a signal has at most 256 KiB: store its data elsewhere, and send the address");

/// The `STEP` command, which a running handler sends. The step's value follows the line, like the message of a
/// `PUBLISH`. Messages can follow the value, and the field `with` says how many. The node sends one answer for the step
/// and all its messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StepCommand {
    pub queue: String,
    pub receipt: String,
    /// Empty for [`StepAction::Progress`].
    pub name: String,
    pub action: StepAction,
    pub value_bytes: u64,
    pub content_type: Option<String>,
    pub progress: Option<JobProgress>,
    pub with: usize,
}

/// A request about the steps of one job.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StepRequest {
    /// Reads a job's steps, starting at the position `from`. If `name` is set, reads only the steps with that name.
    Steps {
        of: StepsOf,
        name: Option<String>,
        from: u64,
    },
    Children {
        of: StepsOf,
        query: ChildQuery,
    },
    Signal {
        job: JobRef,
        signal: JobSignal,
    },
}

impl Options<'_> {
    fn take_step_action(&mut self) -> Result<(String, StepAction), LineError> {
        Ok(if let Some(name) = self.take_parsed("--name", percent_decode)? {
            (
                name,
                StepAction::Value {
                    ran_ms: self.take_millis("--ran")?.unwrap_or(0),
                },
            )
        } else if let Some(name) = self.take_parsed("--wait", percent_decode)? {
            (
                name,
                StepAction::Wait {
                    timeout_ms: self.take_millis("--timeout")?,
                },
            )
        } else if let Some(name) = self.take_parsed("--join", percent_decode)? {
            let piece = Piece {
                from: self.take_number("--from")?.unwrap_or(0),
                has_more: self.take("--more").is_some(),
                is_detached: self.take("--no-wait").is_some(),
            };
            (name, StepAction::Join(piece))
        } else {
            (
                String::new(),
                StepAction::Progress {
                    is_last: self.take("--last").is_some(),
                },
            )
        })
    }

    fn take_job_ref(&mut self) -> Result<JobRef, LineError> {
        Ok(JobRef {
            id: self.take("--id").ok_or(self.usage)?.to_owned(),
            serial: self.take_number("--serial")?,
        })
    }

    fn take_steps_target(&mut self) -> Result<StepsOf, LineError> {
        match self.take_parsed("--receipt", percent_decode)? {
            Some(receipt) => Ok(StepsOf::Receipt(receipt)),
            None => self.take_job_ref().map(StepsOf::Job),
        }
    }
}

fn push_flag(out: &mut Vec<u8>, flag: &str, is_set: bool) {
    if is_set {
        push_words(out, &["", flag]);
    }
}

impl StepCommand {
    /// Parses the arguments of `STEP`, and also returns whether `--stay` is given. The caller must [`Self::check`] the
    /// values.
    pub(super) fn parse(queue: &str, value_bytes: u64, rest: &str) -> Result<(Self, bool), LineError> {
        let mut options = Options::parse(rest, USAGE_STEP)?;
        let (name, action) = options.take_step_action()?;
        let progress =
            match options.take_parsed("--progress", |word| word.parse().map_err(|_| BAD_PROGRESS))? {
                Some(fraction) => Some(JobProgress {
                    fraction,
                    text: options.take_parsed("--text", percent_decode)?,
                }),
                None => None,
            };
        let command = Self {
            queue: queue.to_owned(),
            receipt: options.take_receipt()?,
            name,
            action,
            value_bytes,
            content_type: options.take_parsed("--type", percent_decode)?,
            progress,
            with: options
                .take_parsed("--with", |word| word.parse().map_err(|_| USAGE_STEP))?
                .unwrap_or(0),
        };
        let stays = options.take("--stay").is_some();
        ensure(options.given.is_empty(), USAGE_STEP)?;
        check_batch(command.with.max(1)).map(|()| (command, stays))
    }

    /// Checks the values and their combination.
    pub fn check(&self) -> Result<(), LineError> {
        check_topic(&self.queue)?;
        check_batch(self.with.max(1))?;
        if let Some(JobProgress { fraction, text }) = &self.progress {
            let is_short = text
                .as_ref()
                .is_none_or(|text| (1..=MAX_NAME_BYTES).contains(&text.len()));
            ensure((0.0..=1.0).contains(fraction) && is_short, BAD_PROGRESS)?;
        }
        let has_value = self.value_bytes > 0 || self.content_type.is_some();
        let fits = match self.action {
            StepAction::Value { .. } => true,
            StepAction::Wait { timeout_ms } if timeout_ms > Some(MAX_WAIT_MS) => return Err(BAD_TIMEOUT),
            StepAction::Wait { .. } => !has_value && self.with == 0,
            StepAction::Join(_) => !has_value,
            StepAction::Progress { .. } => !has_value && self.with == 0 && self.progress.is_some(),
        };
        ensure(fits && !self.receipt.is_empty(), USAGE_STEP)?;
        let name = (!matches!(self.action, StepAction::Progress { .. })).then_some(&self.name);
        self.content_type
            .iter()
            .chain(name)
            .try_for_each(|text| check_name(text))
    }

    pub(super) fn write(&self, stays: bool, out: &mut Vec<u8>) {
        push_words(out, &["STEP", &self.queue, &self.value_bytes.to_string()]);
        push_encoded_option(out, "receipt", &self.receipt);
        match self.action {
            StepAction::Value { ran_ms } => {
                push_encoded_option(out, "name", &self.name);
                push_option(out, "ran", ran_ms);
            }
            StepAction::Wait { timeout_ms } => {
                push_encoded_option(out, "wait", &self.name);
                push_option_if_set(out, "timeout", timeout_ms);
            }
            StepAction::Join(piece) => {
                push_encoded_option(out, "join", &self.name);
                push_option(out, "from", piece.from);
                push_flag(out, "--more", piece.has_more);
                push_flag(out, "--no-wait", piece.is_detached);
            }
            StepAction::Progress { is_last } => push_flag(out, "--last", is_last),
        }
        push_flag(out, "--stay", stays);
        push_text(out, "type", self.content_type.as_deref());
        if let Some(progress) = &self.progress {
            push_option(out, "progress", progress.fraction);
            push_text(out, "text", progress.text.as_deref());
        }
        push_option_if_set(out, "with", Some(self.with).filter(|count| *count > 0));
    }
}

impl JobRef {
    fn write(&self, out: &mut Vec<u8>) {
        push_option(out, "id", &self.id);
        push_option_if_set(out, "serial", self.serial);
    }
}

impl StepsOf {
    fn check(&self, usage: LineError) -> Result<(), LineError> {
        match self {
            Self::Receipt(receipt) => ensure(!receipt.is_empty(), usage),
            Self::Job(job) => check_id(&job.id),
        }
    }

    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Receipt(receipt) => push_encoded_option(out, "receipt", receipt),
            Self::Job(job) => job.write(out),
        }
    }
}

impl StepRequest {
    /// Returns the queue and the request.
    pub(super) fn parse(verb: &str, rest: &str) -> Result<(String, Self), LineError> {
        let usage = match verb {
            "STEPS" => USAGE_STEPS,
            "CHILDREN" => USAGE_CHILDREN,
            _ => USAGE_SIGNAL,
        };
        let (queue, rest) = take_word(rest, usage)?;
        let mut options = Options::parse(rest, usage)?;
        let request = match verb {
            "STEPS" => Self::Steps {
                of: options.take_steps_target()?,
                name: options.take_parsed("--name", percent_decode)?,
                from: options.take_number("--from")?.unwrap_or(0),
            },
            "CHILDREN" => Self::Children {
                of: options.take_steps_target()?,
                query: ChildQuery {
                    join: options.take_parsed("--join", percent_decode)?.ok_or(usage)?,
                    state: options.take_parsed("--state", |word| JobStatus::named(word).ok_or(BAD_STATE))?,
                    from: options.take_number("--from")?.unwrap_or(0),
                    limit: options.take_number("--limit")?,
                },
            },
            _ => Self::Signal {
                job: options.take_job_ref()?,
                signal: JobSignal {
                    name: options.take_parsed("--name", percent_decode)?.ok_or(usage)?,
                    data: options
                        .take_parsed("--data", |word| decode_bytes(word).ok_or(usage))?
                        .unwrap_or_default()
                        .into(),
                    content_type: options.take_parsed("--type", percent_decode)?,
                },
            },
        };
        ensure(options.given.is_empty(), usage).map(|()| (queue.to_owned(), request))
    }

    pub(super) fn check(&self) -> Result<(), LineError> {
        match self {
            Self::Steps { of, name, .. } => of
                .check(USAGE_STEPS)
                .and(name.as_deref().map_or(Ok(()), check_name)),
            Self::Children { of, query } => {
                ensure(
                    query
                        .limit
                        .is_none_or(|limit| (1..=MAX_LISTED_JOBS).contains(&limit)),
                    BAD_LIMIT,
                )?;
                of.check(USAGE_CHILDREN).and(check_name(&query.join))
            }
            Self::Signal { job, signal } => {
                ensure(signal.data.len() <= MAX_SIGNAL_BYTES, SIGNAL_TOO_LARGE)?;
                signal.content_type.as_deref().map_or(Ok(()), check_name)?;
                check_id(&job.id).and(check_name(&signal.name))
            }
        }
    }

    pub(super) fn write(&self, queue: &str, out: &mut Vec<u8>) {
        match self {
            Self::Steps { of, name, from } => {
                push_words(out, &["STEPS", queue]);
                of.write(out);
                push_text(out, "name", name.as_deref());
                push_option(out, "from", from);
            }
            Self::Children { of, query } => {
                push_words(out, &["CHILDREN", queue]);
                of.write(out);
                push_encoded_option(out, "join", &query.join);
                push_option_if_set(out, "state", query.state.map(JobStatus::word));
                push_option(out, "from", query.from);
                push_option_if_set(out, "limit", query.limit);
            }
            Self::Signal { job, signal } => {
                push_words(out, &["SIGNAL", queue]);
                job.write(out);
                push_encoded_option(out, "name", &signal.name);
                push_text(out, "type", signal.content_type.as_deref());
                push_flag(out, "--data ", !signal.data.is_empty());
                push_encoded_bytes(out, &signal.data);
            }
        }
    }
}
