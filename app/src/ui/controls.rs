//! The small controls that the pages of topics, groups and clients share. Each is compiled once, which keeps the wasm file small.

use leptos::prelude::*;

use crate::reactive::{derived, memo};

/// Wraps `read` in a signal that updates the page only when the text changes.
pub(crate) fn text(read: impl Fn() -> String + Send + Sync + 'static) -> Signal<String> {
    memo(read).into()
}

/// A button that needs wasm. It is hidden while its label is empty.
pub(crate) fn button(class: &str, label: impl Into<Signal<String>>, press: impl Fn() + 'static) -> AnyView {
    fn boxed(class: &str, label: Signal<String>, press: Box<dyn Fn()>) -> AnyView {
        view! {
            <button type="button" class=format!("{class} needs-wasm") hidden=is_empty(label) on:click=move |_| press()>
                {label}
            </button>
        }
        .into_any()
    }
    boxed(class, label.into(), Box::new(press))
}

/// A link within the page. It is hidden while `href` is empty.
pub(crate) fn link(label: &'static str, href: Signal<String>) -> AnyView {
    view! { <a class="word" href=href hidden=is_empty(href) data-noscroll>{label}</a> }.into_any()
}

/// A sentence that is hidden while it is empty.
pub(crate) fn note(class: &'static str, text: Signal<String>) -> AnyView {
    view! { <p class=class hidden=is_empty(text)>{text}</p> }.into_any()
}

pub(crate) fn field(label: &'static str, placeholder: &'static str, value: RwSignal<String>) -> AnyView {
    named_field(None, label, placeholder, value)
}

/// An input field named `name`. The name lets the form submit the value as a parameter even without wasm.
pub(crate) fn named_field(
    name: Option<&'static str>,
    label: &'static str,
    placeholder: &'static str,
    value: RwSignal<String>,
) -> AnyView {
    view! {
        <label class="topic-field">
            <span>{label}</span>
            <input
                name=name
                placeholder=placeholder
                autocomplete="off"
                spellcheck="false"
                value=value.get_untracked()
                prop:value=value
                on:input=move |event| value.set(event_target_value(&event))
            />
        </label>
    }
    .into_any()
}

pub(crate) fn checkbox(label: &'static str, value: RwSignal<bool>) -> AnyView {
    view! {
        <label class="word">
            <input type="checkbox" prop:checked=value on:change=move |event| value.set(event_target_checked(&event)) />
            {label}
        </label>
    }
    .into_any()
}

/// One entry of a `<dl>`.
pub(crate) fn fact(name: &'static str, value: AnyView) -> AnyView {
    view! { <div><dt>{name}</dt><dd>{value}</dd></div> }.into_any()
}

pub(crate) fn is_empty(text: Signal<String>) -> Signal<bool> {
    derived(move || text.read().is_empty())
}

/// Focuses the first element that matches `selector`, if there is one.
pub(crate) fn focus(selector: &str) {
    use leptos::{wasm_bindgen::JsCast as _, web_sys::HtmlElement};
    if let Ok(Some(element)) = document().query_selector(selector) {
        // Ignore the error: `focus` fails only if the element is not on the page.
        let _ = element.unchecked_ref::<HtmlElement>().focus();
    }
}
