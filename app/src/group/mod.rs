//! To be built.

use leptos::prelude::*;

#[component]
pub fn GroupPage() -> impl IntoView {
    view! { <h1>"group"</h1> }
}
