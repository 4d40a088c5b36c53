//! The tabs with the number of jobs in each state. Each tab links to the list of these jobs.

use leptos::prelude::*;
use wiber_api::words::group_digits;
use wiber_protocol::job::JobStatus;

use crate::ui::parts::link_rel;

/// Returns true if jobs in this state need an operator's attention. Retrying jobs are excluded, because they run again
/// automatically and some were only deferred.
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
