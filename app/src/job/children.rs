//! Shows the children of a job: their counts by state, and a list with ten children per page. Shows one join at a time.
//! A join is the set of children that the parent created in a single call.

use leptos::prelude::*;
use wiber_api::{bidi::isolate_bidi, job_page::ListedChildren, words::group_digits};
use wiber_protocol::job::{ChildCounts, JobRecord};

use super::state::Job;
use crate::{
    job_table::{JobRow, table},
    live::use_live,
    markup::markup,
    reactive::{each_name, memo},
    rest::{self, Loaded, Refresh},
    ui::{
        controls::{button, focus, text},
        parts::{drawing, section, span, text_if},
    },
};

/// Returns the label, the CSS class and the number of children for each state.
pub(super) fn by_state(counts: ChildCounts) -> [(&'static str, &'static str, u64); 5] {
    [
        ("done", "committed", counts.done),
        ("dead", "alarm", counts.dead),
        ("lost", "alarm", counts.lost),
        ("cancelled", "q", counts.cancelled),
        ("open", "follower", counts.open),
    ]
}

fn joins(job: &JobRecord) -> impl DoubleEndedIterator<Item = usize> {
    (0..job.steps.len()).filter(|at| job.steps[*at].children.is_some())
}

/// Selects which children are listed. An empty `state` matches every state.
#[derive(Clone, Copy, Default, PartialEq)]
struct ChildFilter {
    step: usize,
    state: &'static str,
    from: u64,
}

impl ChildFilter {
    fn path(self, job: Job) -> String {
        let Self { step, state, from } = self;
        let state = text_if(!state.is_empty(), format!("&state={state}"));
        format!(
            "{}&step={step}&from={from}{state}",
            job.address.read().path("/children")
        )
    }
}

/// Adds the keys and data to the listed children. This is costly, because a node must read them from its log. So the
/// page requests them only when the set of listed children changes.
fn with_data(job: Job, choice: RwSignal<ChildFilter>, list: Loaded<ListedChildren>) -> Memo<Vec<JobRow>> {
    let whole = rest::load::<ListedChildren>(Refresh::Never, move || {
        text_if(job.may_read, choice.get().path(job) + "&data=true")
    });
    let positions: Memo<Vec<u64>> =
        memo(move || list.read(|list| list.children.iter().map(|of| of.position).collect()));
    Effect::new(move |before: Option<()>| {
        if !positions.get().is_empty() && before.is_some() && !whole.is_loading() {
            whole.reload();
        }
    });
    memo(move || {
        let known = whole.value.get().unwrap_or_default().children;
        let children = list.value.get().unwrap_or_default().children;
        let rows = children.into_iter().map(|mut child| {
            if let Some(same) = known
                .iter()
                .find(|of| of.queue == child.queue && of.job.serial == child.job.serial)
            {
                (child.job.key, child.job.text) = (same.job.key.clone(), same.job.text.clone());
            }
            JobRow::new(child.queue, child.job)
        });
        rows.collect()
    })
}

pub(super) fn children(job: Job) -> AnyView {
    let has_joins = memo(move || joins(&job.record.read()).next().is_some());
    (move || has_joins.get().then(|| untrack(|| listing(job)))).into_any()
}

fn chooser(job: Job, choice: RwSignal<ChildFilter>) -> AnyView {
    let keys = memo(move || joins(&job.record.read()).map(|at| at.to_string()).collect());
    let options = each_name(keys, move |key| {
        let step = key.parse().unwrap_or(0_usize);
        let name = isolate_bidi(&job.record.read_untracked().steps[step].name);
        view! { <option value=key selected=choice.get_untracked().step == step>{name}</option> }.into_any()
    });
    let choose = move |event| {
        choice.set(ChildFilter {
            step: event_target_value(&event).parse().unwrap_or(0),
            ..ChildFilter::default()
        });
    };
    view! { <label>"started by "<select on:change=choose>{options}</select></label> }.into_any()
}

fn tabs(counts: Memo<ChildCounts>, choice: RwSignal<ChildFilter>) -> AnyView {
    let tab = move |state: &'static str, class: &'static str, count: Memo<u64>| {
        let is_chosen = move || (choice.read().state == state).to_string();
        view! {
            <button type="button" aria-pressed=is_chosen on:click=move |_| choice.update(|of| (of.state, of.from) = (state, 0))>
                <b class=move || if count.get() == 0 { "qq" } else { class }>{text(move || group_digits(count.get()))}</b>
                " "{if state.is_empty() { "in all" } else { state }}
            </button>
        }
        .into_any()
    };
    let mut all = vec![tab("", "", memo(move || counts.get().total))];
    for (at, (state, class, _)) in by_state(ChildCounts::default()).into_iter().enumerate() {
        all.push(tab(state, class, memo(move || by_state(counts.get())[at].2)));
    }
    let shares = memo(move || {
        let some = by_state(counts.get())
            .into_iter()
            .filter(|(.., count)| *count > 0);
        some.map(
            |(_, class, count)| markup!(r#"<i class="{class}" style="flex-grow:{count}"></i>"#; class, count),
        )
        .collect()
    });
    view! { <div class="job-counts" role="group" aria-label="Children by state">{all}{drawing("job-shares", shares)}</div> }.into_any()
}

fn listing(job: Job) -> AnyView {
    let (live, step) = (use_live(), joins(&job.record.read()).next_back().unwrap_or(0));
    let choice = RwSignal::new(ChildFilter {
        step,
        ..ChildFilter::default()
    });
    let counts = memo(move || {
        job.record
            .read()
            .steps
            .get(choice.get().step)
            .and_then(|step| step.children)
            .unwrap_or_default()
    });
    let list = rest::load::<ListedChildren>(Refresh::Never, move || choice.get().path(job));
    // Reload the list only while some children have not ended, or after the counts have changed. A child that has ended
    // no longer changes, so its result need not be read again.
    Effect::new(move |listed: Option<ChildCounts>| {
        let (is_due, now) = (live.seconds_shown().is_multiple_of(2), counts.get_untracked());
        let listed = listed.unwrap_or(now);
        if !is_due || !job.is_stored.get_untracked() || (listed == now && now.open == 0) || list.is_loading()
        {
            return listed;
        }
        list.reload();
        now
    });
    let rows = with_data(job, choice, list);
    let nothing = memo(move || match (list.error.get(), &*list.value.read()) {
        (Some(error), _) => error.detail,
        (_, None) => "Asking the cluster.".to_owned(),
        (_, Some(list)) if list.next.is_some() => "None so far. The next page looks further.".to_owned(),
        _ => "There is no such child.".to_owned(),
    });
    let next = move || list.read(|list| list.next);
    let place = memo(move || {
        let ends = list.read(|list| {
            Some([list.children.first()?, list.children.last()?].map(|of| group_digits(of.position + 1)))
        });
        let ends = ends.filter(|_| next().is_some() || choice.get().from > 0);
        ends.map_or_default(|[first, last]| format!("From child {first} to child {last}."))
    });
    let paging = vec![
        span("q", place),
        button(
            "word",
            text(move || text_if(choice.get().from > 0, "first page")),
            move || {
                choice.write().from = 0;
                focus(".job-counts [aria-pressed=true]");
            },
        ),
        button(
            "word",
            text(move || text_if(next().is_some(), "next page")),
            move || choice.write().from = next().unwrap_or(0),
        ),
    ];
    let paging = view! { <div class="sheet-form small">{paging}</div> }.into_any();
    section(
        "job-children",
        "Children",
        chooser(job, choice),
        vec![tabs(counts, choice), table(rows, true, nothing, None), paging],
    )
}
