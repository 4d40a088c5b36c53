//! To be built.

use leptos::prelude::*;

#[component]
pub fn TopicsPage() -> impl IntoView {
    view! { <h1>"topics"</h1> }
}
