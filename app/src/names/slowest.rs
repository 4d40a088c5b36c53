//! Lists the kinds of jobs that have become slow, in all queues, with one sentence for each. The gateway detects them
//! (`wiber_api::slowdown`).

use leptos::prelude::*;
use wiber_api::{
    bidi::isolate_bidi,
    slowdown::{RunningTime, Slowdowns},
    words::{join_with_and, percent_encode},
};

use super::texts;
use crate::{
    live::use_live,
    pages,
    reactive::{each_name, memo},
    rest::{self, Loaded, Refresh},
    ui::{
        controls::button,
        parts::{link, paragraph, section, span, text_if},
    },
};

/// The number of findings that are shown until the user asks for more. It is small, so that the queues stay in view.
const INITIAL_FINDINGS: usize = 3;

fn job_and_queue_text(of: &RunningTime) -> String {
    let name = of.name.as_deref().unwrap_or(texts::unnamed_job_label(of.others));
    format!("{} in {}", isolate_bidi(name), isolate_bidi(&of.queue))
}

fn charts_path(of: &RunningTime) -> String {
    let name = of
        .name
        .as_ref()
        .map(|name| format!("?name={}", percent_encode(name)));
    format!("{}{}#names", pages::queue(&of.queue), name.unwrap_or_default())
}

fn key(of: &RunningTime) -> String {
    format!("{} {}", of.others, charts_path(of))
}

fn finding(loaded: Loaded<Slowdowns>, wanted: String) -> AnyView {
    let live = use_live();
    let of = memo(move || {
        let found = loaded.read(|all| all.slower.iter().find(|of| key(of) == wanted).cloned());
        found.unwrap_or_default()
    });
    let words =
        memo(move || texts::slowdown_text(&of.read(), texts::clock(live, loaded.read(|all| all.at_ms))));
    let name = link(
        "alarm",
        memo(move || charts_path(&of.read())),
        memo(move || job_and_queue_text(&of.read())),
    );
    view! { <p class="slow-finding">{name}" "{span("", words)}</p> }.into_any()
}

fn longest_jobs_text(all: &Slowdowns) -> String {
    let longest = all.longest.iter().map(|of| {
        format!(
            "{} ({})",
            job_and_queue_text(of),
            texts::mean_duration_text(of.mean_ms)
        )
    });
    let start = match all.slower_count {
        0 => {
            "No job has become clearly slower in the last day. Of those that have ended, these take longest:"
        }
        _ => "Of the others that have ended, these take longest:",
    };
    text_if(
        !all.longest.is_empty(),
        format!("{start} {}.", join_with_and(&longest.collect::<Vec<_>>())),
    )
}

#[component]
pub fn Slowest() -> impl IntoView {
    let loaded = rest::load::<Slowdowns>(Refresh::Seconds(10), || "/api/slowdowns".to_owned());
    let shows_all = RwSignal::new(false);
    let keys = memo(move || {
        let most = if shows_all.get() {
            usize::MAX
        } else {
            INITIAL_FINDINGS
        };
        loaded.read(|all| all.slower.iter().take(most).map(key).collect())
    });
    let more = memo(
        move || match loaded.read(|all| (all.slower.len(), all.slower_count)) {
            (..=INITIAL_FINDINGS, _) => String::new(),
            _ if shows_all.get() => "show fewer".to_owned(),
            (listed, count) if count > listed as u64 => format!("show the worst {listed} of {count}"),
            (listed, _) => format!("show all {listed}"),
        },
    );
    let caveat = memo(move || {
        let (stale, is_empty, full) = loaded.read(|all| {
            (
                all.stale,
                all.slower.is_empty() && all.longest.is_empty(),
                all.full,
            )
        });
        texts::caveat(loaded.error.get(), stale, is_empty, full)
    });
    let content = vec![
        paragraph("names-note", caveat),
        each_name(keys, move |key| finding(loaded, key)),
        button("word", more, move || shows_all.update(|all| *all = !*all)),
        paragraph("small q", memo(move || loaded.read(longest_jobs_text))),
    ];
    section(
        "slowest",
        "Slow jobs",
        "Those that take at least twice as long as earlier in the last day.".into_any(),
        vec![view! { <div class="set">{content}</div> }.into_any()],
    )
}
