//! The pages that open a recording or a lesson in the [player](crate::player).
//!
//! They reuse the components of the Cluster and Timeline pages, and give them a separate `Live`
//! that is filled from the recording. The URL names the [`source`] and the position. Only the browser opens recordings,
//! so the server renders only the list of things to try.

#[cfg(feature = "hydrate")]
mod browser;
mod list;
pub mod source;

use leptos::{html::Input, prelude::*};
use leptos_meta::{Title, provide_meta_context};
use leptos_router::{components::Router, hooks::use_query_map};
use wiber_api::{recording::EXTENSION, view::ClusterView};

use self::{list::Host, source::Source};
use crate::{
    head::brand,
    live::{Live, use_live},
    reactive::{derived, memo},
    theme::ThemeSwitch,
    ui::{
        controls::{button, is_empty},
        parts::block,
    },
    zone,
};

/// The page `/rewind`, which opens the gateway's last ten minutes.
#[component]
pub fn RewindPage() -> impl IntoView {
    player(Source::Gateway, Host::Gateway)
}

/// The page `/lessons`: the list of things to try, or the recording that the URL names.
#[component]
pub fn LessonsPage() -> impl IntoView {
    player(Source::Nothing, Host::Gateway)
}

/// The root component when a plain file server serves the app instead of the gateway. It runs only in the browser.
#[component]
pub fn StaticPlayer() -> impl IntoView {
    provide_meta_context();
    provide_context(Live::from_view(ClusterView::default()));
    leptos::server_fn::client::set_server_url(".");
    // Use the current path as the router's base. The router then ignores links outside that path, such as links to the
    // manual, and the browser follows them normally.
    let base = location_pathname().unwrap_or_default();
    view! {
        <Router base>
            <div class="head-wrap">
                <header class="head">
                    {brand("../".to_owned(), "Wiber, the manual")}
                    <div class="head-end">{zone::switch()}<ThemeSwitch /></div>
                </header>
            </div>
            <main id="main" tabindex="-1">{player(Source::Nothing, Host::Files)}</main>
        </Router>
    }
    .into_any()
}

/// Renders the player. `default` is the source of the recording if the URL names none.
fn player(default: Source, host: Host) -> AnyView {
    let query = use_query_map();
    let live = use_live();
    let source = memo(move || Source::parse(&|name| query.read().get(name)).unwrap_or(default));
    let problem = RwSignal::new(String::new());
    let picker = NodeRef::<Input>::new();
    Effect::new(move |_| {
        if source.get() != Source::Nothing {
            live.suspend_updates();
        }
    });
    #[cfg(feature = "hydrate")]
    let (is_open, screen) = browser::start(source, picker, problem);
    #[cfg(not(feature = "hydrate"))]
    let (is_open, screen) = (
        memo(|| false),
        crate::reactive::each_name(memo(Vec::new), IntoAny::into_any),
    );
    let is_wanted = move || source.get() != Source::Nothing && problem.read().is_empty();
    let open = button("btn", "Open a file", move || {
        picker.get_untracked().inspect(|input| input.click());
    });
    view! {
        <Title text="Things to try · Wiber" />
        <div class="player">
            <input type="file" accept=format!(".{EXTENSION}") hidden node_ref=picker />
            <p class="refusal" hidden=is_empty(problem.into())>
                <span role="alert">{derived(move || problem.get())}</span>
            </p>
            {screen}
            <div class="lede" hidden=derived(move || !is_wanted() || is_open.get())>
                <h1>"Opening the recording"</h1>
                <p class="gloss">"The player needs JavaScript and WebAssembly."</p>
            </div>
            <div hidden=derived(move || is_wanted() || is_open.get())>
                <div class="lede">
                    <h1 tabindex="-1">"Things to try"</h1>
                    <div class="actions">{open}</div>
                    <p class="gloss">{host.introduction()}</p>
                </div>
                {block("things set", memo(move || list::sections(host)))}
            </div>
        </div>
    }
    .into_any()
}
