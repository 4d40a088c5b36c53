//! The attempts of a job, newest first, each with its worker, its duration and its whole error.

use leptos::prelude::*;
use wiber_api::{board::cause_line, words::group_digits};
use wiber_protocol::job::{Attempt, AttemptOutcome, JobRecord};

use super::{headline::worker, state::Job};
use crate::{
    markup::{Markup, markup},
    reactive::{each_name, memo},
    ui::{
        body::reveal_control_chars,
        clock::format_duration,
        parts::{block, paragraph, section, span, text_if},
        sheet::bdi,
    },
};

/// A job's details include at most this many attempts.
const MAX_KEPT_ATTEMPTS: usize = 11;

/// Returns the CSS class and the label that show how an attempt has ended.
pub(super) fn outcome(attempt: &Attempt) -> (&'static str, &'static str) {
    match attempt.outcome {
        None => ("follower", "runs"),
        Some(AttemptOutcome::Done) => ("committed", "succeeded"),
        Some(AttemptOutcome::Slept) => ("follower", "went to sleep"),
        Some(AttemptOutcome::Deferred) => ("q", "put the job off"),
        Some(AttemptOutcome::Stopped) => ("q", "was stopped"),
        Some(AttemptOutcome::Rejected) => ("alarm", "failed for good"),
        Some(AttemptOutcome::TimedOut) => ("alarm", "timed out"),
        Some(AttemptOutcome::WorkerLost) => ("alarm", "lost its worker"),
        Some(AttemptOutcome::OtherChildren) => ("alarm", "listed other children"),
        Some(_) => ("alarm", "failed"),
    }
}

/// Returns `(key, name, attempt)` for each attempt. The key stays the same when older attempts are dropped. Attempt
/// numbers cannot serve as keys, because they repeat after a sleep or a manual retry.
pub(super) fn keyed_attempts(job: &JobRecord) -> impl DoubleEndedIterator<Item = (String, String, &Attempt)> {
    job.attempts.iter().enumerate().map(|(at, attempt)| {
        let earlier = &job.attempts[..at];
        let twins = earlier
            .iter()
            .filter(|other| other.started_ms == attempt.started_ms)
            .count();
        let again = match earlier
            .last()
            .filter(|before| before.attempt >= attempt.attempt)
            .map(|before| before.outcome)
        {
            None => "",
            Some(Some(AttemptOutcome::Slept | AttemptOutcome::Deferred)) => " (resumed)",
            Some(_) => " (retried)",
        };
        (
            format!("{}-{twins}", attempt.started_ms),
            format!("attempt {}{again}", group_digits(attempt.attempt)),
            attempt,
        )
    })
}

fn traceback(error: &str, kind: Option<&str>, is_open: bool) -> Markup {
    let cause = cause_line(error, kind);
    if cause == error.trim() {
        return markup!("<p>{}</p>", bdi(&cause));
    }
    let summary = if cause.is_empty() { "the error" } else { &cause };
    markup!(
        "<details {}><summary>{}</summary><pre>{}</pre></details>",
        text_if(is_open, "open"),
        bdi(summary),
        reveal_control_chars(error)
    )
}

fn item(job: Job, key: String, is_open: bool) -> AnyView {
    let own = memo(move || {
        let record = job.record.read();
        let found = keyed_attempts(&record).find(|(other, ..)| *other == key);
        found.map_or_default(|(_, name, attempt)| (name, attempt.clone()))
    });
    let head = memo(move || {
        let (name, attempt) = &*own.read();
        let (class, words) = outcome(attempt);
        markup!(r#"<b>{name}</b> <span class="{class}">{words}</span>"#; name, class, words)
    });
    let time = memo(move || {
        let (attempt, clock) = (&own.read().1, job.clock.get());
        let ran_ms = attempt.ended_ms.unwrap_or(clock.now_ms) - attempt.started_ms;
        format!(
            "{} · {}",
            format_duration(ran_ms),
            clock.format_time(attempt.started_ms)
        )
    });
    let error = memo(move || {
        let attempt = &own.read().1;
        attempt
            .error
            .iter()
            .map(|error| traceback(error, attempt.error_kind.as_deref(), is_open))
            .collect()
    });
    let parts = vec![
        block("", head),
        block("q", memo(move || markup!("on {}", worker(&own.read().1)))),
        span("num", time),
        block("job-error", error),
    ];
    view! { <li>{parts}</li> }.into_any()
}

pub(super) fn attempts(job: Job) -> AnyView {
    let keys: Memo<Vec<String>> = memo(move || {
        keyed_attempts(&job.record.read())
            .rev()
            .map(|(key, ..)| key)
            .collect()
    });
    // Expand only the attempt that is newest now. Later attempts stay collapsed, so that they do not push away the
    // traceback that the user is reading.
    let newest = keys.get().into_iter().next();
    let items = each_name(keys, move |key| {
        let is_open = newest.as_ref() == Some(&key);
        item(job, key, is_open)
    });
    let hint = memo(move || match keys.read().len() {
        0 | 1 => String::new(),
        MAX_KEPT_ATTEMPTS.. => "The last ten, and the first.".to_owned(),
        _ => "Newest first.".to_owned(),
    });
    let rest = vec![
        paragraph(
            "job-none",
            memo(move || text_if(keys.read().is_empty(), "No attempt is recorded.")),
        ),
        block(
            "job-error",
            memo(move || {
                job.record
                    .read()
                    .error
                    .iter()
                    .map(|error| traceback(error, None, true))
                    .collect()
            }),
        ),
    ];
    let list = view! { <div class="set"><ol>{items}</ol>{rest}</div> }.into_any();
    section("job-attempts", "Attempts", span("", hint), vec![list])
}
