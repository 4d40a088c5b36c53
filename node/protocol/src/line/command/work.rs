//! The commands that workers send to set up a group, fetch its records, answer them by receipt, and redrive dead
//! letters.

mod job_requests;
mod job_words;
mod job_writes;
mod jobs;
mod steps;

use std::ops::Range;

pub use self::{
    job_requests::{Crashed, JobReply, JobRequest},
    job_words::check_name,
    job_writes::{DoneCommand, FailCommand, JobWrite},
    jobs::{GroupName, JobsCommand},
    steps::{StepCommand, StepRequest},
};
use super::{
    SubscribeStart,
    publish::check_batch,
    settings::{GROUP_USAGE, parse_value, push_values},
    words::{
        check_group, check_topic, ensure, next_word, parse_millis, parse_number, parse_seconds,
        percent_decode, push_option, push_time, push_words, take_topic, take_word,
    },
};
use crate::{
    jobs::DeferScope,
    line::{
        DEFAULT_IN_FLIGHT, MAX_IN_FLIGHT,
        error::LineError,
        headers::{decode_bytes, push_encoded_option},
    },
    pattern::Pattern,
    settings::{Field, GroupPolicy, Values},
    work::{
        GroupChanges, Letters, MAX_DELAY_MS, MAX_NAMED_LETTERS, MAX_PULL_RECORDS, MAX_PULL_WAIT_MS,
        MAX_RECEIPT_BYTES, stored_error,
    },
    work_op::Verdict,
};

const USAGE_SEEK: &str = "GROUP <topic> <group> --since <time>";
const USAGE_WORK: &str = "WORK <topic> <group> [--max-in-flight <n>]";
const USAGE_PULL: &str = "PULL <topic> <group> [--max <n>] [--wait <ms>]";
const USAGE_ACK: &str = "ACK <topic> <group> --receipt <receipt>";
const USAGE_NACK: &str = "NACK <topic> <group> --receipt <receipt> [--delay <ms>] [--error <text>]";
const USAGE_DEFER: &str = "DEFER <topic> <group> --receipt <receipt> --delay <ms> [--scope job|lane|group]";
const USAGE_EXTEND: &str = "EXTEND <topic> <group> --receipt <receipt>";
const USAGE_REJECT: &str = "REJECT <topic> <group> --receipt <receipt> [--error <text>]";
const USAGE_FINISH: &str = "BATCH <n> --ack <topic> <group> --receipt <receipt>, then n PUBLISH commands";
const USAGE_REDRIVE_OR_DROP: &str = "REDRIVE|DROP <topic> <group> (--all | --offsets <offset>,...) [--from <offset>] [--before <offset>] [--nats]";

const NEEDS_SINGLE_TOPIC: LineError = LineError::Usage("a group belongs to a single topic, not to a pattern");
const BAD_START: LineError = LineError::Usage("a group cannot start after a logical time");
const BAD_IN_FLIGHT: LineError = LineError::Usage("a worker holds 1 to 1024 records at once");
const BAD_MAX: LineError = LineError::Usage("the max of a pull is 1 to 1024 records");
const BAD_WAIT: LineError = LineError::Usage("the wait of a pull is 0 to 300000 milliseconds");
const BAD_DELAY: LineError = LineError::Usage("the delay of a nack is 0 to 2592000000 milliseconds");
const BAD_DEFERRAL: LineError = LineError::Usage("a job is deferred by 0 to 2592000000 milliseconds");
const BAD_RECEIPT: LineError =
    LineError::Usage("a receipt is the text of 1 to 256 bytes that came with the job");
const BAD_ERROR: LineError = LineError::Usage("an error is written with %20 for a space and %25 for %");
const BAD_OFFSETS: LineError = LineError::Usage("name 1 to 10000 offsets of the dead-letter topic");
const NOT_FOR_CLIENTS: LineError = LineError::Usage("only a node reports a record as unsent");

