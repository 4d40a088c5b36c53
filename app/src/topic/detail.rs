//! The selected message: its body as JSON, text or hex, and what can be done with it.

use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use leptos::{html::Section, prelude::*, task::spawn_local};
use serde::Deserialize;
use wiber_api::{
    preview::{hex_bytes, is_binary},
    words::{bytes, group_digits},
};
use wiber_protocol::{
    chat::{
        conversation::{HEADER_SENDER, people_of, split_sender},
        message::Event,
    },
    line::RecordDetails,
};

use super::{
    body::{hex_dump, indented, is_json, reveal_control_chars},
    browser,
    controls::{button, link, note, text},
    facts::facts,
    list::Feed,
    place::TopicPageQuery,
    publish::Composer,
    state::Topic,
};
use crate::{
    markup::{Markup, markup, markup_signal},
    moderation::{Action, moderated},
    pages,
    reactive::memo,
    rest::{Refresh, load},
    ui::glossary::{Word, explained},
    ui::parts::{block, text_if},
    ui::sheet::anchor,
};

/// Only this many bytes of a body are shown until the user asks for the rest.
const INITIAL_BODY_BYTES: usize = 16_000;
const DELETED_TEXT: &str =
    "This message was deleted: by somebody, or because it has expired, was replaced, or is done in a queue.";

#[derive(Deserialize)]
struct Page {
    records: Vec<RecordDetails>,
    high_watermark: u64,
}

pub(super) fn detail(feed: Feed, composer: Composer, is_chat: Memo<Option<bool>>) -> AnyView {
    let topic = feed.topic;
    let offset = Memo::new(move |old: Option<&u64>| topic.selected.get().or(old.copied()).unwrap_or(1));
    let found = load_record(feed, offset);
    // After deleting a message, an operator may still want to act on its sender.
    let last_found = Memo::new(move |before: Option<&Option<Arc<RecordDetails>>>| {
        found.get().ok().or_else(|| before?.clone())
    });
    let tools = memo(move || {
        let record = last_found
            .get()
            .filter(|record| record.offset == offset.get() && is_chat.get() == Some(true));
        record.map_or_default(|record| chat_tools(&record, found.read().is_ok()))
    });
    let content = move || match found.get() {
        Ok(record) => untrack(|| message(topic, composer, record, is_chat, tools)),
        Err(reason) if reason == DELETED_TEXT => {
            let offset = offset.get();
            untrack(|| {
                vec![
                    note("topic-nothing", reason.into()),
                    block("chat-tools", tools),
                    crate::group::deleted_message_history(topic.groups, offset),
                ]
                .into_any()
            })
        }
        Err(reason) => note("topic-nothing", reason.into()),
    };
    // Returns the link to a neighbouring message. At either end of the topic there is no neighbour, so the link points
    // to the current message. Removing the link would lose the keyboard focus.
    let to = move |other: Option<u64>| topic.href_selecting(other.or(Some(offset.get())));
    let section = NodeRef::<Section>::new();
    // Scroll the message into view if it is below the list, as on a narrow screen.
    Effect::new(move |_| {
        offset.track();
        if let Some(section) = section
            .get()
            .filter(|section| section.offset_left() < section.offset_width() / 2)
        {
            section.scroll_into_view();
        }
    });
    view! {
        <section class="topic-detail" aria-label="Selected message" node_ref=section>
            <div class="title">
                <p>{explained(Word::Offset, "offset")}</p>
                <h2>{text(move || group_digits(offset.get()))}</h2>
                <div class="end">
                    {link("previous", text(move || to(feed.window.read().previous(offset.get()))))}
                    {link("next", text(move || to(feed.window.read().first_from(offset.get().saturating_add(1)))))}
                    {link("close", text(move || topic.href_selecting(None)))}
                </div>
            </div>
            {moderated("", vec![content.into_any()], move || topic.listing.reload())}
        </section>
    }
    .into_any()
}

/// Returns the record at `offset`, or a sentence that says why there is none.
fn load_record(feed: Feed, offset: Memo<u64>) -> Memo<Result<Arc<RecordDetails>, String>> {
    let topic = feed.topic;
    let page = load::<Page>(Refresh::Never, move || {
        topic.api_path(&format!(
            "/records?from={}&limit=1&consistency=local",
            offset.get()
        ))
    });
    // Reload the record when any of these values changes, because the record may then have been stored or deleted.
    let signs = memo(move || {
        let (window, offset) = (feed.window.read(), offset.get());
        let is_in_range = window.stored.contains(&offset);
        let is_listed = window.first_from(offset) == Some(offset);
        let details = topic.details.get().filter(|_| is_in_range && !is_listed);
        (
            offset,
            is_in_range,
            is_listed,
            details.map(|topic| topic.high_watermark.saturating_sub(topic.records)),
            topic.listing.error.read().is_some(),
        )
    });
    Effect::new(move |old: Option<u64>| {
        let (offset, ..) = signs.get();
        if old == Some(offset) {
            page.reload();
        }
        offset
    });
    memo(move || {
        // Do not track `offset` here, so that the previous message stays on the page until the answer for the new
        // offset arrives.
        let offset = offset.get_untracked();
        match (&*page.value.read(), page.error.get()) {
            (_, Some(error)) if error.status == Some(410) => Err(DELETED_TEXT.to_owned()),
            (Some(page), _) => match page.records.first() {
                Some(record) if record.offset == offset => Ok(Arc::new(record.clone())),
                _ if offset > page.high_watermark => Err("No message has this offset.".to_owned()),
                _ => Err(DELETED_TEXT.to_owned()),
            },
            (None, error) => Err(error.map_or_else(|| "Loading…".to_owned(), |error| error.detail)),
        }
    })
}

