//! The filter above a queue's jobs, and the buttons for all jobs that match it.

use leptos::prelude::*;
use leptos_router::hooks::use_navigate;
use wiber_api::role::UserRole;
use wiber_protocol::{job::JobStatus, jobs::JobState};

use super::{Address, Board, api_path};
use crate::{
    group::actions::{self, Filter, JobSelection, Request},
    pages,
    reactive::memo,
    role::has_role,
    ui::{
        controls::{button, link, named_field, text},
        parts::{span, text_if},
    },
};

pub(super) fn action_verbs(state: JobStatus) -> &'static [&'static str] {
    match state.state() {
        Some(JobState::Dead) => &["retry", "cancel"],
        Some(state) => actions::action_verbs(state, true),
        None if state == JobStatus::Delayed => &["run", "cancel"],
        None => &["cancel"],
    }
}

/// Returns the request that the button at index `place` sends. Returns `None` if that button is not offered for the
/// listed jobs.
fn request(board: Board, place: usize, has_jobs: bool) -> Option<Request> {
    let address = board.address.get();
    let state = address.state?;
    let name = if address.is_filtered() {
        has_jobs.then(|| format!("all {} jobs{}", state.word(), address.conditions()))?
    } else {
        let count = board.counts.read().of(state);
        (count > 0).then(|| actions::all_jobs_phrase(count, state.word()))?
    };
    // To act on all dead jobs, select them through the queue's consumer group. A search of the queue would miss the
    // dead jobs whose details were deleted, but the group still tracks them.
    let chosen = if state == JobStatus::Dead && !address.is_filtered() {
        JobSelection::Matching(Filter {
            state: JobState::Dead,
            ..Filter::default()
        })
    } else {
        JobSelection::Jobs {
            path: api_path(board.group, "/jobs"),
            filter: address.with_cursor("").api_query(),
            is_counted: !address.is_filtered(),
        }
    };
    Some(Request {
        verb: action_verbs(state).get(place)?,
        chosen,
        name,
    })
}

pub(super) fn filter_toolbar(board: Board, has_jobs: Memo<bool>) -> AnyView {
    let Board { address, actions, .. } = board;
    let (typed, navigate) = (RwSignal::new(address.get_untracked().find), use_navigate());
    Effect::new(move |_| {
        typed.set(address.get().find);
        actions.cancel_confirmation();
    });
    // False while the user has typed a filter but not applied it. The buttons act on the applied filter, so they would
    // then be misleading.
    let is_applied = move || typed.read().trim() == address.read().find.trim();
    let remark = memo(move || {
        // Leave the search text out of the description, because the input field already shows it.
        let rest = Address {
            find: String::new(),
            ..address.get()
        };
        text_if(!is_applied(), "Enter searches. ")
            + &text_if(
                is_applied() && board.is_expensive_to_load(),
                "This list does not update by itself; Enter refreshes it. ",
            )
            + &text_if(rest.state.is_none(), "All states, newest first. ")
            + &text_if(rest.is_filtered(), format!("Only jobs{}.", rest.conditions()))
    });
    let unfiltered = text(move || {
        let address = address.get();
        text_if(
            address.is_filtered(),
            board.href(&Address {
                state: address.state,
                ..Address::default()
            }),
        )
    });
    let anywhere = text(move || {
        let address = address.read().with_cursor("");
        text_if(
            address.state.is_some(),
            board.href(&Address {
                state: None,
                ..address
            }),
        )
    });
    let mut parts = Vec::from_iter(
        has_role(UserRole::Publish)
            .then(|| named_field(Some("find"), "find", "id, name, key, data or error", typed)),
    );
    parts.extend([
        span("q", remark),
        link("clear the filter", unfiltered),
        link("all states", anywhere),
    ]);
    if has_role(UserRole::Operate) {
        parts.extend([0, 1].map(|place| {
            let offered = move || request(board, place, has_jobs.get()).filter(|_| is_applied());
            let words = text(move || {
                offered().map_or_default(|of| {
                    format!("{} {}{}", of.verb, of.name, text_if(of.verb == "run", " now"))
                })
            });
            button("word for-all", words, move || {
                if let Some(request) = offered() {
                    actions.request(request);
                }
            })
        }));
    }
    let submit = move |event: leptos::ev::SubmitEvent| {
        event.prevent_default();
        let wanted = Address {
            find: typed.get().trim().to_owned(),
            ..address.get().with_cursor("")
        };
        if wanted == address.get() {
            actions.ended.notify();
        }
        navigate(&board.href(&wanted), pages::no_scroll_options());
    };
    view! {
        <form class="sheet-form small" role="search" on:submit=submit>
            <input type="hidden" name="state" value=text(move || address.read().state_word().to_owned()) />
            <input type="hidden" name="name" value=text(move || address.get().name) />
            <input type="hidden" name="key" value=text(move || address.get().key) />
            <input type="hidden" name="lane" value=text(move || address.get().lane) />
            <input type="hidden" name="kind" value=text(move || address.get().kind) />
            {parts}
        </form>
    }
    .into_any()
}
