//! What an operator does about a message or a person. Every page offers these as buttons in its markup, and one dialog
//! says what will happen before anything does.

mod action;

use std::time::Duration;

use leptos::{
    ev::{MouseEvent, SubmitEvent},
    html::Dialog,
    prelude::*,
    task::spawn_local,
    web_sys::Element,
};
use wiber_api::{people::ChatKind, service::MessageView, words::percent_encode};
use wiber_protocol::chat::{conversation::split_sender, rooms::check_room};

pub(crate) use self::action::Action;
use crate::{
    live::use_live,
    markup::Markup,
    reactive::memo,
    rest::{self, Refresh},
    ui::{
        controls::{button, field, note, text},
        parts::{paragraph, text_if},
    },
};

/// The confirming button can appear under the finger, so it ignores the second half of a double tap.
const ARMING_TIME: Duration = Duration::from_millis(600);
/// How long the result of an action is shown.
const RESULT_TIME: Duration = Duration::from_secs(15);

/// The buttons beside a message of a chat.
pub(crate) fn line_tools(view: &MessageView) -> Markup {
    let (sender, text) = split_sender(&view.text, &view.topic, view.sender.as_deref());
    Action::delete(&view.topic, view.offset, sender, text).button("delete")
}

/// Asks the gateway whether `topic` is a room. The result is `None` until that is known.
pub(crate) fn chat_kind(topic: Memo<String>) -> Memo<Option<ChatKind>> {
    let live = use_live();
    let can_be_room = memo(move || check_room(&topic.read()).is_ok());
    let can_ask = memo(move || live.commit_index().is_some());
    let answer = rest::load::<ChatKind>(Refresh::Never, move || {
        let path = format!("/api/people/chat?topic={}", percent_encode(&topic.read()));
        text_if(can_ask.get() && can_be_room.get(), path)
    });
    Memo::new(move |before: Option<&Option<ChatKind>>| {
        let topic = topic.get();
        // A gateway whose login may not ask cannot read the topic either.
        let is_forbidden = (answer.error.read().as_ref()).is_some_and(|error| error.status == Some(403));
        if !can_be_room.get() || is_forbidden {
            return Some(ChatKind {
                topic,
                ..ChatKind::default()
            });
        }
        let known = [answer.value.get(), before.cloned().flatten()];
        known.into_iter().flatten().find(|kind| kind.topic == topic)
    })
}

/// Wraps `content`, whose markup has the buttons of [`Action::button`]. `changed` runs after each action that succeeds.
pub(crate) fn moderated(
    class: &'static str,
    content: Vec<AnyView>,
    changed: impl Fn() + Send + Sync + 'static,
) -> AnyView {
    fn boxed(class: &'static str, content: Vec<AnyView>, changed: Callback<()>) -> AnyView {
        let asked = RwSignal::new(None::<Action>);
        let done = RwSignal::new(String::new());
        let dialog = NodeRef::<Dialog>::new();
        let ask = move |event: MouseEvent| {
            if let Some(action) = Action::of_button(&event_target::<Element>(&event)) {
                done.set(String::new());
                asked.set(Some(action));
                // The form exists by the next frame. Opening fails only if the dialog has left the page.
                request_animation_frame(move || {
                    drop(dialog.get_untracked().map(|dialog| dialog.show_modal()));
                });
            }
        };
        let close = Callback::new(move |(action, result): (Action, Option<String>)| {
            // A slow action can end while the dialog asks about the next one.
            let is_other_asked = asked
                .read_untracked()
                .as_ref()
                .is_some_and(|asked| *asked != action);
            if !is_other_asked && let Some(dialog) = dialog.get_untracked() {
                dialog.close();
            }
            if let Some(result) = result {
                done.set(result.clone());
                changed.run(());
                let forget = move || {
                    if done.try_get_untracked() == Some(result) {
                        done.set(String::new());
                    }
                };
                set_timeout(forget, RESULT_TIME);
            }
        });
        let form = move || asked.get().map(|action| untrack(|| confirmation(action, close)));
        view! {
            <div class=class on:click=ask>{content}</div>
            <div class="moderated-result" role="status">{paragraph("", memo(move || done.get()))}</div>
            <dialog class="confirm" node_ref=dialog aria-labelledby="confirm" on:close=move |_| asked.set(None)>{form}</dialog>
        }
        .into_any()
    }
    boxed(class, content, Callback::new(move |()| changed()))
}

/// Renders the dialog's form. It calls `close` with the result's text, or with `None` if the operator cancels. If the
/// request fails after the dialog was closed, `close` gets the error's text.
fn confirmation(action: Action, close: Callback<(Action, Option<String>)>) -> AnyView {
    let words = action.words();
    let cancelled = action.clone();
    let typed = RwSignal::new(String::new());
    let error = RwSignal::new(String::new());
    let is_running = RwSignal::new(false);
    let name = action.name_to_type().map(str::to_owned);
    let name_field = name
        .is_some()
        .then(|| field("Type the name to confirm", "", typed));
    let is_armed = RwSignal::new(false);
    set_timeout(move || _ = is_armed.try_set(true), ARMING_TIME);
    let is_off = memo(move || {
        !is_armed.get()
            || is_running.get()
            || name
                .as_ref()
                .is_some_and(|name| typed.read().trim() != name.trim())
    });
    let submit = move |event: SubmitEvent| {
        event.prevent_default();
        if is_off.get_untracked() {
            return;
        }
        is_running.set(true);
        let action = action.clone();
        spawn_local(async move {
            let result = action.run().await;
            let is_open = is_running.try_set(false).is_none();
            match result {
                Ok(result) => _ = close.try_run((action, Some(result))),
                Err(failure) if is_open => error.set(failure.detail),
                Err(failure) => _ = close.try_run((action, Some(failure.detail))),
            }
        });
    };
    // A request that was sent cannot be taken back.
    let way_out = text(move || if is_running.get() { "Let it run" } else { "Cancel" }.to_owned());
    view! {
        <form on:submit=submit>
            <h2 id="confirm">{words.question}</h2>
            {note("quoted", words.quote.into())}
            <p>{words.consequence}" This is written to the audit log."</p>
            {name_field}
            <div role="alert">{note("alarm", error.into())}</div>
            <p class="confirm-buttons">
                {button("btn", way_out, move || close.run((cancelled.clone(), None)))}
                <button class="btn alarm" aria-disabled=text(move || is_off.get().to_string())>{words.verb}</button>
            </p>
        </form>
    }
    .into_any()
}
