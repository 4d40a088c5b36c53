//! The counts of a group's jobs by state, and the list of one state. The URL says which jobs are listed.

mod rows;

use leptos::prelude::*;
use leptos_router::hooks::{use_location, use_navigate};
use wiber_api::{
    attention,
    bidi::isolate_bidi,
    role::UserRole,
    words::{group_digits, percent_encode},
};
use wiber_protocol::{
    group_report::GroupReport,
    jobs::{JobList, JobState},
    progress::Harm,
};

use self::rows::{columns_of, row};
use super::{
    Group,
    actions::{Actions, Filter, JobSelection, Request, action_verbs, all_jobs_phrase, label},
    editing::editor,
    tabs::{bar, tab},
};
use crate::{
    pages,
    reactive::memo,
    rest::{self, Loaded, Refresh},
    role::has_role,
    ui::{
        controls::{self, button, named_field, text},
        parts::{paragraph, parameter, text_if},
        sheet::sheet,
    },
};

const PAGE_JOBS: usize = 10;

/// Returns the link to the job list that starts after the position `after`. A queue's list always starts with the newest
/// job.
pub(super) fn href(group: Group, filter: &Filter, after: u64) -> String {
    let pairs = [
        ("kind", &filter.kind),
        ("find", &filter.find),
        ("lane", &filter.lane),
    ];
    let given = pairs.into_iter().filter(|(_, value)| !value.is_empty());
    let query: String = given
        .flat_map(|(name, value)| ["&", name, "=", &percent_encode(value)].map(str::to_owned))
        .collect();
    let page = pages::group(&group.all.topic.get(), &group.name.get());
    format!(
        "{page}?state={}{query}{}",
        filter.state.word(),
        text_if(after > 0 && !group.is_queue(), format!("&after={after}"))
    )
}

/// Returns the job state that is most worth listing. Prefers the state that shows the group's worst problem, for
/// example `Running` if a job hangs.
pub(super) fn most_relevant_state(group: &GroupReport) -> JobState {
    let first = match group.summary.progress().harms.first() {
        Some(Harm::Lost) => JobState::Lost,
        Some(Harm::Hung) => JobState::Running,
        Some(Harm::Parked | Harm::Dead) => JobState::Dead,
        Some(Harm::NoWorker | Harm::Behind) => JobState::Waiting,
        _ => JobState::Retrying,
    };
    let mut states = [
        first,
        JobState::Retrying,
        JobState::Dead,
        JobState::Waiting,
        JobState::Running,
        JobState::Done,
    ]
    .into_iter();
    states
        .find(|state| count_of(group, *state) > 0)
        .unwrap_or_default()
}

fn count_of(group: &GroupReport, state: JobState) -> u64 {
    let counts = group.counts.unwrap_or_default().by_state().nth(state as usize);
    counts.map_or(0, |(_, count)| count)
}

pub(super) fn tabs(group: Group, filter: Memo<Filter>) -> AnyView {
    let tabs = JobState::ALL.map(|state| {
        let count = memo(move || group.read(|_, group| count_of(group, state)));
        let href = memo(move || {
            href(
                group,
                &Filter {
                    state,
                    lane: filter.read().lane.clone(),
                    ..Filter::default()
                },
                0,
            )
        });
        tab(
            state.into(),
            count,
            href,
            memo(move || filter.read().state == state),
        )
    });
    bar(tabs.into())
}

/// The filter's field, and the buttons for all jobs that match.
fn filter_toolbar(group: Group, filter: Memo<Filter>, list: Loaded<JobList>, actions: Actions) -> AnyView {
    let (typed, navigate, may_operate) = (
        RwSignal::new(filter.get_untracked().find),
        use_navigate(),
        has_role(UserRole::Operate),
    );
    Effect::new(move |_| {
        typed.set(filter.get().find);
        actions.cancel_confirmation();
    });
    let plain = move || Filter {
        state: filter.read().state,
        ..Filter::default()
    };
    let is_filtered = move || filter.get() != plain();
    let name = move || {
        let state = filter.read().state;
        let Filter { kind, find, lane, .. } = filter.get();
        if is_filtered() {
            let parts = [
                text_if(!kind.is_empty(), " with this kind of error"),
                text_if(!lane.is_empty(), format!(" of the lane {}", isolate_bidi(&lane))),
                text_if(
                    !find.is_empty(),
                    format!(" that contain “{}”", isolate_bidi(&find)),
                ),
            ];
            format!("all {} jobs{}", state.word(), parts.concat())
        } else {
            all_jobs_phrase(group.read(|_, group| count_of(group, state)), state.word())
        }
    };
    // False while the user has typed a filter but not applied it. The buttons act on the applied filter, so they would
    // then be misleading.
    let is_applied = move || typed.read().trim() == filter.read().find;
    // Check the count as well as the list. A dead job is still counted after its dead letter was deleted, but it is no
    // longer listed.
    let has_jobs = move || {
        list.read(|list| !list.jobs.is_empty())
            || (!is_filtered() && group.read(|_, group| count_of(group, filter.read().state)) > 0)
    };
    let buttons = [0, 1].map(|at| {
        let verb = move || {
            action_verbs(filter.read().state, group.is_queue())
                .get(at)
                .copied()
                .filter(|_| may_operate && is_applied() && has_jobs())
        };
        button(
            "word",
            text(move || verb().map_or_default(|verb| format!("{}: {}", label(verb), name()))),
            move || {
                if let Some(verb) = verb() {
                    actions.request(Request {
                        verb,
                        chosen: JobSelection::Matching(filter.get()),
                        name: name(),
                    });
                }
            },
        )
    });
    let chips = memo(move || {
        let Filter { kind, lane, .. } = filter.get();
        text_if(!is_applied(), "Enter searches. ")
            + &text_if(!kind.is_empty(), "One kind of error. ")
            + &text_if(!lane.is_empty(), format!("Lane {}.", isolate_bidi(&lane)))
    });
    let submit = move |event: leptos::ev::SubmitEvent| {
        event.prevent_default();
        navigate(
            &href(
                group,
                &Filter {
                    find: typed.get().trim().to_owned(),
                    ..filter.get()
                },
                0,
            ),
            pages::no_scroll_options(),
        );
    };
    view! {
        <form class="sheet-form small" role="search" on:submit=submit hidden=!has_role(UserRole::Publish)>
            <input type="hidden" name="state" value=move || filter.read().state.word() />
            {named_field(Some("find"), "find", "key, id, body or error", typed)}
            {crate::ui::parts::span("q", chips)}
            {controls::link("show all", text(move || text_if(is_filtered(), href(group, &plain(), 0))))}
            {buttons.into_iter().collect::<Vec<_>>()}
        </form>
    }
    .into_any()
}

