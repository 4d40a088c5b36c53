//! The terminals: the live console output of every node, side by side.
//!
//! Each terminal has its own WebSocket, which streams the console log of its node. [`lines`] buffers and searches the
//! lines, and [`sgr`] converts them to HTML.

#[cfg(feature = "hydrate")]
mod draw;
pub mod lines;
mod screen;
mod settings;
pub mod sgr;
mod state;
#[cfg(feature = "hydrate")]
mod stream;

use leptos::{ev, prelude::*};
use leptos_meta::Title;

use self::settings::Settings;
use crate::{
    cluster::facts::ClusterSignals,
    live::use_live,
    reactive::{each_name, memo},
};

/// The terminals on the Cluster page, one below the other and without controls.
#[component]
pub fn BareTerminals() -> impl IntoView {
    let live = use_live();
    let settings = Settings::from_url();
    let screens = each_name(memo(move || live.node_ids()), move |id| {
        screen::terminal(&id, settings, None)
    });
    view! { <div class="terms bare">{screens}</div> }.into_any()
}

/// The page `/terminals`.
#[component]
pub fn TerminalsPage() -> impl IntoView {
    let live = use_live();
    view! {
        <Title text="Terminals · Wiber" />
        <div class="lede">
            <h1>"Console output of the nodes"</h1>
            <p class="gloss">"Scroll up to pause a terminal, and to its end to follow it again."</p>
        </div>
        <div class="terminals-page">{terminals("Terminals", memo(move || live.node_ids()))}</div>
    }
}

/// The terminal on a node's page.
pub fn terminal_of(id: String) -> AnyView {
    terminals("Its terminal", memo(move || vec![id.clone()]))
}

fn terminals(title: &'static str, ids: Memo<Vec<String>>) -> AnyView {
    let (settings, facts) = (Settings::from_url(), ClusterSignals::from_live(use_live()));
    let is_full = memo(move || ids.read().contains(&settings.full.get()));
    Effect::new(move |_| {
        if is_full.get() {
            let listener = window_event_listener(ev::keydown, move |event| {
                if event.key() == "Escape" {
                    event.prevent_default();
                    settings.set("full", "");
                }
            });
            on_cleanup(move || listener.remove());
        }
    });
    view! {
        <section class="terminals" class:full-screen=is_full aria-labelledby="terminals">
            <div class="title">
                <h2 id="terminals">{title}</h2>
                <p>"A search shows only the matching lines."</p>
                {settings.controls()}
            </div>
            <div class="terms" class:wraps=settings.wraps>{each_name(ids, move |id| screen::terminal(&id, settings, Some(facts)))}</div>
            <noscript>
                <p class="nothing">
                    "The live console needs WebAssembly. Each node also writes its output to "
                    <code>"<data-root>/<id>/logs/console.log"</code> "."
                </p>
            </noscript>
        </section>
    }
    .into_any()
}
