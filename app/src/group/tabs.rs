//! The counts of jobs by state. Each leads to the list of its state.

use leptos::prelude::*;
use wiber_api::words::group_digits;
use wiber_protocol::job::JobStatus;

use crate::ui::parts::link_rel;

/// Returns whether jobs in this state need a person. A retrying job does not: it may be deferred, and it runs again by
/// itself.
pub(crate) fn is_problem_state(state: JobStatus) -> bool {
    matches!(state, JobStatus::Dead | JobStatus::Lost)
}

pub(super) fn tab(state: JobStatus, count: Memo<u64>, href: Memo<String>, is_current: Memo<bool>) -> AnyView {
    view! {
        <a href=href rel=move || link_rel(&href.read()) data-noscroll aria-current=move || is_current.get().then_some("true")>
            <b class:alarm=move || { is_problem_state(state) && count.get() > 0 } class:qq=move || count.get() == 0>{move || group_digits(count.get())}</b>
            " "{state.word()}
        </a>
    }
    .into_any()
}

pub(super) fn bar(tabs: Vec<AnyView>) -> AnyView {
    view! { <nav class="board-states" aria-label="Jobs by state">{tabs}</nav> }.into_any()
}
