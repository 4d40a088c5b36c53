//! The form that asks for a person's name and puts it into the page's URL. It works with or without wasm.

use leptos::prelude::*;

use super::address::PersonParams;
use crate::{
    markup::markup,
    prefix::prefixed,
    reactive::memo,
    ui::{
        early_input::{EARLY, typed_early},
        parts::{block, link_navigator, link_rel},
    },
};

pub(super) fn name_form(
    side: PersonParams,
    parameter: &'static str,
    label: &'static str,
    action: &'static str,
) -> AnyView {
    let (id, follow) = (format!("name-{}", side.key(parameter)), link_navigator());
    let name = RwSignal::new(typed_early(&id).unwrap_or_default());
    let submit = move |event: leptos::ev::SubmitEvent| {
        event.prevent_default();
        let href = side.with_params(&[(parameter, Some(name.read().trim()))]).href();
        name.set(String::new());
        // A link with a `rel` attribute reloads the page, which loses the focus. In that case, add a URL fragment that
        // focuses the message box after the reload.
        let fragment = link_rel(&href).map(|_| format!("#say-{}", side.number));
        follow(&(href + &fragment.unwrap_or_default()));
        focus_soon(
            side,
            if parameter == "as" {
                ".inbox input[required]"
            } else {
                "textarea"
            },
        );
    };
    let others = memo(move || {
        let pairs = side.with_params(&[(parameter, None)]).0;
        pairs
            .iter()
            .map(
                |(name, value)| markup!("<input type=hidden name=\"{name}\" value=\"{value}\">"; name, value),
            )
            .collect()
    });
    view! {
        <form class="name-form" method="get" action=prefixed("/messages") on:submit=submit>
            <label>
                <span>{label}</span>
                <input
                    id=id
                    data-early=EARLY
                    name=side.key(parameter)
                    required
                    autocomplete="off"
                    autocapitalize="none"
                    spellcheck="false"
                    prop:value=name
                    on:input=move |event| name.set(event_target_value(&event))
                />
            </label>
            <button class="btn">{action}</button>
            {block("vh", others)}
        </form>
    }
    .into_any()
}

/// Focuses the element that matches `selector` in this person's messenger, as soon as navigation has rendered the
/// element. Stops trying if the user focuses something else, or after 300 animation frames.
pub(super) fn focus_soon(side: PersonParams, selector: &str) {
    fn try_focus(selector: String, from: Option<leptos::web_sys::Element>, frames: u32) {
        request_animation_frame(move || {
            let active = document().active_element();
            if frames == 0 || (active != from && active != document().body().map(Into::into)) {
                return;
            }
            crate::ui::controls::focus(&selector);
            try_focus(selector, from, frames - 1);
        });
    }
    try_focus(
        format!("#{} {selector}", side.key("seat")),
        document().active_element(),
        300,
    );
}
