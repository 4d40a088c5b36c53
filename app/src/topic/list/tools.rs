//! The controls above the list, and the sentence that says what the list shows.

use leptos::{ev::SubmitEvent, prelude::*};
use wiber_api::words::{count_with_noun, group_digits};

use super::{
    Finder,
    feed::{Feed, Tail},
    request::Request,
};
use crate::{
    reactive::derived,
    topic::{
        controls::{button, link, named_field, text},
        lede::problem,
        place::{Start, TopicPageQuery},
    },
    ui::parts::text_if,
};

pub(super) fn tools(feed: Feed, finder: Finder) -> AnyView {
    let topic = feed.topic;
    let toggle = move || {
        if feed.is_following() {
            feed.stop_following(Tail::Paused);
        } else {
            topic.live.set_paused(false);
            feed.resume();
        }
    };
    let open = move |event: SubmitEvent, place: TopicPageQuery| {
        event.prevent_default();
        if place == topic.place.get() {
            feed.send(Request::Open);
        }
        topic.navigate_to(&place);
    };
    let target = RwSignal::new(String::new());
    let go = move |event| {
        open(event, {
            let typed = TopicPageQuery::from_go_to_text(&target.get(), topic.live.now_ms(), topic.zone.get());
            TopicPageQuery {
                fields: topic.place.get().fields,
                key: topic.full_key(&typed.key).unwrap_or_else(|_| typed.key.clone()),
                ..typed
            }
        });
    };
    let search = move |event| {
        open(
            event,
            TopicPageQuery {
                search: finder.typed.get(),
                ..topic.place.get().with_start(Start::End)
            },
        );
    };
    let all = text(move || {
        text_if(
            topic.listed.get() != TopicPageQuery::default(),
            topic.href(&TopicPageQuery::default()),
        )
    });
    let hash = leptos_router::hooks::use_location().hash;
    Effect::new(move |_| {
        if hash.read_untracked().ends_with("find") {
            request_animation_frame(|| crate::ui::controls::focus("#find input"));
        }
    });
    view! {
        <div class="topic-tools">
            {button("word topic-pause", text(move || if feed.is_following() { "pause" } else { "resume" }.to_owned()), toggle)}
            <form on:submit=go title="An offset, a time (11:58, 2026-12-25 11:58, 10m ago), a key, or last 20">
                {named_field(Some("go"), "go to", "offset, time, key, last 20", target)}
            </form>
            <form id="find" on:submit=search role="search">
                {named_field(Some("q"), "find", "in text, key, headers", finder.typed)}
                <input type="hidden" name="key" value=derived(move || topic.listed.get().key) />
            </form>
            {link("show all", all)}
        </div>
        {super::columns::tools(topic)}
    }
    .into_any()
}

/// Says whether the list follows the topic.
pub(super) fn tail_state(feed: Feed) -> String {
    match feed.window.read().newer_count() {
        _ if feed.failed.read().is_some() || problem(feed.topic).is_some() => "not current".to_owned(),
        _ if feed.is_following() => "live".to_owned(),
        newer if newer == 0 || feed.opened.read().is_filtered() => "paused".to_owned(),
        newer => format!("paused, {} newer", group_digits(newer)),
    }
}

pub(super) fn caption(feed: Feed, finder: Finder) -> String {
    let (window, place) = (feed.window.read(), feed.opened.read());
    let count = window.rows.len() as u64;
    let of_key = text_if(!place.key.is_empty(), format!(" of the key “{}”", place.key));
    if finder.is_local.get() {
        let needle = finder.needle.read();
        let found = window.rows.iter().filter(|row| row.contains(&needle)).count();
        format!("{found} of {count} loaded previews. Enter searches whole messages on the server.")
    } else if feed.topic.listed.read().search != place.search {
        "Searching…".to_owned()
    } else if place.searches_bodies() {
        let range = if window.older_count() + window.newer_count() == 0 {
            "all messages".to_owned()
        } else {
            format!(
                "offsets {} to {}",
                group_digits(window.loaded.start),
                group_digits(window.loaded.end - 1)
            )
        };
        format!(
            "{} in {range}{of_key}{}.",
            count_with_noun(count, "match", "matches"),
            text_if(!place.sender.is_empty(), format!(" by “{}”", place.sender))
        )
    } else if feed.is_local.get() {
        "No majority confirmed this list: the newest messages may be missing.".to_owned()
    } else if feed.is_following() && feed.skipped.get() > 0 {
        format!(
            "Skipped {} to keep up. Scroll up to read them.",
            count_with_noun(feed.skipped.get(), "offset", "offsets")
        )
    } else {
        let only = text_if(!of_key.is_empty(), format!("Only those{of_key}. "));
        format!(
            "{only}The newest is at the end. Times in {}.",
            feed.topic.zone.get().name()
        )
    }
}
