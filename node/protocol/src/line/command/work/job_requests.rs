//! The commands that read, await, retry and cancel a queue's jobs by id. Also defines the replies to all commands about
//! single jobs.

use serde::{Deserialize, Serialize};

use super::{
    super::words::{
        check_id, check_key, check_topic, ensure, next_word, parse_number, percent_decode, push_option,
        push_words, take_topic, take_word,
    },
    LineError, Options,
    job_words::{BAD_LIMIT, BAD_STATE, BAD_UNIQUE, check_name, push_text},
    jobs::{BAD_FIND, push_option_if_set},
    steps::StepRequest,
};
use crate::{
    job::{
        ChildPage, Enqueued, Figures, JobFilter, JobPage, JobRecord, JobRef, JobStatus, MAX_NAME_BYTES,
        MAX_WORKER_SCHEDULES, Steered, Steering, StepPage, Stepped, WorkerInfo, WorkerList, WorkerTerms,
    },
    jobs::{LISTED_JOBS, MAX_FIND_BYTES, MAX_LISTED_JOBS},
    line::{
        RecordDetails,
        headers::{push_encoded, push_encoded_option},
        push_fmt,
    },
};

const USAGE_FORMAT: LineError = LineError::Usage("FORMAT");
const USAGE_WORKER: LineError = LineError::Usage(
    "WORKER <name> [--version <version>] [--host <host>] [--steps] [--schedule <name>]..., with up to 64 schedules",
);
const USAGE_WORKERS: LineError = LineError::Usage("WORKERS [--queue <queue>] [--name <worker>]");
const USAGE_FIGURES: LineError = LineError::Usage("FIGURES [--queue <queue>] [--after <queue>]");
const USAGE_JOB: LineError =
    LineError::Usage("JOB <queue> <id> [--serial <n>] [--retry | --cancel [--kill]]");
const USAGE_OUTLINE: LineError =
    LineError::Usage("OUTLINE <queue> [--id <id>] [--serial <n>], with at least one option");
const USAGE_SEARCH: LineError = LineError::Usage(
    "SEARCH <queue> [--state <state>] [--name <name>] [--key <key>] [--lane <lane>] [--kind <kind>] [--unique <name>] [--find <text>] [--since-ms <ms>] [--until-ms <ms>] [--next <next>] [--visits <n>] [--limit <n> | --retry | --cancel]",
);
const USAGE_WAIT: LineError = LineError::Usage("WAIT <queue> <id> --tag <n> [--serial <n>] [--ahead]");
const USAGE_UNWAIT: LineError = LineError::Usage("UNWAIT <tag>");
const USAGE_CRASHED: LineError = LineError::Usage("CRASHED <queue> [--reported <ticket>]");
const BAD_NEXT: LineError =
    LineError::Usage("next is the value that the previous answer had under this name");

/// A request about the jobs of a queue. All variants except `Format`, `Leader`, `Worker` and `Workers` need log format
/// 5.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum JobRequest {
    /// Asks for the cluster's log format.
    Format,
    /// Asks for the leader's address. A worker that connects there saves a network hop for each job.
    Leader,
    /// Identifies the worker on this connection. The description applies to the connection's later memberships and
    /// pulls.
    Worker(WorkerInfo),
    Workers {
        queue: Option<String>,
        name: Option<String>,
    },
    Figures {
        queue: Option<String>,
        after: Option<String>,
    },
    Get {
        queue: String,
        job: JobRef,
    },
    /// Like `Get`, but omits the fields that a node would have to read from its log. `job` can identify the job by its
    /// serial number instead of its id.
    Outline {
        queue: String,
        job: JobRef,
    },
    Steer {
        queue: String,
        job: JobRef,
        steering: Steering,
    },
    Search {
        queue: String,
        filter: JobFilter,
        limit: u64,
    },
    /// Retries or cancels the next batch of the jobs that a filter selects.
    SteerAll {
        queue: String,
        filter: JobFilter,
        steering: Steering,
    },
    /// Asks the node to send [`JobReply::Ended`] with this `tag` when the job has ended. If `is_ahead` is true, the
    /// wait can begin before the job is stored.
    Wait {
        queue: String,
        job: JobRef,
        tag: u64,
        is_ahead: bool,
    },
    Unwait {
        tag: u64,
    },
    /// Takes the next crashed job (one that died without an answer from its worker), in order to report it. With
    /// `reported`, it only confirms that the crash with that ticket was reported.
    Crashed {
        queue: String,
        reported: Option<u64>,
    },
    Steps {
        queue: String,
        request: StepRequest,
    },
    /// Cancels a job, and asks its worker to kill the handler's process. It needs log format 6.
    Kill {
        queue: String,
        job: JobRef,
    },
}

