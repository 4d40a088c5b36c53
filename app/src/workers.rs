//! The page `/workers`, and the worker list on a queue's page. Both show the connected workers, their hosts and their
//! running jobs.

mod table;

use leptos::prelude::*;
use leptos_meta::Title;
use leptos_router::hooks::use_location;
use wiber_api::{
    bidi::isolate_bidi,
    sort::sort_by_key,
    words::{count_with_noun, group_digits, join_with_and, percent_encode},
};
use wiber_protocol::job::{ListedWorker, WorkerList};

use self::table::{COLUMNS, is_silent, matching, rows, running_job_count};
use crate::{
    prefix::prefixed,
    reactive::memo,
    rest::{self, Loaded, Refresh},
    ui::{
        controls::{button, named_field},
        parts::{UNCONFIRMED, link, paragraph, parameter, section, span, stale_note, text_if},
        sheet::sheet,
    },
};

/// The number of workers that are shown at once: on the page `/workers`, and on a queue's page.
const PAGE_WORKERS: usize = 50;
const QUEUE_WORKERS: usize = 8;
/// Maximum number of listed versions. The rest are only counted.
const MAX_VERSIONS: usize = 4;
const NO_WORKER: &str =
    "A worker appears here while it is connected, or while it has a job that it has pulled.";

/// Groups the workers by `field`, and returns `(count, value)` pairs in ascending order of count.
fn tally(of: &WorkerList, field: fn(&ListedWorker) -> Option<&str>) -> Vec<(u64, &str)> {
    let mut values: Vec<_> = of.workers.iter().filter_map(field).collect();
    sort_by_key(&mut values, |value| *value);
    let mut counts: Vec<_> = values
        .chunk_by(|a, b| a == b)
        .map(|same| (same.len() as u64, same[0]))
        .collect();
    sort_by_key(&mut counts, |count| count.0);
    counts
}

/// Returns the headline. `name` and `queue` are the selected worker and queue; each may be empty.
fn headline(of: &WorkerList, name: &str, queue: &str) -> String {
    let (count, hosts) = (
        of.workers.len() as u64,
        tally(of, |worker| worker.host.as_deref()),
    );
    let subject = match (name, count) {
        ("", 0) => "No worker".to_owned(),
        ("", _) => text_if(of.left_out > 0, "At least ") + &count_with_noun(count, "worker", "workers"),
        _ => isolate_bidi(name),
    } + &text_if(!queue.is_empty(), format!(" of {}", isolate_bidi(queue)));
    if count == 0 {
        return format!("{subject} is {}connected", text_if(!name.is_empty(), "not "));
    }
    let place = match hosts[..] {
        _ if of.workers.iter().any(|worker| worker.host.is_none()) => String::new(),
        [(_, host)] => format!(" on {}", isolate_bidi(host)),
        _ => format!(" on {}", count_with_noun(hosts.len() as u64, "host", "hosts")),
    };
    let jobs = match of.workers.iter().map(running_job_count).sum() {
        0 => "no job".to_owned(),
        jobs => count_with_noun(jobs, "job", "jobs"),
    };
    format!(
        "{subject}{place} run{} {jobs}",
        text_if(count == 1 || !name.is_empty(), "s")
    )
}

fn versions(of: &WorkerList) -> String {
    let counts = tally(of, |worker| worker.version.as_deref());
    let commonest = counts.iter().rev().take(MAX_VERSIONS);
    let mut parts: Vec<_> = commonest
        .map(|(count, version)| {
            format!(
                "{} ({})",
                isolate_bidi(version),
                count_with_noun(*count, "worker", "workers")
            )
        })
        .collect();
    parts.extend((counts.len() > MAX_VERSIONS).then(|| format!("{} more", counts.len() - MAX_VERSIONS)));
    match counts.len() {
        _ if of.workers.is_empty() => "A worker is a process that runs the jobs of a queue. ".to_owned(),
        0 => "Give your workers a version, and the charts of their queues mark each deploy. ".to_owned(),
        count => format!("Version{} {}. ", text_if(count > 1, "s"), join_with_and(&parts)),
    }
}

