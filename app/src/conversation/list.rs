//! The scrolling list of a conversation's messages. It follows new messages at the bottom, and loads older messages at
//! the top.

use leptos::{html, prelude::*, task::spawn_local};
use wiber_api::{
    service::{HistoryPage, MessageView},
    words::percent_encode,
};
use wiber_protocol::chat::conversation::split_sender;

use super::{
    Context, line,
    state::{Line, Transcript},
};
use crate::{
    reactive::memo,
    rest,
    ui::{
        controls::{button, note, text},
        stale::pausable_memo,
    },
};

/// The list counts as scrolled to its top or bottom if it is within this many pixels of that end.
const END_TOLERANCE_PX: i32 = 48;

pub(super) fn messages(context: Context, read_error: Option<String>) -> AnyView {
    let transcript = context.transcript;
    let lines = pausable_memo(context.live, move || transcript.with(Transcript::lines));
    let (list, is_at_end) = (NodeRef::<html::Div>::new(), RwSignal::new(true));
    follow_newest(context, list, lines, is_at_end);
    let neighbours = line::Neighbours {
        first_unread: memo(move || first_unread(context)),
        lamport_head: memo(move || {
            let transcript = transcript.read();
            let mut times = transcript.stored().map(|view| view.logical_time);
            let first = times.next().unwrap_or(0);
            line::common_head(first, times.last().unwrap_or(first))
        }),
    };
    let earlier = EarlierMessages {
        context,
        list,
        is_loading: StoredValue::new(false),
        error: RwSignal::default(),
    };
    let last_top = StoredValue::new(0);
    let scrolled = move |_| {
        let Some(list) = list.get_untracked() else { return };
        let (top, has_risen) = (list.scroll_top(), list.scroll_top() < last_top.get_value());
        last_top.set_value(top);
        // Clear `is_at_end` only if the user has scrolled up. The distance to the end is not enough to decide that,
        // because the distance also grows when new lines are added.
        let is_near = list.scroll_height() - top - list.client_height() <= END_TOLERANCE_PX;
        if (is_near || has_risen) && is_near != is_at_end.get_untracked() {
            is_at_end.set(is_near);
        }
        if has_risen && top <= END_TOLERANCE_PX {
            earlier.load();
        }
    };
    let nothing = text(
        move || match (lines.read().is_empty(), transcript.read().is_loaded()) {
            (false, _) => String::new(),
            (true, true) => "No messages yet.".to_owned(),
            (true, false) => format!(
                "Messages appear when a node answers. {}",
                context.stalled.get().or(read_error.clone()).unwrap_or_default()
            ),
        },
    );
    let more = text(move || {
        transcript
            .read()
            .earlier_messages_bound()
            .map_or("", |_| "earlier messages")
            .to_owned()
    });
    let unseen = text(move || {
        let is_behind = |seat: super::MessengerContext| {
            !is_at_end.get() && seat.seen.get() < transcript.read().newest_message_offset()
        };
        crate::ui::parts::text_if(context.options.seat.is_some_and(is_behind), "new messages below")
    });
    view! {
        {note("nothing", nothing)}
        <div class="talk" role="log" aria-label="Messages" tabindex="0" node_ref=list on:scroll=scrolled hidden=move || lines.with(Vec::is_empty)>
            {button("word earlier", more, move || earlier.load())}
            {note("alarm small", earlier.error.into())}
            <ol>
                <For each=move || lines.get() key=line::key let:each>{line::line_view(each, context, neighbours)}</For>
            </ol>
        </div>
        {button("word unseen", unseen, move || is_at_end.set(true))}
    }
    .into_any()
}

/// Returns the offset of the first message that was unread when the conversation was opened.
fn first_unread(context: Context) -> Option<u64> {
    let seat = context.options.seat?;
    let read = seat.unread_after.get()?;
    let person = seat.person.read_value();
    let is_own =
        |view: &MessageView| split_sender(&view.text, &view.topic, view.sender.as_deref()).0 == Some(&person);
    let transcript = context.transcript.read();
    let mut later = transcript
        .stored()
        .filter(|view| view.offset > read && !view.quiet);
    Some(later.find(|view| !is_own(view))?.offset)
}

/// Scrolls to the end when a line is added, if the list was already at its end or the user has just sent a message.
/// Also tells the messenger which messages the user has seen.
fn follow_newest(
    context: Context,
    list: NodeRef<html::Div>,
    lines: Memo<Vec<Line>>,
    is_at_end: RwSignal<bool>,
) {
    // Check again on resize and scroll: a phone's keyboard can hide the newest message, and scrolling the page can
    // reveal it.
    for event in ["resize", "scroll"] {
        let listener = window_event_listener_untyped(event, move |_| is_at_end.notify());
        on_cleanup(move || listener.remove());
    }
    Effect::new(move |before: Option<usize>| {
        let lines = lines.read();
        let outgoing = lines
            .iter()
            .rev()
            .take_while(|line| matches!(line, Line::Outgoing(_)))
            .count();
        if let Some(list) = list.get().filter(|_| is_at_end.get() || Some(outgoing) > before) {
            let newest = lines.iter().rev().find_map(|line| match line {
                Line::Stored(newest, _) => Some(newest.view.offset),
                _ => None,
            });
            let seat = context.options.seat.filter(|_| !context.live.hidden());
            // Scroll in the next animation frame, because the new lines are not on the page until then.
            request_animation_frame(move || {
                list.set_scroll_top(list.scroll_height());
                if let Some(seat) = seat.filter(|_| is_last_message_visible(&list)) {
                    seat.seen.try_set(newest.unwrap_or(0));
                }
            });
        }
        outgoing
    });
}

/// Returns whether a part of the list's last message is within the window.
#[cfg(feature = "hydrate")]
fn is_last_message_visible(list: &web_sys::Element) -> bool {
    let newest = list
        .last_element_child()
        .and_then(|lines| lines.last_element_child());
    newest
        .zip(document().document_element())
        .is_some_and(|(newest, page)| {
            let place = newest.get_bounding_client_rect();
            place.bottom() > 0.0 && place.top() < f64::from(page.client_height())
        })
}

#[cfg(not(feature = "hydrate"))]
fn is_last_message_visible(_: &leptos::web_sys::Element) -> bool {
    false
}

/// The state of loading messages that are older than the first shown message.
#[derive(Clone, Copy)]
struct EarlierMessages {
    context: Context,
    list: NodeRef<html::Div>,
    is_loading: StoredValue<bool>,
    error: RwSignal<String>,
}

impl EarlierMessages {
    fn load(self) {
        let before = self
            .context
            .transcript
            .with_untracked(Transcript::earlier_messages_bound);
        let (Some(before), Some(list), false) =
            (before, self.list.get_untracked(), self.is_loading.get_value())
        else {
            return;
        };
        self.is_loading.set_value(true);
        let topic = percent_encode(&self.context.convo.read_value());
        spawn_local(async move {
            let page = rest::get::<HistoryPage>(&format!(
                "/api/conversations/messages?topic={topic}&before={before}&limit=100"
            ))
            .await;
            self.is_loading.try_set_value(false);
            self.error
                .try_set(page.as_ref().err().map_or_default(ToString::to_string));
            if let Ok(page) = page {
                let from_end = list.scroll_height() - list.scroll_top();
                self.context
                    .transcript
                    .try_update(|shown| shown.prepend(before, page.messages));
                request_animation_frame(move || list.set_scroll_top(list.scroll_height() - from_end));
            }
        });
    }
}
