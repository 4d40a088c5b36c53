//! The routes that read the current value of one key, and of all keys of a topic.

use axum::{Json, extract::State, http::StatusCode};
use schemars::JsonSchema;
use wiber_client::{Consistency, Read, ReadFrom, RecordDetails};

use super::records::{Page, read_page};
use crate::{
    openapi::{Routes, Section},
    request::{ApiError, GatewayState, PathOf, QueryOf, from_params},
};

pub(super) fn routes() -> Routes<GatewayState> {
    Routes::new(Section::Messages)
        .for_publish("GET /api/topics/{topic}/keys/{key}", value)
        .summary("read_value", "Read the value of a key")
        .details("Returns the key's newest record. Its offset is the value for `expect_key`.")
        .for_publish("GET /api/topics/{topic}/table", table)
        .summary("read_table", "Read the values of all keys")
        .details(
            "Read on until `next_offset` is above `high_watermark`, and merge the pages by key. \
                     Later pages contain tombstones.",
        )
        .errors(&[410])
}

#[derive(JsonSchema)]
struct ValueQuery {
    /// `strong`, the default, needs a majority. `local` reads what one node has.
    consistency: Consistency,
}

from_params!(ValueQuery {
    consistency: consistency(),
});

async fn value(
    State(gateway): State<GatewayState>,
    PathOf((topic, key)): PathOf<(String, String)>,
    QueryOf(query): QueryOf<ValueQuery>,
) -> Result<Json<RecordDetails>, ApiError> {
    let read = Read::value(topic, key).consistency(query.consistency);
    let mut page = gateway.messages.running_client()?.read_page(&read).await?;
    let missing = || ApiError::new(StatusCode::NOT_FOUND, "The key has no value.").code("no_value");
    page.records.pop().map(Json).ok_or_else(missing)
}

#[derive(JsonSchema)]
struct TableQuery {
    /// The `next_offset` of the previous page.
    from: Option<u64>,
    /// Maximum number of records in the answer.
    #[schemars(range(min = 1))]
    limit: u64,
    /// Maximum size of all records in the answer, in bytes. The first record is returned even if it is larger.
    bytes: Option<u64>,
    /// `strong`, the default, needs a majority. `local` reads what one node has.
    consistency: Consistency,
}

from_params!(TableQuery {
    from: number(),
    limit: number_in(1..=u64::MAX).unwrap_or(u64::MAX),
    bytes: number(),
    consistency: consistency(),
});

async fn table(
    State(gateway): State<GatewayState>,
    PathOf(topic): PathOf<String>,
    QueryOf(query): QueryOf<TableQuery>,
) -> Result<Json<Page>, ApiError> {
    let mut read = Read::table(&topic)
        .limit(query.limit)
        .consistency(query.consistency);
    if let Some(offset) = query.from {
        read = read.from(ReadFrom::Offset(offset));
    }
    if let Some(bytes) = query.bytes {
        read = read.max_bytes(usize::try_from(bytes).unwrap_or(usize::MAX));
    }
    read_page(&gateway, &topic, &read).await
}
