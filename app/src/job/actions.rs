//! The buttons beside a job's headline, and the forms that they open. An open form stays open even if the job's state
//! changes.

use leptos::prelude::*;
use serde::de::IgnoredAny;
use serde_json::json;
use wiber_api::{bidi::isolate_bidi, role::UserRole};
use wiber_protocol::job::{JobRecord, JobStatus, Steered, StepKind, StepState};

use super::{copying::Draft, state::Job};
use crate::{
    api::ApiError,
    reactive::{each_name, memo},
    role::has_role,
    ui::{
        body::is_json,
        controls::{button, field, focus, text},
        parts::{Operation, link_navigator, paragraph, text_if},
    },
};

#[derive(Clone, Copy, PartialEq)]
enum Form {
    Signal,
    Copy,
    Cancel,
}

impl Form {
    /// The class of the button that opens the form.
    fn opener_class(self) -> &'static str {
        ["opens-signal", "opens-copy", "opens-cancel"][self as usize]
    }
}

/// Returns the message that reports the result of a retry or a cancellation. Returns an error if the action had no
/// effect, which can happen if the job's state changed after the page showed it.
pub(super) fn action_result_text(action: &str, answer: &Steered) -> Result<String, ApiError> {
    let state = answer.state.map_or("gone", JobStatus::word);
    match (answer.count, answer.skipped) {
        (0, 0) => Err(ApiError::new(format!(
            "Nothing changed: the job was {state} by then."
        ))),
        (0, _) => Err(ApiError::new(
            "Not retried: another job has its unique name. Retry it when that job has ended.".to_owned(),
        )),
        _ if action == "cancel" => Ok("Cancelled.".to_owned()),
        _ => Ok("The job may start now.".to_owned()),
    }
}

/// When a job last started, and whether it can never start again.
type LastStart = (Option<i64>, bool);

fn last_start(job: &JobRecord) -> LastStart {
    (
        job.attempts.last().map(|last| last.started_ms),
        job.state > JobStatus::Dead,
    )
}

#[derive(Clone, Copy)]
pub(super) struct Actions {
    job: Job,
    open: RwSignal<Option<Form>>,
    operation: Operation,
    /// The job's `LastStart` at the time of the user's last action. The action's success message is hidden once the
    /// job's `LastStart` changes. `None` if the message never expires.
    noted_at: RwSignal<Option<LastStart>>,
}

impl Actions {
    pub(super) fn new(job: Job) -> Self {
        let (operation, noted_at) = (Operation::default(), RwSignal::new(None));
        Effect::new(move |_| {
            let has_moved = noted_at
                .get()
                .is_some_and(|then: LastStart| then != last_start(&job.record.read()));
            if has_moved && matches!(operation.result.get(), Some(Ok(_))) {
                operation.result.set(None);
            }
        });
        Self {
            job,
            open: RwSignal::new(None),
            operation,
            noted_at,
        }
    }

    /// Runs `request`. If it is refused, the form stays open and keeps its input. With `expires`, the success message
    /// disappears when the job next starts or ends.
    fn run(self, expires: bool, request: impl Future<Output = Result<String, ApiError>> + 'static) {
        self.noted_at
            .set(expires.then(|| last_start(&self.job.record.read_untracked())));
        self.operation.start(async move {
            let result = request.await;
            self.job.outline.reload();
            if result.is_ok() {
                self.open.try_set(None);
                focus(".job-answer");
            }
            result
        });
    }

    fn send_action(self, action: &'static str) {
        let address = self.job.address.get_untracked();
        self.run(action == "retry", async move {
            action_result_text(action, &address.post(action, json!({})).await?)
        });
    }

    pub(super) fn buttons(self) -> AnyView {
        let (job, may_operate) = (self.job, has_role(UserRole::Operate));
        let state = move || (job.is_stored.get() && job.may_read).then_some(job.record.read().state);
        let is_open = move || state().is_some_and(|state| state <= JobStatus::Dead);
        let retry = move || match state().filter(|_| may_operate) {
            Some(JobStatus::Dead) => "Retry",
            Some(JobStatus::Retrying) => "Retry now",
            Some(JobStatus::Delayed) if job.record.read().due_ms.is_some() => "Run now",
            _ => "",
        };
        let opener = |form: Form, label: Signal<String>| {
            button(&format!("btn {}", form.opener_class()), label, move || {
                self.operation.result.set(None);
                if self.open.get() != Some(form) {
                    self.open.set(Some(form));
                }
                request_animation_frame(|| focus(".job-form :is(input, textarea, button.word)"));
            })
        };
        let has_data = move || state().is_some() && job.texts.read(|texts| texts.data.is_some());
        let buttons = vec![
            button("btn primary", text(move || retry().to_owned()), move || {
                self.send_action("retry");
            }),
            opener(Form::Signal, text(move || text_if(is_open(), "Signal…"))),
            opener(
                Form::Copy,
                text(move || text_if(has_data(), "Edit and enqueue again…")),
            ),
            opener(
                Form::Cancel,
                text(move || text_if(may_operate && is_open(), "Cancel…")),
            ),
        ];
        view! { <div class="actions">{buttons}</div> }.into_any()
    }

