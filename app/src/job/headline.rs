//! A job's headline: one sentence that states the job's outcome or what the job waits for, with an explanation below.

use wiber_api::{
    bidi::isolate_bidi,
    board::cause_line,
    words::{count_with_noun, group_digits},
};
use wiber_protocol::{
    job::{Attempt, AttemptOutcome, JobRecord, JobStatus, StepState},
    jobs::Queue,
};

use crate::{
    api::ApiError,
    job_table::{host, is_deferred, state_class},
    markup::{Markup, markup},
    pages,
    ui::{
        clock::{Clock, format_duration},
        parts::text_if,
        sheet::{anchor, bdi},
    },
};

/// The headline shows at most this many characters of an error.
const CAUSE_CHARS: usize = 90;

/// The parts of a job's headline. The headline reads `<job title> <verb> <rest>`.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct HeadlineParts {
    pub class: &'static str,
    pub verb: String,
    pub rest: String,
    pub gloss: Markup,
    /// The end of the explanation below the headline. It changes as time passes, so it contains no links.
    pub ticking: String,
}

fn headline_parts(verb: &str, rest: impl Into<String>, gloss: Markup) -> HeadlineParts {
    HeadlineParts {
        verb: verb.to_owned(),
        rest: rest.into(),
        gloss,
        ..HeadlineParts::default()
    }
}

impl HeadlineParts {
    fn with_ticking(self, ticking: Option<String>) -> Self {
        Self {
            ticking: ticking.unwrap_or_default(),
            ..self
        }
    }
}

/// Returns the headline to show if the latest response contains no job.
pub(super) fn missing_job_headline(
    has_answer: bool,
    error: Option<&ApiError>,
    was_seen: bool,
) -> HeadlineParts {
    let kept =
        markup!("An ended job stays for its queue’s <code>keep_done</code>, or as long as its result.");
    match error.map(|error| error.status) {
        Some(Some(403)) => headline_parts(
            "cannot be shown",
            "",
            markup!("The role look cannot ask for an id, but can open a job from its queue."),
        ),
        Some(Some(400..403 | 404..500)) => headline_parts("cannot be shown", "", Markup::default()),
        Some(_) => headline_parts(
            "cannot be read",
            " at the moment",
            markup!("The page keeps trying."),
        ),
        None if !has_answer => headline_parts("is being looked up", "", markup!("Asking the cluster.")),
        None if was_seen => headline_parts(
            "has gone",
            " from the cluster",
            markup!("{kept} Below is what this page saw last."; kept),
        ),
        None => headline_parts(
            "is not stored",
            "",
            markup!("It has gone, or was never enqueued here. {kept}"; kept),
        ),
    }
}

pub(super) fn job_headline(
    queue_name: &str,
    job: &JobRecord,
    queue: Option<&Queue>,
    clock: Clock,
) -> HeadlineParts {
    let (last, ended) = (
        job.attempts.last(),
        job.ended_ms.map(|ms| format!("It ended {}.", clock.ago(ms))),
    );
    let most = job
        .max_deliveries
        .or(queue.map(|queue| queue.settings.max_deliveries));
    // Hide the attempt limit if the job's message is unavailable, because that message can override the queue's limit.
    // The read-only role `look` cannot see the message (the job id is then empty), and a done job's message might be
    // deleted.
    let most = most.filter(|_| !job.id.is_empty() && job.state != JobStatus::Done);
    let ran = |verb: &str| -> Markup {
        let of = most.map_or_default(|most| format!(" of {}", group_digits(most)));
        last.iter()
            .map(
                |last| markup!("Attempt {}{of} {verb} on {}.", group_digits(last.attempt), worker(last); of, verb),
            )
            .collect()
    };
    let mut all = match job.state {
        JobStatus::Delayed => delayed_headline(job, queue, clock),
        JobStatus::Running => {
            let place = last.map(|last| format!(" on {}", isolate_bidi(host(last))));
            headline_parts("runs", place.unwrap_or_default(), ran("runs"))
                .with_ticking(last.map(|last| format!("It started {}.", clock.ago(last.started_ms))))
        }
        JobStatus::Retrying => retrying_headline(job, &ran("ran"), clock),
        JobStatus::Sleeping => sleeping_headline(job, clock),
        JobStatus::Dead => {
            let kept = text_if(
                job.steps.iter().any(|step| step.state == StepState::Done),
                ", and keeps its finished steps",
            );
            headline_parts(
                "is dead",
                last_attempt_cause(job),
                markup!("{} The job runs again only if somebody retries it{kept}.", ran("ran"); kept),
            )
            .with_ticking(ended)
        }
        JobStatus::Done => {
            let took = job
                .enqueued_ms
                .zip(job.ended_ms)
                .map(|(from, to)| format!(" after {}", format_duration(to - from)));
            headline_parts("is done", took.unwrap_or_default(), ran("succeeded")).with_ticking(ended)
        }
        JobStatus::Cancelled => cancelled_headline(queue_name, job).with_ticking(ended),
        JobStatus::Lost => {
            let gloss =
                markup!("A limit of its topic, its time to live or the cluster’s retention has deleted it.");
            headline_parts("was lost", " before its end", gloss).with_ticking(ended)
        }
        _ => waiting_headline(queue_name, job, queue).with_ticking(
            job.enqueued_ms
                .map(|ms| format!("It was enqueued {}.", clock.ago(ms))),
        ),
    };
    all.class = match all.verb.as_str() {
        // A deferral ends by itself.
        "cannot start" if all.rest.ends_with("is deferred") => "q",
        "cannot start" => "alarm",
        _ => state_class(job),
    };
    all
}

