//! To be built.

use leptos::prelude::*;

#[component]
pub fn NodePage() -> impl IntoView {
    view! { <h1>"node"</h1> }
}
