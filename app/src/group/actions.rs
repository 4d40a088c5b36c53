//! The actions on jobs that the board offers. An action that ends jobs asks for confirmation first.

use leptos::prelude::*;
use serde::{Deserialize, Serialize};
use serde_json::json;
use wiber_api::{
    attention::format_job_count,
    board::Handled,
    words::{group_digits, percent_encode},
};
use wiber_protocol::{
    job::{JobPage, Steered},
    jobs::{JobState, MAX_LISTED_JOBS},
};

use super::Group;
use crate::{
    api::ApiError,
    reactive::memo,
    rest::{self, Body},
    ui::{
        controls::{button, focus, text},
        parts::{Operation, span, text_if},
    },
};

/// A filter that selects jobs. An empty text matches all jobs.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(super) struct Filter {
    pub state: JobState,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub kind: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub find: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub lane: String,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum JobSelection {
    /// The offset of a job, or of its dead letter.
    One(u64),
    Matching(Filter),
    /// A single job of a queue: `(API path for job actions, job's id, job's serial number)`. The serial number tells
    /// apart jobs with the same id.
    Job(String, String, Option<u64>),
    /// The jobs of a queue that a query selects.
    Jobs {
        path: String,
        filter: String,
        /// Whether the request's `name` already includes the number of jobs.
        is_counted: bool,
    },
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Request {
    /// The action: `run`, `cancel`, `redrive` or `drop`. For a queue, `redrive` is called `retry`.
    pub verb: &'static str,
    pub chosen: JobSelection,
    /// Describes the jobs for the user, such as "job 7".
    pub name: String,
}

/// Returns a phrase for all `count` jobs in `state`, such as "the dead job" if there is only one.
pub(super) fn all_jobs_phrase(count: u64, state: &str) -> String {
    match count {
        1 => format!("the {state} job"),
        _ => format!("all {} {state}", group_digits(count)),
    }
}

/// Returns the actions that are offered for jobs in `state`.
pub(super) fn action_verbs(state: JobState, is_queue: bool) -> &'static [&'static str] {
    match state {
        JobState::Waiting | JobState::Running => &["cancel"],
        JobState::Retrying => &["run", "cancel"],
        JobState::Dead if is_queue => &["retry", "drop"],
        JobState::Dead => &["redrive", "drop"],
        _ => &[],
    }
}

