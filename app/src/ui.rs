//! Components and types that several pages share: the headline, the state of a node, and error messages.

pub(crate) mod addresses;
pub(crate) mod body;
pub(crate) mod calendar;
pub(crate) mod chart;
pub(crate) mod clock;
pub(crate) mod controls;
#[cfg(feature = "hydrate")]
pub(crate) mod download;
pub(crate) mod early_input;
pub mod glossary;
pub mod headline;
pub(crate) mod parts;
pub(crate) mod sheet;
pub mod stale;
pub(crate) mod trend;
pub(crate) mod values;

use leptos::{prelude::*, text_prop::TextProp};

use crate::{api::ApiError, reactive::derived};

/// Formats `x` as a CSS percentage with two decimals.
pub fn percent(x: f64) -> String {
    format!("{x:.2}%")
}

/// Prepares a changing text for the `Title` component.
///
/// On the server, the text is computed at once, because signals cannot safely be read later. Leptos keeps a request's
/// signals in a thread-local arena, and `leptos_meta` reads the title after an `await` without restoring that arena. A
/// signal would then be missing, or belong to another request.
///
/// The server also escapes the text, because `leptos_meta` does not.
pub fn title_text(text: impl Fn() -> String + Send + Sync + 'static) -> TextProp {
    if cfg!(feature = "ssr") {
        untrack(text).replace('&', "&amp;").replace('<', "&lt;").into()
    } else {
        text.into()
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
