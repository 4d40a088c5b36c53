//! The routes that list previews of the current values of keys, and download a file of a NATS object store.

use std::{sync::Arc, time::Duration};

use axum::{Extension, Json, extract::State, http::StatusCode};
use schemars::JsonSchema;
use serde::Deserialize;
use tokio::time::Instant;
use wiber_api::{
    console::{KeyValue, KeyValues, StoredFile},
    preview::{Needle, Preview},
};
use wiber_client::{Read, ReadFrom, RecordDetails};

use super::download::Download;
use crate::{
    connections::Connection,
    openapi::{Routes, Section},
    request::{ApiError, GatewayState, PathOf, QueryOf, from_params},
};

const PAGE_ROWS: usize = 100;
const READ_BYTES: usize = 1 << 20;
const MAX_SCAN_TIME: Duration = Duration::from_millis(500);

pub(super) fn routes() -> Routes<GatewayState> {
    Routes::new(Section::Messages)
        .for_publish("GET /api/topics/{topic}/values", values)
        .summary("list_values", "List previews of the current values")
        .details("In the order of their last change. For a NATS object store, lists its files.")
        .errors(&[410])
        .for_publish("GET /api/topics/{topic}/file", file)
        .summary("download_file", "Download a file of a NATS object store")
        .errors(&[410])
        .function(None)
}

/// The description of an object. Its chunks have the key `$O.<store>.C.<nuid>`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct ObjectInfo {
    name: String,
    nuid: String,
    size: u64,
    deleted: bool,
    options: serde_json::Value,
}

/// Returns what follows `$O.<store>.` in the key of a record of an object store.
fn key_within_store(record: &RecordDetails) -> Option<&str> {
    record
        .key
        .as_ref()?
        .strip_prefix("$O.")?
        .strip_prefix(record.topic.strip_prefix("OBJ_")?)?
        .strip_prefix('.')
}

/// Returns `None` for a chunk, a link and a deleted object.
fn object_of(record: &RecordDetails) -> Option<ObjectInfo> {
    key_within_store(record)?.strip_prefix("M.")?;
    serde_json::from_str(&record.text)
        .ok()
        .filter(|object: &ObjectInfo| !object.deleted && object.options["link"].is_null())
}

#[derive(JsonSchema)]
struct ValuesQuery {
    /// The `next` of the previous page.
    from: Option<u64>,
    /// A text that the key or the value must contain.
    q: Option<String>,
}

from_params!(ValuesQuery {
    from: number(),
    q: text(),
});

async fn values(
    State(gateway): State<GatewayState>,
    PathOf(topic): PathOf<String>,
    QueryOf(query): QueryOf<ValuesQuery>,
) -> Result<Json<KeyValues>, ApiError> {
    let (client, needle, began) = (
        gateway.messages.running_client()?,
        Needle::new(&query.q.unwrap_or_default()),
        Instant::now(),
    );
    let mut found = KeyValues {
        rows: Vec::new(),
        next: query.from,
    };
    loop {
        let read = Read::table(&topic)
            .limit(if needle.is_empty() {
                PAGE_ROWS as u64 + 1
            } else {
                u64::MAX
            })
            .max_bytes(READ_BYTES);
        let page = client
            .read_page(
                &found
                    .next
                    .map(ReadFrom::Offset)
                    .into_iter()
                    .fold(read, Read::from),
            )
            .await?;
        for record in page.records.iter().filter(|record| !record.ends_key) {
            if found.rows.len() == PAGE_ROWS {
                return Ok(Json(KeyValues {
                    next: Some(record.offset),
                    ..found
                }));
            }
            let file = object_of(record).map(|object| StoredFile {
                name: object.name,
                bytes: object.size,
            });
            if file.is_some() || key_within_store(record).is_none() {
                found.rows.retain(|older| older.record.key != record.key);
                found
                    .rows
                    .extend(Preview::of_match(record, &needle).map(|record| KeyValue { record, file }));
            }
        }
        found.next = Some(page.next_offset).filter(|next| *next <= page.high_watermark);
        if found.next.is_none() || began.elapsed() > MAX_SCAN_TIME {
            return Ok(Json(found));
        }
    }
}

#[derive(JsonSchema)]
struct FileQuery {
    /// The offset of the record that describes the file.
    offset: u64,
}

from_params!(FileQuery {
    offset: required_number(),
});

async fn file(
    State(gateway): State<GatewayState>,
    PathOf(topic): PathOf<String>,
    Extension(connection): Extension<Arc<Connection>>,
    QueryOf(FileQuery { offset }): QueryOf<FileQuery>,
) -> Result<Download, ApiError> {
    let client = gateway.messages.running_client()?.clone();
    let page = client
        .read_page(&Read::new(&topic, ReadFrom::Offset(offset)).limit(1))
        .await?;
    let object = page
        .records
        .first()
        .filter(|record| record.offset == offset)
        .and_then(object_of);
    let ObjectInfo { name, nuid, size, .. } = object.ok_or_else(|| {
        ApiError::new(
            StatusCode::NOT_FOUND,
            "There is no such file. It may have been replaced or deleted.",
        )
    })?;
    let (key, mut next, mut sent) = (
        format!("$O.{}.C.{nuid}", &topic["OBJ_".len()..]),
        page.log_start_offset,
        0,
    );
    Download::new(
        &connection,
        name,
        async_stream::try_stream! {
            while sent < size && next < offset {
                let read = Read::new(&topic, ReadFrom::Offset(next)).key(&key).limit(u64::MAX).max_bytes(READ_BYTES);
                let page = client.read_page(&read).await?;
                next = page.next_offset.max(next + 1);
                let mut bytes = Vec::new();
                for chunk in page.records {
                    bytes.extend(chunk.body()?);
                }
                sent += bytes.len() as u64;
                yield bytes;
            }
            if sent != size {
                Err(anyhow::anyhow!("the chunks of the file do not have its size"))?;
            }
        },
    )
}
