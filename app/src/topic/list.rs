//! The list of a topic's messages.

mod columns;
mod feed;
mod line;
mod request;
mod scroll;
mod tools;
mod window;

use leptos::{
    ev::{KeyboardEvent, MouseEvent},
    prelude::*,
};
use wiber_api::{
    preview::Needle,
    words::{count_with_noun, group_digits},
};

use self::{
    feed::Tail,
    request::{Request, opens_at_top},
    window::Line,
};
use super::{
    controls::{is_empty, note, text},
    place::Start,
};
use crate::{
    markup::markup_signal,
    reactive::{derived, memo},
    ui::parts::text_if,
};

pub(super) use self::feed::Feed;

/// The column of keys is at most this many characters wide.
const MAX_KEY_CHARS: usize = 24;

/// The state of the search field *find*.
#[derive(Clone, Copy)]
struct Finder {
    typed: RwSignal<String>,
    needle: Memo<Needle>,
    /// True if the text only filters the messages that are already loaded, because it has not been sent to the server.
    is_local: Memo<bool>,
    shared: Memo<columns::SharedRowContent>,
}

impl Finder {
    fn new(feed: Feed) -> Self {
        let listed = feed.topic.listed;
        let typed = RwSignal::new(listed.get_untracked().search);
        Effect::new(move |_| typed.set(listed.get().search));
        Self {
            typed,
            shared: memo(move || {
                columns::SharedRowContent::from_rows(
                    &feed
                        .window
                        .read()
                        .rows
                        .iter()
                        .map(|row| &**row)
                        .collect::<Vec<_>>(),
                    &feed.opened.read().fields,
                )
            }),
            needle: memo(move || Needle::new(&typed.read())),
            is_local: memo(move || !typed.read().is_empty() && typed.get() != listed.read().search),
        }
    }
}

pub(super) fn messages(feed: Feed, publish: AnyView) -> AnyView {
    let finder = Finder::new(feed);
    let state = text(move || tools::tail_state(feed));
    let error = text(move || feed.failed.get().map_or_default(|(_, error)| error.detail));
    view! {
        <section class="topic-messages" aria-labelledby="messages">
            <div class="title">
                <h2 id="messages">"Messages"</h2>
                <p class="topic-caption">{text(move || tools::caption(feed, finder))}</p>
                <p class="end needs-wasm" data-tail=state>{state}</p>
            </div>
            {tools::tools(feed, finder)}
            <p class="topic-shared topic-text small q" inner_html=markup_signal(move || finder.shared.read().note())></p>
            {scroller(feed, finder)}
            <div role="alert">{note("alarm small", error)}</div>
            {publish}
        </section>
    }
    .into_any()
}

pub(super) fn forbidden_notice() -> AnyView {
    view! {
        <section aria-labelledby="messages">
            <div class="title"><h2 id="messages">"Messages"</h2></div>
            <p class="topic-nothing">"Messages are hidden from the role look. The role publish can read them."</p>
        </section>
    }
    .into_any()
}

fn scroller(feed: Feed, finder: Finder) -> AnyView {
    let topic = feed.topic;
    let scrolled = move |_| {
        let (is_up, approached) = feed.scroller.handle_scroll();
        if is_up {
            feed.tail.set(Tail::Paused);
        }
        if let Some(request) = approached.filter(|_| finder.typed.read().is_empty() && !feed.is_following()) {
            feed.extend(request);
        }
    };
    let pressed = move |event: KeyboardEvent| {
        let offset = match (event.key().as_str(), topic.selected.get()) {
            ("ArrowUp", selected) => feed
                .window
                .read()
                .previous(selected.unwrap_or(u64::MAX))
                .or(selected),
            ("ArrowDown", Some(selected)) => feed
                .window
                .read()
                .first_from(selected.saturating_add(1))
                .or(Some(selected)),
            ("Escape", Some(_)) => None,
            _ => return,
        };
        event.prevent_default();
        topic.navigate_to(&topic.listed.get().with_selection(offset));
    };
    let nothing = text(move || {
        let window = feed.window.read();
        match window.stored.end {
            _ if !window.is_loaded() => text_if(feed.failed.read().is_none(), "Loading…"),
            1 => "Nothing is published yet. The first message will appear here.".to_owned(),
            _ => text_if(window.rows.is_empty(), "No message here."),
        }
    });
    view! {
        <div
            class="topic-list"
            node_ref=feed.scroller.node
            role="group"
            aria-label="List of messages. The arrow keys select one."
            tabindex="0"
            data-from-top=opens_at_top(&topic.place.get_untracked())
            on:scroll=scrolled
            on:keydown=pressed
        >
            <div>
                {load_more_link(feed, Request::Older)}
                {lines(feed, finder)}
                {note("topic-nothing", nothing)}
                {load_more_link(feed, Request::Newer)}
            </div>
        </div>
    }
    .into_any()
}

