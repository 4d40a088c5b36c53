//! The commands for queues, and for an operator's actions on jobs. They are not variants of [`crate::line::Command`],
//! because a new variant would break programs that match that type exhaustively.

use super::{
    super::{
        settings::push_values,
        words::{
            GROUP_IS_NATS_CONSUMER, check_group, check_id, check_key, check_topic, ensure, next_word,
            percent_decode, push_option, push_words, take_topic, take_word,
        },
    },
    LineError, Options, format_number_list,
};
use crate::{
    jobs::{
        Declarer, JobQuery, JobState, JobsToCancel, JobsToRun, MAX_FIND_BYTES, MAX_LISTED_JOBS,
        MAX_NAMED_JOBS, QueueChanges,
    },
    lanes::LISTED_LANES,
    line::{MAX_LISTED, headers::push_encoded_option},
    pattern::Pattern,
    progress::Harm,
    settings::{LaneChanges, LanePolicy, TopicChanges},
};

const USAGE_QUEUE: LineError =
    LineError::Usage("QUEUE <name> [<settings of a group>] [--keep-done <ms>] [--by reader|use|declare]");
const USAGE_QUEUES: LineError = LineError::Usage("QUEUES (--name <name> | [--after <name>] [--limit <n>])");
const USAGE_PAUSE: LineError = LineError::Usage("PAUSE|RESUME <topic> <group>");
const USAGE_RUN: LineError =
    LineError::Usage("RUN <topic> <group> (--all | --offsets <offset>,...) [--nats]");
const USAGE_CANCEL: LineError =
    LineError::Usage("CANCEL <topic> <group> (--offsets <offset>,... | --key <key>) [--nats]");
const USAGE_JOBS: LineError = LineError::Usage(
    "JOBS <topic> <group> [--state <state>] [--lane <lane>] [--find <text>] [--after <offset> | --after-letter <offset>] [--offset <offset>] [--limit <n>] [--nats]",
);
const USAGE_DISMISS: LineError = LineError::Usage("DISMISS <topic> <group> [--harms <harm>,...] [--nats]");
const USAGE_LANES: LineError =
    LineError::Usage("LANES <topic> <group> [--after <lane>] [--limit <n>] [--nats]");
const USAGE_LANE: LineError = LineError::Usage(
    "LANE <topic> <group> --lane <lane> [--weight <n>] [--max-running <n|none>] [--rate <n/ms|none>] [--paused yes|no] [--nats]",
);
const USAGE_FIND: LineError = LineError::Usage("FIND <topic> <message id> [--before <offset>]");
const USAGE_HOLD: LineError = LineError::Usage("HOLD <topic> <group> --for <ms>");
const USAGE_TAKEN: LineError = LineError::Usage("TAKEN <topic> <group>");

const BAD_LANE: LineError = LineError::Usage("a lane is the start of a key, of 1 to 256 bytes");
const BAD_LANES: LineError = LineError::Usage("the limit of a list is 1 to 1000 lanes");
const NEEDS_SINGLE_TOPIC: LineError =
    LineError::Usage("the name of a queue is a single topic, not a pattern");
const ZERO_QUEUE_LIMIT: LineError = LineError::Usage("--limit is a number of queues from 1 up");
const BAD_OFFSETS: LineError = LineError::Usage("name 1 to 10000 offsets of jobs");
const BAD_LIMIT: LineError = LineError::Usage("the limit of a list is 0 to 1000 jobs");
pub(super) const BAD_FIND: LineError = LineError::Usage("the text to find has 1 to 256 bytes");
const BAD_LETTER: LineError =
    LineError::Usage("a list by dead letters takes no other start, no offset and no state but dead");
const BAD_HARM: LineError = LineError::Usage(
    "a harm is lost, failing, hung, no_worker, parked, unreliable, poison, stalled, behind or dead",
);
const BAD_STATE: LineError =
    LineError::Usage("the state of a job is waiting, running, retrying, dead, done, cancelled or lost");