/// A command about one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkCommand<'a> {
    pub topic: &'a str,
    pub group: &'a str,
    pub request: WorkRequest,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WorkRequest {
    /// Creates the group at `start`, or changes its settings.
    Set {
        start: SubscribeStart,
        changes: GroupChanges,
    },
    /// Moves the group to a cluster time, in microseconds since the Unix epoch.
    SeekSince(i64),
    /// Joins an existing group as a member that extends the deadlines of its records.
    Work {
        max_in_flight: u64,
    },
    /// Stops new deliveries to this connection's member. The member keeps the records that it already holds.
    Drain,
    Pull {
        max: u64,
        wait_ms: u64,
    },
    Answer {
        receipt: String,
        verdict: Verdict,
    },
    /// Acknowledges the job with this `receipt`. `count` `PUBLISH` commands follow, whose messages are stored together
    /// with the acknowledgement.
    Finish {
        receipt: String,
        count: usize,
    },
    /// Redrives or drops the selected dead letters whose offsets lie in the range `within`.
    Settle {
        redrives: bool,
        letters: Letters,
        within: Range<u64>,
        /// If true, the name refers to a NATS consumer, even if a group has the same name.
        is_nats: bool,
    },
}

/// The options of a command line that the parser has not consumed yet. A flag has an empty value.
struct Options<'a> {
    given: Vec<(&'a str, &'a str)>,
    usage: LineError,
}

impl<'a> Options<'a> {
    fn parse(mut rest: &'a str, usage: LineError) -> Result<Self, LineError> {
        const FLAGS: [&str; 13] = [
            "--more",
            "--no-wait",
            "--stay",
            "--last",
            "--set",
            "--start",
            "--all",
            "--nats",
            "--retry",
            "--cancel",
            "--kill",
            "--ahead",
            "--reject",
        ];
        const MAX_OPTIONS: usize = 10 + GroupPolicy::FIELDS.len();
        let mut given = Vec::new();
        while let (name, after) = next_word(rest)
            && !name.is_empty()
        {
            let value;
            (value, rest) = if FLAGS.contains(&name) {
                ("", after)
            } else {
                take_word(after, usage)?
            };
            given.push((name, value));
            ensure(given.len() <= MAX_OPTIONS, usage)?;
        }
        Ok(Self { given, usage })
    }

