//! The route `GET /api/recording`, which returns a part of the last ten minutes as a recording file.
//!
//! A file holds only the cluster view, the invariant checks and the elections. Even the lowest role, `look`, may see
//! all three, so every role gets the same file.

use std::sync::Arc;

use anyhow::Context as _;
use axum::{Extension, extract::State, http::StatusCode};
use futures_util::stream;
use schemars::JsonSchema;
use wiber_api::recording::{EXTENSION, KEPT_MS, SavedRecording};

use super::download::Download;
use crate::{
    cluster::now_ms,
    connections::Connection,
    openapi::{Routes, Section},
    request::{ApiError, GatewayState, QueryOf, from_params},
};

pub(super) fn routes() -> Routes<GatewayState> {
    Routes::new(Section::Cluster)
        .for_look("GET /api/recording", save)
        .summary("save_recording", "Save a recording")
        .details("Returns the last ten minutes, or a stretch of them, as a file that any dashboard can open. It holds no message.")
        .errors(&[404])
        .function(None)
}

#[derive(JsonSchema)]
struct StretchQuery {
    /// The start of the period to save, by the gateway's clock, in milliseconds since the Unix epoch.
    from_ms: Option<u64>,
    /// The end of the period to save, inclusive. The default is now.
    to_ms: Option<u64>,
    /// The maximum length of the period to save, in seconds, counted back from its end.
    #[schemars(range(min = 1, max = 600))]
    seconds: Option<u64>,
}

from_params!(StretchQuery {
    from_ms: number(),
    to_ms: number(),
    seconds: number_in(1..=KEPT_MS.unsigned_abs() / 1_000),
});

async fn save(
    State(gateway): State<GatewayState>,
    Extension(connection): Extension<Arc<Connection>>,
    QueryOf(query): QueryOf<StretchQuery>,
) -> Result<Download, ApiError> {
    let signed = |ms| i64::try_from(ms).unwrap_or(i64::MAX);
    let to_ms = query.to_ms.map_or(i64::MAX, signed);
    let end_ms = to_ms.min(now_ms());
    let earliest_ms = query
        .seconds
        .map_or(0, |seconds| end_ms - signed(seconds * 1_000));
    let from_ms = query.from_ms.map_or(0, signed).max(earliest_ms);
    let missing = || {
        ApiError::new(
            StatusCode::NOT_FOUND,
            "Nothing is recorded between these times. The gateway keeps at most ten minutes, and only since it started. \
             `from_ms` must be before `to_ms`. Leave out both to get everything.",
        )
    };
    if from_ms > end_ms {
        return Err(missing());
    }
    let saved = gateway.recordings.save(from_ms..=to_ms).await.map_err(|error| {
        ApiError::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            format!("Saving the recording failed: {error}."),
        )
    })?;
    let name = format!("recording-{}.{EXTENSION}", end_ms / 1_000);
    Download::new(
        &connection,
        name,
        stream::iter(file_chunks(saved.ok_or_else(missing)?)),
    )
}

/// Returns the parts of a recording file. Holds only weak references to the recorder's blocks, so that a slow client
/// cannot keep them in memory. If a block is dropped before it is sent, the download fails.
fn file_chunks(
    SavedRecording { head, mut blocks }: SavedRecording,
) -> impl Iterator<Item = anyhow::Result<Vec<u8>>> {
    // Copy the newest block. The recorder does not hold this one yet, so a weak reference to it would be dead at once.
    let newest = blocks.pop().map(|block| Ok(block.to_vec()));
    let older: Vec<_> = blocks.iter().map(Arc::downgrade).collect();
    let older = (older.into_iter()).map(|block| {
        Ok(block
            .upgrade()
            .context("the download was slower than the recording")?
            .to_vec())
    });
    [Ok(head)].into_iter().chain(older).chain(newest)
}
