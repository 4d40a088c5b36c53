//! The publish box below the list.

mod composer;
pub(super) mod draft;
mod outbox;

use leptos::{
    ev::{KeyboardEvent, SubmitEvent},
    prelude::*,
    task::spawn_local,
};
use wiber_api::words::{bytes, count_with_noun, join_with_and};

use self::composer::Phase;
use super::{
    browser,
    controls::{button, checkbox, field, is_empty, link, note, text},
    place::TopicPageQuery,
};
use crate::{reactive::derived, ui::parts::text_if};

pub(super) use self::composer::Composer;

/// The box grows with its text up to this many lines, and then scrolls.
const MAX_SHOWN_LINES: usize = 8;

pub(super) fn form(composer: Composer) -> AnyView {
    let submit = move |event: SubmitEvent| {
        event.prevent_default();
        composer.publish();
    };
    let is_interrupted = derived(move || matches!(*composer.phase.read(), Phase::Interrupted(_)));
    let options_label = text(move || {
        let set = [composer.headers, composer.id, composer.ttl, composer.delay]
            .iter()
            .filter(|field| !field.read().is_empty())
            .count();
        format!("options{}", text_if(set > 0, format!(" ({set} set)")))
    });
    view! {
        <form class="topic-publish needs-wasm" aria-label="Publish" on:submit=submit>
            <div class="topic-write">
                <fieldset disabled=is_interrupted>{field("key", "none", composer.key)}</fieldset>
                {area(composer)}
                <button
                    type="button"
                    class="word"
                    aria-expanded=text(move || composer.shows_options.get().to_string())
                    on:click=move |_| composer.shows_options.update(|shows| *shows = !*shows)
                >
                    {options_label}
                </button>
                <button class="btn">{text(move || if is_interrupted.get() { "Try again" } else { "Publish" }.to_owned())}</button>
            </div>
            <fieldset disabled=is_interrupted>{options(composer)}{contents(composer)}</fieldset>
            {result(composer, is_interrupted)}
        </form>
    }
    .into_any()
}

fn area(composer: Composer) -> AnyView {
    let pressed = move |event: KeyboardEvent| {
        if event.key() == "Enter" && !event.shift_key() && !event.is_composing() {
            event.prevent_default();
            composer.publish();
        }
    };
    view! {
        <textarea
            node_ref=composer.area
            data-focus="publish"
            aria-label="Message"
            placeholder="Write a message"
            title="Enter publishes. Shift+Enter begins a new line."
            spellcheck="false"
            rows=text(move || composer.text.read().split('\n').take(MAX_SHOWN_LINES).count().to_string())
            readonly=derived(move || composer.is_locked())
            prop:value=composer.text
            on:input=move |event| composer.text.set(event_target_value(&event))
            on:paste=move |event| composer.pasted.set(browser::pasted_text(&event).unwrap_or_default())
            on:keydown=pressed
        ></textarea>
    }
    .into_any()
}

fn options(composer: Composer) -> AnyView {
    let choose = move |event| {
        spawn_local(async move {
            let files = browser::chosen_files(event).await;
            if composer.phase.is_disposed() || untrack(|| composer.is_locked()) {
                return;
            }
            composer.phase.set(
                files
                    .as_ref()
                    .err()
                    .cloned()
                    .map_or(Phase::Editing, Phase::Refused),
            );
            composer.files.set(files.unwrap_or_default());
        });
    };
    view! {
        <div class="topic-options" hidden=derived(move || !composer.shows_options.get())>
            <label class="topic-field">
                <span>"headers"</span>
                <textarea
                    rows="2"
                    placeholder="name: value, one on each line"
                    spellcheck="false"
                    prop:value=composer.headers
                    on:input=move |event| composer.headers.set(event_target_value(&event))
                ></textarea>
            </label>
            {field("id", "a new one", composer.id)}
            {field("time to live", "no limit, or 30 s", composer.ttl)}
            {field("delay", "none, or 10 min", composer.delay)}
            <label class="word topic-files">"choose files…"<input class="vh" type="file" multiple on:change=choose /></label>
        </div>
    }
    .into_any()
}

/// Shows how many messages or lines will be published. Shows nothing for an ordinary one-line message.
fn contents(composer: Composer) -> AnyView {
    let lines = text(move || {
        let text = composer.exact_text();
        if composer.per_line.get() {
            let count = text.lines().filter(|line| !line.is_empty()).count();
            return format!(
                "{}, without empty lines.",
                count_with_noun(count as u64, "message", "messages")
            );
        }
        let count = text.lines().count() as u64;
        text_if(
            count > 1,
            format!(
                "One message of {}, {}.",
                count_with_noun(count, "line", "lines"),
                bytes(text.len() as u64)
            ),
        )
    });
    let files = text(move || {
        let files = composer.files.read();
        let names: Vec<_> = files
            .iter()
            .map(|file| format!("{} ({})", file.name, bytes(file.bytes.len() as u64)))
            .collect();
        text_if(
            !names.is_empty(),
            format!("Each file becomes one message: {}.", join_with_and(&names)),
        )
    });
    let line = |text: Signal<String>, control: AnyView| view! { <p class="topic-line" hidden=is_empty(text)><span>{text}</span>{control}</p> };
    (
        line(lines, checkbox("one message per line", composer.per_line)),
        line(
            files,
            button("word", "remove", move || composer.files.set(Vec::new())),
        ),
    )
        .into_any()
}

fn result(composer: Composer, is_interrupted: Signal<bool>) -> AnyView {
    let status = text(move || match composer.phase.get() {
        Phase::Sending => "Publishing…".to_owned(),
        Phase::Done => composer.outbox.read().summary(),
        _ => String::new(),
    });
    let progress = text(move || {
        let outbox = composer.outbox.read();
        text_if(
            composer.phase.get() == Phase::Sending && !outbox.stored.is_empty(),
            outbox.progress(),
        )
    });
    let error = text(move || match composer.phase.get() {
        Phase::Refused(reason) | Phase::Interrupted(reason) => reason,
        _ => String::new(),
    });
    let stored = text(move || {
        let offset = composer.outbox.read().stored.last().and_then(|last| last.offset);
        text_if(
            composer.phase.get() == Phase::Done,
            composer
                .topic
                .href(&TopicPageQuery::default().with_selection(offset)),
        )
    });
    let give_up = text(move || text_if(is_interrupted.get(), "give up, and edit it as a new message"));
    view! {
        <div class="topic-line">
            <div role="status">{note("q", status)}{note("alarm", error)}</div>
            {note("q", progress)}
            {link("open it", stored)}
            {button("word", give_up, move || composer.phase.set(Phase::Editing))}
        </div>
    }
    .into_any()
}