    fn take(&mut self, name: &str) -> Option<&'a str> {
        let at = self.given.iter().position(|(given, _)| *given == name)?;
        Some(self.given.remove(at).1)
    }

    fn take_parsed<T>(
        &mut self,
        name: &str,
        parse: impl FnOnce(&str) -> Result<T, LineError>,
    ) -> Result<Option<T>, LineError> {
        self.take(name).map(parse).transpose()
    }

    fn take_number(&mut self, name: &str) -> Result<Option<u64>, LineError> {
        let usage = self.usage;
        self.take_parsed(name, parse_number).map_err(|_| usage)
    }

    fn take_millis(&mut self, name: &str) -> Result<Option<u64>, LineError> {
        let usage = self.usage;
        self.take_parsed(name, parse_millis).map_err(|_| usage)
    }

    fn take_numbers(&mut self, name: &str) -> Result<Option<Vec<u64>>, LineError> {
        let usage = self.usage;
        let list = |word: &str| {
            word.split(',')
                .filter(|_| word != "none")
                .map(parse_number)
                .collect()
        };
        self.take_parsed(name, list).map_err(|_| usage)
    }

    fn take_receipt(&mut self) -> Result<String, LineError> {
        self.take_parsed("--receipt", percent_decode)?.ok_or(self.usage)
    }

    /// Removes the option `--error`, and returns its decoded text. Tolerates invalid UTF-8, because a worker can
    /// truncate its error in the middle of a character.
    fn take_error_text(&mut self) -> Result<Option<String>, LineError> {
        let bytes = self.take_parsed("--error", |word| decode_bytes(word).ok_or(BAD_ERROR))?;
        Ok(bytes.map(|bytes| stored_error(&String::from_utf8_lossy(&bytes)).to_owned()))
    }

    /// Consumes one start option, such as `--start`. If the line has a second start option, it stays unconsumed, and is
    /// refused later as an unused option.
    fn take_start(&mut self) -> Result<SubscribeStart, LineError> {
        Ok(if self.take("--start").is_some() {
            SubscribeStart::Beginning
        } else if let Some(offset) = self.take_number("--from")? {
            SubscribeStart::From(offset)
        } else {
            self.take_parsed("--since", parse_seconds)?
                .map_or(SubscribeStart::New, SubscribeStart::Since)
        })
    }

    fn take_set_request(&mut self) -> Result<WorkRequest, LineError> {
        self.take("--set");
        let (start, changes) = (self.take_start()?, self.take_group_changes()?);
        Ok(WorkRequest::Set { start, changes })
    }

    fn take_group_changes(&mut self) -> Result<GroupChanges, LineError> {
        Ok((&self.take_setting_values(GroupPolicy::FIELDS)?).into())
    }

    fn take_setting_values(&mut self, fields: &'static [Field]) -> Result<Values, LineError> {
        let mut values = Values::default();
        for field in fields {
            if let Some(word) = self.take(&format!("--{}", field.option)) {
                values.0.push((field, parse_value(field, word, self.usage)?));
            }
        }
        // Check the values here, before the caller converts them to their types. That conversion would clamp an invalid
        // `Share` into its range, and so hide the mistake.
        values.check().map(|()| values)
    }

    fn take_deferral(&mut self) -> Result<Verdict, LineError> {
        let word = self.take("--scope").unwrap_or("job");
        let (_, scope) = *DeferScope::ALL
            .iter()
            .find(|(known, _)| *known == word)
            .ok_or(self.usage)?;
        let delay_ms = self.take_millis("--delay")?.ok_or(self.usage)?;
        Ok(Verdict::Defer { delay_ms, scope })
    }

    fn take_redrive_or_drop(&mut self, redrives: bool) -> Result<WorkRequest, LineError> {
        let letters = match self.take("--all") {
            Some(_) => Letters::All,
            None => Letters::Offsets(self.take_numbers("--offsets")?.ok_or(self.usage)?),
        };
        Ok(WorkRequest::Settle {
            redrives,
            letters,
            within: self.take_number("--from")?.unwrap_or(0)
                ..self.take_number("--before")?.unwrap_or(u64::MAX),
            is_nats: self.take("--nats").is_some(),
        })
    }
}

