//! The parts of the app that the browser downloads only when it first shows them. With the feature `split`, each module
//! named below becomes a wasm file of its own (`server/page/build/wasm.rs`).
//!
//! Leptos' macro `#[lazy_route]` panics if a download fails. So this module uses the code splitter behind that macro
//! directly.

use std::marker::PhantomData;

use leptos::{prelude::*, wasm_split::SplitLoaderError};
use leptos_router::{Lazy, LazyRoute};

/// The function that creates a part's view, or the error of its download.
type Download = Result<fn() -> AnyView, SplitLoaderError>;

/// A component whose code is downloaded on demand.
pub trait Part: Send + Sync + 'static {
    const NAME: &str;
    fn download() -> impl Future<Output = Download>;
}

macro_rules! parts {
    ($($part:ident in $module:ident = $component:path;)+) => {
        $(
            pub struct $part;

            impl Part for $part {
                const NAME: &str = stringify!($part);

                #[cfg(feature = "split")]
                async fn download() -> Download {
                    #[leptos::wasm_split::wasm_split($module, wasm_split_path = leptos::wasm_split, fallible)]
                    #[allow(non_snake_case)]
                    fn $part() -> Download {
                        Ok(|| $component().into_any())
                    }
                    $part().await
                }

                #[cfg(not(feature = "split"))]
                async fn download() -> Download {
                    Ok(|| $component().into_any())
                }
            }
        )+

        /// Downloads the code of the page that the server has rendered. Call this before hydration. If hydration had to
        /// wait for the download, the live data could change meanwhile and no longer match the server's HTML.
        pub async fn download_rendered() -> Result<(), SplitLoaderError> {
            match document().get_element_by_id("part").and_then(|part| part.get_attribute("data-name")).as_deref() {
                $(Some($part::NAME) => $part::download().await.map(drop),)+
                _ => Ok(()),
            }
        }
    };
}

parts! {
    Messages in messages = crate::messages::MessagesPage;
    Chat in messages = crate::messages::chat_page::ChatPage;
    People in messages = crate::people::search::PeoplePage;
    Person in messages = crate::people::person::PersonPage;
    Reports in messages = crate::people::reports::ReportsPage;
    Topics in topics = crate::topics::TopicsPage;
    Topic in topics = crate::topic::TopicPage;
    Group in queues = crate::group::GroupPage;
    Queues in queues = crate::queues::QueuesPage;
    Job in queues = crate::job::JobPage;
    Search in queues = crate::search::SearchPage;
    Workers in queues = crate::workers::WorkersPage;
    GroupList in topics = crate::group::list::GroupListPage;
    Clients in topics = crate::clients::ClientsPage;
    Timeline in timeline = crate::timeline::TimelinePage;
    Message in player = crate::message::MessagePage;
    Election in player = crate::election::ElectionPage;
    Time in time = crate::time::TimePage;
    Faults in faults = crate::faults::FaultsPage;
    Goals in player = crate::goals::GoalsPage;
    Node in nodes = crate::node::NodePage;
    Terminals in nodes = crate::terminal::TerminalsPage;
    BareTerminals in nodes = crate::terminal::BareTerminals;
    Rewind in player = crate::recordings::RewindPage;
    Lessons in player = crate::recordings::LessonsPage;
    StaticPlayer in player = crate::recordings::StaticPlayer;
}

/// A route that shows the part `P`.
pub struct Page<P>(PhantomData<P>);

pub fn page<P: Part>(_: P) -> Lazy<Page<P>> {
    Lazy::new()
}

impl<P: Part> LazyRoute for Page<P> {
    fn data() -> Self {
        Self(PhantomData)
    }

    async fn view(_: Self) -> AnyView {
        with_part_marker(
            P::NAME,
            P::download()
                .await
                .unwrap_or(|| show_when::<P>(crate::reactive::memo(|| true))),
        )
    }
}

fn with_part_marker(name: &'static str, create: fn() -> AnyView) -> AnyView {
    view! {
        {create()}
        <i id="part" data-name=name hidden></i>
    }
    .into_any()
}

/// Downloads the lazily loaded view `P`, and shows it while `wanted` is true. Renders nothing on the server.
pub fn show_when<P: Part>(wanted: Memo<bool>) -> AnyView {
    let create = RwSignal::new(None::<fn() -> AnyView>);
    Effect::new(move |_| {
        if wanted.get() {
            leptos::task::spawn_local(async move {
                for attempt in 0_u64.. {
                    let downloaded = P::download().await;
                    match downloaded {
                        _ if wanted.try_get_untracked() != Some(true) => return,
                        Ok(downloaded) => return create.set(Some(downloaded)),
                        Err(_) if attempt == 0 => create.set(Some(not_downloaded)),
                        Err(_) => {}
                    }
                    crate::reconnect::retry_pause().await;
                }
            });
        } else {
            create.set(None);
        }
    });
    (move || create.get().map(untrack)).into_any()
}

fn not_downloaded() -> AnyView {
    view! {
        <p class="gloss alarm" role="alert">
            "This part of the dashboard could not be downloaded: the gateway is down or was upgraded. The page keeps trying. "
            <a href="" rel="external">"Reload the page"</a>"."
        </p>
    }
    .into_any()
}
