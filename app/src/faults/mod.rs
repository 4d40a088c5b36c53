//! To be built.

use leptos::prelude::*;

#[component]
pub fn FaultsPage() -> impl IntoView {
    view! { <h1>"faults"</h1> }
}