impl<'a> WorkCommand<'a> {
    /// Parses the text after the verb. Returns `None` if the line is not one of these worker commands.
    pub(crate) fn parse(verb: &str, rest: &'a str) -> Option<Result<Self, LineError>> {
        let first_option = next_word(next_word(next_word(rest).1).1).0;
        let by_receipt = || first_option.starts_with("--") && rest.contains("--receipt");
        let answer = |options: &mut Options<'_>, verdict| {
            Ok(WorkRequest::Answer {
                receipt: options.take_receipt()?,
                verdict,
            })
        };
        Some(match verb {
            "GROUP" if first_option == "--set" => {
                Self::parse_with_options(rest, &GROUP_USAGE, Options::take_set_request)
            }
            "GROUP" if first_option == "--since" => Self::parse_with_options(rest, USAGE_SEEK, |options| {
                Ok(WorkRequest::SeekSince(
                    options
                        .take_parsed("--since", parse_seconds)?
                        .ok_or(options.usage)?,
                ))
            }),
            "WORK" => Self::parse_with_options(rest, USAGE_WORK, |options| {
                let max_in_flight = options
                    .take_number("--max-in-flight")?
                    .unwrap_or(DEFAULT_IN_FLIGHT.into());
                Ok(WorkRequest::Work { max_in_flight })
            }),
            "DRAIN" => Self::parse_with_options(rest, "DRAIN <topic> <group>", |_| Ok(WorkRequest::Drain)),
            "PULL" => Self::parse_with_options(rest, USAGE_PULL, |options| {
                Ok(WorkRequest::Pull {
                    max: options.take_number("--max")?.unwrap_or(1),
                    wait_ms: options.take_millis("--wait")?.unwrap_or(0),
                })
            }),
            "ACK" if by_receipt() => {
                Self::parse_with_options(rest, USAGE_ACK, |options| answer(options, Verdict::Ack))
            }
            "NACK" if by_receipt() => Self::parse_with_options(rest, USAGE_NACK, |options| {
                let (delay_ms, error) = (options.take_millis("--delay")?, options.take_error_text()?);
                answer(options, Verdict::Nack { delay_ms, error })
            }),
            "DEFER" => Self::parse_with_options(rest, USAGE_DEFER, |options| {
                let verdict = options.take_deferral()?;
                answer(options, verdict)
            }),
            "EXTEND" => {
                Self::parse_with_options(rest, USAGE_EXTEND, |options| answer(options, Verdict::Extend))
            }
            "REJECT" => Self::parse_with_options(rest, USAGE_REJECT, |options| {
                let error = options.take_error_text()?;
                answer(options, Verdict::Reject { error })
            }),
            "REDRIVE" | "DROP" => Self::parse_with_options(rest, USAGE_REDRIVE_OR_DROP, |options| {
                options.take_redrive_or_drop(verb == "REDRIVE")
            }),
            _ => return None,
        })
    }

    /// Parses the arguments of a `BATCH` that also acknowledges a job. Returns `None` if the batch has no `--ack`.
    pub(crate) fn parse_finish(rest: &'a str) -> Option<Result<Self, LineError>> {
        let (count, rest) = next_word(rest);
        let ("--ack", rest) = next_word(rest) else {
            return None;
        };
        Some(Self::parse_with_options(rest, USAGE_FINISH, |options| {
            let count = usize::try_from(parse_number(count)?).unwrap_or(usize::MAX);
            Ok(WorkRequest::Finish {
                receipt: options.take_receipt()?,
                count,
            })
        }))
    }

    fn parse_with_options(
        rest: &'a str,
        usage: &'static str,
        request: impl FnOnce(&mut Options<'a>) -> Result<WorkRequest, LineError>,
    ) -> Result<Self, LineError> {
        let usage = LineError::Usage(usage);
        let (topic, rest) = take_topic(rest, usage)?;
        let (group, rest) = take_word(rest, usage)?;
        let mut options = Options::parse(rest, usage)?;
        let request = request(&mut options)?;
        ensure(options.given.is_empty(), usage)?;
        let command = Self {
            topic,
            group,
            request,
        };
        command.check().map(|()| command)
    }

    fn check(&self) -> Result<(), LineError> {
        let check_receipt =
            |receipt: &str| ensure((1..=MAX_RECEIPT_BYTES).contains(&receipt.len()), BAD_RECEIPT);
        check_topic(self.topic)?;
        match &self.request {
            // Also accept any valid topic name here. The name can belong to a NATS consumer, whose name can be as long
            // as a topic name.
            WorkRequest::Settle { .. } => check_topic(self.group).or_else(|_| check_group(self.group))?,
            _ => check_group(self.group)?,
        }
        match &self.request {
            WorkRequest::Set { start, changes } => {
                ensure(
                    Pattern::new(self.topic).is_ok_and(|topic| topic.is_literal()),
                    NEEDS_SINGLE_TOPIC,
                )?;
                ensure(!matches!(start, SubscribeStart::After(_)), BAD_START)?;
                changes.check()
            }
            WorkRequest::Work { max_in_flight } => {
                ensure((1..=MAX_IN_FLIGHT.into()).contains(max_in_flight), BAD_IN_FLIGHT)
            }
            WorkRequest::Pull { max, wait_ms } => {
                ensure((1..=MAX_PULL_RECORDS).contains(max), BAD_MAX)?;
                ensure(*wait_ms <= MAX_PULL_WAIT_MS, BAD_WAIT)
            }
            WorkRequest::Answer { receipt, verdict } => check_receipt(receipt).and(match verdict {
                Verdict::Nack { delay_ms, .. } => ensure(*delay_ms <= Some(MAX_DELAY_MS), BAD_DELAY),
                Verdict::Defer { delay_ms, .. } => ensure(*delay_ms <= MAX_DELAY_MS, BAD_DEFERRAL),
                _ => Ok(()),
            }),
            WorkRequest::Finish { receipt, count } => check_receipt(receipt).and(check_batch(*count)),
            WorkRequest::Settle {
                letters: Letters::Offsets(offsets),
                ..
            } => ensure((1..=MAX_NAMED_LETTERS).contains(&offsets.len()), BAD_OFFSETS),
            WorkRequest::Drain | WorkRequest::SeekSince(_) | WorkRequest::Settle { .. } => Ok(()),
        }
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) -> Result<(), LineError> {
        self.check()?;
        let mut begin = |verb: &str| push_words(out, &[verb, self.topic, self.group]);
        match &self.request {
            WorkRequest::Set { start, changes } => {
                begin("GROUP");
                push_words(out, &["", "--set"]);
                start.write(out);
                push_values(out, &changes.values());
            }
            WorkRequest::Drain => begin("DRAIN"),
            WorkRequest::SeekSince(us) => {
                begin("GROUP");
                push_time(out, "since", *us);
            }
            WorkRequest::Work { max_in_flight } => {
                begin("WORK");
                push_option(out, "max-in-flight", max_in_flight);
            }
            WorkRequest::Pull { max, wait_ms } => {
                begin("PULL");
                push_option(out, "max", max);
                push_option(out, "wait", wait_ms);
            }
            WorkRequest::Answer { receipt, verdict } => {
                let (verb, delay_ms, error) = match verdict {
                    Verdict::Ack => ("ACK", None, None),
                    Verdict::Nack { delay_ms, error } => ("NACK", *delay_ms, error.as_deref()),
                    Verdict::Extend => ("EXTEND", None, None),
                    Verdict::Reject { error } => ("REJECT", None, error.as_deref()),
                    Verdict::Defer { delay_ms, .. } => ("DEFER", Some(*delay_ms), None),
                    Verdict::Unsent => return Err(NOT_FOR_CLIENTS),
                };
                begin(verb);
                push_encoded_option(out, "receipt", receipt);
                if let Some(ms) = delay_ms {
                    push_option(out, "delay", ms);
                }
                if let Verdict::Defer { scope, .. } = verdict
                    && let Some((word, _)) = DeferScope::ALL[1..].iter().find(|(_, wider)| wider == scope)
                {
                    push_option(out, "scope", word);
                }
                if let Some(error) = error.filter(|error| !error.is_empty()) {
                    push_encoded_option(out, "error", stored_error(error));
                }
            }
            WorkRequest::Finish { receipt, count } => {
                begin(&format!("BATCH {count} --ack"));
                push_encoded_option(out, "receipt", receipt);
            }
            WorkRequest::Settle {
                redrives,
                letters,
                within,
                is_nats,
            } => {
                begin(if *redrives { "REDRIVE" } else { "DROP" });
                match letters {
                    Letters::All => push_words(out, &["", "--all"]),
                    Letters::Offsets(offsets) => push_option(out, "offsets", format_number_list(offsets)),
                }
                if *within != (0..u64::MAX) {
                    push_option(out, "from", within.start);
                    push_option(out, "before", within.end);
                }
                if *is_nats {
                    push_words(out, &["", "--nats"]);
                }
            }
        }
        Ok(())
    }
}

