//! The search for jobs in all queues: its field, and the page `/jobs?find=`.
//!
//! The gateway searches in steps. The page requests the next step automatically, until it has a screenful of results or
//! the user stops the search.

mod findings;

use leptos::prelude::*;
use leptos_meta::Title;
use leptos_router::hooks::use_location;
use wiber_api::{role::UserRole, search::JobSearch, words::percent_encode};

use self::findings::{
    headline, inner_matches_note, merge_step, no_match_explanation, rows, search_coverage_text, suggestions,
    unsearched_queues_note, weighted_match_count,
};
use crate::{
    api::ApiError,
    job_table::table,
    live::use_live,
    markup::markup,
    pages,
    prefix::prefixed,
    reactive::{each_name, memo},
    rest::{self, Loaded, Refresh},
    role::has_role,
    ui::{
        clock::Clock,
        controls::{button, focus, text},
        parts::{block, link_navigator, paragraph, parameter, section, span, text_if},
        title_text,
    },
};

/// The search pauses each time it has found this many more jobs.
const PAGE_JOBS: usize = 50;
/// Once this many jobs are found, the page asks the user for a more specific search text.
const MAX_JOBS: usize = 200;

#[component]
pub fn SearchField() -> impl IntoView {
    field(memo(String::new), None)
}

/// Renders the search field. `repeats` counts how often the user has repeated the search for the `sought` text.
fn field(sought: Memo<String>, repeats: Option<RwSignal<u32>>) -> AnyView {
    let (input, follow) = (NodeRef::<leptos::html::Input>::new(), link_navigator());
    // Set the input's value only when the search text changes, so that hydration does not wipe what the user has
    // already typed.
    Effect::watch(
        move || sought.get(),
        move |text, _, _| input.get_untracked().map(|input| input.set_value(text)),
        false,
    );
    let submit = move |event: leptos::ev::SubmitEvent| {
        event.prevent_default();
        let typed = input.get().map_or_default(|input| input.value());
        match repeats.filter(|_| typed.trim() == sought.get()) {
            Some(repeats) => *repeats.write() += 1,
            None => follow(&pages::search(typed.trim())),
        }
    };
    let (label, hint) = if has_role(UserRole::Publish) {
        ("Find a job", "id, key, name, or any text in it")
    } else {
        ("Find by name", "the whole name of a job")
    };
    view! {
        <form class="job-search" role="search" aria-label="All queues" action=prefixed("/jobs") on:submit=submit>
            <label>
                <span>{label}</span>
                <input type="search" name="find" placeholder=hint autocomplete="off" spellcheck="false" value=sought.get_untracked() node_ref=input />
            </label>
            <button class="btn">"Search"</button>
        </form>
    }
    .into_any()
}

#[derive(Clone, Copy)]
struct Search {
    first: Loaded<JobSearch>,
    /// The combined results of all search requests so far.
    found: Memo<Option<JobSearch>>,
    /// The search continues until it has found this many jobs.
    wanted: RwSignal<usize>,
    error: RwSignal<Option<ApiError>>,
}

impl Search {
    fn begin(sought: &str) -> Self {
        let path = format!(
            "/api/jobs?limit={PAGE_JOBS}{}",
            text_if(!sought.is_empty(), format!("&find={}", percent_encode(sought)))
        );
        let (path, later, is_asking) = (StoredValue::new(path), RwSignal::new(None), RwSignal::new(false));
        let first = rest::load(Refresh::Never, move || path.get_value());
        let search = Self {
            first,
            found: memo(move || later.get().or_else(|| first.value.get())),
            wanted: RwSignal::new(PAGE_JOBS),
            error: RwSignal::new(None),
        };
        Effect::new(move |_| {
            let Some(found) = search
                .found
                .get()
                .filter(|_| search.is_running() && !is_asking.get())
            else {
                return;
            };
            let path = format!(
                "{}&next={}",
                path.get_value(),
                percent_encode(found.next.as_deref().unwrap_or_default())
            );
            is_asking.set(true);
            leptos::task::spawn_local(async move {
                // Use `try_set`, because the user may leave the page before the answer arrives.
                match rest::get(&path).await {
                    Ok(step) => drop(later.try_set(Some(merge_step(found, step)))),
                    Err(error) => drop(search.error.try_set(Some(error))),
                }
                is_asking.try_set(false);
            });
        });
        search
    }

    /// Returns the `weighted_match_count` of the results so far, or `None` if no jobs are left to search.
    fn found_if_unfinished(self) -> Option<usize> {
        self.found
            .read()
            .as_ref()
            .filter(|found| found.next.is_some())
            .map(weighted_match_count)
    }