impl Options<'_> {
    fn take_steering(&mut self) -> Option<Steering> {
        let retry = self.take("--retry").map(|_| Steering::Retry);
        retry.or_else(|| self.take("--cancel").map(|_| Steering::Cancel))
    }
}

impl JobFilter {
    fn from_options(options: &mut Options<'_>) -> Result<Self, LineError> {
        Ok(Self {
            state: options.take_parsed("--state", |word| JobStatus::named(word).ok_or(BAD_STATE))?,
            name: options.take_parsed("--name", percent_decode)?,
            key: options.take_parsed("--key", percent_decode)?,
            lane: options.take_parsed("--lane", percent_decode)?,
            kind: options.take_parsed("--kind", percent_decode)?,
            unique: options.take_parsed("--unique", percent_decode)?,
            find: options.take_parsed("--find", percent_decode)?,
            since_ms: options.take_millis("--since-ms")?,
            until_ms: options.take_millis("--until-ms")?,
            next: options.take("--next").map(str::to_owned),
            visits: options.take_number("--visits")?,
        })
    }

    /// Parses the cursor `next` into the three numbers that say where the search continues.
    #[doc(hidden)]
    pub fn position(&self) -> Result<[u64; 3], LineError> {
        let Some(next) = &self.next else {
            return Ok([u64::MAX; 3]);
        };
        let numbers: Result<Vec<_>, _> = next.splitn(3, '-').map(parse_number).collect();
        numbers
            .ok()
            .and_then(|numbers| numbers.try_into().ok())
            .ok_or(BAD_NEXT)
    }

    /// Returns the filter's unique name if the filter selects only jobs that currently hold this name. The node can
    /// then use an index instead of a scan.
    #[doc(hidden)]
    pub fn held_name(&self) -> Option<&str> {
        self.unique
            .as_deref()
            .filter(|_| !self.state.is_some_and(JobStatus::has_ended))
    }

    /// Checks that the filter's texts have valid lengths, and that the paging position `next` is well formed.
    pub fn check(&self) -> Result<(), LineError> {
        self.name.as_deref().map_or(Ok(()), check_name)?;
        self.key.as_deref().map_or(Ok(()), check_key)?;
        self.lane.as_deref().map_or(Ok(()), check_key)?;
        self.kind.as_deref().map_or(Ok(()), check_name)?;
        if let Some(name) = &self.unique {
            ensure((1..=MAX_NAME_BYTES).contains(&name.len()), BAD_UNIQUE)?;
        }
        ensure(
            self.find
                .as_ref()
                .is_none_or(|text| (1..=MAX_FIND_BYTES).contains(&text.len())),
            BAD_FIND,
        )?;
        self.position().map(drop)
    }

    fn write(&self, queue: &str, out: &mut Vec<u8>) {
        push_words(out, &["SEARCH", queue]);
        push_option_if_set(out, "state", self.state.map(JobStatus::word));
        push_text(out, "name", self.name.as_deref());
        push_text(out, "key", self.key.as_deref());
        push_text(out, "lane", self.lane.as_deref());
        push_text(out, "kind", self.kind.as_deref());
        push_text(out, "unique", self.unique.as_deref());
        push_text(out, "find", self.find.as_deref());
        push_option_if_set(out, "since-ms", self.since_ms);
        push_option_if_set(out, "until-ms", self.until_ms);
        push_option_if_set(out, "next", self.next.as_ref());
        push_option_if_set(out, "visits", self.visits);
    }
}

