//! The switch between local time and UTC, for every time on every page. The browser stores the choice.

use leptos::prelude::*;

use crate::{live::use_live, reactive::derived, ui::calendar::Zone};

#[cfg(feature = "hydrate")]
fn apply(live: crate::live::Live, is_utc: RwSignal<bool>) {
    const STORAGE_KEY: &str = "zone";
    Effect::new(move |before: Option<()>| {
        // If `localStorage` is unavailable, the chosen time zone is forgotten when the user leaves the page.
        let storage = window().local_storage().ok().flatten();
        if before.is_none() {
            is_utc.set(
                storage
                    .as_ref()
                    .and_then(|storage| storage.get_item(STORAGE_KEY).ok()?)
                    .as_deref()
                    == Some("UTC"),
            );
        }
        #[expect(clippy::cast_possible_truncation, reason = "minutes, less than a day of them")]
        live.set_utc_offset_min(if is_utc.get() {
            0
        } else {
            -js_sys::Date::new_0().get_timezone_offset() as i32
        });
        let _ =
            storage.map(|storage| storage.set_item(STORAGE_KEY, if is_utc.get() { "UTC" } else { "local" }));
    });
}

pub(crate) fn switch() -> AnyView {
    let (live, is_utc) = (use_live(), RwSignal::new(false));
    #[cfg(feature = "hydrate")]
    apply(live, is_utc);
    let name = derived(move || Zone(live.utc_offset_min()).name());
    let label = derived(move || {
        format!(
            "Times are in {}. Switch to {}.",
            name.get(),
            if is_utc.get() { "local time" } else { "UTC" }
        )
    });
    view! { <button type="button" class="word nw" aria-label=label title=label on:click=move |_| is_utc.set(!is_utc.get())>{name}</button> }.into_any()
}