    /// The open form, and the result of the last action.
    pub(super) fn panel(self) -> AnyView {
        let keys = memo(move || {
            self.open
                .get()
                .iter()
                .map(|form| form.opener_class().to_owned())
                .collect()
        });
        let form = each_name(keys, move |_| {
            untrack(|| match self.open.get() {
                Some(Form::Signal) => self.signal_form(),
                Some(Form::Copy) => self.copy_form(),
                _ => self.cancel_form(),
            })
        });
        view! { {form}<div class="job-answer" tabindex="-1">{self.operation.note()}</div> }.into_any()
    }

    fn form(self, label: &'static str, fields: Vec<AnyView>, submit: Box<dyn Fn()>) -> AnyView {
        let close = move || {
            if let Some(form) = self.open.get() {
                focus(&format!(".{}", form.opener_class()));
            }
            self.open.set(None);
            self.operation.result.set(None);
        };
        let submitted = move |event: leptos::ev::SubmitEvent| {
            event.prevent_default();
            submit();
        };
        let pressed = move |event: leptos::ev::KeyboardEvent| {
            if event.key() == "Escape" && !event.is_composing() {
                close();
            }
        };
        view! {
            <form class="sheet-form job-form" aria-label=label on:submit=submitted on:keydown=pressed>
                {fields}<button class="btn primary">{label}</button>{button("word", "close", close)}
            </form>
        }
        .into_any()
    }

    fn cancel_form(self) -> AnyView {
        let question = memo(move || {
            let record = self.job.record.read();
            let has_children = record
                .steps
                .iter()
                .any(|step| step.state == StepState::Open && step.kind == StepKind::Join);
            let children = text_if(has_children, " and the children that it waits for");
            format!(
                "Really cancel this {} job{children}? This cannot be undone.",
                record.state.word()
            )
        });
        self.form(
            "Cancel the job",
            vec![paragraph("", question)],
            Box::new(move || self.send_action("cancel")),
        )
    }

    fn signal_form(self) -> AnyView {
        let mut steps = self.job.record.get().steps.into_iter();
        let wait = steps.rfind(|step| step.kind == StepKind::Wait && step.state == StepState::Open);
        let (name, data) = (
            RwSignal::new(wait.unwrap_or_default().name),
            RwSignal::new("true".to_owned()),
        );
        let hint = memo(move || {
            let kind = if is_json(&data.read()) { "JSON" } else { "text" };
            format!("The data is sent as {kind}. A signal that comes before its wait is kept.")
        });
        let send = move || {
            let (address, name, data) = (self.job.address.get(), name.get(), data.get());
            let asleep = self.job.record.get().sleeps_in;
            let other = asleep.filter(|step| step.kind == StepKind::Wait && step.name != name);
            self.run(other.is_some(), async move {
                if name.is_empty() {
                    return Err(ApiError::new(
                        "Give the name of the signal, as in the handler’s wait.".to_owned(),
                    ));
                }
                let kind = if is_json(&data) {
                    "application/json"
                } else {
                    "text/plain"
                };
                let body = json!({ "name": name, "text": data, "content_type": kind });
                address.post::<IgnoredAny>("signal", body).await?;
                Ok(match other {
                    Some(wait) => format!(
                        "“{}” is kept. The job still waits for “{}”.",
                        isolate_bidi(&name),
                        isolate_bidi(&wait.name)
                    ),
                    None => "The job has the signal.".to_owned(),
                })
            });
        };
        let fields = vec![
            field("signal", "the name of the wait", name),
            field("data", "JSON or text", data),
            paragraph("small q", hint),
        ];
        self.form("Send the signal", fields, Box::new(send))
    }

    fn copy_form(self) -> AnyView {
        let (draft, follow) = (Draft::new(self.job), link_navigator());
        let send = move || {
            let (sending, follow) = (draft.send(), follow.clone());
            self.run(false, async move {
                let copy = sending.await?;
                // Navigate to the new job only if the user has not left this page while the request ran.
                if !self.open.is_disposed() {
                    let original = self.job.address.get_untracked().serial.unwrap_or(0);
                    follow(&format!("{}&copy_of={original}", copy.href()));
                }
                Ok("Enqueued.".to_owned())
            });
        };
        self.form("Enqueue as a new job", draft.fields(), Box::new(send))
    }
}
