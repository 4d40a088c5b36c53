//! The entry points of the wasm file.

// The type of a Leptos page is nested too deeply for the compiler's default limit.
#![recursion_limit = "256"]

/// Attaches the app to the page that the server rendered. A script in the page's head calls this function.
#[wasm_bindgen::prelude::wasm_bindgen]
pub fn hydrate() {
    console_error_panic_hook::set_once();
    wasm_bindgen_futures::spawn_local(async {
        while let Err(error) = wiber_app::lazy::download_rendered().await {
            leptos::logging::error!("the page does not update itself yet: {error}");
            wiber_app::reconnect::retry_pause().await;
        }
        leptos::mount::hydrate_body(wiber_app::App);
    });
}

/// Starts the player without a gateway. The document of `wiber_app::player_document` calls this function.
#[wasm_bindgen::prelude::wasm_bindgen]
pub fn play() {
    use wiber_app::{lazy, reactive::memo};

    console_error_panic_hook::set_once();
    leptos::mount::mount_to_body(|| lazy::show_when::<lazy::StaticPlayer>(memo(|| true)));
}
