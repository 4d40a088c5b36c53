//! The route `/api/topics/{topic}/search`, which lists previews of the messages that contain a text. Without a text,
//! it lists all messages: the dashboard pages through a topic this way, without downloading large bodies.

mod export;
mod fields;
mod scan;
#[cfg(test)]
mod tests;

use std::time::Duration;

use axum::{Json, extract::State};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::timeout;
use wiber_api::preview::{Needle, SearchPage};
use wiber_client::{Client, Consistency, Read, ReadError, ReadFrom, ReadPage};
use wiber_protocol::line::check_key;

use self::scan::{Chunk, READ_BYTES, Scan, Source};
use crate::{
    openapi::{Routes, Section},
    request::{ApiError, GatewayState, PathOf, QueryOf, from_params},
};

const DEFAULT_LIMIT: u64 = 100;
const MAX_LIMIT: u64 = 1_000;
/// Timeout for the strong read of the topic's end. After the timeout, the search falls back to a local read on one
/// node.
const STRONG_TIMEOUT: Duration = Duration::from_millis(800);

pub(super) fn routes() -> Routes<GatewayState> {
    Routes::new(Section::Messages)
        .for_publish("GET /api/topics/{topic}/export", export::export)
        .summary("export_records", "Download records as JSON lines")
        .function(None)
        .for_publish("GET /api/topics/{topic}/search", search)
        .summary("search_records", "Search records")
        .details(
            "Returns previews of the matching records. One request reads at most about 32 MiB, for about \
                 a second. The answer says which offsets it covers, so that the next request can continue.",
        )
}

/// Whether a search begins at the newest or at the oldest record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum SearchOrder {
    Newest,
    Oldest,
}

#[derive(JsonSchema)]
struct SearchQuery {
    /// The text to find in bodies, keys and headers, ignoring case. Without it, every record matches.
    q: Option<String>,
    /// Fields of JSON bodies to return, such as `order,customer.name`.
    fields: Option<String>,
    /// Conditions for fields of JSON bodies, such as `order=4711,total>100`.
    having: Option<String>,
    /// Finds only what this person has written in a conversation or a room.
    sender: Option<String>,
    /// Searches only the records of this key.
    key: Option<String>,
    /// Searches only from this offset on.
    from: Option<u64>,
    /// Searches only below this offset.
    before: Option<u64>,
    /// Stored here in microseconds since the Unix epoch, although the request gives seconds.
    #[schemars(
        with = "Option<f64>",
        description = "Searches only from this time on, in Unix seconds."
    )]
    since: Option<i64>,
    /// Searches only this many of the newest offsets.
    last: Option<u64>,
    /// Whether to begin at the `newest` record, which is the default, or at the `oldest`.
    order: SearchOrder,
    /// Maximum number of records in the answer. The default is 100.
    #[schemars(range(min = 1, max = "MAX_LIMIT"))]
    limit: u64,
}

const ORDERS: [(&str, SearchOrder); 2] = [("newest", SearchOrder::Newest), ("oldest", SearchOrder::Oldest)];

from_params!(SearchQuery {
    q: text(),
    fields: text(),
    having: text(),
    sender: text(),
    key: checked(check_key),
    from: number(),
    before: number(),
    since: seconds(),
    last: number(),
    order: one_of(&ORDERS).unwrap_or(SearchOrder::Newest),
    limit: number_in(1..=MAX_LIMIT).unwrap_or(DEFAULT_LIMIT),
});

async fn search(
    State(gateway): State<GatewayState>,
    PathOf(topic): PathOf<String>,
    QueryOf(query): QueryOf<SearchQuery>,
) -> Result<Json<SearchPage>, ApiError> {
    let fields =
        fields::Fields::parse(query.fields.as_deref(), query.having.as_deref())?.with_sender(query.sender);
    let client = gateway.messages.running_client()?;
    let ends = read_topic_bounds(client, &topic, query.since).await?;
    let end = ends.high_watermark + 1;
    let start = ends.log_start_offset.clamp(1, end);
    let before = query.before.unwrap_or(end).clamp(start, end);
    let from = (query.from)
        .max(query.since.map(|_| ends.next_offset))
        .max(query.last.map(|count| end.saturating_sub(count)));
    let range = from.unwrap_or(start).clamp(start, before)..before;

    let mut read = Read::new(topic, ReadFrom::Last)
        .max_bytes(READ_BYTES)
        .consistency(Consistency::Local);
    if let Some(key) = query.key {
        read = read.key(key);
    }
    let needle = Needle::new(&query.q.unwrap_or_default());
    let scan = Scan::new(ClusterSource { client, read, end }, needle, query.limit).with_fields(fields);
    let (records, covered) = match query.order {
        SearchOrder::Newest => scan.backward(range).await?,
        SearchOrder::Oldest => scan.forward(range).await?,
    };
    Ok(Json(SearchPage {
        records,
        from: covered.start,
        before: covered.end,
        log_start_offset: start,
        high_watermark: ends.high_watermark,
        consistency: ends.consistency,
    }))
}

/// Finds the topic's bounds by reading a page of zero records. If `since` is given, the page's `next_offset` is the
/// first offset at or after that time.
async fn read_topic_bounds(client: &Client, topic: &str, since: Option<i64>) -> Result<ReadPage, ReadError> {
    let read = |consistency| {
        client.read(
            topic,
            since.map_or(ReadFrom::Last, ReadFrom::Since),
            0,
            consistency,
        )
    };
    match timeout(STRONG_TIMEOUT, read(Consistency::Strong)).await {
        Ok(Err(ReadError::Unavailable(_))) | Err(_) => read(Consistency::Local).await,
        Ok(answer) => answer,
    }
}

struct ClusterSource<'a> {
    client: &'a Client,
    read: Read,
    /// The offset after the topic's newest record when the search began.
    end: u64,
}

impl Source for ClusterSource<'_> {
    async fn read(&self, mut from: u64, limit: u64) -> Result<Chunk, ReadError> {
        while from < self.end {
            let read = self.read.clone().from(ReadFrom::Offset(from)).limit(limit);
            match self.client.read_page(&read).await {
                // Fail if this node's copy of the topic is shorter than the topic was when the search began. Otherwise
                // the missing records would look deleted.
                Ok(page) if page.high_watermark + 1 < self.end => {
                    let reason = "the topic was deleted during the search, or the node lags; try again";
                    return Err(ReadError::Unavailable(reason.to_owned()));
                }
                Ok(page) => return Ok((page.records, page.next_offset)),
                Err(ReadError::OffsetOutOfRange { start, .. }) => from = start.max(from + 1),
                Err(error) => return Err(error),
            }
        }
        Ok((Vec::new(), from))
    }
}
