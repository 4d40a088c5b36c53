//! The route `/api/topics/{topic}/export`: the whole records that a search finds, as JSON lines.

use std::{ops::Range, sync::Arc};

use axum::{Extension, extract::State};
use schemars::JsonSchema;
use wiber_api::preview::Needle;
use wiber_client::{Consistency, Read, ReadFrom};
use wiber_protocol::line::check_key;

use super::{
    ClusterSource,
    fields::Fields,
    scan::{READ_BYTES, Source as _},
};
use crate::{
    connections::Connection,
    http::download::Download,
    request::{ApiError, GatewayState, PathOf, QueryOf, from_params},
};

const MAX_RANGES: usize = 100;

#[derive(JsonSchema)]
pub(super) struct ExportQuery {
    /// As in a search.
    q: Option<String>,
    /// As in a search.
    key: Option<String>,
    /// As in a search.
    having: Option<String>,
    /// As in a search.
    sender: Option<String>,
    /// Only these offsets, such as `3 7-20`.
    offsets: Option<String>,
}

from_params!(ExportQuery {
    q: text(),
    key: checked(check_key),
    having: text(),
    sender: text(),
    offsets: text(),
});

fn parse_offset_ranges(text: &str) -> Option<Vec<Range<u64>>> {
    let range = |text: &str| {
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        Some(first.parse().ok()?..last.parse::<u64>().ok()?.checked_add(1)?).filter(|range| !range.is_empty())
    };
    let mut ranges: Vec<_> = text.split_whitespace().map(range).collect::<Option<_>>()?;
    ranges.extend(ranges.is_empty().then_some(0..u64::MAX));
    ranges.sort_by_key(|range| range.start);
    (ranges.len() <= MAX_RANGES).then_some(ranges)
}

pub(super) async fn export(
    State(gateway): State<GatewayState>,
    Extension(connection): Extension<Arc<Connection>>,
    PathOf(topic): PathOf<String>,
    QueryOf(query): QueryOf<ExportQuery>,
) -> Result<Download, ApiError> {
    let (needle, fields) = (
        Needle::new(&query.q.unwrap_or_default()),
        Fields::parse(None, query.having.as_deref())?.with_sender(query.sender),
    );
    let ranges = parse_offset_ranges(&query.offsets.unwrap_or_default()).ok_or_else(|| {
        ApiError::invalid("`offsets` must be up to 100 offsets or ranges, such as `3 7-20`.")
    })?;
    let client = gateway.messages.running_client()?.clone();
    let end = client
        .read(&topic, ReadFrom::Last, 0, Consistency::Strong)
        .await?
        .high_watermark
        + 1;
    let read = query
        .key
        .into_iter()
        .fold(Read::new(&topic, ReadFrom::Last).max_bytes(READ_BYTES), Read::key);
    Download::new(
        &connection,
        topic + ".jsonl",
        async_stream::try_stream! {
            let (nodes, mut from) = (ClusterSource { client: &client, read, end }, 1);
            for range in ranges {
                let before = range.end.min(end);
                from = from.max(range.start);
                while from < before {
                    let (records, next) = nodes.read(from, before - from).await?;
                    let mut lines = Vec::new();
                    for record in records.into_iter().filter(|record| record.offset < before && fields.preview(record, &needle).is_some()) {
                        serde_json::to_writer(&mut lines, &record)?;
                        lines.push(b'\n');
                    }
                    from = next.min(before);
                    yield lines;
                }
            }
        },
    )
}
