//! The lines below the headline: how the chat and the queues are doing, and the problems that need attention.

use leptos::prelude::*;
use wiber_api::{
    attention::{Attention, SAMPLE_CHAT},
    people::ChatHealth,
    words::{count_with_noun, group_digits, rough_duration, us_as_millis},
};
use wiber_protocol::jobs::QUEUE_GROUP;

use crate::{
    conversation::DEFAULT_CONVO,
    markup::{Markup, markup, markup_signal},
    prefix::prefixed,
    reactive::memo,
    rest::Loaded,
    sample::{self, Offer},
    ui::{
        addresses::addresses,
        controls::{is_empty, text},
        parts::{link, paragraph, text_if},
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

fn chat_summary(chat: &ChatHealth) -> String {
    let milliseconds = |us: u64| us_as_millis(us.cast_signed());
    let delay = format!(
        ", stored in {}\u{a0}ms (at worst {})",
        milliseconds(chat.mean_delay_us),
        milliseconds(chat.max_delay_us)
    );
    let refused: u64 = chat.refusals.iter().map(|each| each.count).sum();
    let cause = chat.refusals.first().map(|most| {
        let share = text_if(most.count < refused, "mostly ");
        format!(" ({share}{})", most.cause.replace('_', " "))
    });
    format!(
        "{} online. Last minute: {}{}, {}{}.",
        count_with_noun(chat.users, "user", "users"),
        count_with_noun(chat.messages, "message", "messages"),
        text_if(chat.messages > 0, delay),
        count_with_noun(refused, "refusal", "refusals"),
        cause.unwrap_or_default()
    )
}

pub(super) fn attention_section(report: Loaded<Attention>) -> AnyView {
    let known = memo(move || report.value.get().unwrap_or_default());
    let count = text(move || queues_summary(&known.read()).0);
    let reports = memo(move || {
        let count = known.read().open_reports;
        text_if(count > 0, count_with_noun(count, "report waits", "reports wait"))
    });
    let chat = vec![
        paragraph(
            "to-chat",
            memo(move || known.read().chat.as_ref().map_or_default(chat_summary)),
        ),
        link("to-reports", memo(|| prefixed("/reports")), reports),
    ];
    let offer = memo(move || {
        let known = known.read();
        Offer {
            can_start: known.can_start_sample_chat,
            exists: known.has_sample_chat,
        }
    });
    let topic = memo(move || {
        if known.read().has_sample_chat {
            SAMPLE_CHAT
        } else {
            DEFAULT_CONVO
        }
    });
    // The first screen has no room for the addresses beside more urgent lines.
    let is_crowded = move || known.with(|known| !known.items.is_empty() || known.chat.is_some());
    view! {
        <div class="to-do">
            {chat}
            <p class="to-queues" hidden=is_empty(count)>
                <a href=prefixed("/queues")>{count}</a>
                <span inner_html=markup_signal(move || queues_summary(&known.read()).1)></span>
            </p>
            <div class="welcome" hidden=is_crowded><i>"Wiber is a fault-tolerant messaging system."</i>{addresses(topic)}</div>
            {sample::controls("/api/sample/chat", offer, report)}
            <div class="alarm" inner_html=markup_signal(move || attention_links(&known.read()))></div>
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