fn format_number_list(numbers: &[u64]) -> String {
    let words: Vec<_> = numbers.iter().map(u64::to_string).collect();
    if words.is_empty() {
        "none".to_owned()
    } else {
        words.join(",")
    }
}

#[cfg(test)]
mod tests {
    use crate::{command::Command, line::CommandError};

    #[test]
    fn each_command_is_written_as_it_was_parsed() {
        for line in [
            "GROUP t g --set",
            "GROUP t g --set --from 7 --ack-timeout 100 --max-deliveries 2 --backoff 0,50 --order key --on-exhausted hold --keys a%20b.>",
            "GROUP t g --set --start --backoff none --order none --on-exhausted dead_letter",
            "GROUP t g --since 12.500000",
            "WORK t g --max-in-flight 3",
            "PULL t g --max 10 --wait 500",
            "DRAIN t g",
            "ACK t g --receipt r",
            "NACK t g --receipt r --delay 0 --error no%0Away",
            "DEFER t g --receipt r --delay 0",
            "DEFER t g --receipt r --delay 9 --scope group",
            "DEFER t g --receipt r --delay 9 --scope lane",
            "GROUP t g --set --lanes 1 --max-running 3 --rate 10/1000 --lane-rate none",
            "EXTEND t g --receipt r",
            "REJECT t g --receipt r --error bad",
            "BATCH 2 --ack t g --receipt r",
            "REDRIVE t g --all --from 9 --before 20 --nats",
            "DROP t g --offsets 3,1",
            "DELAYED t --after id-1 --limit 5",
        ] {
            let mut written = Vec::new();
            Command::parse(line.as_bytes())
                .unwrap()
                .write(&mut written)
                .unwrap();
            assert_eq!(String::from_utf8(written).unwrap(), format!("{line}\n"));
        }
    }

