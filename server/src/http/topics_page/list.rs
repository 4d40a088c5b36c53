//! The page `/topics`: one page of the topics with their settings, and their number against the cluster's limit.

use axum::extract::State;
use leptos::prelude::*;
use schemars::JsonSchema;
use wiber_app::{
    conversation::people::in_path,
    view::ClusterView,
    words::{bytes, counted, duration, grouped},
};
use wiber_client::{Discard, Setting, TopicDetails, TopicSettings};
use wiber_protocol::pattern::Pattern;

use super::layout::{Layout, Shown};
use crate::request::{ApiError, FromParams, GatewayState, Params, QueryOf};

const PAGE_TOPICS: usize = 50;

#[derive(JsonSchema)]
pub(super) struct ListQuery {
    /// The start of the names to show, or a pattern.
    filter: String,
    /// The last name on the previous page.
    after: Option<String>,
    /// The topic that the user has just deleted.
    deleted: Option<String>,
}

impl FromParams for ListQuery {
    const NAMES: &'static [&'static str] = &["filter", "after", "deleted"];
    const IGNORES_UNKNOWN: bool = true;

    fn from_params(params: &Params) -> Result<Self, ApiError> {
        Ok(Self {
            filter: params.text("filter")?.unwrap_or_default().trim().to_owned(),
            after: params.text("after")?,
            deleted: params.text("deleted")?,
        })
    }
}

pub(super) async fn show(
    State(gateway): State<GatewayState>,
    layout: Layout,
    QueryOf(mut query): QueryOf<ListQuery>,
) -> Shown {
    // Anybody can write such a link, so the page checks the claim. This also waits until the node knows the deletion.
    if let Some(name) = &query.deleted
        && !matches!(gateway.messages.client().topic(name).await, Ok(None))
    {
        query.deleted = None;
    }
    let topics = read(&gateway, &query).await;
    let table = topics.as_ref().ok().map(|topics| table(&layout, &query, topics));
    let content = view! {
        {lede(&gateway.service.view())}
        {query.deleted.map(|name| view! { <p class="committed" role="status">{format!("The topic {name} is deleted.")}</p> })}
        <form action=layout.link("/topics", &[]) role="search">
            <label for="filter">"Name"</label>
            <input id="filter" name="filter" value=query.filter placeholder="dm:ada or orders.*" autocapitalize="off" />
            <button class="btn">"Filter"</button>
        </form>
        {table}
    };
    layout.page("Topics", content.into_any(), topics.err())
}

/// Returns the topics of the page. If there are more than [`PAGE_TOPICS`], another page follows.
async fn read(gateway: &GatewayState, query: &ListQuery) -> Result<Vec<TopicDetails>, ApiError> {
    let client = gateway.messages.running_client()?;
    let list = |pattern, after| client.topics_page_detailed(pattern, after, PAGE_TOPICS as u64 + 1);
    let filter = Some(query.filter.as_str()).filter(|filter| !filter.is_empty());
    let after = query.after.as_deref();
    let mut topics = list(filter, after).await?;
    if let Some(start) = filter
        && Pattern::new(start).is_ok_and(|pattern| pattern.is_literal())
    {
        // The longer names with this start sort directly after it.
        let following = list(None, after.max(filter)).await?;
        topics.extend(
            following
                .into_iter()
                .take_while(|topic| topic.topic.starts_with(start)),
        );
    }
    Ok(topics)
}

fn lede(cluster: &ClusterView) -> AnyView {
    let live = cluster.nodes.iter().filter(|node| node.live);
    let newest = live
        .filter_map(|node| node.status.as_ref())
        .max_by_key(|status| status.commit_index);
    let usage = newest.map(|status| (status.topic_count, status.limits.map(|limits| limits.topics.max)));
    let headline = match usage {
        Some((count, Some(max))) => format!(
            "{} of at most {}",
            counted(count, "topic", "topics"),
            grouped(max)
        ),
        Some((count, None)) => counted(count, "topic", "topics"),
        None => "Topics".to_owned(),
    };
    let is_near_limit = matches!(usage, Some((count, Some(max))) if count >= max - max / 5);
    let warning = "At the limit, no topic can be created. Delete topics, or raise limits.max_topics. ";
    view! {
        <div class="lede">
            <h1>{headline}</h1>
            <p class="gloss">
                {is_near_limit.then(|| view! { <span class="alarm">{warning}</span> })}
                "A topic follows the cluster’s retention unless it has settings. Reload the page for current figures."
            </p>
        </div>
    }
    .into_any()
}

