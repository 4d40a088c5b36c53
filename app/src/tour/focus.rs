//! Keeps the keyboard focus in the tour when the focused link disappears. Moves the focus back to the page when the
//! tour closes.

use leptos::{prelude::*, wasm_bindgen::JsCast as _};

/// The selector of the instruction just above the main button. The tour focuses this instruction and not the button. If
/// the button had the focus, pressing Space to scroll would activate it and could kill a node.
const INSTRUCTION_SELECTOR: &str = ".tour-step";
const INVITATION_SELECTOR: &str = ".tour-invite a";

/// Restores the keyboard focus if it is lost when the tour opens or closes. Also does so when `is_done` changes,
/// because that can hide the focused "skip" link.
pub(super) fn keep_focus_in_tour(is_done: Memo<bool>) {
    Effect::new(move |_| {
        is_done.track();
        request_animation_frame(|| focus_if_lost(INSTRUCTION_SELECTOR));
    });
    on_cleanup(|| request_animation_frame(|| focus_if_lost(INVITATION_SELECTOR)));
}

/// Focuses the element `selector`, unless a visible element has the focus.
fn focus_if_lost(selector: &str) {
    let is_held = document().active_element().is_some_and(|focused| {
        focused.tag_name() != "BODY" && focused.get_bounding_client_rect().width() > 0.0
    });
    if !is_held && let Ok(Some(element)) = document().query_selector(selector) {
        let options = web_sys::FocusOptions::new();
        options.set_prevent_scroll(true);
        // Ignore the error: focusing fails only if the element is not on the page.
        let _ = element
            .unchecked_ref::<web_sys::HtmlElement>()
            .focus_with_options(&options);
    }
}