impl JobRequest {
    /// Parses a line without its end. Returns `None` for another verb.
    pub fn parse(line: &[u8]) -> Option<Result<Self, LineError>> {
        let (verb, rest) = next_word(str::from_utf8(line).ok()?);
        let parsed = match verb {
            "FORMAT" => Self::parse_with_options(rest, USAGE_FORMAT, |_| Ok(Self::Format)),
            "LEADER" => Self::parse_with_options(rest, LineError::Usage("LEADER"), |_| Ok(Self::Leader)),
            "WORKER" => Self::parse_worker(rest),
            "WORKERS" => Self::parse_with_options(rest, USAGE_WORKERS, |options| {
                Ok(Self::Workers {
                    queue: options.take("--queue").map(str::to_owned),
                    name: options.take_parsed("--name", percent_decode)?,
                })
            }),
            "FIGURES" => Self::parse_with_options(rest, USAGE_FIGURES, |options| {
                let [queue, after] = ["--queue", "--after"].map(|name| options.take(name).map(str::to_owned));
                Ok(Self::Figures { queue, after })
            }),
            "JOB" => Self::parse_job_request(rest, USAGE_JOB, |queue, job, options| {
                Ok(match options.take_steering() {
                    Some(Steering::Cancel) if options.take("--kill").is_some() => Self::Kill { queue, job },
                    Some(steering) => Self::Steer { queue, job, steering },
                    None => Self::Get { queue, job },
                })
            }),
            "OUTLINE" => Self::parse_outline(rest),
            "SEARCH" => take_topic(rest, USAGE_SEARCH).and_then(|(queue, rest)| {
                Self::parse_with_options(rest, USAGE_SEARCH, |options| {
                    let (queue, filter) = (queue.to_owned(), JobFilter::from_options(options)?);
                    Ok(match options.take_steering() {
                        Some(steering) => Self::SteerAll {
                            queue,
                            filter,
                            steering,
                        },
                        None => Self::Search {
                            queue,
                            filter,
                            limit: options.take_number("--limit")?.unwrap_or(LISTED_JOBS),
                        },
                    })
                })
            }),
            "WAIT" => Self::parse_job_request(rest, USAGE_WAIT, |queue, job, options| {
                let (tag, is_ahead) = (
                    options.take_number("--tag")?.ok_or(USAGE_WAIT)?,
                    options.take("--ahead").is_some(),
                );
                Ok(Self::Wait {
                    queue,
                    job,
                    tag,
                    is_ahead,
                })
            }),
            "CRASHED" => take_topic(rest, USAGE_CRASHED).and_then(|(queue, rest)| {
                Self::parse_with_options(rest, USAGE_CRASHED, |options| {
                    Ok(Self::Crashed {
                        queue: queue.to_owned(),
                        reported: options.take_number("--reported")?,
                    })
                })
            }),
            "STEPS" | "CHILDREN" | "SIGNAL" => {
                StepRequest::parse(verb, rest).map(|(queue, request)| Self::Steps { queue, request })
            }
            "UNWAIT" => parse_number(rest.trim())
                .map(|tag| Self::Unwait { tag })
                .map_err(|_| USAGE_UNWAIT),
            _ => return None,
        };
        Some(parsed.and_then(|request| request.check().map(|()| request)))
    }

    fn parse_outline(rest: &str) -> Result<Self, LineError> {
        let (queue, rest) = take_topic(rest, USAGE_OUTLINE)?;
        Self::parse_with_options(rest, USAGE_OUTLINE, |options| {
            let id = options.take("--id").unwrap_or_default().to_owned();
            let (queue, serial) = (queue.to_owned(), options.take_number("--serial")?);
            Ok(Self::Outline {
                queue,
                job: JobRef { id, serial },
            })
        })
    }

    fn parse_worker(rest: &str) -> Result<Self, LineError> {
        let mut words = rest.split_whitespace();
        let mut worker = WorkerInfo {
            name: percent_decode(words.next().ok_or(USAGE_WORKER)?)?,
            ..WorkerInfo::default()
        };
        while let Some(option) = words.next() {
            if option == "--steps" {
                worker.knows_steps = true;
                continue;
            }
            let value = percent_decode(words.next().ok_or(USAGE_WORKER)?)?;
            match option {
                "--version" if worker.version.is_none() => worker.version = Some(value),
                "--host" if worker.host.is_none() => worker.host = Some(value),
                "--schedule" if worker.schedules.len() < MAX_WORKER_SCHEDULES => worker.schedules.push(value),
                _ => return Err(USAGE_WORKER),
            }
        }
        Ok(Self::Worker(worker))
    }

