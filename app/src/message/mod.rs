//! To be built.

use leptos::prelude::*;

#[component]
pub fn MessagePage() -> impl IntoView {
    view! { <h1>"message"</h1> }
}
