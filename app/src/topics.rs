//! The page `/topics`. A node filters and sorts the topics, so the browser never holds more than one page of results.

mod finder;
mod lede;
mod table;
mod texts;

use leptos::prelude::*;
use leptos_meta::Title;
use leptos_router::hooks::use_location;
use wiber_api::words::percent_encode;
use wiber_protocol::overview::{Overview, OverviewQuery, TopicOrder};

use crate::{
    prefix::prefixed,
    reactive::memo,
    rest::{self, Loaded, Refresh},
    ui::parts::{link, parameter, span, stale_note, text_if},
};

/// The query of the page's URL, and the answer to it.
#[derive(Clone, Copy)]
struct List {
    query: Memo<OverviewQuery>,
    overview: Loaded<Overview>,
}

impl List {
    /// Applies `read` to the loaded overview. Returns `T::default()` while no overview is loaded.
    fn read<T: Default>(self, read: impl FnOnce(&Overview) -> T) -> T {
        self.overview.read(read)
    }
}

/// Appends the parameters that differ from their defaults.
fn with_query(path: &str, filter: &str, sort: TopicOrder, after: &str) -> String {
    let sort = text_if(sort != TopicOrder::default(), sort.name());
    let mut url = path.to_owned();
    for (name, value) in [("filter", filter), ("sort", &sort), ("after", after)] {
        if !value.is_empty() {
            url = format!(
                "{url}{}{name}={}",
                if url == path { '?' } else { '&' },
                percent_encode(value)
            );
        }
    }
    url
}

fn href(filter: &str, sort: TopicOrder, after: &str) -> String {
    with_query(&prefixed("/topics"), filter, sort, after)
}

#[component]
pub fn TopicsPage() -> impl IntoView {
    // Parse the raw query string, because the router's parameter map decodes each value twice.
    let search = use_location().search;
    let query = memo(move || {
        let [filter, sort, after] = ["filter", "sort", "after"].map(|name| parameter(&search.read(), name));
        OverviewQuery {
            filter: filter.trim().to_owned(),
            sort: TopicOrder::ALL
                .into_iter()
                .find(|order| order.name() == sort)
                .unwrap_or_default(),
            after,
        }
    });
    let overview = rest::load(Refresh::Seconds(2), move || {
        query.with(|query| with_query("/api/overview", &query.filter, query.sort, &query.after))
    });
    let list = List { query, overview };
    let stale = stale_note(overview.error, memo(move || list.read(|_| true)));
    view! {
        <Title text="Topics · Wiber" />
        <div class="topics-page">{vec![lede::lede(list), stale, finder::finder(list), table::table(list), paging(list), crate::ui::trend::trend(memo(String::new))]}</div>
    }
}

fn paging(list: List) -> AnyView {
    let page = move |after: &str| list.query.with(|query| href(&query.filter, query.sort, after));
    let next = move || list.read(|overview| overview.next_after.clone());
    let parts = vec![
        span("q", memo(move || list.read(texts::shown_range_text))),
        link(
            "",
            memo(move || page("")),
            memo(move || text_if(!list.query.read().after.is_empty(), "First page")),
        ),
        link(
            "",
            memo(move || page(&next().unwrap_or_default())),
            memo(move || text_if(next().is_some(), "Next page")),
        ),
    ];
    view! { <nav class="paging" aria-label="More topics">{parts}</nav> }.into_any()
}
