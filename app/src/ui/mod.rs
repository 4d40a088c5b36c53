//! Components and types that several pages share: the headline, the state of a node, and error messages.

pub mod headline;
pub mod node_state;

use leptos::prelude::*;

use crate::{api::ApiError, reactive::derived};

/// Formats `x` as a CSS percentage with two decimals.
pub fn percent(x: f64) -> String {
    format!("{x:.2}%")
}

/// Prepares a text for the `Title` component. On the server, `leptos_meta` writes it into the HTML without escaping it.
pub fn title_text(text: String) -> String {
    if cfg!(feature = "ssr") {
        text.replace('&', "&amp;").replace('<', "&lt;")
    } else {
        text
    }
}

/// Shows the text of `error`, if there is one. Screen readers announce the error when it appears.
#[component]
pub fn ErrorNote(error: Signal<Option<ApiError>>) -> impl IntoView {
    view! {
        <p class="error-note alarm small" role="alert" hidden=move || error.get().is_none()>
            {derived(move || error.get().map(|error| error.detail))}
        </p>
    }
}