    fn parse_job_request(
        rest: &str,
        usage: LineError,
        request: impl FnOnce(String, JobRef, &mut Options<'_>) -> Result<Self, LineError>,
    ) -> Result<Self, LineError> {
        let (queue, rest) = take_word(rest, usage)?;
        let (id, rest) = take_word(rest, usage)?;
        Self::parse_with_options(rest, usage, |options| {
            let job = JobRef {
                id: id.to_owned(),
                serial: options.take_number("--serial")?,
            };
            request(queue.to_owned(), job, options)
        })
    }

    fn parse_with_options(
        rest: &str,
        usage: LineError,
        request: impl FnOnce(&mut Options<'_>) -> Result<Self, LineError>,
    ) -> Result<Self, LineError> {
        let mut options = Options::parse(rest, usage)?;
        let request = request(&mut options)?;
        ensure(options.given.is_empty(), usage).map(|()| request)
    }

    /// Checks that the request's names are valid and its values are within their limits.
    pub fn check(&self) -> Result<(), LineError> {
        match self {
            Self::Format | Self::Leader | Self::Unwait { .. } => Ok(()),
            Self::Workers { queue, name } => {
                name.as_deref().map_or(Ok(()), check_name)?;
                queue.as_deref().map_or(Ok(()), check_topic)
            }
            Self::Figures { queue, after } => {
                queue.iter().chain(after).try_for_each(|name| check_topic(name))
            }
            Self::Crashed { queue, .. } => check_topic(queue),
            Self::Steps { queue, request } => check_topic(queue).and(request.check()),
            Self::Worker(worker) => {
                ensure(worker.schedules.len() <= MAX_WORKER_SCHEDULES, USAGE_WORKER)?;
                let mut texts = worker
                    .schedules
                    .iter()
                    .chain(&worker.version)
                    .chain(&worker.host)
                    .chain([&worker.name]);
                texts.try_for_each(|text| check_name(text))
            }
            Self::Outline { queue, job } if job.id.is_empty() => {
                check_topic(queue).and(ensure(job.serial.is_some(), USAGE_OUTLINE))
            }
            Self::Get { queue, job }
            | Self::Outline { queue, job }
            | Self::Steer { queue, job, .. }
            | Self::Kill { queue, job }
            | Self::Wait { queue, job, .. } => check_topic(queue).and(check_id(&job.id)),
            Self::Search { queue, filter, limit } => {
                ensure((1..=MAX_LISTED_JOBS).contains(limit), BAD_LIMIT)?;
                check_topic(queue).and(filter.check())
            }
            Self::SteerAll { queue, filter, .. } => check_topic(queue).and(filter.check()),
        }
    }

    /// Appends the line, with its line end.
    pub fn write(&self, out: &mut Vec<u8>) -> Result<(), LineError> {
        self.check()?;
        match self {
            Self::Format => push_words(out, &["FORMAT"]),
            Self::Leader => push_words(out, &["LEADER"]),
            Self::Worker(worker) => {
                push_words(out, &["WORKER "]);
                push_encoded(out, &worker.name);
                push_text(out, "version", worker.version.as_deref());
                push_text(out, "host", worker.host.as_deref());
                if worker.knows_steps {
                    push_words(out, &["", "--steps"]);
                }
                for schedule in &worker.schedules {
                    push_encoded_option(out, "schedule", schedule);
                }
            }
            Self::Get { queue, job } | Self::Steer { queue, job, .. } | Self::Kill { queue, job } => {
                push_words(out, &["JOB", queue, &job.id]);
                push_option_if_set(out, "serial", job.serial);
            }
            Self::Search { queue, filter, limit } => {
                filter.write(queue, out);
                push_option(out, "limit", limit);
            }
            Self::Outline { queue, job } => {
                push_words(out, &["OUTLINE", queue]);
                push_option_if_set(out, "id", Some(&job.id).filter(|id| !id.is_empty()));
                push_option_if_set(out, "serial", job.serial);
            }
            Self::SteerAll { queue, filter, .. } => filter.write(queue, out),
            Self::Wait {
                queue,
                job,
                tag,
                is_ahead,
            } => {
                push_words(out, &["WAIT", queue, &job.id]);
                push_option(out, "tag", tag);
                push_option_if_set(out, "serial", job.serial);
                if *is_ahead {
                    push_words(out, &["", "--ahead"]);
                }
            }
            Self::Workers { queue, name } => {
                push_words(out, &["WORKERS"]);
                push_option_if_set(out, "queue", queue.as_ref());
                push_text(out, "name", name.as_deref());
            }
            Self::Figures { queue, after } => {
                push_words(out, &["FIGURES"]);
                push_option_if_set(out, "queue", queue.as_ref());
                push_option_if_set(out, "after", after.as_ref());
            }
            Self::Crashed { queue, reported } => {
                push_words(out, &["CRASHED", queue]);
                push_option_if_set(out, "reported", *reported);
            }
            Self::Steps { queue, request } => request.write(queue, out),
            Self::Unwait { tag } => push_fmt(out, format_args!("UNWAIT {tag}")),
        }
        out.extend_from_slice(match self {
            Self::Steer { steering, .. } | Self::SteerAll { steering, .. } => match steering {
                Steering::Retry => b" --retry\n",
                Steering::Cancel => b" --cancel\n",
            },
            Self::Kill { .. } => b" --cancel --kill\n",
            _ => b"\n",
        });
        Ok(())
    }
}

/// A reply about jobs. Its line is `OK <word> <JSON>`, where the word is the variant's name. The exception is `Ended`,
/// whose line is `JOBEND <tag> <JSON>`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum JobReply {
    Format(u32),
    /// The leader's client address, if the leader is a node other than the answering node.
    Leader(Option<String>),
    Worker(WorkerTerms),
    Workers(WorkerList),
    Figures(Figures),
    Enqueued(Enqueued),
    /// `None` if the job is unknown to the cluster or has been deleted.
    Job(Option<Box<JobRecord>>),
    Page(JobPage),
    /// The result of retrying or cancelling jobs. If the request named a single job that the cluster does not know, the
    /// result has no `state`.
    Steered(Steered),
    /// The node has registered the wait with this tag.
    Waiting(u64),
    Unwaited(u64),
    Crashed(Option<Box<Crashed>>),
    Step(Stepped),
    /// `None` if the cluster does not know the job.
    Steps(Option<StepPage>),
    /// A page of the child jobs that a job waits for. `None` if the cluster does not know the job, or the job has no
    /// wait of the requested name.
    Children(Option<ChildPage>),
    /// True if the job received the signal. False if the job is unknown to the cluster.
    Signalled(bool),
    /// Reports that an awaited job has ended: `(tag of the wait, the job's details)`. It can arrive between any two
    /// replies.
    ///
    /// The details omit the job's data, key and attempts. They are `None` if the job is unknown or deleted.
    #[serde(skip)]
    Ended(u64, Option<Box<JobRecord>>),
}

impl JobReply {
    /// Appends the line, with its line end.
    pub fn write(&self, out: &mut Vec<u8>) {
        fn write_json_line(out: &mut Vec<u8>, start: impl std::fmt::Display, document: &impl Serialize) {
            push_fmt(out, format_args!("{start} "));
            serde_json::to_writer(&mut *out, document).expect("the documents have only texts as keys");
            out.push(b'\n');
        }
        match self {
            Self::Format(format) => write_json_line(out, "OK format", format),
            Self::Leader(address) => write_json_line(out, "OK leader", address),
            Self::Worker(terms) => write_json_line(out, "OK worker", terms),
            Self::Workers(list) => write_json_line(out, "OK workers", list),
            Self::Figures(page) => write_json_line(out, "OK figures", page),
            Self::Enqueued(job) => write_json_line(out, "OK enqueued", job),
            Self::Job(job) => write_json_line(out, "OK job", job),
            Self::Crashed(job) => write_json_line(out, "OK crashed", job),
            Self::Step(answer) => write_json_line(out, "OK step", answer),
            Self::Steps(page) => write_json_line(out, "OK steps", page),
            Self::Children(page) => write_json_line(out, "OK children", page),
            Self::Signalled(is_known) => write_json_line(out, "OK signalled", is_known),
            Self::Page(page) => write_json_line(out, "OK page", page),
            Self::Steered(steered) => write_json_line(out, "OK steered", steered),
            Self::Waiting(tag) => write_json_line(out, "OK waiting", tag),
            Self::Unwaited(tag) => write_json_line(out, "OK unwaited", tag),
            Self::Ended(tag, job) => write_json_line(out, format_args!("JOBEND {tag}"), job),
        }
    }

    /// Returns `None` for any other line.
    pub fn parse(line: &str) -> Option<Self> {
        if let Some(rest) = line.strip_prefix("JOBEND ") {
            let (tag, document) = rest.split_once(' ')?;
            return Some(Self::Ended(
                tag.parse().ok()?,
                serde_json::from_str(document).ok()?,
            ));
        }
        let (word, document) = line.strip_prefix("OK ")?.split_once(' ')?;
        serde_json::from_str(&format!(r#"{{"{word}":{document}}}"#)).ok()
    }
}

/// A job that died because its last attempt got no answer. No worker has seen this failure.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Crashed {
    /// Identifies this crash. The worker sends the ticket back to confirm that it has reported the crash.
    pub ticket: u64,
    /// `member_left`, `ack_timeout` or `not_acknowledged`, as in the dead letter.
    pub reason: String,
    pub deliveries: u64,
    pub record: RecordDetails,
}
