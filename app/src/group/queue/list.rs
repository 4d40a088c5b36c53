//! The jobs of a queue that the URL selects, newest first.

use leptos::prelude::*;
use wiber_api::{bidi::isolate_bidi, role::UserRole};
use wiber_protocol::job::{JobPage, JobRecord, JobStatus};

use super::{
    Board, api_path,
    tools::{action_verbs, filter_toolbar},
};
use crate::{
    group::actions::{JobSelection, Request, label},
    job_table::{JobRow, table},
    reactive::memo,
    rest::{self, Loaded, Refresh},
    role::has_role,
    ui::{
        controls::{link, text},
        parts::{paragraph, text_if},
        sheet::action,
    },
};

const PAGE_JOBS: usize = 10;

fn name_of(job: &JobRecord) -> String {
    format!("job {}", isolate_bidi(&job.id))
}

/// Loads one page of jobs. If a long search returns no match yet, automatically requests the next part of the search.
fn load(board: Board) -> impl Fn() -> Loaded<JobPage> + Copy + Send + Sync {
    // `(search, cursor)`: how far the current search has got without finding a match.
    let passed = RwSignal::new(None::<(super::Address, String)>);
    let is_costly = memo(move || board.is_expensive_to_load());
    let [repeated, once] =
        [(false, Refresh::Seconds(2)), (true, Refresh::Never)].map(|(for_costly, refresh)| {
            rest::load::<JobPage>(refresh, move || {
                let address = board.address.get();
                let further = passed.get().filter(|(of, _)| *of == address);
                let query = further
                    .map_or(address, |(of, next)| of.with_cursor(&next))
                    .api_query();
                text_if(
                    is_costly.get() == for_costly,
                    api_path(board.group, &format!("/jobs?limit={PAGE_JOBS}&{query}")),
                )
            })
        });
    let page = move || if is_costly.get() { once } else { repeated };
    Effect::new(move |_| {
        if let Some(next) = page().read(|page| page.next.clone().filter(|_| page.jobs.is_empty())) {
            passed.set(Some((board.address.get_untracked(), next)));
        }
    });
    // Restart the search when the job count changes, because a new job may appear in the range that was already
    // scanned.
    let count = memo(move || (!is_costly.get()).then(|| board.count()));
    Effect::watch(
        move || (count.track(), board.address.track()),
        move |_, _, _| passed.set(None),
        false,
    );
    Effect::watch(
        move || board.actions.ended.track(),
        move |(), _, _| {
            passed.set(None);
            untrack(page).reload();
        },
        false,
    );
    page
}

fn empty_list_text(board: Board, page: Loaded<JobPage>) -> String {
    let (address, counts) = (board.address.get(), board.counts.get());
    let is_counted = |state: &JobStatus| address.state.is_none_or(|of| of == *state) && counts.of(*state) > 0;
    let has_ended_jobs = JobStatus::ALL
        .iter()
        .any(|state| state.has_ended() && is_counted(state));
    match (&*page.value.read(), address.state) {
        _ if page.error.read().is_some() => "The jobs cannot be listed now.".to_owned(),
        (None, _) => "Asking the cluster.".to_owned(),
        (Some(page), _) if !page.jobs.is_empty() => "Asking the cluster.".to_owned(),
        (Some(page), _) if page.next.is_some() => "None so far. Searching older jobs.".to_owned(),
        _ if !address.next.is_empty() => "No older job matches.".to_owned(),
        (_, state) if address.is_filtered() => {
            format!(
                "There are no {} jobs{}.",
                state.map_or("stored", JobStatus::word),
                address.conditions()
            )
        }
        _ if has_ended_jobs => "The ended jobs are counted, but no longer stored.".to_owned(),
        (_, Some(state)) => format!("No job is {}.", state.word()),
        (_, None) => "This queue has had no job yet.".to_owned(),
    }
}

pub(super) fn list(board: Board) -> AnyView {
    let (page, may_operate) = (load(board), has_role(UserRole::Operate));
    let listed = move |job: &JobRecord| {
        let offered = action_verbs(job.state).iter().filter(|_| may_operate);
        JobRow {
            more: offered.map(|verb| action(label(verb), &name_of(job))).collect(),
            ..JobRow::new(board.group.all.topic.get(), job.clone())
        }
    };
    let jobs: Memo<Vec<JobRow>> = memo(move || {
        // Filter by state, because `page` keeps the previous tab's jobs until the next answer arrives.
        let state = board.address.read().state;
        let is_wanted = |job: &&JobRecord| state.is_none_or(|state| state == job.state);
        page().read(|page| page.jobs.iter().filter(is_wanted).map(listed).collect())
    });
    let act = Callback::new(move |(pressed, JobRow { job, .. }): (String, JobRow)| {
        if let Some(verb) = action_verbs(job.state).iter().find(|verb| label(verb) == pressed) {
            board.actions.request(Request {
                verb,
                name: name_of(&job),
                chosen: JobSelection::Job(api_path(board.group, "/job"), job.id, job.serial),
            });
        }
    });
    let from = move |next: &str| board.href(&board.address.read().with_cursor(next));
    let paging = vec![
        link(
            "newest jobs",
            text(move || text_if(!board.address.read().next.is_empty(), from(""))),
        ),
        link(
            "older jobs",
            text(move || {
                page()
                    .read(|page| page.next.as_deref().map(from))
                    .unwrap_or_default()
            }),
        ),
        paragraph(
            "alarm",
            memo(move || page().error.get().map_or_default(|error| error.detail)),
        ),
    ];
    let parts = vec![
        filter_toolbar(board, memo(move || !jobs.read().is_empty())),
        board.actions.view(),
        table(
            jobs,
            false,
            memo(move || empty_list_text(board, page())),
            Some(act),
        ),
    ];
    view! { <section class="board-jobs" aria-label="Jobs">{parts}<div class="sheet-form small">{paging}</div></section> }.into_any()
}