/// Returns an attempt's worker with its host and version.
pub(super) fn worker(attempt: &Attempt) -> Markup {
    if attempt.worker == "pull" {
        return markup!("an unnamed worker");
    }
    let host = attempt
        .worker_host
        .iter()
        .filter(|host| !attempt.worker.starts_with(*host));
    let host = host.map(|host| markup!(" at {}", bdi(host)));
    let version = attempt
        .worker_version
        .iter()
        .map(|version| markup!(", version {}", bdi(version)));
    [anchor(&pages::worker(&attempt.worker), &attempt.worker)]
        .into_iter()
        .chain(host)
        .chain(version)
        .collect()
}

/// Returns why the last attempt ended, with a leading colon. Never falls back to the error of an earlier attempt.
fn last_attempt_cause(job: &JobRecord) -> String {
    let last = job.attempts.last();
    let (error, kind) = last.map_or((&job.error, &job.error_kind), |last| {
        (&last.error, &last.error_kind)
    });
    let cause = match (last.and_then(|last| last.outcome), error) {
        (Some(AttemptOutcome::TimedOut), _) => "its worker did not answer in time".to_owned(),
        (Some(AttemptOutcome::WorkerLost), _) => "its worker crashed or lost its connection".to_owned(),
        (Some(AttemptOutcome::OtherChildren), _) => {
            "it listed other children than in an earlier run".to_owned()
        }
        (_, Some(error)) => cause_line(error, kind.as_deref()),
        (Some(AttemptOutcome::Rejected), None) => "its worker rejected it".to_owned(),
        _ => String::new(),
    };
    let start: String = cause.chars().take(CAUSE_CHARS).collect();
    text_if(
        !start.is_empty(),
        format!(
            ": {}{}",
            isolate_bidi(&start),
            text_if(start.len() < cause.len(), "…")
        ),
    )
}

/// Returns the node's explanation of what blocks the job itself, such as "cannot start, because its queue is paused".
fn blocking_reason(job: &JobRecord) -> Option<&str> {
    job.held_up.as_deref()?.strip_prefix("the job ")
}

/// Turns the node's explanation of why the job is blocked into a headline.
fn blocked_headline(job: &JobRecord, gloss: Markup) -> HeadlineParts {
    let words = blocking_reason(job).unwrap_or("waits until a worker takes it");
    let verb = ["cannot start", "waits"]
        .into_iter()
        .find(|verb| words.starts_with(verb))
        .unwrap_or(words);
    headline_parts(verb, &words[verb.len()..], gloss)
}

fn waiting_headline(queue_name: &str, job: &JobRecord, queue: Option<&Queue>) -> HeadlineParts {
    let load = queue.map(|queue| {
        let (running, waiting) = (
            count_with_noun(queue.counts.running, "running job", "running jobs"),
            count_with_noun(queue.counts.waiting, "waiting job", "waiting jobs"),
        );
        markup!("Its queue has {}, {running} and {waiting}.", count_with_noun(queue.workers, "worker", "workers"); running, waiting)
    });
    let key = job
        .key
        .as_ref()
        .filter(|_| blocking_reason(job).is_some_and(|words| words.contains("its key")));
    let key = key.map(|key| markup!("See {}.", anchor(&pages::search(key), "the jobs with this key")));
    let dead = job.parked_by.as_ref().map(|id| {
        markup!(
            "It waits behind the dead job {}.",
            anchor(&pages::job(queue_name, id, None), id)
        )
    });
    blocked_headline(job, dead.or(key).or(load).unwrap_or_default())
}

