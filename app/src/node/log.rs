//! The log entries and the segments around the index in the page's URL.

use leptos::{ev::SubmitEvent, html, prelude::*};
use leptos_router::hooks::{use_navigate, use_query_map};
use wiber_api::words::{bytes, count_with_noun, duration, percent_encode};
use wiber_protocol::log_page::{LogPage, PAGE_ENTRIES};

use super::{
    Page,
    entries::{entry_row, from_status, log_extent_text, segment_row},
    remark, section, table,
};
use crate::{
    pages,
    reactive::{derived, memo},
    rest::{Refresh, load},
    ui::{
        glossary::{Word, explained},
        stale::pausable_memo,
    },
};

/// Returns the log index that the URL selects. If it is `None`, the page follows the end of the log.
pub(super) fn use_index() -> Memo<Option<u64>> {
    let query = use_query_map();
    memo(move || parse_index(query.read().get_str("index")?))
}

fn parse_index(text: &str) -> Option<u64> {
    text.replace([',', ' '], "").parse().ok()
}

/// Renders two columns. The first lists the log entries. The second contains `above`, the segments and `below`, in that
/// order.
pub(super) fn log_beside(page: Page, above: AnyView, below: AnyView) -> AnyView {
    let (Page { live, id, node, .. }, index) = (page, use_index());
    let loaded = load::<LogPage>(Refresh::Seconds(2), move || {
        let query = index.get().map_or_default(|index| format!("?index={index}"));
        if node.read().live {
            format!("/api/nodes/{}/log{query}", percent_encode(&id.get()))
        } else {
            String::new()
        }
    });
    let log = memo(move || {
        let answer = loaded.value.get().filter(|_| loaded.error.read().is_none());
        answer
            .or_else(|| Some(from_status(node.read().status.as_ref()?, index.get())))
            .unwrap_or_default()
    });
    let source = pausable_memo(live, move || {
        match (
            node.with(|node| node.status_at_ms.filter(|_| !node.live)),
            loaded.error.get(),
        ) {
            (Some(at_ms), _) => format!(
                "As of {} ago. Only the newest entries are known, from its last report, without their topics.",
                duration((live.now_ms() - at_ms).max(0).unsigned_abs())
            ),
            (None, Some(error)) => format!(
                "{} Only the newest entries are known, from its last report, without their topics.",
                error.detail
            ),
            (None, None) => String::new(),
        }
    });
    let doomed = memo(move || {
        let node = node.read();
        let status = node.status.as_ref().filter(|_| node.standing.takes_part())?;
        page.facts
            .reference
            .read()
            .as_ref()?
            .entries_to_be_replaced(status)
    });
    let rows = memo(move || {
        log.with(|log| {
            log.entries
                .iter()
                .map(|entry| entry_row(&id.get(), log, entry, index.get(), doomed.get()))
                .collect()
        })
    });
    let columns = [
        ("entry", Some(Word::Entry)),
        ("term", Some(Word::Term)),
        ("state", Some(Word::Commit)),
        ("kind", None),
        ("size", None),
        ("begins with", None),
    ];
    let content = vec![
        remark(source),
        table("log-entries", &columns, rows),
        remark(memo(move || log_extent_text(&log.read(), index.get()))),
    ];
    view! {
        <div class="halves">
            <section aria-label="Its log">
                <div class="title"><h2>"Its log"</h2>{index_form(id, index)}{paging_links(id, log)}</div>
                <div class="set">{content}</div>
            </section>
            <div>{vec![above, segments(page, log), below]}</div>
        </div>
    }
    .into_any()
}

fn index_form(id: Memo<String>, index: Memo<Option<u64>>) -> AnyView {
    let (input, navigate) = (NodeRef::<html::Input>::new(), use_navigate());
    let text = derived(move || index.get().map_or_default(|index| index.to_string()));
    let submit = move |event: SubmitEvent| {
        event.prevent_default();
        let index = input
            .get_untracked()
            .and_then(|input| parse_index(&input.value()));
        navigate(&address(&id.get_untracked(), index), pages::no_scroll_options());
    };
    view! {
        <form class="small" on:submit=submit>
            <label>
                "around entry "
                <input node_ref=input class="m" name="index" size="13" inputmode="numeric" pattern="[0-9, ]{0,19}" placeholder="newest" autocomplete="off" value=text prop:value=text />
            </label>
            " "
            <button class="word">"show"</button>
        </form>
    }
    .into_any()
}

pub(super) fn address(id: &str, index: Option<u64>) -> String {
    index.map_or_else(|| pages::node(id), |index| pages::log_entry(id, index))
}

fn paging_links(id: Memo<String>, log: Memo<LogPage>) -> AnyView {
    const HALF_PAGE_ENTRIES: u64 = PAGE_ENTRIES.div_ceil(2);
    let step = |text: &'static str, target: fn(&LogPage) -> Option<u64>| {
        view! { <a class="word" data-noscroll="" href=derived(move || address(&id.get(), log.with(target)))>{text}</a> }
    };
    let steps = vec![
        step("first", |log| Some(log.first_index)),
        step("earlier", |log| {
            Some(
                log.entries
                    .first()?
                    .index
                    .saturating_sub(HALF_PAGE_ENTRIES)
                    .max(log.first_index),
            )
        }),
        step("later", |log| {
            Some((log.entries.last()?.index + HALF_PAGE_ENTRIES).min(log.last_index))
        }),
        step("newest", |_| None),
    ];
    view! { <div class="end">{steps}</div> }.into_any()
}

fn segments(page: Page, log: Memo<LogPage>) -> AnyView {
    let rows = memo(move || {
        log.read()
            .segments
            .iter()
            .map(|segment| segment_row(&page.id.get(), segment))
            .collect()
    });
    let total = memo(move || match &page.node.read().status {
        Some(status) if log.read().segments.len() as u64 >= status.storage.segments.max(1) => String::new(),
        Some(status) => format!(
            "{} with {} in all.",
            count_with_noun(status.storage.segments, "segment", "segments"),
            bytes(status.storage.bytes)
        ),
        None => "No segment is known.".to_owned(),
    });
    let columns = [("from entry", None), ("to entry", None), ("size", None)];
    section(
        "Its files",
        (
            "The ",
            explained(Word::Segment, "segments"),
            " around these entries.",
        )
            .into_any(),
        vec![table("log-segments", &columns, rows), remark(total)].into_any(),
    )
}