    #[test]
    fn a_fraction_of_a_millisecond_and_half_a_character_are_taken() {
        for (line, meant) in [
            (
                "NACK t g --receipt r --delay 12.5 --error a%C3",
                "NACK t g --receipt r --delay 13 --error a%EF%BF%BD",
            ),
            ("PULL t g --wait 1e3", "PULL t g --wait 1000"),
            (
                "GROUP t g --set --backoff 0.5,1500.0",
                "GROUP t g --set --backoff 1,1500",
            ),
            (
                "PUBLISH t 0 --ttl 2.5 --delay 1e3",
                "PUBLISH t 0 --ttl 3 --delay 1000",
            ),
        ] {
            assert_eq!(
                Command::parse(line.as_bytes()).unwrap(),
                Command::parse(meant.as_bytes()).unwrap()
            );
        }
    }

    #[test]
    fn a_wrong_command_is_refused_with_its_cause() {
        for (line, cause) in [
            ("GROUP a.* g --set", "single topic"),
            ("GROUP t g --set --start --from 3", "GROUP <topic>"),
            ("GROUP t g --set --order key --order key", "GROUP <topic>"),
            ("GROUP t g --set --order time", "key or none"),
            ("GROUP t g --set --ack-timeout 99", "100 to"),
            ("GROUP t g --set --keys >.a", "last part"),
            ("GROUP t g --set --backoff 1,,5", "<ms>,..."),
            ("PULL t g --max 0", "1 to 1024"),
            ("NACK t g --receipt r --delay soon", "--delay <ms>"),
            ("NACK t g --receipt r --delay 2592000001", "delay of a nack"),
            ("GROUP t g --set --jitter 1.5", "0 to 1"),
            ("DEFER t g --receipt r", "--delay <ms>"),
            ("DEFER t g --receipt r --delay 1 --scope key", "job|lane|group"),
            ("DEFER t g --receipt r --delay 2592000001", "deferred by"),
            ("GROUP t g --set --rate 10", "such as 10/s"),
            ("GROUP t g --set --rate 0/s", "such as 10/s"),
            ("GROUP t g --set --lanes 5", "0 to 4"),
            ("EXTEND t g", "--receipt"),
            ("REDRIVE t g --all --offsets 1", "REDRIVE|DROP"),
        ] {
            let error = Command::parse(line.as_bytes()).unwrap_err().to_string();
            assert!(error.contains(cause), "{line}: {error}");
        }
        // An invalid `BATCH --ack` must fail with `CommandError::Batch`, so that its messages are not stored one by
        // one.
        assert!(matches!(
            Command::parse(b"BATCH 1 --ack t g"),
            Err(CommandError::Batch(_))
        ));
    }
}