/// A command about queues or jobs.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum JobsCommand {
    /// Declares a queue.
    Queue {
        name: String,
        changes: QueueChanges,
    },
    /// Like `Queue`, for settings that a program declares in its code.
    QueueBy {
        name: String,
        changes: QueueChanges,
        by: Declarer,
    },
    /// Lists the queues whose names sort after `after`. A `limit` above [`MAX_LISTED`] is reduced.
    Queues {
        after: Option<String>,
        limit: u64,
    },
    /// Lists only the queue with this name, if it exists.
    FindQueue(String),
    /// Pauses or resumes an existing group.
    Pause {
        group: GroupName,
        paused: bool,
    },
    Run(GroupName, JobsToRun),
    Cancel(GroupName, JobsToCancel),
    Jobs(GroupName, JobQuery),
    /// Replaces the list of a group's dismissed warnings.
    Dismiss(GroupName, Vec<Harm>),
    /// Lists the lanes whose names sort after `after`.
    Lanes {
        group: GroupName,
        after: Option<String>,
        limit: u64,
    },
    /// Changes the settings of one lane.
    Lane {
        group: GroupName,
        lane: String,
        changes: LaneChanges,
    },
    /// Searches a topic for a message id, from the newest record backwards.
    Find {
        topic: String,
        id: String,
        before: Option<u64>,
    },
    /// Asks the node to keep extending the deadlines of this connection's jobs in the group, each for up to this many
    /// milliseconds.
    Hold(GroupName, u64),
    /// Confirms that this connection's worker has received the jobs sent to it so far. The node can then tell which
    /// jobs never arrived, and return them to the group.
    Taken(GroupName),
}

/// The name of a consumer group. If no group has this name, it refers to the NATS consumer with this name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupName {
    pub topic: String,
    pub group: String,
    /// If true, the name refers to a NATS consumer, even if a group has the same name.
    pub is_nats: bool,
}

impl GroupName {
    fn check(&self) -> Result<(), LineError> {
        check_topic(&self.topic)?;
        // Also accept any valid topic name here. The name can belong to a NATS consumer, whose name can be as long as a
        // topic name.
        check_topic(&self.group).or_else(|_| check_group(&self.group))
    }

    fn write(&self, verb: &str, out: &mut Vec<u8>) {
        push_words(out, &[verb, &self.topic, &self.group]);
        if self.is_nats {
            push_words(out, &["", "--nats"]);
        }
    }
}

impl Options<'_> {
    fn take_offsets(&mut self) -> Result<Vec<u64>, LineError> {
        self.take_numbers("--offsets")?.ok_or(self.usage)
    }

    fn take_job_query(&mut self) -> Result<JobQuery, LineError> {
        let state = |word: &str| {
            let mut states = JobState::ALL.into_iter();
            states.find(|state| state.word() == word).ok_or(BAD_STATE)
        };
        Ok(JobQuery {
            lane: self.take_parsed("--lane", percent_decode)?,
            state: self.take_parsed("--state", state)?,
            after: self.take_number("--after")?.unwrap_or(0),
            after_letter: self.take_number("--after-letter")?,
            find: self.take_parsed("--find", percent_decode)?,
            offset: self.take_number("--offset")?,
            limit: self.take_number("--limit")?,
        })
    }
}

