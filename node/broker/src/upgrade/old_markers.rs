//! After the switch from log format 6, the leader moves the read markers from their hidden topic into the participants'
//! rows. `apply` cannot do that alone, because a marker's value is only in the log.

use std::{sync::Arc, time::Duration};

use tokio::time::timeout;
use wiber_protocol::chat::conversation::MARKERS_TOPIC;
use wiber_state::{Query, Start, mutant};

use crate::{
    read::{
        fetch::{FetchError, PAGE_BYTES},
        old_markers::OldMarker,
    },
    replica::{Replica, leader::Leader},
    timings::COMMIT_TIMEOUT,
    write::{PublishResult, Stamper, Submission},
};

const PERIOD: Duration = Duration::from_secs(1);
const MARKERS_PER_ENTRY: u64 = 512;

/// Returns when all markers have moved.
pub(crate) async fn run(replica: Arc<Replica>, stamper: Arc<Stamper>) {
    // A node that still copies records from the leader may not have the markers yet.
    while replica.has_old_markers() || !replica.state.read().has_all_records() {
        let has_moved = move_some(&replica, &stamper).await.unwrap_or_else(|error| {
            tracing::warn!(target: "storage", "cannot convert the read markers, next attempt in a second: {error}");
            false
        });
        if !has_moved {
            replica.await_period(PERIOD).await;
        }
    }
}

/// Returns whether this node has moved some markers.
async fn move_some(replica: &Replica, stamper: &Stamper) -> Result<bool, FetchError> {
    let Leader::Own { term } = replica.leader() else {
        return Ok(false);
    };
    let query = Query {
        limit: if mutant::has_tiny_steps() {
            1
        } else {
            MARKERS_PER_ENTRY
        },
        ..Query::new(MARKERS_TOPIC, Start::AtLeast(1))
    };
    let (page, _) = replica.query(&query, PAGE_BYTES).await?;
    let markers = page.iter().filter_map(OldMarker::parse);
    let records: Vec<_> = markers
        .map(|(topic, marker)| stamper.chat_op(topic, marker.adoption()))
        .collect();
    if records.is_empty() {
        return Ok(false);
    }
    let (submission, result) = Submission::new(term, records);
    replica.publisher.submit_as_leader(submission).await;
    Ok(matches!(
        timeout(COMMIT_TIMEOUT, result).await,
        Ok(Ok(PublishResult::Committed(_)))
    ))
}