    fn is_running(self) -> bool {
        self.error.read().is_none()
            && self
                .found_if_unfinished()
                .is_some_and(|count| count < self.wanted.get())
    }

    /// Renders the button that stops, continues or repeats the search. One button serves all three actions, so that it
    /// keeps the focus when its action changes.
    fn control(self, repeats: RwSignal<u32>) -> AnyView {
        let has_expired = move || self.error.get().is_some_and(|error| error.status == Some(410));
        let resumable = move || {
            self.found_if_unfinished()
                .filter(|count| *count < MAX_JOBS && !has_expired())
        };
        let label = move || match resumable() {
            _ if self.is_running() => "Stop",
            Some(_) => "Search further",
            None => "Search again",
        };
        button("btn", text(move || label().to_owned()), move || {
            match resumable() {
                _ if self.is_running() => self.wanted.set(0),
                Some(count) => {
                    self.error.set(None);
                    self.wanted.set(count + PAGE_JOBS);
                }
                None => {
                    focus(".job-search input");
                    *repeats.write() += 1;
                }
            }
        })
    }
}

fn results(sought: String, repeats: RwSignal<u32>) -> AnyView {
    let (search, live) = (Search::begin(&sought), use_live());
    let Search { found, first, .. } = search;
    let (words, may_read) = (sought.clone(), has_role(UserRole::Publish));
    let nothing = memo(move || no_match_explanation(&words, found.read().as_ref(), may_read));
    let words = sought.clone();
    let others = memo(move || {
        if !may_read {
            return markup!("The role look finds a job only by its whole name, not by its id or its data.");
        }
        found
            .read()
            .iter()
            .map(|found| suggestions(&words, found))
            .collect()
    });
    let title = memo(move || match first.error.get() {
        Some(_) => "The search has failed".to_owned(),
        None => headline(&sought, found.read().as_ref()),
    });
    let gloss = memo(move || {
        let state = match search.found_if_unfinished() {
            _ if search.is_running() => " The search goes on.",
            Some(MAX_JOBS..) => " The page lists no more jobs: search for a more exact text.",
            Some(_) => " Older jobs are not searched yet.",
            None => "",
        };
        found
            .read()
            .as_ref()
            .map_or_default(|found| search_coverage_text(found, Clock::from_live(live)) + state)
    });
    let bar = memo(move || {
        let found = found.read();
        let open = found.iter().filter(|found| found.next.is_some());
        open.map(|of| {
            markup!(
                r#"<progress aria-label="searched" max="{}" value="{}"></progress>"#,
                of.stored,
                of.looked
            )
        })
        .collect()
    });
    let error = memo(move || {
        first
            .error
            .get()
            .or(search.error.get())
            .map_or_default(|error| error.detail)
    });
    let listed = move |inside| {
        memo(move || {
            found
                .read()
                .iter()
                .flat_map(|found| rows(found, inside))
                .collect()
        })
    };
    let note: Memo<String> = memo(move || found.read().iter().map(inner_matches_note).collect());
    let inside = section(
        "",
        "Inside longer numbers or generated ids",
        span("", note),
        vec![table(listed(true), true, memo(String::new), None)],
    );
    let below = vec![
        block("job-reach", bar),
        block("job-note", others),
        block(
            "job-note",
            memo(move || found.read().iter().map(unsearched_queues_note).collect()),
        ),
        table(listed(false), true, nothing, None),
    ];
    view! {
        <Title text=title_text(move || format!("{} · Wiber", title.get())) />
        <div class="lede">
            <h1 aria-live="polite">{title}</h1>
            <div class="actions">{search.control(repeats)}</div>
            {paragraph("gloss", gloss)}
        </div>
        <div class="stale-figures" role="status">{paragraph("alarm", error)}</div>
        <section aria-label="Jobs">{below}</section>
        <div hidden=move || note.read().is_empty()>{inside}</div>
    }
    .into_any()
}

#[component]
pub fn SearchPage() -> impl IntoView {
    let (location, repeats) = (use_location(), RwSignal::new(0));
    // Keep the old text when leaving the page, because the URL changes before the next page replaces this one.
    let sought = Memo::new(move |old: Option<&String>| match old {
        Some(old) if pages::segments(&location.pathname.read()) != ["jobs"] => old.clone(),
        _ => parameter(&location.search.read(), "find").trim().to_owned(),
    });
    let key = memo(move || vec![format!("{} {}", repeats.get(), sought.get())]);
    let parts = vec![
        field(sought, Some(repeats)),
        each_name(key, move |_| untrack(|| results(sought.get(), repeats))),
    ];
    view! { <div class="search-page">{parts}</div> }
}