fn delayed_headline(job: &JobRecord, queue: Option<&Queue>, clock: Clock) -> HeadlineParts {
    let Some(due_ms) = job.due_ms else {
        let other = match &job.unique {
            Some(name) => markup!(
                "The other job with the name {}",
                anchor(&pages::search(name), name)
            ),
            None => markup!("The other job"),
        };
        return headline_parts(
            "waits",
            " for the job that has its unique name",
            markup!("{other} has started, and must end first."; other),
        );
    };
    let gloss = match queue {
        Some(queue) if queue.settings.paused => "Its queue is paused, which will hold it back then.",
        Some(queue) if queue.workers == 0 => "Its queue has no worker at the moment.",
        _ => "It was enqueued with a delay.",
    };
    headline_parts(
        "is delayed",
        format!(" until {}", clock.format_time(due_ms)),
        Markup::from_part(&gloss),
    )
    .with_ticking(Some(format!("It is due {}.", clock.until(due_ms))))
}

fn retrying_headline(job: &JobRecord, ran: &Markup, clock: Clock) -> HeadlineParts {
    let is_deferred = is_deferred(job);
    let next = job
        .due_ms
        .map(|ms| format!("Its next attempt is due {}.", clock.until(ms)));
    match blocking_reason(job) {
        Some("waits for its next attempt") if is_deferred => headline_parts(
            "was put off",
            " by its worker",
            markup!("{ran} It does not count."; ran),
        ),
        Some("waits for its next attempt") => {
            headline_parts("waits to retry", last_attempt_cause(job), ran.clone())
        }
        _ if is_deferred => blocked_headline(job, markup!("{ran} That worker put the job off."; ran)),
        _ => blocked_headline(
            job,
            markup!("{ran} It failed{}.", last_attempt_cause(job).trim_end_matches('.'); ran),
        ),
    }
    .with_ticking(next)
}

fn sleeping_headline(job: &JobRecord, clock: Clock) -> HeadlineParts {
    let step = job.sleeps_in.clone().unwrap_or_default();
    let asleep = format!(
        "It fell asleep {}, and holds no worker.",
        clock.ago(
            job.attempts
                .last()
                .and_then(|last| last.ended_ms)
                .unwrap_or(step.started_ms)
        )
    );
    let Some(children) = step.children else {
        let end = job.due_ms.map_or("has no timeout".to_owned(), |ms| {
            format!("times out {}", clock.until(ms))
        });
        // The read-only role `look` can see neither the job's id nor the signal's name. So if the id is empty, the name
        // is hidden too.
        let (verb, name) = if job.id.is_empty() {
            ("waits for a signal", String::new())
        } else {
            ("waits for the signal", format!(" “{}”", isolate_bidi(&step.name)))
        };
        return headline_parts(verb, name, Markup::default())
            .with_ticking(Some(format!("{asleep} The wait {end}.")));
    };
    let dead = text_if(
        children.dead > 0,
        format!(
            "{} dead. ",
            count_with_noun(children.dead, "child is", "children are")
        ),
    );
    let held: Markup = job
        .held_up
        .iter()
        .map(|words| markup!("It is held up: {}.", with_child_links(words)))
        .collect();
    let rest = match children.total {
        1 => " for its child".to_owned(),
        total if total == children.open => format!(" for its {} children", group_digits(total)),
        total => format!(
            " for {} of its {} children",
            group_digits(children.open),
            group_digits(total)
        ),
    };
    headline_parts("waits", rest, markup!("{dead}{held}"; dead, held)).with_ticking(Some(asleep))
}

/// If the node's explanation `words` is about a child job, adds links to the child and its queue.
fn with_child_links(words: &str) -> Markup {
    let parts: Vec<_> = words.splitn(6, ' ').collect();
    let ["the", "child", id, "in", queue, cause] = parts[..] else {
        return bdi(words);
    };
    let child = anchor(&pages::job(queue, id, None), "a child");
    markup!("{child} in {} {cause}", anchor(&pages::queue(queue), queue); child, cause)
}

fn cancelled_headline(queue: &str, job: &JobRecord) -> HeadlineParts {
    if let Some(id) = &job.successor {
        let gloss = markup!(
            "Its successor {} has taken its unique name.",
            anchor(&pages::job(queue, id, None), id)
        );
        return headline_parts("was replaced", " by a newer job", gloss);
    }
    let rest = match job.attempts.last().map(|last| (last.outcome, last.attempt)) {
        None => " before it started".to_owned(),
        Some((None | Some(AttemptOutcome::Stopped), _)) => " while it ran".to_owned(),
        Some((Some(AttemptOutcome::Slept), _)) => " after it fell asleep".to_owned(),
        Some((_, count)) => format!(" after {}", count_with_noun(count, "attempt", "attempts")),
    };
    let parent = text_if(job.parent.is_some(), ", or its parent has ended");
    headline_parts(
        "was cancelled",
        rest,
        markup!("A person, a program or a setting (<code>keys</code>, <code>keep_per_key</code>) has cancelled or deleted it{parent}."; parent),
    )
}