impl JobsCommand {
    /// Parses a line without its line end. Returns `None` if the line is not a command about queues or jobs.
    pub fn parse(line: &[u8]) -> Option<Result<Self, LineError>> {
        let (verb, rest) = next_word(str::from_utf8(line).ok()?);
        // `CANCEL` is a command about jobs only if it has `--offsets` or `--key`. Otherwise it deletes a delayed
        // message by its id.
        let names_jobs = || {
            let mut options = rest.split_whitespace().skip(2);
            options.any(|word| matches!(word, "--offsets" | "--key"))
        };
        Some(match verb {
            "QUEUE" => Self::parse_queue(rest),
            "QUEUES" => Self::parse_with_options(rest, USAGE_QUEUES, |options| {
                if let Some(name) = options.take("--name") {
                    return Ok(Self::FindQueue(name.to_owned()));
                }
                Ok(Self::Queues {
                    after: options.take("--after").map(str::to_owned),
                    limit: options
                        .take_number("--limit")?
                        .unwrap_or(MAX_LISTED)
                        .min(MAX_LISTED),
                })
            }),
            "PAUSE" | "RESUME" => Self::parse_group_command(rest, USAGE_PAUSE, |group, _| {
                let paused = verb == "PAUSE";
                Ok(Self::Pause { group, paused })
            }),
            "RUN" => Self::parse_group_command(rest, USAGE_RUN, |group, options| {
                let jobs = match options.take("--all") {
                    Some(_) => JobsToRun::All,
                    None => JobsToRun::Offsets(options.take_offsets()?),
                };
                Ok(Self::Run(group, jobs))
            }),
            "CANCEL" if names_jobs() => Self::parse_group_command(rest, USAGE_CANCEL, |group, options| {
                let jobs = match options.take_parsed("--key", percent_decode)? {
                    Some(key) => JobsToCancel::Key(key),
                    None => JobsToCancel::Offsets(options.take_offsets()?),
                };
                Ok(Self::Cancel(group, jobs))
            }),
            "JOBS" => Self::parse_group_command(rest, USAGE_JOBS, |group, options| {
                Ok(Self::Jobs(group, options.take_job_query()?))
            }),
            "DISMISS" => Self::parse_group_command(rest, USAGE_DISMISS, |group, options| {
                let named = |words: &str| {
                    words
                        .split(',')
                        .map(|word| Harm::named(word).ok_or(BAD_HARM))
                        .collect()
                };
                Ok(Self::Dismiss(
                    group,
                    options.take_parsed("--harms", named)?.unwrap_or_default(),
                ))
            }),
            "LANES" => Self::parse_group_command(rest, USAGE_LANES, |group, options| {
                let (after, limit) = (
                    options.take_parsed("--after", percent_decode)?,
                    options.take_number("--limit")?.unwrap_or(LISTED_LANES),
                );
                Ok(Self::Lanes { group, after, limit })
            }),
            "LANE" => Self::parse_group_command(rest, USAGE_LANE, |group, options| {
                let name = options.take_parsed("--lane", percent_decode)?.ok_or(USAGE_LANE)?;
                let changes = (&options.take_setting_values(LanePolicy::FIELDS)?).into();
                Ok(Self::Lane {
                    group,
                    lane: name,
                    changes,
                })
            }),
            "FIND" => take_topic(rest, USAGE_FIND).and_then(|(topic, rest)| {
                let (id, rest) = take_word(rest, USAGE_FIND)?;
                Self::parse_with_options(rest, USAGE_FIND, |options| {
                    let (topic, id, before) =
                        (topic.to_owned(), id.to_owned(), options.take_number("--before")?);
                    Ok(Self::Find { topic, id, before })
                })
            }),
            "TAKEN" => Self::parse_group_command(rest, USAGE_TAKEN, |group, _| Ok(Self::Taken(group))),
            "HOLD" => Self::parse_group_command(rest, USAGE_HOLD, |group, options| {
                Ok(Self::Hold(
                    group,
                    options.take_millis("--for")?.ok_or(USAGE_HOLD)?,
                ))
            }),
            _ => return None,
        })
    }

    /// Parses the arguments of `QUEUE`.
    fn parse_queue(rest: &str) -> Result<Self, LineError> {
        let (name, rest) = take_topic(rest, USAGE_QUEUE)?;
        Self::parse_with_options(rest, USAGE_QUEUE, |options| {
            let changes = QueueChanges {
                group: options.take_group_changes()?,
                keep_done_ms: options.take_millis("--keep-done")?,
            };
            let name = name.to_owned();
            let named = |word: &str| {
                Declarer::ALL
                    .into_iter()
                    .find(|by| by.word() == word)
                    .ok_or(USAGE_QUEUE)
            };
            Ok(match options.take_parsed("--by", named)? {
                Some(by) => Self::QueueBy { name, changes, by },
                None => Self::Queue { name, changes },
            })
        })
    }

