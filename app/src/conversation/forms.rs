//! The form below a conversation, which also works without wasm, and the step that guards it where real people talk.

use leptos::{prelude::*, server_fn::ServerFn};
use wiber_api::bidi::isolate_bidi;
use wiber_protocol::chat::conversation::{people_of, side_of};

use super::{Context, field_id};
use crate::{
    api::Publish,
    prefix::prefixed,
    reactive::memo,
    ui::{
        controls::{button, focus, note, text},
        early_input::EARLY,
        parts::text_if,
    },
};

/// The message field. Where real people talk, it is locked until the viewer asks for it.
pub(super) fn composer(context: Context) -> AnyView {
    let seat = context.options.seat;
    let whose = seat.map_or_else(
        || "a person’s".to_owned(),
        |seat| format!("{}’s", isolate_bidi(&seat.person.read_value())),
    );
    let is_guarded = memo(move || context.is_guarded());
    let is_outsider = move || seat.is_some_and(|seat| seat.is_outsider.get());
    let label = format!("Write in {whose} name");
    let form = move || {
        if is_guarded.get() {
            untrack(|| guard(context, label.clone()))
        } else {
            untrack(|| message_form(context))
        }
    };
    let warning = text(move || {
        text_if(
            context.has_users.get() && !is_guarded.get(),
            format!("You write in {whose} name. Each message gets a line in the audit log."),
        )
    });
    view! { <div class="composer" hidden=is_outsider>{form}{note("in-a-name small", warning)}</div> }
        .into_any()
}

fn guard(context: Context, label: String) -> AnyView {
    let id = field_id("say", context.options.seat);
    let begin = move || {
        context.is_writing.set(true);
        let has_name = !context.sender.read_untracked().trim().is_empty();
        let field = format!(
            "#{}",
            field_id(if has_name { "say" } else { "sender" }, context.options.seat)
        );
        request_animation_frame(move || focus(&field));
    };
    view! {
        <p class="only-looking" id=id>
            <textarea disabled rows="1" aria-label="You only look" placeholder="You only look. Real people read this."></textarea>
            {button("btn", label, begin)}
        </p>
    }
    .into_any()
}

/// The form that sends a message.
fn message_form(context: Context) -> AnyView {
    let seat = context.options.seat;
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
    let is_seated = seat.is_some();
    // The field must stay if a real user's message arrives while the viewer types.
    let edit = move |event| {
        context.is_writing.set(true);
        context.draft.set(event_target_value(&event));
    };
    view! {
        <form class="say" method="post" action=prefixed(Publish::url()) on:submit=submit>
            <input type="hidden" name="in_room" value=context.options.is_room.to_string() />
            <input type="hidden" name="convo" value=convo />
            <input type="hidden" name="exact" value="true" />
            <input
                id=field_id("sender", seat)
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
                id=field_id("say", seat)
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
                on:input=edit
            ></textarea>
            <button class="btn">{if is_seated { "Send" } else { "Publish" }}</button>
        </form>
        <p class="error-note alarm small" role="alert" hidden=move || context.send_error.with(Option::is_none)>
            {move || context.send_error.get()}
        </p>
    }.into_any()
}
