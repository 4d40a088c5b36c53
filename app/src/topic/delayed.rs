//! The delayed messages of a topic, which are not due yet.

use leptos::prelude::*;
use serde::{Deserialize, de::IgnoredAny};
use wiber_api::words::{bytes, percent_encode};
use wiber_protocol::work::DelayedRecord;

use super::{
    place::{TopicPageQuery, query},
    state::Topic,
};
use crate::{
    markup::Markup,
    reactive::memo,
    rest::{self, Refresh},
    ui::{
        controls::{link, text},
        parts::{Operation, section, stale_note},
        sheet::{Columns, action, sheet},
    },
};

const COLUMNS: Columns = &[("m", "id"), ("m", "due"), ("num", "size"), ("acts", "actions")];

#[derive(Deserialize)]
struct Page {
    records: Vec<DelayedRecord>,
    next_after: Option<String>,
}

/// The table of delayed messages. It begins after the message id in the URL's `key` parameter.
pub(super) fn table(topic: Topic) -> AnyView {
    let page = rest::load::<Page>(Refresh::Seconds(2), move || {
        topic.api_path("/delayed") + &query(&[("limit", "100".to_owned()), ("after", topic.listed.get().key)])
    });
    let row = move |record: &DelayedRecord| {
        let ((day, year), time) = (
            topic.zone.get().date(record.due_ms),
            topic.live.time_of_day(record.due_ms),
        );
        let texts = [
            record.id.clone(),
            format!("{day} {year} {time:.8}"),
            bytes(record.bytes),
        ];
        (
            record.id.clone(),
            texts
                .iter()
                .map(|text| Markup::from_part(text))
                .chain([action("cancel", &record.id)])
                .collect(),
        )
    };
    let cancelling = Operation::default();
    let cancel = Callback::new(move |(_, id): (String, String)| {
        let path = topic.api_path(&format!("/delayed/{}", percent_encode(&id)));
        cancelling.start(async move {
            rest::send::<IgnoredAny>("DELETE", &path, None).await?;
            page.reload();
            Ok(format!("Cancelled {id}."))
        });
    });
    let next = text(move || {
        page.read(|page| page.next_after.clone()).map_or_default(|key| {
            topic.href(&TopicPageQuery {
                key,
                ..topic.listed.get()
            })
        })
    });
    let rows = memo(move || page.read(|page| page.records.iter().map(row).collect()));
    let content = vec![
        stale_note(page.error, memo(move || page.value.read().is_some())),
        sheet(
            COLUMNS,
            rows,
            memo(|| "No message waits.".to_owned()),
            Some(cancel),
        ),
        link("next page", next),
        cancelling.note(),
    ];
    section(
        "",
        "Delayed",
        "To add one, publish it with a delay under “options”.".into_any(),
        content,
    )
}