    fn parse_group_command(
        rest: &str,
        usage: LineError,
        command: impl FnOnce(GroupName, &mut Options<'_>) -> Result<Self, LineError>,
    ) -> Result<Self, LineError> {
        let (topic, rest) = take_topic(rest, usage)?;
        let (group, rest) = take_word(rest, usage)?;
        Self::parse_with_options(rest, usage, |options| {
            let group = GroupName {
                topic: topic.to_owned(),
                group: group.to_owned(),
                is_nats: options.take("--nats").is_some(),
            };
            command(group, options)
        })
    }

    fn parse_with_options(
        rest: &str,
        usage: LineError,
        command: impl FnOnce(&mut Options<'_>) -> Result<Self, LineError>,
    ) -> Result<Self, LineError> {
        let mut options = Options::parse(rest, usage)?;
        let command = command(&mut options)?;
        ensure(options.given.is_empty(), usage)?;
        command.check().map(|()| command)
    }

    /// Checks the names and the ranges.
    pub fn check(&self) -> Result<(), LineError> {
        match self {
            Self::Queue { name, changes } | Self::QueueBy { name, changes, .. } => {
                check_topic(name)?;
                ensure(
                    Pattern::new(name).is_ok_and(|name| name.is_literal()),
                    NEEDS_SINGLE_TOPIC,
                )?;
                let of_topic = TopicChanges {
                    keep_done_ms: changes.keep_done_ms,
                    ..TopicChanges::default()
                };
                changes.group.check().and(of_topic.values().check())
            }
            Self::Queues { after, limit } => {
                after.as_deref().map_or(Ok(()), check_topic)?;
                ensure(*limit > 0, ZERO_QUEUE_LIMIT)
            }
            Self::FindQueue(name) => check_topic(name),
            Self::Find { topic, id, .. } => check_topic(topic).and(check_id(id)),
            Self::Pause { group, .. } | Self::Hold(group, _) | Self::Taken(group) => {
                ensure(!group.is_nats, GROUP_IS_NATS_CONSUMER)?;
                check_topic(&group.topic).and(check_group(&group.group))
            }
            Self::Run(group, JobsToRun::All) => group.check(),
            Self::Dismiss(group, harms) => group
                .check()
                .and(ensure(harms.len() <= Harm::ALL.len(), BAD_HARM)),
            Self::Run(group, JobsToRun::Offsets(offsets))
            | Self::Cancel(group, JobsToCancel::Offsets(offsets)) => {
                group.check()?;
                ensure((1..=MAX_NAMED_JOBS).contains(&offsets.len()), BAD_OFFSETS)
            }
            Self::Cancel(group, JobsToCancel::Key(key)) => group.check().and(check_key(key)),
            Self::Jobs(group, query) => {
                group.check()?;
                query.lane.as_deref().map_or(Ok(()), check_lane)?;
                let fits = |text: &String| (1..=MAX_FIND_BYTES).contains(&text.len());
                ensure(query.find.as_ref().is_none_or(fits), BAD_FIND)?;
                let is_alone = query.after == 0
                    && query.offset.is_none()
                    && query.state.is_none_or(|state| state == JobState::Dead);
                ensure(query.after_letter.is_none() || is_alone, BAD_LETTER)?;
                ensure(query.limit <= Some(MAX_LISTED_JOBS), BAD_LIMIT)
            }
            Self::Lanes { group, after, limit } => {
                group.check().and(after.as_deref().map_or(Ok(()), check_lane))?;
                ensure((1..=LISTED_LANES).contains(limit), BAD_LANES)
            }
            Self::Lane { group, lane, changes } => {
                group.check().and(check_lane(lane)).and(changes.values().check())
            }
        }
    }

    /// Appends the line, with its line end.
    pub fn write(&self, out: &mut Vec<u8>) -> Result<(), LineError> {
        self.check()?;
        match self {
            Self::Queue { name, changes } | Self::QueueBy { name, changes, .. } => {
                push_words(out, &["QUEUE", name]);
                push_values(out, &changes.group.values());
                push_option_if_set(out, "keep-done", changes.keep_done_ms);
                if let Self::QueueBy { by, .. } = self {
                    push_option(out, "by", by.word());
                }
            }
            Self::Queues { after, limit } => {
                push_words(out, &["QUEUES"]);
                push_option_if_set(out, "after", after.as_ref());
                push_option(out, "limit", limit);
            }
            Self::FindQueue(name) => push_words(out, &["QUEUES", "--name", name]),
            Self::Pause { group, paused } => group.write(if *paused { "PAUSE" } else { "RESUME" }, out),
            Self::Run(group, jobs) => {
                group.write("RUN", out);
                match jobs {
                    JobsToRun::All => push_words(out, &["", "--all"]),
                    JobsToRun::Offsets(offsets) => push_option(out, "offsets", format_number_list(offsets)),
                }
            }
            Self::Cancel(group, jobs) => {
                group.write("CANCEL", out);
                match jobs {
                    JobsToCancel::Offsets(offsets) => {
                        push_option(out, "offsets", format_number_list(offsets));
                    }
                    JobsToCancel::Key(key) => push_encoded_option(out, "key", key),
                }
            }
            Self::Dismiss(group, harms) => {
                group.write("DISMISS", out);
                let words: Vec<_> = harms.iter().map(|harm| harm.word()).collect();
                push_option_if_set(
                    out,
                    "harms",
                    Some(words.join(",")).filter(|words| !words.is_empty()),
                );
            }
            Self::Jobs(group, query) => {
                group.write("JOBS", out);
                push_option_if_set(out, "after-letter", query.after_letter);
                if let Some(text) = &query.find {
                    push_encoded_option(out, "find", text);
                }
                push_option_if_set(out, "state", query.state.map(JobState::word));
                push_option_if_set(out, "after", Some(query.after).filter(|after| *after > 0));
                push_option_if_set(out, "offset", query.offset);
                push_option_if_set(out, "limit", query.limit);
                if let Some(lane) = &query.lane {
                    push_encoded_option(out, "lane", lane);
                }
            }
            Self::Lanes { group, after, limit } => {
                group.write("LANES", out);
                if let Some(lane) = after {
                    push_encoded_option(out, "after", lane);
                }
                push_option(out, "limit", limit);
            }
            Self::Lane { group, lane, changes } => {
                group.write("LANE", out);
                push_encoded_option(out, "lane", lane);
                push_values(out, &changes.values());
            }
            Self::Find { topic, id, before } => {
                push_words(out, &["FIND", topic, id]);
                push_option_if_set(out, "before", *before);
            }
            Self::Taken(group) => group.write("TAKEN", out),
            Self::Hold(group, ms) => {
                group.write("HOLD", out);
                push_option(out, "for", ms);
            }
        }
        out.push(b'\n');
        Ok(())
    }
}

fn check_lane(lane: &str) -> Result<(), LineError> {
    check_key(lane).map_err(|_| BAD_LANE)
}

pub(super) fn push_option_if_set(out: &mut Vec<u8>, name: &str, value: Option<impl std::fmt::Display>) {
    if let Some(value) = value {
        push_option(out, name, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Command;

    #[test]
    fn each_command_is_written_as_it_was_parsed() {
        for line in [
            "QUEUE q",
            "QUEUE q --order key --jitter 0.5 --backoff-crashes-from none --keep-done 0",
            "QUEUES --after q --limit 5",
            "QUEUES --name q",
            "QUEUE q --keep-done 0 --by use",
            "PAUSE t g",
            "RESUME t g",
            "RUN t g --all",
            "RUN t g --nats --offsets 3,1",
            "CANCEL t g --offsets 3,1",
            "CANCEL t g --key a%20b",
            "JOBS t g",
            "JOBS t g --lane a",
            "FIND t m-1 --before 7",
            "HOLD t g --for 500",
            "TAKEN t g",
            "DISMISS t g --harms lost,no_worker",
            "DISMISS t g",
            "JOBS t g --after-letter 0 --find a%20b",
            "LANES t g --after a%20b --limit 5",
            "LANE t g --nats --lane a --weight 3 --max-running none --rate 5/1000 --paused yes",
            "JOBS t g --state lost --after 7 --offset 9 --limit 0",
        ] {
            let (command, mut written) = (JobsCommand::parse(line.as_bytes()).unwrap(), Vec::new());
            command.unwrap().write(&mut written).unwrap();
            assert_eq!(String::from_utf8(written).unwrap(), format!("{line}\n"));
            assert!(
                matches!(Command::parse(line.as_bytes()), Ok(Command::Jobs(_))),
                "{line}"
            );
        }
        assert_eq!(JobsCommand::parse(b"CANCEL t --key"), None);
    }

    #[test]
    fn a_wrong_command_is_refused_with_its_cause() {
        for (line, cause) in [
            ("QUEUE a.*", "single topic"),
            ("QUEUE q --start", "QUEUE <name>"),
            ("QUEUE q --jitter 2", "0 to 1"),
            ("QUEUE q --keep-done 999999999999", "10 years"),
            ("QUEUES --limit 0", "from 1 up"),
            ("PAUSE t g --nats", "NATS client"),
            ("RUN t g", "--all"),
            ("LANE t g --lane a --weight 0", "1 to 1000"),
            ("RUN t g --offsets none", "1 to 10000"),
            ("CANCEL t g --key a --offsets 1", "CANCEL <topic> <group>"),
            ("JOBS t g --state failed", "retrying"),
            ("JOBS t g --limit 1001", "0 to 1000"),
        ] {
            let error = JobsCommand::parse(line.as_bytes()).unwrap().unwrap_err();
            assert!(error.to_string().contains(cause), "{line}: {error}");
        }
    }
}
