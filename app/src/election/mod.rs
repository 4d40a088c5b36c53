//! To be built.

use leptos::prelude::*;

#[component]
pub fn ElectionPage() -> impl IntoView {
    view! { <h1>"election"</h1> }
}
