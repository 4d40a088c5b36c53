//! The page `/queues`: the search for jobs, all queues with their counts, what has become slow, and the schedules.

use leptos::prelude::*;
use leptos_meta::Title;
use leptos_router::hooks::use_location;
use wiber_api::{
    attention::{describe_backlog, describe_harms},
    words::{count_with_noun, group_digits, per_second, percent_encode},
};
use wiber_protocol::{
    job::JobStatus,
    jobs::QUEUE_GROUP,
    queue_list::{LISTED_QUEUES, QueueList, QueueRow},
};

use crate::{
    group::is_problem_state,
    markup::{Markup, markup},
    names::Slowest,
    pages,
    prefix::prefixed,
    reactive::memo,
    rest::{self, Loaded, Refresh},
    schedules::schedules,
    search::SearchField,
    ui::{
        controls::{link, named_field, text},
        headline::separator,
        parts::{NONE, link_rel, paragraph, parameter, span, stale_note, text_if},
        sheet::{Columns, Row, anchor, sheet},
    },
};

const COLUMNS: Columns = &[
    ("queue-name", "queue"),
    ("queue-state", "state"),
    ("num", "delayed"),
    ("num", "waiting"),
    ("num", "running"),
    ("num", "retrying"),
    ("num", "sleeping"),
    ("num", "dead"),
    ("num", "done"),
    ("num", "workers"),
];
/// With more queues than this, the page offers a filter.
const MAX_QUEUES_WITHOUT_FILTER: u64 = 20;
/// With more queues than this, the list pushes the other sections out of the window, so the page adds links to those
/// sections.
const MAX_SHORT_LIST_QUEUES: usize = 8;

fn state(queue: &QueueRow) -> Markup {
    let (of, counts) = (&queue.progress, queue.counts);
    if !of.harms.is_empty() {
        return markup!(
            "<b class=alarm>{}</b>{}",
            describe_harms(QUEUE_GROUP, of),
            text_if(queue.paused, ", paused")
        );
    }
    let words = match counts.waiting + counts.running + counts.retrying {
        _ if queue.paused => return markup!("<b>paused</b>"),
        _ if queue.deferred_until_ms.is_some() => "deferred by a worker".to_owned(),
        1.. if of.held_by.is_some() => describe_backlog(QUEUE_GROUP, of),
        _ if of.done_per_s >= 0.05 => format!("working, {}", per_second(of.done_per_s)),
        0 if counts.sleeping > 0 => count_with_noun(counts.sleeping, "job sleeps", "jobs sleep"),
        0 => "idle".to_owned(),
        _ if counts.running > 0 => "working".to_owned(),
        _ if counts.waiting > 0 => "jobs wait".to_owned(),
        _ => "jobs wait for another attempt".to_owned(),
    };
    markup!("<span class=q>{words}</span>"; words)
}

fn row(queue: &QueueRow) -> Row {
    let (name, page) = (&queue.name, pages::queue(&queue.name));
    let count = |count, word: &str, href: String, is_bad: bool| match count {
        0 => Markup::from_part(&NONE),
        _ => markup!(
            r#"<a href="{href}" rel="{0}" class="{1}" aria-label="{2} {word} in {name}">{2}</a>"#,
            link_rel(&href).unwrap_or_default(), text_if(is_bad, "alarm"), group_digits(count); href, word, name
        ),
    };
    let mut cells = vec![anchor(&page, name), state(queue)];
    cells.extend(COLUMNS.iter().filter_map(|(_, word)| {
        let state = JobStatus::named(word)?;
        let href = format!("{page}?state={word}");
        Some(count(queue.counts.of(state), word, href, is_problem_state(state)))
    }));
    let word = if queue.workers == 1 { "worker" } else { "workers" };
    cells.push(count(
        queue.workers,
        word,
        prefixed(&format!("/workers?queue={}", percent_encode(name))),
        false,
    ));
    (name.clone(), cells)
}

fn lede(list: Loaded<QueueList>) -> AnyView {
    let title = memo(move || match list.read(|list| Some(list.all.count)) {
        None => "Queues".to_owned(),
        Some(0) => "No queue yet".to_owned(),
        Some(count) => count_with_noun(count, "queue", "queues"),
    });
    let clause = |class, read: fn(&QueueList) -> String| {
        let words = memo(move || list.read(read));
        view! { <span hidden=move || words.read().is_empty()>{separator()}{span(class, words)}</span> }
            .into_any()
    };
    let clauses = vec![
        clause("alarm nw", |QueueList { all, .. }| {
            text_if(
                all.trouble_count > 0,
                count_with_noun(all.trouble_count, "needs attention", "need attention"),
            )
        }),
        clause("nw", |QueueList { all, .. }| {
            text_if(
                all.paused_count > 0,
                format!("{} paused", group_digits(all.paused_count)),
            )
        }),
        clause("nw", |QueueList { all, .. }| {
            text_if(
                all.done_per_s >= 0.05,
                per_second(all.done_per_s).replace('/', " jobs/"),
            )
        }),
    ];
    let gloss = memo(move || {
        list.read(|list| match list.all.count {
            0 => "A queue hands each job to one worker, and tries again if that fails.",
            _ => "",
        })
        .to_owned()
    });
    let is_short = move || !list.read(|list| list.queues.len() > MAX_SHORT_LIST_QUEUES);
    view! {
        <div class="lede">
            <h1>{title}{clauses}</h1>
            <nav class="actions" aria-label="Below the queues" hidden=is_short>
                <a href="#slow-jobs" rel="external">"Slow jobs"</a>
                <a href="#schedules" rel="external">"Schedules"</a>
            </nav>
            {paragraph("gloss", gloss)}
        </div>
    }
    .into_any()
}

