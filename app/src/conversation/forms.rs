//! The forms below a conversation. Both also work without wasm.

use leptos::{html, prelude::*, server_fn::ServerFn};

use wiber_protocol::chat::conversation::{people_of, side_of};

use super::{Context, field_id};
use crate::{api::Publish, prefix::prefixed, ui::early_input::EARLY};
#[cfg(feature = "hydrate")]
use leptos_router::hooks::{use_location, use_navigate};

/// The form that sends a message.
pub(super) fn message_form(context: Context) -> AnyView {
    let submit = move |event: leptos::ev::SubmitEvent| {
        event.prevent_default();
        #[cfg(feature = "hydrate")]
        super::link::send_draft(context);
    };
    let send_on_enter = move |event: leptos::ev::KeyboardEvent| {
        if event.key() == "Enter" && !event.shift_key() && !event.is_composing() {
            event.prevent_default();
            #[cfg(feature = "hydrate")]
            super::link::send_draft(context);
        }
    };
    let convo = context.convo.get_value();
    let placeholder = move || {
        let convo = context.convo.get_value();
        match people_of(&convo).zip(side_of(&convo, &context.sender.read())) {
            Some((people, own)) => format!("Write to {}", people[1 - own]),
            None => "Write a message".to_owned(),
        }
    };
    let is_seated = context.seat.is_some();
    let is_outsider = move || context.seat.is_some_and(|seat| seat.is_outsider.get());
    view! {
        <form class="say" method="post" action=prefixed(Publish::url()) hidden=is_outsider on:submit=submit>
            <input type="hidden" name="in_room" value=context.is_room().to_string() />
            <input type="hidden" name="convo" value=convo />
            <input type="hidden" name="exact" value="true" />
            <input
                id=field_id("sender", context.seat)
                data-early=EARLY.filter(|_| !is_seated)
                type=if is_seated { "hidden" } else { "text" }
                aria-label=(!is_seated).then_some("Sender")
                class="sender"
                name="sender"
                autocomplete="off"
                placeholder="sender"
                value=context.sender.get_untracked()
                prop:value=context.sender
                on:input=move |event| context.sender.set(event_target_value(&event))
            />
            <textarea
                id=field_id("say", context.seat)
                data-early=EARLY
                dir="auto"
                aria-label="Message"
                class="message"
                name="message"
                data-focus="publish"
                autocomplete="off"
                required
                rows="1"
                title="Enter sends. Shift+Enter starts a new line."
                on:keydown=send_on_enter
                placeholder=placeholder
                prop:value=context.draft
                on:input=move |event| context.draft.set(event_target_value(&event))
            ></textarea>
            <button class="btn">{if is_seated { "Send" } else { "Publish" }}</button>
        </form>
        <p class="error-note alarm small" role="alert" hidden=move || context.send_error.with(Option::is_none)>
            {move || context.send_error.get()}
        </p>
    }.into_any()
}

/// The form that opens another conversation, with or without wasm. It is a plain `<form>` because the router's `Form`
/// component would add kilobytes to the wasm file.
pub(super) fn open_conversation_form(context: Context) -> AnyView {
    let convo = context.convo.get_value();
    let other = NodeRef::<html::Input>::new();
    #[cfg(feature = "hydrate")]
    let (navigate, here) = (use_navigate(), use_location().pathname);
    let open = move |event: leptos::ev::SubmitEvent| {
        event.prevent_default();
        #[cfg(feature = "hydrate")]
        if let Some(other) = other.get_untracked() {
            let address = format!(
                "{}?convo={}&as={}",
                here.get_untracked(),
                wiber_api::words::percent_encode(&other.value()),
                wiber_api::words::percent_encode(&context.sender.read_untracked())
            );
            // `address` already contains the gateway's path prefix, so the router must not add the prefix again.
            navigate(&address, crate::pages::no_scroll_options());
        }
    };
    view! {
        <form class="other small" method="get" action="" on:submit=open>
            <label for="other-convo">"other conversation"</label>
            <input
                id="other-convo"
                name="convo"
                class="m"
                autocomplete="off"
                spellcheck="false"
                required
                value=convo
                node_ref=other
            />
            <input type="hidden" name="as" value=context.sender.get_untracked() />
            <button class="word">"open"</button>
        </form>
    }
    .into_any()
}
