//! The errors of all retrying and dead jobs, by kind.

use leptos::prelude::*;
use wiber_api::{
    attention,
    bidi::isolate_bidi,
    board::{ErrorKind, Errors},
    role::UserRole,
    words::group_digits,
};
use wiber_protocol::{error_kinds::DEFERRED_CAUSE, jobs::JobState};

use super::{
    Group,
    actions::{Actions, Filter, JobSelection, Request, action_verbs, label},
    jobs::href,
};
use crate::{
    markup::{Markup, markup},
    reactive::memo,
    rest::{self, Loaded, Refresh},
    role::has_role,
    ui::{
        controls::{button, text},
        parts::{paragraph, section, text_if},
        sheet::{Columns, Row, action, anchor, bdi, sheet},
    },
};

const COLUMNS: Columns = &[("error-kind", "error"), ("error-jobs", "jobs")];
/// The number of error kinds that are listed until the user asks for more.
const INITIAL_ERROR_KINDS: usize = 4;

pub(super) fn load(group: Group) -> Loaded<Errors> {
    let may_read = has_role(UserRole::Publish);
    rest::load(Refresh::Seconds(2), move || {
        text_if(
            may_read && failed_job_count(group) > 0,
            group.api_path() + "/errors",
        )
    })
}

fn failed_job_count(group: Group) -> u64 {
    group.read(|_, group| {
        group.counts.map_or(0, |counts| {
            counts.retrying.saturating_sub(group.summary.progress().sleeping) + counts.dead
        })
    })
}

/// Leaves out the deferred jobs, because they have not failed.
fn without_deferrals(errors: &Errors) -> Errors {
    let (deferred, kinds): (Vec<_>, Vec<_>) = errors
        .kinds
        .iter()
        .cloned()
        .partition(|of| of.text == DEFERRED_CAUSE && of.dead == 0);
    Errors {
        kinds,
        counted: errors
            .counted
            .saturating_sub(deferred.iter().map(|of| of.retrying).sum()),
        is_complete: errors.is_complete,
    }
}

/// Returns `(state, count, after)` for each state that has jobs with this kind of error. Passing `after` to the job
/// list makes the list start at the first of these jobs.
fn states(of: &ErrorKind) -> impl Iterator<Item = (JobState, u64, u64)> {
    let both = [
        (JobState::Retrying, of.retrying, of.after),
        (JobState::Dead, of.dead, of.after_letter),
    ];
    both.into_iter().filter(|(_, count, _)| *count > 0)
}

fn filter(of: &ErrorKind, state: JobState) -> Filter {
    Filter {
        state,
        kind: of.kind.clone(),
        ..Filter::default()
    }
}

/// Returns the verb and the label of each button for the jobs in `state`. The button that cancels dead jobs is labelled
/// "cancel dead", because the same row can have a "cancel" button for another state.
fn button_actions(group: Group, state: JobState) -> impl Iterator<Item = (&'static str, &'static str)> {
    action_verbs(state, group.is_queue())
        .iter()
        .map(move |&verb| match verb {
            "drop" if group.is_queue() => ("cancel", "cancel dead"),
            _ => (verb, label(verb)),
        })
}

fn row(group: Group, of: &ErrorKind, may_operate: bool) -> Row {
    let lines = states(of).map(|(state, count, after)| {
        let words = format!("{} {}", group_digits(count), state.word());
        let offered = button_actions(group, state).filter(|_| may_operate);
        let buttons: Markup = offered.map(|(_, label)| action(label, &format!("all with “{}”", of.text))).collect();
        markup!("<div class=acts>{} {buttons}</div>", anchor(&href(group, &filter(of, state), after), &words); buttons)
    });
    (of.kind.clone(), vec![bdi(&of.text), lines.collect()])
}

pub(super) fn errors(group: Group, loaded: Loaded<Errors>, actions: Actions) -> AnyView {
    let (may_operate, shows_all) = (has_role(UserRole::Operate), RwSignal::new(false));
    Effect::watch(
        move || actions.ended.track(),
        move |(), _, _| loaded.reload(),
        false,
    );
    let shown = move || {
        if shows_all.get() {
            usize::MAX
        } else {
            INITIAL_ERROR_KINDS
        }
    };
    let failures: Memo<Errors> = memo(move || loaded.read(without_deferrals));
    let rows: Memo<Vec<Row>> = memo(move || {
        failures.with(|errors| {
            errors
                .kinds
                .iter()
                .take(shown())
                .map(|of| row(group, of, may_operate))
                .collect()
        })
    });
    let act = Callback::new(move |(pressed, kind): (String, String)| {
        let request = loaded.read(|errors| {
            let of = errors.kinds.iter().find(|of| of.kind == kind)?;
            states(of).find_map(|(state, count, _)| {
                let (verb, _) = button_actions(group, state).find(|(_, label)| *label == pressed)?;
                let name = format!(
                    "{} with “{}”",
                    attention::format_job_count(count),
                    isolate_bidi(&of.text)
                );
                Some(Request {
                    verb,
                    chosen: JobSelection::Matching(filter(of, state)),
                    name,
                })
            })
        });
        if let Some(request) = request {
            actions.request(request);
        }
    });
    let rest = memo(move || {
        failures.with(|errors| {
            let listed: u64 = errors
                .kinds
                .iter()
                .take(shown())
                .map(|of| of.retrying + of.dead)
                .sum();
            if errors.is_complete {
                text_if(
                    errors.counted > listed,
                    format!(
                        "{} with other errors.",
                        attention::format_job_count(errors.counted - listed)
                    ),
                )
            } else {
                format!(
                    "Counted {} of {} so far.",
                    group_digits(loaded.read(|all| all.counted)),
                    attention::format_job_count(failed_job_count(group))
                )
            }
        })
    });
    let more = text(move || {
        text_if(
            failures.with(|errors| errors.kinds.len() > INITIAL_ERROR_KINDS),
            if shows_all.get() {
                "list fewer"
            } else {
                "list more"
            },
        )
    });
    let content = vec![
        sheet(COLUMNS, rows, memo(move || loaded.error.get().map_or_default(|error| error.detail)), Some(act)),
        view! { <div class="sheet-form small">{paragraph("q", rest)}{button("word", more, move || shows_all.set(!shows_all.get()))}</div> }.into_any(),
    ];
    let section = section(
        "board-errors",
        "Errors by kind",
        "# stands for numbers and ids.".into_any(),
        content,
    );
    view! { <div hidden=move || rows.read().is_empty() && loaded.error.read().is_none()>{section}</div> }
        .into_any()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deferral_is_no_kind_of_error() {
        let kinds = [DEFERRED_CAUSE, "smtp is down"].map(|text| ErrorKind {
            text: text.to_owned(),
            retrying: 2,
            ..ErrorKind::default()
        });
        let shown = without_deferrals(&Errors {
            kinds: kinds.to_vec(),
            counted: 4,
            is_complete: true,
        });
        assert_eq!(shown.kinds, kinds[1..]);
        assert_eq!(shown.counted, 2);
    }
}
