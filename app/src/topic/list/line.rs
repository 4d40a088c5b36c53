//! One line of the list: a message, or a run of deleted offsets.

use std::{ops::Range, sync::Arc};

use leptos::prelude::*;
use wiber_api::{
    preview::{Needle, PREVIEW_BYTES, Preview, excerpt},
    words::{bytes, group_digits, split_last_digits, time_of_day},
};
use wiber_protocol::chat::{conversation::HEADER_SENDER, message::EventKind, op::HEADER_DELETED};

use super::columns::SharedRowContent;
use crate::{
    group,
    markup::{Markup, markup, markup_signal},
    reactive::derived,
    topic::{body::reveal_control_chars, calendar::Zone, state::Topic},
};

pub(super) fn message(
    topic: Topic,
    preview: Arc<Preview>,
    finder: super::Finder,
    tab_index: Signal<String>,
) -> AnyView {
    let (offset, key) = (preview.offset, preview.key.clone());
    view! {
        <li data-offset=offset.to_string()>
            <a
                href=derived(move || topic.href_selecting(Some(offset)))
                aria-current=derived(move || (topic.selected.get() == Some(offset)).to_string())
                tabindex=tab_index
                draggable="false"
                data-noscroll
                inner_html=markup_signal(move || html(&preview, &finder.needle.read(), &finder.shared.read(), topic.zone.get()))
            ></a>
            {group::squares(topic.groups, offset, key)}
        </li>
    }
    .into_any()
}

pub(super) fn deleted(offsets: Range<u64>) -> AnyView {
    let which = match offsets.end - offsets.start {
        1 => format!("Offset {} was", group_digits(offsets.start)),
        _ => format!(
            "Offsets {} to {} were",
            group_digits(offsets.start),
            group_digits(offsets.end - 1)
        ),
    };
    view! { <li class="topic-gap">{format!("{which} deleted: done, purged, expired or replaced.")}</li> }
        .into_any()
}

fn html(preview: &Preview, needle: &Needle, shared: &SharedRowContent, zone: Zone) -> Markup {
    let (head, tail) = split_last_digits(preview.offset);
    let at_ms = preview.at_us / 1_000;
    let ((day, _), time) = (zone.date(at_ms), time_of_day(at_ms, zone.0));
    let (minute, second) = time.split_at("00:00:".len());
    let key = shared.key_without_prefix(preview.key.as_deref().unwrap_or_default());
    let key = highlight_match(key, needle).unwrap_or_else(|| reveal_control_chars(key));
    markup!("<span class=topic-offset><span class=qq>{head}</span>{tail}</span> \
         <span><span class=qq>{day} {minute}</span>{second}</span> \
         <bdi class=topic-key>{key}</bdi> <span class=topic-text>{}</span>",
        summary(preview, needle, shared); head, tail, day, minute, second, key)
}

fn summary(preview: &Preview, needle: &Needle, shared: &SharedRowContent) -> Markup {
    let (text, size) = (&preview.text, bytes(preview.bytes));
    let kind = match preview.bytes {
        _ if preview.ends_key => markup!("<em>tombstone: the key has no value</em> "),
        _ if preview.deletes_key => markup!("<em>deleted</em> "),
        _ if preview.headers.contains(HEADER_DELETED) => markup!("<em>notice of a deletion</em> "),
        _ if preview.headers.contains(EventKind::Edited.header()) => markup!("<em>edit</em> "),
        _ if preview.headers.contains(EventKind::Reacted.header()) => markup!("<em>reaction</em> "),
        _ if preview.binary => markup!("<em>binary, {size}</em> "; size),
        0 => markup!("<em>empty</em> "),
        count if count > PREVIEW_BYTES as u64 => markup!("<em>{size}</em> "; size),
        _ => Markup::default(),
    };
    // A user's message has its sender only in a header.
    let mut headers = preview.headers.lines().filter_map(|line| line.split_once(": "));
    let sender = headers.find_map(|(name, value)| (name == HEADER_SENDER).then_some(value));
    let sender = sender.filter(|name| !text.starts_with(&format!("{name}: ")));
    let found_sender = sender.and_then(|name| highlight_match(name, needle));
    let by = sender.map_or_default(|name| {
        markup!(
            "<bdi>{}</bdi>: ",
            found_sender.clone().unwrap_or_else(|| reveal_control_chars(name))
        )
    });
    let body = shared
        .columns(preview)
        .or_else(|| highlight_match(text, needle))
        .or_else(|| {
            Some(markup!(
                "{} <em>header</em> {}",
                shared.text_without_shared(text),
                highlight_match(&preview.headers, needle).filter(|_| found_sender.is_none())?
            ))
        })
        .unwrap_or_else(|| shared.text_without_shared(text));
    Markup::from_iter([
        kind,
        by,
        body.with_line_ends(&markup!("<span class=qq> ↵ </span>")),
    ])
}

/// Returns the text around its first match, with the match marked.
fn highlight_match(text: &str, needle: &Needle) -> Option<Markup> {
    let found = needle.find(text).filter(|found| !found.is_empty())?;
    let text = excerpt(text, Some(found));
    let Range { start, end } = needle.find(&text)?;
    Some(markup!(
        "{}<mark>{}</mark>{}",
        reveal_control_chars(&text[..start]),
        reveal_control_chars(&text[start..end]),
        reveal_control_chars(&text[end..])
    ))
}
