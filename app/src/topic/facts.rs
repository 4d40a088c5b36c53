//! The metadata of a message: everything except its body.

use leptos::prelude::*;
use wiber_api::{
    bidi::isolate_bidi,
    preview::header_lines,
    words::{error_bound, group_digits, time_of_day},
};
use wiber_protocol::line::RecordDetails;

use super::{
    controls::{fact, text},
    place::TopicPageQuery,
    state::Topic,
};
use crate::{
    group, pages,
    ui::{
        glossary::{Word, explained},
        values::exact_span,
    },
};

pub(super) fn facts(topic: Topic, record: &RecordDetails) -> AnyView {
    let mut facts = Vec::new();
    if let Some(key) = record.key.clone() {
        let all = topic.href(&TopicPageQuery {
            key: key.clone(),
            ..TopicPageQuery::default()
        });
        let ends = record
            .ends_key
            .then_some(" ends with this tombstone")
            .or(wiber_api::preview::deletes_key(record).then_some(" is deleted by this message"));
        facts.push(fact("key", (code_link(all, isolate_bidi(&key)), ends).into_any()));
    }
    if !record.headers.is_empty() || record.more_headers {
        facts.push(fact("headers", code(isolate_bidi(&header_lines(record)).into())));
    }
    facts.push(fact("published", times(topic, record)));
    if let Some(ttl_ms) = record.ttl_ms {
        facts.push(fact("time to live", exact_span(ttl_ms).into_any()));
    }
    facts.push(fact(
        "life",
        group::states(
            topic.groups,
            record.offset,
            record.corrected_us / 1_000,
            record.key.clone(),
        ),
    ));
    let entry = code_link(
        pages::log_entry(&record.node, record.log_index),
        group_digits(record.log_index),
    );
    facts.push(fact(
        "stored",
        ("in ", explained(Word::Entry, "log entry"), " ", entry).into_any(),
    ));

    facts.push(fact("id", code(record.id.clone().into())));
    view! { <dl class="topic-facts">{facts}</dl> }.into_any()
}

fn times(topic: Topic, record: &RecordDetails) -> AnyView {
    let time = |us: i64| {
        code(text(move || {
            format!(
                "{} {:03}",
                time_of_day(us / 1_000, topic.zone.get().0),
                us % 1_000
            )
        }))
    };
    let (cluster_ms, node_ms) = (record.corrected_us / 1_000, record.ts_us / 1_000);
    let date = text(move || {
        let zone = topic.zone.get();
        let ((day, year), (node_day, _)) = (zone.date(cluster_ms), zone.date(node_ms));
        let other = if day == node_day {
            String::new()
        } else {
            format!(" ({node_day} by the node’s clock)")
        };
        format!("{day} {year}, {}{other}", zone.name())
    });
    #[expect(clippy::cast_precision_loss, reason = "a bound is far below 2^52 µs")]
    let bound = record.bound_us.map_or_else(
        || "not synchronised".to_owned(),
        |us| error_bound(us as f64 / 1_000.0),
    );
    view! {
        <p>{date}</p>
        <p>{time(record.corrected_us)}" "{explained(Word::ClusterTime, "cluster time")}{format!(", {bound}")}</p>
        <p>{time(record.ts_us)}" by the clock of "{code_link(pages::node(&record.node), record.node.clone())}", which took it"</p>
        <p>{code(group_digits(record.logical_time).into())}" "{explained(Word::Lamport, "Lamport time")}</p>
    }
    .into_any()
}

fn code(text: Signal<String>) -> AnyView {
    view! { <code>{text}</code> }.into_any()
}

fn code_link(href: String, text: String) -> AnyView {
    view! { <a href=href>{code(text.into())}</a> }.into_any()
}