fn lines(feed: Feed, finder: Finder) -> AnyView {
    let lines = move || {
        let (window, is_local) = (feed.window.read(), finder.is_local.get());
        if !is_local && !feed.opened.read().is_filtered() {
            return window.lines();
        }
        let rows = window
            .rows
            .iter()
            .filter(|row| !is_local || row.contains(&finder.needle.read()));
        rows.cloned().map(Line::Message).collect()
    };
    // Track the search text and the chosen fields, because the excerpt of a message depends on them.
    let search = text(move || {
        let place = feed.opened.get();
        place.search + "\n" + &place.fields
    });
    let key = move |line: &Line| match line {
        Line::Message(row) => (row.offset, row.at_us.cast_unsigned(), search.get_untracked()),
        Line::Deleted(offsets) => (offsets.start, offsets.end, String::new()),
    };
    // Once wasm runs, take the lines out of the tab order. The user then moves between lines with the arrow keys, and
    // does not have to tab through hundreds of them.
    let tab_index = RwSignal::new("0".to_owned());
    Effect::new(move |_| tab_index.set("-1".to_owned()));
    let draw = move |line| match line {
        Line::Message(row) => line::message(feed.topic, row, finder, tab_index.into()),
        Line::Deleted(offsets) => line::deleted(offsets),
    };
    let widths = text(move || {
        let window = feed.window.read();
        let keys = window.rows.iter().filter_map(|row| {
            Some(
                finder
                    .shared
                    .read()
                    .key_without_prefix(row.key.as_ref()?)
                    .chars()
                    .count(),
            )
        });
        let key_chars = keys.max().unwrap_or(0).min(MAX_KEY_CHARS);
        format!(
            "--offset-chars:{};--key-chars:{key_chars}",
            group_digits(window.loaded.end).len()
        )
    });
    view! {
        // Stop following the topic on mouse down, so that a line does not move away before the click is released.
        <ol style=widths on:mousedown=move |_| feed.stop_following(Tail::Selecting)>
            <For each=lines key=key children=draw />
        </ol>
    }
    .into_any()
}

/// The link that loads older or newer messages than those shown. If the page's wasm code is running, they are added to
/// the current list.
fn load_more_link(feed: Feed, request: Request) -> AnyView {
    let is_older = request == Request::Older;
    let label = text(move || {
        let window = feed.window.read();
        let (word, left) = if is_older {
            ("older", window.older_count())
        } else {
            ("newer", window.newer_count())
        };
        if left == 0 || (!is_older && feed.is_following()) {
            String::new()
        } else if feed.running.get() == Some(request) {
            "loading…".to_owned()
        } else if !feed.opened.read().searches_bodies() {
            format!("{word} messages")
        } else {
            format!(
                "search {word} messages: {} left",
                count_with_noun(left, "offset", "offsets")
            )
        }
    });
    let href = derived(move || {
        let loaded = feed.window.read().loaded.clone();
        let start = if is_older {
            Start::Before(loaded.start)
        } else {
            Start::From(loaded.end)
        };
        feed.topic.href(&feed.opened.get().with_start(start))
    });
    let clicked = move |event: MouseEvent| {
        if !(event.ctrl_key() || event.meta_key() || event.shift_key()) {
            event.prevent_default();
            feed.tail.set(Tail::Paused);
            feed.extend(request);
        }
    };
    view! { <a class="topic-more" href=href hidden=is_empty(label) on:click=clicked>{label}</a> }.into_any()
}