pub(super) fn label(verb: &str) -> &str {
    if verb == "run" { "run now" } else { verb }
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ActionCounts {
    #[serde(alias = "run", alias = "cancelled", alias = "redriven", alias = "dropped")]
    count: u64,
    more: bool,
    outdated: u64,
    skipped: u64,
}

/// Sends the action in `request`. Skips jobs that were published after `until_ms` or became dead after it, because the
/// user has not seen those jobs.
pub(super) async fn send(group_path: String, request: Request, until_ms: i64) -> Result<String, ApiError> {
    let (verb, mut all) = (request.verb, ActionCounts::default());
    let told = move |count| match (verb, count) {
        (_, 0) => "Nothing changed: no such job is left.".to_owned(),
        ("run", _) => format!("Made {} due now.", format_job_count(count)),
        ("redrive", _) => format!("Redrove {}.", format_job_count(count)),
        ("retry", _) => format!("Retried {}.", format_job_count(count)),
        ("drop", _) => format!("Dropped {}.", format_job_count(count)),
        _ => format!("Cancelled {}.", format_job_count(count)),
    };
    let after = |count, error: ApiError| ApiError::new(text_if(count > 0, told(count) + " ") + &error.detail);
    let steering = if matches!(verb, "cancel" | "drop") {
        "cancel"
    } else {
        "retry"
    };
    let verb = if verb == "retry" { "redrive" } else { verb };
    match request.chosen {
        JobSelection::Job(path, id, serial) => {
            let body = Body::json(&json!({ "id": id, "serial": serial }));
            all = rest::send("POST", &format!("{path}/{steering}"), Some(body)).await?;
        }
        JobSelection::Jobs { path, filter, .. } => {
            let mut position = Some(String::new());
            while let Some(next) = position {
                let path = format!("{path}/{steering}?{filter}&until_ms={until_ms}{next}");
                let step: Steered = rest::send("POST", &path, None)
                    .await
                    .map_err(|error| after(all.count, error))?;
                all.count += step.count;
                all.skipped += step.skipped;
                position = step.next.map(|next| format!("&next={}", percent_encode(&next)));
            }
        }
        JobSelection::One(offset) => {
            let body = Body::json(&json!({ "offsets": [offset] }));
            all = rest::send("POST", &format!("{group_path}/{verb}"), Some(body)).await?;
        }
        // To redrive (retry) all dead jobs, use the group's `all` request, because it handles two special cases. It
        // skips dead letters from an earlier topic of the same name. It also unblocks the key of a dead job even if the
        // job's dead letter was deleted.
        JobSelection::Matching(filter)
            if verb == "redrive"
                && filter
                    == (Filter {
                        state: JobState::Dead,
                        ..Filter::default()
                    }) =>
        {
            all = rest::send(
                "POST",
                &format!("{group_path}/{verb}"),
                Some(Body::json(&json!({ "all": true }))),
            )
            .await?;
        }
        JobSelection::Matching(filter) => {
            let (mut body, mut next) = (json!(filter), Some(0));
            body["action"] = if verb == "drop" { "cancel" } else { verb }.into();
            body["until_ms"] = until_ms.into();
            while let Some(position) = next.filter(|_| !all.more) {
                body["after"] = position.into();
                let answer =
                    rest::send("POST", &format!("{group_path}/matching"), Some(Body::json(&body))).await;
                let step: Handled = answer.map_err(|error| after(all.count, error))?;
                (all.count, all.more, next) = (all.count + step.count, step.is_full, step.next_after);
                all.outdated += step.outdated;
                all.skipped += step.skipped;
            }
        }
    }
    Ok(with_skipped_note(&all, told(all.count)))
}

/// Appends a note about the skipped jobs to the message `told`.
fn with_skipped_note(all: &ActionCounts, told: String) -> String {
    let left_out = text_if(
        all.outdated > 0,
        format!(
            " Left out {} of a deleted topic of this name.",
            format_job_count(all.outdated)
        ),
    ) + &text_if(
        all.skipped > 0,
        format!(
            " Left out {} whose unique name another job has.",
            format_job_count(all.skipped)
        ),
    );
    match all {
        ActionCounts { count: 0, .. } if !left_out.is_empty() => left_out.trim_start().to_owned(),
        ActionCounts {
            count: 0, more: true, ..
        } => "Too many jobs are open: try again later.".to_owned(),
        _ => {
            told + &left_out
                + &text_if(
                    all.more,
                    " Too many jobs are open: repeat this later for the rest.",
                )
        }
    }
}

/// Counts the matching jobs, and returns the count as text. A long search stops early.
async fn count(group_path: String, chosen: JobSelection, until_ms: i64) -> Result<String, ApiError> {
    const MAX_COUNT_REQUESTS: usize = 10;
    let filter = match chosen {
        JobSelection::One(_) | JobSelection::Job(..) => return Ok(format_job_count(1)),
        JobSelection::Jobs { path, filter, .. } => {
            let page: JobPage = rest::get(&format!(
                "{path}?{filter}&until_ms={until_ms}&limit={MAX_LISTED_JOBS}"
            ))
            .await?;
            return Ok(text_if(page.next.is_some(), "at least ") + &format_job_count(page.jobs.len() as u64));
        }
        JobSelection::Matching(filter) => filter,
    };
    let (mut body, mut count) = (json!(filter), 0);
    (body["action"], body["until_ms"]) = ("count".into(), until_ms.into());
    for _ in 0..MAX_COUNT_REQUESTS {
        let step: Handled =
            rest::send("POST", &format!("{group_path}/matching"), Some(Body::json(&body))).await?;
        count += step.count;
        let Some(after) = step.next_after else {
            return Ok(format_job_count(count));
        };
        body["after"] = after.into();
    }
    Ok(format!("at least {}", format_job_count(count)))
}

/// The state of the job actions on a group's page. Only one action runs at a time.
#[derive(Clone, Copy)]
pub(super) struct Actions {
    group: Group,
    pub operation: Operation,
    /// The request that awaits the user's confirmation, and its `until_ms` cutoff.
    asked: RwSignal<Option<(Request, i64)>>,
    /// Fires after each action, so that the job lists reload.
    pub ended: Trigger,
}

impl Actions {
    pub(super) fn new(group: Group) -> Self {
        Self {
            group,
            operation: Operation::default(),
            asked: RwSignal::new(None),
            ended: Trigger::new(),
        }
    }

    pub(super) fn request(self, request: Request) {
        // Act only on jobs that the user could have seen: those up to the time of the displayed report. Add a second,
        // because the report's data can be up to a second old.
        let until_ms = self.group.all.read(|topic| topic.at_ms) + 1_000;
        if matches!(request.verb, "cancel" | "drop") {
            self.operation.result.set(None);
            self.add_count(&request, until_ms);
            self.asked.set(Some((request, until_ms)));
            request_animation_frame(|| focus(".board-question .word"));
        } else {
            self.run(send(self.group.api_path(), request, until_ms));
        }
    }

    /// Adds the number of affected jobs to the confirmation question, unless the question already says how many there
    /// are.
    fn add_count(self, request: &Request, until_ms: i64) {
        let is_counted = match &request.chosen {
            JobSelection::One(_) | JobSelection::Job(..) => true,
            JobSelection::Jobs { is_counted, .. } => *is_counted,
            JobSelection::Matching(filter) => {
                !request.name.starts_with(&format!("all {}", filter.state.word()))
            }
        };
        if is_counted {
            return;
        }
        let (counting, request) = (
            count(self.group.api_path(), request.chosen.clone(), until_ms),
            request.clone(),
        );
        leptos::task::spawn_local(async move {
            let count = counting
                .await
                .unwrap_or_else(|error| format!("not counted: {}", error.detail));
            self.asked.try_update(|asked| {
                if let Some((open, _)) = asked.as_mut().filter(|(open, _)| *open == request) {
                    open.name = format!("{} ({count})", open.name);
                }
            });
        });
    }

    /// Cancels a pending confirmation question.
    pub(super) fn cancel_confirmation(self) {
        self.asked.set(None);
    }

    pub(super) fn run(self, request: impl Future<Output = Result<String, ApiError>> + 'static) {
        self.asked.set(None);
        self.operation.start(async move {
            let result = request.await;
            self.group.all.report.reload();
            self.ended.notify();
            result
        });
    }

    /// Renders the confirmation question, or the result of the last action.
    pub(super) fn view(self) -> AnyView {
        let words = move |words: fn(&Request) -> String| {
            move || {
                self.asked
                    .read()
                    .as_ref()
                    .map_or_default(|(request, _)| words(request))
            }
        };
        let parts = vec![
            span(
                "",
                memo(words(|of| {
                    format!("Really {} {}? This cannot be undone.", of.verb, of.name)
                })),
            ),
            button(
                "btn alarm",
                text(words(|of| format!("Yes, {}", of.verb))),
                move || {
                    if let Some((request, until_ms)) = self.asked.get() {
                        self.run(send(self.group.api_path(), request, until_ms));
                    }
                },
            ),
            button("word", text(words(|_| "no".to_owned())), move || {
                self.asked.set(None);
            }),
            self.operation.note(),
        ];
        view! { <div class="sheet-form board-question" class:is-asking=move || self.asked.read().is_some()>{parts}</div> }.into_any()
    }
}