/// The table of the workers that match `find`, in pages of `size`.
fn paged(loaded: Loaded<WorkerList>, find: Memo<String>, size: usize, is_one: Memo<bool>) -> Vec<AnyView> {
    let count = memo(move || loaded.read(|of| matching(of, &find.read()).len()));
    let wanted = RwSignal::new(0);
    let from = memo(move || Some(wanted.get()).filter(|from| *from < count.get()).unwrap_or(0));
    Effect::new(move |_| {
        find.track();
        wanted.set(0);
    });
    let rows = memo(move || {
        let (find, from, is_one) = (find.get(), from.get(), is_one.get());
        loaded.read(|of| {
            let workers = matching(of, &find).into_iter().skip(from).take(size);
            workers
                .flat_map(|worker| rows(worker, &find, is_one, of.at_ms))
                .collect()
        })
    });
    let nothing = memo(move || {
        match loaded.read(|of| Some(of.workers.is_empty())) {
            None => "The workers are not known yet.",
            Some(false) => "No worker matches.",
            Some(true) if is_one.get() => {
                "This worker has stopped or lost its connection, or it pulls and has no job now."
            }
            Some(true) => NO_WORKER,
        }
        .to_owned()
    });
    let extent = memo(move || {
        let (from, count) = (from.get(), count.get());
        text_if(
            count > size,
            format!(
                "Workers {} to {} of {}. ",
                from + 1,
                count.min(from + size),
                group_digits(count as u64)
            ),
        ) + &text_if(
            loaded.read(|of| of.left_out > 0),
            "There are more than this list holds. The page of a queue has its own list.",
        )
    });
    // Wrap around at the first and last page. The paging buttons then stay visible, so they never lose the focus.
    let turn = |label: &'static str, is_forward: bool| {
        button(
            "word",
            memo(move || text_if(count.get() > size, label)),
            move || {
                let end = count.get().max(1).next_multiple_of(size);
                wanted.set((from.get() + if is_forward { size } else { end - size }) % end);
            },
        )
    };
    let foot = vec![
        paragraph("small q", extent),
        turn("previous workers", false),
        turn("next workers", true),
    ];
    vec![
        paragraph(
            "small alarm",
            memo(move || text_if(loaded.read(|of| of.stale), UNCONFIRMED)),
        ),
        sheet(COLUMNS, rows, nothing, None),
        view! { <div class="sheet-form">{foot}</div> }.into_any(),
    ]
}

#[component]
pub fn WorkersPage() -> impl IntoView {
    let search = use_location().search;
    let [name, queue] = ["name", "queue"].map(|key| memo(move || parameter(&search.read(), key)));
    let selection = memo(move || {
        let given = [("name", name.get()), ("queue", queue.get())]
            .into_iter()
            .filter(|pair| !pair.1.is_empty());
        given
            .map(|(key, value)| format!("{key}={}", percent_encode(&value)))
            .collect::<Vec<_>>()
            .join("&")
    });
    let loaded = rest::load::<WorkerList>(Refresh::Seconds(2), move || {
        format!("/api/workers?{}", selection.get())
    });
    let typed = RwSignal::new(parameter(&search.read_untracked(), "find"));
    Effect::new(move |_| typed.set(parameter(&search.read(), "find")));
    // Read the selection untracked, so that the headline changes only when a new worker list arrives. Until then, the
    // table still shows the previous selection, and the headline must match the table.
    let title = memo(move || {
        let title = loaded.read(|of| Some(headline(of, &name.read_untracked(), &queue.read_untracked())));
        title.unwrap_or_else(|| "Workers".to_owned())
    });
    let trouble = memo(move || {
        let count = loaded.read(|of| of.workers.iter().filter(|worker| is_silent(worker)).count());
        text_if(
            count > 0,
            format!(" · {} not answer", count_with_noun(count as u64, "does", "do")),
        )
    });
    let all = memo(move || text_if(!selection.read().is_empty(), "All workers"));
    let gloss = vec![
        span("", memo(move || loaded.read(versions))),
        link("", memo(|| prefixed("/workers")), all),
    ];
    let find = memo(move || typed.read().trim().to_ascii_lowercase());
    view! {
        <Title text="Workers · Wiber" />
        <div class="lede workers">
            <h1>{span("", title)}{span("alarm", trouble)}</h1>
            <p class="gloss">{gloss}</p>
        </div>
        {stale_note(loaded.error, memo(move || loaded.value.read().is_some()))}
        <form class="sheet-form" role="search">{named_field(Some("find"), "find", "a worker, host, version, queue or job", typed)}</form>
        <div class="sheet-page workers">{paged(loaded, find, PAGE_WORKERS, memo(move || !name.read().is_empty()))}</div>
    }
    .into_any()
}

#[component]
pub fn QueueWorkers(queue: String) -> impl IntoView {
    let loaded = rest::load::<WorkerList>(Refresh::Seconds(2), move || {
        format!("/api/workers?queue={}", percent_encode(&queue))
    });
    let hint = memo(move || match loaded.error.get() {
        Some(error) => format!("This list is not current. {}", error.detail),
        None => loaded.read(|of| text_if(!of.workers.is_empty(), headline(of, "", "") + ".")),
    });
    let content = paged(loaded, memo(String::new), QUEUE_WORKERS, memo(|| false));
    section("workers", "Workers", span("", hint), content)
}
