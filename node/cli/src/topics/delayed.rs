//! `wiber topics delayed`: lists a topic's delayed messages that are not due yet.

use wiber_client::DelayedRecord;
use wiber_protocol::line::MAX_LISTED;

use super::TopicsOptions;
use crate::{
    grid::{Cell, Column},
    listing::Listing,
    runtime, topic,
};

const DELAYED: Listing<DelayedRecord> = Listing {
    noun: "message",
    columns: &[Column::text("id"), Column::text("due"), Column::number("bytes")],
    row,
};

fn row(record: &DelayedRecord) -> Vec<Cell> {
    let due =
        chrono::DateTime::from_timestamp_millis(record.due_ms).map(|time| time.with_timezone(&chrono::Local));
    vec![
        Cell::from_untrusted_text(&record.id),
        Cell::value_or_dash(due, |time| time.format("%Y-%m-%d %H:%M:%S").to_string()),
        Cell::new(record.bytes.to_string()),
    ]
}

pub(super) fn run(name: &str, options: &TopicsOptions) -> anyhow::Result<()> {
    let nodes = options.nodes.resolve()?;
    runtime::block_on(async {
        let (client, mut after) = (topic::client(topic::leader_first(nodes).await), None::<String>);
        let next = async || {
            let page = client.delayed(name, after.as_deref(), MAX_LISTED).await?;
            after = page.last().map(|last| last.id.clone()).or(after.take());
            Ok((!page.is_empty()).then_some(page))
        };
        DELAYED.print_pages(next, options.json).await
    })
}