fn empty_list_text(group: &GroupReport, filter: &Filter, list: Option<&JobList>) -> String {
    let (word, count) = (filter.state.word(), count_of(group, filter.state));
    match list {
        None => "Asking the cluster.".to_owned(),
        Some(list) if list.next_after.is_some() => "None so far. The next page searches on.".to_owned(),
        _ if count == 0 => format!("No job is {word}."),
        _ if filter.state > JobState::Dead && filter.find.is_empty() => {
            format!(
                "The cluster remembers no more of the {} that are {word}.",
                attention::format_job_count(count)
            )
        }
        _ => "No further job matches.".to_owned(),
    }
}

/// Returns the filter of the URL.
pub(super) fn filter(group: Group) -> Memo<Filter> {
    let (search, usual) = (
        use_location().search,
        untrack(|| group.read(|_, group| most_relevant_state(group))),
    );
    memo(move || {
        let [state, kind, find, lane] =
            ["state", "kind", "find", "lane"].map(|name| parameter(&search.read(), name));
        Filter {
            state: JobState::ALL
                .into_iter()
                .find(|known| known.word() == state)
                .unwrap_or(usual),
            kind,
            find,
            lane,
        }
    })
}

pub(super) fn list(group: Group, filter: Memo<Filter>, actions: Actions) -> AnyView {
    let (search, edited) = (use_location().search, RwSignal::new(None));
    let rights = [UserRole::Publish, UserRole::Operate].map(has_role);
    let after = memo(move || parameter(&search.read(), "after").parse().unwrap_or(0_u64));
    let list = rest::load::<JobList>(Refresh::Seconds(1), move || {
        let query = href(group, &filter.read(), 0)
            .rsplit('?')
            .next()
            .unwrap_or_default()
            .to_owned();
        let by = text_if(filter.read().state == JobState::Dead, "_letter");
        let path = format!(
            "{}/jobs?{query}&after{by}={}&limit={PAGE_JOBS}",
            group.api_path(),
            after.get()
        );
        text_if(group.read(|_, group| group.counts.is_some()), path)
    });
    Effect::watch(
        move || actions.ended.track(),
        move |(), _, _| list.reload(),
        false,
    );
    let rows = memo(move || {
        group.read(|topic, report| {
            list.read(|list| {
                let jobs = list.jobs.iter().filter(|job| job.state == filter.read().state);
                jobs.map(|job| row(group, report, job, topic.at_ms, rights))
                    .collect()
            })
        })
    });
    let nothing = memo(move || match list.error.get() {
        Some(error) => error.detail,
        None => group.read(|_, group| empty_list_text(group, &filter.read(), list.value.read().as_ref())),
    });
    let act = Callback::new(move |(pressed, key): (String, String)| {
        let offsets: Vec<u64> = key.split(' ').filter_map(|offset| offset.parse().ok()).collect();
        let [offset, chosen] = offsets[..] else { return };
        match action_verbs(filter.read().state, group.is_queue())
            .iter()
            .find(|verb| label(verb) == pressed)
        {
            Some(verb) => actions.request(Request {
                verb,
                chosen: JobSelection::One(chosen),
                name: format!("job {}", group_digits(offset)),
            }),
            None => edited.set(Some((offset, chosen))),
        }
    });
    let state = memo(move || filter.read().state);
    let page = move |after: Option<u64>| after.map_or_default(|after| href(group, &filter.read(), after));
    let paging = vec![
        controls::link("first page", text(move || page((after.get() > 0).then_some(0)))),
        controls::link("next page", text(move || page(list.read(|list| list.next_after)))),
        paragraph(
            "q",
            memo(move || {
                text_if(
                    state.get() == JobState::Lost,
                    "A limit, a time to live or the retention has deleted these before their end, so only their offsets are left.",
                )
            }),
        ),
    ];
    view! {
        <section class="board-jobs" aria-label="Jobs">
            {filter_toolbar(group, filter, list, actions)}
            {actions.view()}
            {editor(group, edited, actions)}
            {move || sheet(columns_of(state.get()), rows, nothing, Some(act))}
            <div class="sheet-form small">{paging}</div>
        </section>
    }
    .into_any()
}
