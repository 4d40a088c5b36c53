//! To be built.

use leptos::prelude::*;

#[component]
pub fn TopicPage() -> impl IntoView {
    view! { <h1>"topic"</h1> }
}
