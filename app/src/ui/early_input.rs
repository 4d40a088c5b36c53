//! Keeps what a user types before the page can take it: into a field that the server has rendered, before the wasm
//! runs, or into a messenger whose conversation is still loading.

#[cfg(feature = "hydrate")]
use {leptos::prelude::document, wasm_bindgen::JsValue};

/// The value of the attribute `data-early`, which marks a field that the server has rendered.
pub(crate) const EARLY: Option<&str> = if cfg!(feature = "ssr") { Some("") } else { None };
/// The attribute in which an element collects the keys for the message box that it is about to get.
#[cfg(feature = "hydrate")]
pub(crate) const TYPED_AHEAD: &str = "data-typed";

/// Returns the text of a field that the server has rendered. Call this before hydration, which overwrites that text.
#[cfg(feature = "hydrate")]
pub(crate) fn typed_early(id: &str) -> Option<String> {
    let field = document()
        .get_element_by_id(id)
        .filter(|field| field.has_attribute("data-early"))?;
    field.remove_attribute("data-early").ok()?;
    js_sys::Reflect::get(&field, &JsValue::from_str("value"))
        .ok()?
        .as_string()
}

#[cfg(not(feature = "hydrate"))]
pub(crate) fn typed_early(_: &str) -> Option<String> {
    None
}

/// Takes the keys that were typed for the field `id` before it existed.
#[cfg(feature = "hydrate")]
pub(crate) fn take_typed_ahead(id: &str) -> Option<String> {
    let holder = document().get_element_by_id(id)?.closest("[data-typed]").ok()??;
    let typed = holder.get_attribute(TYPED_AHEAD);
    holder.remove_attribute(TYPED_AHEAD).ok()?;
    typed
}
