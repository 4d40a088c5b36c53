//! The three views of a topic: its messages, its keys, and its delayed messages.

use leptos::prelude::*;

use super::{controls::text, delayed, keys, place::TopicPageQuery, state::Topic};
use crate::reactive::{derived, memo};

/// Shows the selected view of the topic. `messages` creates the message list.
pub(super) fn tabs(topic: Topic, messages: impl Fn() -> AnyView + Send + Sync + 'static) -> AnyView {
    let name = topic.name.get_value();
    let (is_store, is_bucket) = (name.starts_with("OBJ_"), name.starts_with("KV_"));
    let shown = memo(move || {
        let place = topic.place.read();
        match place.tab.as_str() {
            "delayed" => "delayed",
            tab if tab == "keys" || ((is_store || is_bucket) && *place == TopicPageQuery::default()) => {
                "keys"
            }
            _ => "messages",
        }
    });
    let is_offered = move |tab: &str| {
        shown.get() == tab
            || topic.details.read().as_ref().is_some_and(|details| match tab {
                "keys" => details.keys.is_some() || is_bucket,
                "delayed" => details.delayed.is_some(),
                _ => true,
            })
    };
    let links = ["messages", "keys", "delayed"].into_iter().map(|tab| {
        let href = topic.href(&TopicPageQuery { tab: crate::ui::parts::text_if(tab != "messages" || is_store || is_bucket, tab), ..TopicPageQuery::default() });
        let label = if is_store && tab == "keys" { "files" } else { tab };
        view! { <a class="word" href=href hidden=derived(move || !is_offered(tab)) aria-current=text(move || (shown.get() == tab).to_string())>{label}</a> }
    });
    let content = move || {
        let tab = shown.get();
        untrack(|| match tab {
            "keys" => keys::table(topic),
            "delayed" => delayed::table(topic),
            _ => messages(),
        })
    };
    view! {
        <div>
            <nav class="topic-tabs" aria-label="Views" hidden=derived(move || !is_offered("keys") && !is_offered("delayed"))>{links.collect_view()}</nav>
            {content}
        </div>
    }.into_any()
}
