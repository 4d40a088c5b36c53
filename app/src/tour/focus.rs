//! Keeps the keyboard's focus in the tour when the focused link disappears, and returns it to the page afterwards.

use leptos::{prelude::*, wasm_bindgen::JsCast as _};

/// The selector of the instruction just before the main button. It gets the focus instead of the button, because pressing
/// Space to scroll would press the button and could kill a node.
const INSTRUCTION_SELECTOR: &str = ".tour-step";
const INVITATION_SELECTOR: &str = ".tour-invite a";

/// Checks the focus when the tour opens or closes, and whenever `is_done` changes, which hides the link "skip".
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
        // Focusing fails only for an element that is not on the page.
        let _ = element
            .unchecked_ref::<web_sys::HtmlElement>()
            .focus_with_options(&options);
    }
}