fn job_link(topic: Topic, offset: u64) -> AnyView {
    let href = memo(move || topic.groups.job_href(offset));
    crate::ui::parts::link(
        "btn",
        href,
        memo(move || text_if(!href.read().is_empty(), "Open its job")),
    )
}

/// For a message of a conversation or a room: links to its sender and its chat, and an operator's buttons.
fn chat_tools(record: &RecordDetails, is_stored: bool) -> Markup {
    let topic = &*record.topic;
    let is_room = people_of(topic).is_none();
    let header = record.headers.get(HEADER_SENDER).map(String::as_str);
    let (sender, text) = split_sender(&record.text, topic, header);
    let chat = anchor(
        &pages::chat(topic),
        if is_room { "this room" } else { "this conversation" },
    );
    let by = sender.map_or_default(|name| markup!(" by {}", anchor(&pages::person(name), name)));
    // An edit or a reaction cannot be deleted by itself, and goes with its message.
    let delete = match Event::of_line(record).map(Event::amended) {
        _ if !is_stored => Markup::default(),
        None => Action::delete(topic, record.offset, sender, text).button("delete the message"),
        Some(Some(target)) => anchor(&pages::record(topic, target), "open the message that it changes"),
        Some(None) => Markup::default(),
    };
    let others = sender.map_or_default(|name| Action::buttons_for_sender(name, is_room.then_some(topic)));
    markup!(r#"<p>Written{by} in {chat}.</p><p class="acts">{delete}{others}</p>"#; by, chat, delete, others)
}

fn message(
    topic: Topic,
    composer: Composer,
    record: Arc<RecordDetails>,
    is_chat: Memo<Option<bool>>,
    tools: Memo<Markup>,
) -> AnyView {
    let tools = block("chat-tools", tools);
    let (body, facts) = (body(topic, record.clone()), facts(topic, &record));
    let follow = pages::message(&record.topic, record.offset);
    let job = job_link(topic, record.offset);
    let redrive = crate::group::redrive_button(&record);
    let can_repeat = !record.ends_key && redrive.is_none();
    let again = text(move || text_if(can_repeat && is_chat.get() == Some(false), "Publish again…"));
    view! {
        {body}
        {tools}
        {facts}
        <div class="topic-buttons">
            {job}
            {redrive}
            <a class="btn" href=follow>"Follow it on the timeline"</a>
            {button("btn", again, move || composer.fill(&record))}
        </div>
    }
    .into_any()
}

fn body(topic: Topic, record: Arc<RecordDetails>) -> AnyView {
    let (content, binary) = (record.body().unwrap_or_default(), is_binary(&record));
    let (views, extension): (&[&str], _) = match (binary, is_json(&record.text)) {
        (true, _) => (&["hex", "text"], "bin"),
        (false, true) => (&["JSON", "text", "hex"], "json"),
        (false, false) => (&["text", "hex"], "txt"),
    };
    let view = memo(move || {
        *views
            .iter()
            .find(|view| view.eq_ignore_ascii_case(&topic.place.read().view))
            .unwrap_or(&views[0])
    });
    let tabs: Vec<_> = views.iter().map(|name| tab(topic, name, view)).collect();
    let (size, limit) = (content.len(), RwSignal::new(INITIAL_BODY_BYTES));
    let file_name = format!("{}-{}.{extension}", record.topic, record.offset);
    let file = format!(
        "data:application/octet-stream;base64,{}",
        BASE64_STANDARD.encode(&content)
    );
    let copy = copy_button(record.clone());
    let html = move || {
        let start = &record.text[..record.text.floor_char_boundary(limit.get())];
        match view.get() {
            "JSON" => indented(start),
            "hex" => hex_dump(&content[..size.min(limit.get())]),
            _ => reveal_control_chars(start),
        }
    };
    let rest = text(move || {
        text_if(
            size > limit.get(),
            format!(
                "These are the first {}. Show all",
                bytes(INITIAL_BODY_BYTES as u64)
            ),
        )
    });
    view! {
        <div class="topic-tabs">
            {tabs}
            <span class="qq small">{text_if(binary, "binary, ") + &bytes(size as u64)}</span>
            {copy}
            <a class="word" download=file_name href=file>"download"</a>
        </div>
        <div class="topic-body" role="group" aria-label="Body" tabindex="0" data-view=text(move || view.get().to_owned()) inner_html=markup_signal(html)></div>
        {button("word", rest, move || limit.set(usize::MAX))}
    }
    .into_any()
}

fn tab(topic: Topic, name: &'static str, shown: Memo<&'static str>) -> AnyView {
    let href = text(move || {
        topic.href(&TopicPageQuery {
            view: name.to_ascii_lowercase(),
            ..topic.place.get()
        })
    });
    view! { <a class="word" href=href aria-current=text(move || (shown.get() == name).to_string()) data-noscroll>{name}</a> }.into_any()
}

/// Copies the body as it was published. A binary body is copied in hexadecimal.
fn copy_button(record: Arc<RecordDetails>) -> AnyView {
    let binary = is_binary(&record);
    let label = RwSignal::new(if binary { "copy hex" } else { "copy" }.to_owned());
    button("word", label, move || {
        let text = if binary {
            hex_bytes(&record.body().unwrap_or_default())
        } else {
            record.text.clone()
        };
        spawn_local(async move {
            let result = if browser::copy(&text).await {
                "copied"
            } else {
                "the browser forbids copying"
            };
            label.try_set(result.to_owned());
        });
    })
}
