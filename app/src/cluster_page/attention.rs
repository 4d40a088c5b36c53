//! The lines below the headline: the state of the queues and the problems that need attention. An empty cluster shows first
//! steps instead.

use leptos::prelude::*;
use serde::de::IgnoredAny;
use wiber_api::{
    attention::Attention,
    role::UserRole,
    words::{count_with_noun, group_digits, rough_duration},
};
use wiber_protocol::jobs::QUEUE_GROUP;

use crate::{
    markup::{Markup, markup, markup_signal},
    prefix::prefixed,
    reactive::memo,
    rest::{self, Refresh},
    role::has_role,
    ui::{
        addresses::addresses,
        controls::{button, is_empty, text},
        parts::{Operation, span, text_if},
        sheet::anchor,
    },
};

const SHOWN_ITEMS: usize = 3;
/// The page shows the age of its report on current problems only if that age is at least this many milliseconds.
const MIN_SHOWN_AGE_MS: u64 = 10_000;

/// Returns the link for a problem that the page lists. For a queue, the API sends the path of the queue's consumer
/// group, and must keep doing so for compatibility. This function converts that path to `/queues/<queue>`.
fn page_path(path: &str) -> String {
    let queue = path
        .strip_prefix("/topics/")
        .and_then(|rest| rest.strip_suffix(QUEUE_GROUP)?.strip_suffix("/groups/"));
    queue.map_or_else(|| path.to_owned(), |queue| format!("/queues/{queue}"))
}

fn attention_links(attention: &Attention) -> Markup {
    let mut links = attention
        .items
        .iter()
        .map(|item| markup!("{}. ", anchor(&prefixed(&page_path(&item.path)), &item.text)));
    let first: Markup = links.by_ref().take(SHOWN_ITEMS).collect();
    let age = attention
        .age_ms
        .filter(|ms| *ms >= MIN_SHOWN_AGE_MS && attention.count > 1);
    let age = age.map_or_default(|ms| format!(" (topics and groups as of {} ago)", rough_duration(ms)));
    match (attention.items.len(), links.len()) {
        (0, _) => Markup::default(),
        (_, 0) => markup!("<b>Needs attention{age}:</b> {first}"; first, age),
        _ => {
            let more = group_digits(attention.count.saturating_sub(SHOWN_ITEMS as u64));
            markup!("<b>Needs attention{age}:</b> {first}<details><summary>{more} more</summary>{}</details>", links.collect::<Markup>(); first, more, age)
        }
    }
}

/// Returns the text of the link to the queues, and a summary of the queues' state. Both are empty if there are no
/// queues.
fn queues_summary(attention: &Attention) -> (String, Markup) {
    let Some(all) = attention.queues.filter(|all| all.count > 0) else {
        return Default::default();
    };
    let age = attention
        .age_ms
        .filter(|ms| *ms >= MIN_SHOWN_AGE_MS)
        .map(|ms| format!(", as of {} ago", rough_duration(ms)));
    let mut state = markup!(": ");
    if all.trouble_count > 0 {
        state.push(&markup!(
            "<b class=alarm>{} attention</b>; ",
            count_with_noun(all.trouble_count, "needs", "need")
        ));
    }
    if all.paused_count > 0 {
        state.push(&markup!("{} paused; ", group_digits(all.paused_count)));
    }
    state.push(&markup!(
        "{} running, {} waiting{}.",
        count_with_noun(all.jobs.running, "job", "jobs"),
        group_digits(all.jobs.waiting),
        age.unwrap_or_default()
    ));
    (count_with_noun(all.count, "queue", "queues"), state)
}

fn sample_puzzle_text(attention: &Attention) -> String {
    match attention.is_sample_solved {
        None => "",
        Some(false) => "The sample asks: why is order 4711 not shipped?",
        Some(true) => "Solved: order 4711 is shipped.",
    }
    .to_owned()
}

pub(super) fn attention_section() -> AnyView {
    let (report, changing) = (
        rest::load::<Attention>(Refresh::Seconds(3), || "/api/attention".to_owned()),
        Operation::default(),
    );
    let (known, may_operate) = (
        memo(move || report.value.get().unwrap_or_default()),
        has_role(UserRole::Operate),
    );
    let control = move |class, method: &'static str, label: fn(&Attention) -> String| {
        button(
            class,
            text(move || text_if(may_operate, label(&known.read()))),
            move || {
                changing.start(async move {
                    rest::send::<IgnoredAny>(method, "/api/sample", None).await?;
                    report.reload();
                    Ok(String::new())
                });
            },
        )
    };
    let count = text(move || queues_summary(&known.read()).0);
    let controls = vec![
        changing.note(),
        span("riddle", memo(move || sample_puzzle_text(&known.read()))),
        control("btn primary", "POST", |known| {
            text_if(known.is_empty, "Start sample traffic")
        }),
        control("word", "POST", |known| {
            text_if(
                !known.is_empty && known.can_start_sample,
                if known.has_sample {
                    "empty the sample topics and start again"
                } else {
                    "start sample traffic"
                },
            )
        }),
        control("word", "DELETE", |known| {
            text_if(known.has_sample, "remove the sample traffic")
        }),
    ];
    view! {
        <div class="to-do">
            <p class="to-queues" hidden=is_empty(count)>
                <a href=prefixed("/queues")>{count}</a>
                <span inner_html=markup_signal(move || queues_summary(&known.read()).1)></span>
            </p>
            {controls}
            <div class="alarm" inner_html=markup_signal(move || attention_links(&known.read()))></div>
            <div hidden=move || !known.with(|known| known.is_empty || known.items.is_empty())>{addresses()}</div>
        </div>
    }
    .into_any()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_is_linked_by_its_own_address() {
        assert_eq!(page_path("/topics/a%20b/groups/workers"), "/queues/a%20b");
        for path in ["/topics/workers", "/topics/a/groups/coworkers", "/groups"] {
            assert_eq!(page_path(path), path);
        }
    }
}
