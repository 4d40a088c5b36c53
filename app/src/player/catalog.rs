//! The list of lessons.

use leptos::prelude::*;

use super::source::{LESSONS, Source};
use crate::markup::{Markup, markup, markup_signal};

fn run_link(source: Source, class: &str, label: &str, title: &str) -> Markup {
    markup!(r#"<a class="btn {class}" href="{}" aria-label="{label}: {title}">{label}</a>"#, source.href(); class, label, title)
}

fn row(title: &str, question: &str, runs: &Markup) -> Markup {
    markup!("<li><h2>{title}</h2><p>{question}</p><div>{runs}</div></li>"; title, question, runs)
}

fn rows() -> Markup {
    let lessons = LESSONS.iter().map(|lesson| {
        let runs = if lesson.has_broken_run {
            markup!(
                "{}{}",
                run_link(Source::Intact(lesson), "kept", "Rule kept", lesson.title),
                run_link(Source::Broken(lesson), "broken", "Rule broken", lesson.title)
            )
        } else {
            run_link(Source::Intact(lesson), "", "Watch", lesson.title)
        };
        row(lesson.title, lesson.question, &runs)
    });
    let title = "A real failover";
    let failover = row(
        title,
        "Three processes on one machine, and the leader is killed. Who takes over, and how fast?",
        &run_link(Source::Failover, "", "Watch", title),
    );
    lessons.chain([failover]).collect()
}

/// Renders the list of lessons. `open` is the button that opens a file.
pub(super) fn catalog(open: AnyView) -> AnyView {
    view! {
        <div class="lede">
            <h1>"See why each rule is there"</h1>
            <div class="actions">{open}</div>
            <p class="gloss">
                "A lesson is a short run of Wiber’s own nodes in its simulator. Watch it with the rule kept, then broken, and see which message is harmed."
            </p>
        </div>
        <ol class="set lesson-list" inner_html=markup_signal(rows)></ol>
    }
    .into_any()
}
