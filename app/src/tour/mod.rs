//! To be built.

use leptos::prelude::*;

#[component]
pub fn Tour() -> impl IntoView {
    view! { <h1>"tour"</h1> }
}
