//! What the board does with jobs. An action that ends jobs asks first.

use leptos::prelude::*;
use serde::{Deserialize, Serialize};
use serde_json::json;
use wiber_api::{attention::jobs, board::Handled};
use wiber_protocol::jobs::JobState;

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

/// Selects jobs. An empty text selects all.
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
pub(super) enum Chosen {
    /// The offset of a job, or of its dead letter.
    One(u64),
    Matching(Filter),
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Request {
    /// `run`, `cancel`, `redrive` or `drop`.
    pub verb: &'static str,
    pub chosen: Chosen,
    /// The jobs in words, such as "job 7".
    pub name: String,
}

/// Returns the verbs for the jobs of a state.
pub(super) fn verbs(state: JobState) -> &'static [&'static str] {
    match state {
        JobState::Waiting | JobState::Running => &["cancel"],
        JobState::Retrying => &["run", "cancel"],
        JobState::Dead => &["redrive", "drop"],
        _ => &[],
    }
}

pub(super) fn label(verb: &str) -> &str {
    if verb == "run" { "run now" } else { verb }
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Counted {
    #[serde(alias = "run", alias = "cancelled", alias = "redriven", alias = "dropped")]
    count: u64,
    more: bool,
    outdated: u64,
    skipped: u64,
}

/// Jobs that are published or die after `until_ms` are spared, because the user has not seen them.
pub(super) async fn send(group_path: String, request: Request, until_ms: i64) -> Result<String, ApiError> {
    let (verb, mut all) = (request.verb, Counted::default());
    let told = |count| match (verb, count) {
        (_, 0) => "Nothing changed: no such job is left.".to_owned(),
        ("run", _) => format!("Made {} due now.", jobs(count)),
        ("redrive", _) => format!("Redrove {}.", jobs(count)),
        ("drop", _) => format!("Dropped {}.", jobs(count)),
        _ => format!("Cancelled {}.", jobs(count)),
    };
    match request.chosen {
        Chosen::One(offset) => {
            let body = Body::json(&json!({ "offsets": [offset] }));
            all = rest::send("POST", &format!("{group_path}/{verb}"), Some(body)).await?;
        }
        // This also skips the letters of a former topic, and frees keys whose letters are deleted.
        Chosen::Matching(filter)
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
        Chosen::Matching(filter) => {
            let (mut body, mut next) = (json!(filter), Some(0));
            body["action"] = if verb == "drop" { "cancel" } else { verb }.into();
            body["until_ms"] = until_ms.into();
            while let Some(after) = next.filter(|_| !all.more) {
                body["after"] = after.into();
                let answer =
                    rest::send("POST", &format!("{group_path}/matching"), Some(Body::json(&body))).await;
                let step: Handled = answer.map_err(|error| {
                    ApiError::new(text_if(all.count > 0, told(all.count) + " ") + &error.detail)
                })?;
                (all.count, all.more, next) = (all.count + step.count, step.is_full, step.next_after);
                all.outdated += step.outdated;
                all.skipped += step.skipped;
            }
        }
    }
    let left_out = text_if(
        all.outdated > 0,
        format!(
            " Left out {} of a deleted topic of this name.",
            jobs(all.outdated)
        ),
    ) + &text_if(
        all.skipped > 0,
        format!(
            " Left out {} whose unique name another job has.",
            jobs(all.skipped)
        ),
    );
    Ok(match all {
        Counted { count: 0, .. } if !left_out.is_empty() => left_out.trim_start().to_owned(),
        Counted {
            count: 0, more: true, ..
        } => "The group takes no more jobs at once: redrive later.".to_owned(),
        _ => {
            told(all.count)
                + &left_out
                + &text_if(
                    all.more,
                    " The group takes no more at once: redrive the rest later.",
                )
        }
    })
}

/// Returns the number of the jobs that match in words. A long search ends early.
async fn count(group_path: String, filter: Filter, until_ms: i64) -> Result<String, ApiError> {
    const REQUESTS: usize = 10;
    let (mut body, mut count) = (json!(filter), 0);
    (body["action"], body["until_ms"]) = ("count".into(), until_ms.into());
    for _ in 0..REQUESTS {
        let step: Handled =
            rest::send("POST", &format!("{group_path}/matching"), Some(Body::json(&body))).await?;
        count += step.count;
        let Some(after) = step.next_after else {
            return Ok(jobs(count));
        };
        body["after"] = after.into();
    }
    Ok(format!("at least {}", jobs(count)))
}

/// The actions of a board, one at a time.
#[derive(Clone, Copy)]
pub(super) struct Actions {
    group: Group,
    pub operation: Operation,
    /// The request that waits for a yes, and the time at which it was made.
    asked: RwSignal<Option<(Request, i64)>>,
    /// Changes after each action, so that the lists load again.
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
        // The page's figures are up to a second old.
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

    /// Adds the number of its jobs to the question, if the name of the request has only their filter.
    fn add_count(self, request: &Request, until_ms: i64) {
        let Chosen::Matching(filter) = &request.chosen else {
            return;
        };
        if !request.name.starts_with(&format!("all {}", filter.state.word())) {
            return;
        }
        let (counting, request) = (
            count(self.group.api_path(), filter.clone(), until_ms),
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

    /// Takes back an open question.
    pub(super) fn withdraw(self) {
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

    /// The line with the question, or with the last result.
    pub(super) fn view(self) -> AnyView {
        let words = move |words: fn(&Request) -> String| {
            move || {
                self.asked
                    .read()
                    .as_ref()
                    .map(|(request, _)| words(request))
                    .unwrap_or_default()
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