fn first_steps() -> AnyView {
    view! {
        <section class="first-queue" aria-label="Your first queue">
            <div class="title"><h2>"Your first queue"</h2><p>"It appears here at once."</p></div>
            <dl class="set">
                <dt>"Enqueue a job"</dt><dd><code>"wiber jobs add mails hello"</code></dd>
                <dt>"Start a worker"</dt><dd><code>"wiber work mails -- cat"</code></dd>
            </dl>
        </section>
    }
    .into_any()
}

fn table(list: Loaded<QueueList>, filter: Memo<String>, from: Memo<u64>) -> AnyView {
    let rows: Memo<Vec<Row>> = memo(move || list.read(|list| list.queues.iter().map(row).collect()));
    let (end, matching) = (
        move || from.get() + rows.read().len() as u64,
        move || list.read(|list| list.matching),
    );
    let href = move |from: u64| {
        prefixed(&format!(
            "/queues?filter={}&from={from}",
            percent_encode(&filter.read())
        ))
    };
    let paging = vec![
        span(
            "q",
            memo(move || {
                let is_part = (1..matching()).contains(&(rows.read().len() as u64));
                text_if(
                    is_part,
                    format!(
                        "{}–{} of {}, the worst off first.",
                        group_digits(from.get() + 1),
                        group_digits(end()),
                        group_digits(matching())
                    ),
                )
            }),
        ),
        link(
            "previous page",
            text(move || {
                text_if(
                    from.get() > 0,
                    href(from.get().saturating_sub(LISTED_QUEUES as u64)),
                )
            }),
        ),
        link(
            "next page",
            text(move || text_if(end() < matching(), href(end()))),
        ),
    ];
    let typed = RwSignal::new(filter.get_untracked());
    Effect::new(move |_| typed.set(filter.get()));
    let are_few =
        move || filter.read().is_empty() && list.read(|list| list.all.count) <= MAX_QUEUES_WITHOUT_FILTER;
    view! {
        <section class="queue-list" aria-label="Queues">
            <form class="sheet-form" role="search" aria-label="Queues" hidden=are_few>
                {named_field(Some("filter"), "filter the queues", "a part of a name", typed)}
            </form>
            {sheet(COLUMNS, rows, memo(|| "No queue matches.".to_owned()), None)}
            <div class="sheet-form small">{paging}</div>
        </section>
    }
    .into_any()
}

#[component]
pub fn QueuesPage() -> impl IntoView {
    let search = use_location().search;
    let filter = memo(move || parameter(&search.read(), "filter").trim().to_owned());
    let from = memo(move || {
        parameter(&search.read(), "from")
            .parse::<u32>()
            .map_or(0, u64::from)
    });
    let list = rest::load::<QueueList>(Refresh::Seconds(2), move || {
        format!(
            "/api/overview/queues?filter={}&from={}",
            percent_encode(&filter.read()),
            from.get()
        )
    });
    let shape = memo(move || list.read(|list| Some(list.all.count > 0)));
    let content = move || {
        let shape = shape.get();
        untrack(|| match shape {
            None => Vec::new(),
            Some(false) => vec![first_steps()],
            Some(true) => vec![
                SearchField().into_any(),
                table(list, filter, from),
                view! { <div id="slow-jobs"><Slowest /></div> }.into_any(),
            ],
        })
    };
    let names = memo(move || list.read(|list| list.queues.iter().map(|queue| queue.name.clone()).collect()));
    view! {
        <Title text="Queues · Wiber" />
        <div class="queues-page">
            {lede(list)}
            {crate::sample::shop()}
            {stale_note(list.error, memo(move || list.value.read().is_some()))}
            {content}
            {schedules(String::new(), names)}
        </div>
    }
}

#[cfg(test)]
mod tests {
    use wiber_protocol::jobs::Queue;

    use super::*;

    #[test]
    fn a_queue_with_sleeping_jobs_is_not_idle() {
        let mut queue = QueueRow::new(Queue::default(), None);
        assert!(state(&queue).contains("idle"));
        queue.counts.sleeping = 2;
        assert!(state(&queue).contains("sleep"));
    }
}
