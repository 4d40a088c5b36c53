//! The HTML document and the routes.

use leptos::prelude::*;
use leptos_meta::{MetaTags, Title, provide_meta_context};
use leptos_router::{
    SsrMode,
    components::{Route, Router, Routes},
    path,
};

use crate::{
    cluster_page::ClusterPage,
    foot::Foot,
    head::Head,
    keys::{KeyBoard, provide_keys},
    lazy::{self, page},
    live::provide_live,
    prefix::{prefixed, share_prefix},
    reactive::derived,
    rest::share_answers,
    role::{RoleNote, share_role},
    theme::BEFORE_PAINT,
    ui::{
        glossary,
        stale::{Cause, window_title},
    },
};

/// The fonts that the browser preloads, because the visible part of the page needs them at once.
const EARLY_FONTS: [&str; 3] = [
    "charis-sil-latin-400-normal",
    "charis-sil-latin-700-normal",
    "ibm-plex-mono-latin-400-normal",
];

/// The URL paths of the built files that the HTML document links to.
#[derive(Debug)]
pub struct PageFiles {
    pub stylesheet: String,
    /// The paths of the script and the wasm file. `None` if the gateway was built without wasm, so the page stays as
    /// the server rendered it.
    pub script_and_wasm: Option<(String, String)>,
}

/// Renders the start of a document's `<head>`. Its script calls the function named `entry` in the wasm file.
fn head_links(files: &PageFiles, entry: &str) -> AnyView {
    let hydration = files.script_and_wasm.as_ref().map(|(script, wasm)| {
        let (script, wasm) = (prefixed(script), prefixed(wasm));
        let start = format!(
            "import load, {{ {entry} }} from {script:?}; load({{ module_or_path: {wasm:?} }}).then(() => {entry}());"
        );
        view! {
            <link rel="modulepreload" href=script />
            <link rel="preload" href=wasm r#as="fetch" type="application/wasm" crossorigin="anonymous" />
            <script type="module" nonce=leptos::nonce::use_nonce()>{start}</script>
        }
    });
    view! {
        <meta charset="utf-8" />
        <meta name="viewport" content="width=device-width, initial-scale=1" />
        <meta name="color-scheme" content="light dark" />
        <script nonce=leptos::nonce::use_nonce()>{BEFORE_PAINT}</script>
        {EARLY_FONTS
            .map(|font| {
                view! {
                    <link
                        rel="preload"
                        href=prefixed(&format!("/fonts/{font}.woff2"))
                        r#as="font"
                        type="font/woff2"
                        crossorigin="anonymous"
                    />
                }
            })}
        <link rel="stylesheet" href=prefixed(&files.stylesheet) />
        <link rel="icon" href=prefixed("/favicon.svg") type="image/svg+xml" />
        {hydration}
    }
    .into_any()
}

/// The complete HTML document that the server sends.
///
/// It does not use Leptos' `HydrationScripts` and `HashedStylesheet`, because they read the file names from the disk.
pub fn shell(options: LeptosOptions, files: &PageFiles) -> impl IntoView + use<> {
    view! {
        <!DOCTYPE html>
        <html lang="en">
            <head>
                {head_links(files, "hydrate")}
                <AutoReload options />
                <MetaTags />
            </head>
            <body>
                <App />
                {glossary::definitions()}
            </body>
        </html>
    }
}

/// The HTML page that plays recordings when it is hosted on a plain file server. If the path prefix is `.`, all its
/// links are relative.
pub fn player_document(files: &PageFiles) -> impl IntoView + use<> {
    view! {
        <!DOCTYPE html>
        <html lang="en" data-wasm="">
            <head>
                {head_links(files, "play")}
                <title>"Things to try · Wiber"</title>
            </head>
            <body>
                <p class="player-needs">"Loading the player. It needs JavaScript and a web server, such as "<code>"python3 -m http.server"</code>"."</p>
                {glossary::definitions()}
            </body>
        </html>
    }
}

/// The content of the document's body.
#[component]
pub fn App() -> impl IntoView {
    provide_meta_context();
    let prefix = share_prefix();
    share_role();
    share_answers();
    let live = provide_live();
    provide_keys();
    // Sets an attribute that tells CSS that wasm is running. Until then, CSS hides the controls that need wasm.
    #[cfg(feature = "hydrate")]
    Effect::new(|_| {
        if let Some(root) = document().document_element() {
            let _ = root.set_attribute("data-wasm", "");
        }
        crate::conversation::resume_outboxes();
    });
    view! {
        <Title text="Wiber" formatter=move |title| window_title(live, title) />
        <a class="skip" href="#main">"Skip to content"</a>
        <Router base=prefix>
            <Head />
            <RoleNote />
            <main id="main" tabindex="-1" data-stale=derived(move || Cause::from_live(live).map(Cause::name))>
                <Routes fallback=NotFound>
                    // The server finishes rendering a page that shows a conversation before sending it, so that the
                    // page is readable without wasm.
                    <Route path=path!("/") view=ClusterPage ssr=SsrMode::Async />
                    <Route path=path!("/messages") view=page(lazy::Messages) ssr=SsrMode::Async />
                    <Route path=path!("/people") view=page(lazy::People) />
                    <Route path=path!("/people/person") view=page(lazy::Person) />
                    <Route path=path!("/reports") view=page(lazy::Reports) />
                    <Route path=path!("/queues") view=page(lazy::Queues) />
                    <Route path=path!("/queues/:queue") view=page(lazy::Group) />
                    <Route path=path!("/queues/:queue/job") view=page(lazy::Job) />
                    <Route path=path!("/jobs") view=page(lazy::Search) />
                    <Route path=path!("/workers") view=page(lazy::Workers) />
                    <Route path=path!("/topics") view=page(lazy::Topics) />
                    <Route path=path!("/topics/:topic") view=page(lazy::Topic) />
                    <Route path=path!("/topics/:topic/groups/:group") view=page(lazy::Group) />
                    <Route path=path!("/groups") view=page(lazy::GroupList) />
                    <Route path=path!("/clients") view=page(lazy::Clients) />
                    <Route path=path!("/timeline") view=page(lazy::Timeline) />
                    <Route path=path!("/timeline/message") view=page(lazy::Message) />
                    <Route path=path!("/timeline/election") view=page(lazy::Election) />
                    <Route path=path!("/time") view=page(lazy::Time) />
                    <Route path=path!("/faults") view=page(lazy::Faults) />
                    <Route path=path!("/goals") view=page(lazy::Goals) />
                    <Route path=path!("/rewind") view=page(lazy::Rewind) />
                    <Route path=path!("/lessons") view=page(lazy::Lessons) />
                    <Route path=path!("/nodes/:id") view=page(lazy::Node) />
                    <Route path=path!("/terminals") view=page(lazy::Terminals) />
                    <Route path=path!("/dm/:convo") view=page(lazy::Chat) ssr=SsrMode::Async />
                </Routes>
            </main>
            <Foot />
            <KeyBoard />
        </Router>
    }
    .into_any()
}

#[component]
fn NotFound() -> impl IntoView {
    #[cfg(feature = "ssr")]
    if let Some(response) = use_context::<leptos_axum::ResponseOptions>() {
        response.set_status(axum::http::StatusCode::NOT_FOUND);
    }
    view! {
        <Title text="Not found · Wiber" />
        <div class="lede">
            <h1>"Page not found"</h1>
            <p class="gloss">
                "Choose a page from the navigation above, or go back to "<a href=prefixed("/")>"the cluster"</a>"."
            </p>
        </div>
    }
    .into_any()
}