fn table(layout: &Layout, query: &ListQuery, topics: &[TopicDetails]) -> AnyView {
    let link = |after: &str, text: &'static str| {
        let href = layout.link("/topics", &[("filter", &query.filter), ("after", after)]);
        view! { <a href=href>{text}</a> }
    };
    let first = query.after.is_some().then(|| link("", "First page"));
    let next = (topics.len() > PAGE_TOPICS).then(|| link(&topics[PAGE_TOPICS - 1].topic, "Next page"));
    if topics.is_empty() {
        return view! { <p class="q">"No topics found. A topic is created by its first message. "{first}</p> }.into_any();
    }
    let rows: Vec<_> = topics
        .iter()
        .take(PAGE_TOPICS)
        .map(|topic| row(layout, topic))
        .collect();
    view! {
        <table class="set">
            <thead>
                <tr>
                    <th>"topic"</th>
                    <th>"contents"</th>
                    <th>"settings"</th>
                    <th><span class="vh">"actions"</span></th>
                </tr>
            </thead>
            <tbody>{rows}</tbody>
        </table>
        <nav aria-label="Pages of the list">{first}{next}</nav>
    }
    .into_any()
}

fn row(layout: &Layout, topic: &TopicDetails) -> AnyView {
    let (name, settings) = (&topic.topic, topic.settings.as_ref());
    let is_protected = settings.is_some_and(|settings| settings.deny_delete);
    let delete = (layout.may_delete() && !is_protected).then(|| {
        let href = layout.link("/topics/delete", &[("topic", name)]);
        view! { <a class="word" href=href aria-label=format!("delete {name}")>"delete"</a> }
    });
    view! {
        <tr>
            <th scope="row">
                <a href=layout.link(&format!("/dm/{}", in_path(name)), &[])>{name.clone()}</a>
                <div class="small q">{settings.map(|settings| settings.description.clone())}</div>
            </th>
            <td>{contents(topic)}</td>
            <td class="q">{settings.map_or_else(|| "the cluster’s retention".to_owned(), bounds)}</td>
            <td class="qq">{delete}{is_protected.then_some("protected")}</td>
        </tr>
    }
    .into_any()
}

/// Describes what a topic stores: `3 records, 12 B, 2 keys`.
pub(super) fn contents(topic: &TopicDetails) -> String {
    let mut parts = vec![counted(topic.records, "record", "records"), bytes(topic.bytes)];
    parts.extend(topic.keys.map(|keys| counted(keys, "key", "keys")));
    parts.extend(topic.delayed.map(|count| format!("{} delayed", grouped(count))));
    parts.join(", ")
}

/// Describes what a topic keeps.
fn bounds(settings: &TopicSettings) -> String {
    let describe = |setting| {
        Some(match setting {
            Setting::MaxAgeMs(Some(ms @ ..1_000)) => format!("kept for {ms} ms"),
            Setting::MaxAgeMs(ms) => format!("kept for {}", duration(ms?)),
            Setting::MaxBytes(max) => format!("at most {}", bytes(max?)),
            Setting::MaxRecords(max) => format!("at most {}", counted(max?, "record", "records")),
            Setting::Discard(Discard::New) => "refuses messages when full".to_owned(),
            Setting::KeepPerKey(max) => format!("{} per key", counted(max?, "record", "records")),
            Setting::Discard(Discard::Old) | Setting::DenyDelete(_) | Setting::Description(_) => return None,
        })
    };
    let parts: Vec<_> = settings.chosen().into_iter().filter_map(describe).collect();
    if parts.is_empty() {
        "keeps everything".to_owned()
    } else {
        parts.join(", ")
    }
}
