//! The forms below a conversation. Both also work without wasm.

use leptos::{html, prelude::*, server_fn::ServerFn};

use super::{Context, people::participants};
use crate::{api::Publish, prefix::prefixed};
#[cfg(feature = "hydrate")]
use leptos_router::hooks::{use_location, use_navigate};

/// The form that sends a message.
pub(super) fn write_box(context: Context) -> AnyView {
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
    let names = participants(&convo)
        .into_iter()
        .map(str::to_owned)
        .collect::<Vec<_>>();
    let placeholder = move || {
        let sender = context.sender.get();
        let others: Vec<&String> = names.iter().filter(|name| **name != sender).collect();
        match others.as_slice() {
            [] => "Write a message".to_owned(),
            [other] => format!("Write to {other}"),
            _ => "Write to everyone".to_owned(),
        }
    };
    view! {
        <form class="say" method="post" action=prefixed(Publish::url()) on:submit=submit>
            <input type="hidden" name="convo" value=convo />
            <input type="hidden" name="exact" value="true" />
            <label class="vh" for="say-sender">
                "Sender"
            </label>
            <input
                id="say-sender"
                class="sender"
                name="sender"
                autocomplete="off"
                maxlength="64"
                placeholder="sender"
                value=context.sender.get_untracked()
                prop:value=context.sender
                on:input=move |event| context.sender.set(event_target_value(&event))
            />
            <label class="vh" for="say-message">
                "Message"
            </label>
            <textarea
                id="say-message"
                class="message"
                name="message"
                data-focus="publish"
                autocomplete="off"
                required
                rows="1"
                title="Enter publishes. Shift+Enter starts a new line."
                on:keydown=send_on_enter
                placeholder=placeholder
                prop:value=context.draft
                on:input=move |event| context.draft.set(event_target_value(&event))
            ></textarea>
            <button class="btn">"Publish"</button>
        </form>
        <p class="error-note alarm small" role="alert" hidden=move || context.send_error.with(Option::is_none)>
            {move || context.send_error.get()}
        </p>
    }.into_any()
}

/// The form that opens another conversation, with or without wasm. It is a plain `<form>` because the router's `Form`
/// component would add kilobytes to the wasm file.
pub(super) fn other_conversation(convo: String) -> AnyView {
    let other = NodeRef::<html::Input>::new();
    #[cfg(feature = "hydrate")]
    let (navigate, here) = (use_navigate(), use_location().pathname);
    let open = move |event: leptos::ev::SubmitEvent| {
        event.prevent_default();
        #[cfg(feature = "hydrate")]
        if let Some(other) = other.get_untracked() {
            let address = format!(
                "{}?convo={}",
                here.get_untracked(),
                wiber_api::words::encoded(&other.value())
            );
            // The address already contains the path prefix.
            navigate(&address, crate::pages::in_place());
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
            <button class="word">"open"</button>
        </form>
    }
    .into_any()
}
