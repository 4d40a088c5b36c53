//! Lists the dead letters of a group without their contents, and publishes a dead letter again.

use std::time::Duration;

use axum::{Json, extract::State, http::StatusCode};
use schemars::JsonSchema;
use tokio::time::timeout;
use wiber_client::{Consistency, GroupLine, Publish, PublishOptions, Read, ReadFrom, RecordLine};
use wiber_protocol::group_report::{DeadLetter, GroupReport};

use super::Reports;
use crate::{
    http::{body::JsonBody, records::Published},
    messages::CHANGE_TIMEOUT,
    request::{ApiError, GatewayState, NoParams, PathOf, QueryOf, from_params, publish_error},
};

/// Maximum number of listed dead letters of a group.
const MAX_LISTED: u64 = 100;
/// Fewer dead letters are listed if they are larger than this together.
const MAX_READ_BYTES: usize = 1 << 20;
/// A list is read again after this time, or when the group has a new dead letter.
const REUSE: Duration = Duration::from_secs(10);
/// After this time, a report goes out without the dead letters.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// The headers that a node adds to a dead letter.
const ADDED_HEADERS: [&str; 7] = [
    "dead-topic",
    "dead-group",
    "dead-offset",
    "dead-deliveries",
    "dead-reason",
    "dead-id",
    "dead-error",
];

/// Returns the newest dead letters of a group, or `None` if they cannot be read.
pub(super) async fn newest(reports: &Reports, group: &GroupReport) -> Option<Vec<DeadLetter>> {
    let summary = &group.summary;
    if summary.dead_letters == 0 || group.dead_topic.is_empty() {
        return Some(Vec::new());
    }
    let key = format!("{} {} {}", summary.topic, summary.group, summary.dead_letters);
    if let Some((letters, _)) = reports.dead_letters.get(&key) {
        return Some(letters);
    }
    let has_leader = summary.members.is_some();
    let consistency = if has_leader {
        Consistency::Strong
    } else {
        Consistency::Local
    };
    let client = reports.gateway.messages.running_client().ok()?;
    let read = Read::new(&group.dead_topic, ReadFrom::Last)
        .limit(MAX_LISTED)
        .max_bytes(MAX_READ_BYTES)
        .consistency(consistency);
    let reading = async {
        let _turn = reports.reads.acquire().await;
        client.read_page(&read).await
    };
    let page = (timeout(READ_TIMEOUT, reading).await.ok()?)
        .inspect_err(|error| tracing::debug!("cannot read {}: {error}", group.dead_topic))
        .ok()?;
    let mut letters: Vec<_> = page
        .records
        .iter()
        .filter_map(|record| describe(record, summary))
        .collect();
    // Earlier letters belong to a deleted group of the same name.
    let own = usize::try_from(summary.dead_letters).unwrap_or(usize::MAX);
    letters.drain(..letters.len().saturating_sub(own));
    reports.dead_letters.put(key, letters.clone(), REUSE);
    Some(letters)
}

/// Returns `None` for a record that is not a dead letter of `group`. Anybody may publish to a dead-letter topic, so no
/// free text is passed on.
fn describe(record: &RecordLine, group: &GroupLine) -> Option<DeadLetter> {
    let [topic, name, offset, deliveries, reason, ..] = ADDED_HEADERS.map(|key| record.headers.get(key));
    if (topic?, name?) != (&group.topic, &group.group) {
        return None;
    }
    let reason = reason
        .map(String::as_str)
        .filter(|reason| ["ack_timeout", "nack", "reject", "member_left"].contains(reason));
    Some(DeadLetter {
        offset: offset?.parse().ok()?,
        dead_offset: record.offset,
        at_ms: record.corrected_us / 1_000,
        deliveries: deliveries?.parse().ok()?,
        reason: reason.unwrap_or("not_acknowledged").to_owned(),
    })
}

#[derive(JsonSchema)]
pub(super) struct Republish {
    /// The offset of the dead letter in the dead-letter topic.
    offset: u64,
}

from_params!(Republish {
    offset: required_number(),
});

pub(super) async fn republish(
    State(gateway): State<GatewayState>,
    PathOf(dead_topic): PathOf<String>,
    _: QueryOf<NoParams>,
    JsonBody(Republish { offset }): JsonBody<Republish>,
) -> Result<Json<Published>, ApiError> {
    let client = gateway.messages.running_client()?;
    let page = client
        .read_page_detailed(&Read::new(dead_topic, ReadFrom::Offset(offset)).limit(1))
        .await?;
    let missing = || ApiError::new(StatusCode::NOT_FOUND, "There is no dead letter at this offset.");
    let letter = page
        .records
        .first()
        .filter(|record| record.offset == offset)
        .ok_or_else(missing)?;
    let topic = letter.headers.get("dead-topic").ok_or_else(missing)?;
    let body = letter.body().map_err(|error| {
        ApiError::new(
            StatusCode::SERVICE_UNAVAILABLE,
            format!("The dead letter cannot be read: {error}."),
        )
    })?;
    // No two records have the same Lamport time, so the cluster recognises a repetition from any gateway.
    let id = format!("republished-{}", letter.logical_time);
    let options = PublishOptions {
        key: letter.key.clone(),
        ends_key: letter.ends_key,
        ..PublishOptions::default()
    };
    let mut publish = Publish::new(topic, body)
        .id(&id)
        .options(options)
        .deadline(CHANGE_TIMEOUT);
    for (key, value) in &letter.headers {
        if !ADDED_HEADERS.contains(&key.as_str()) {
            publish = publish.header(key, value);
        }
    }
    let published = client
        .send(&publish)
        .await
        .map_err(|error| publish_error(error, &id))?;
    Ok(Json(Published::new(published, false)))
}
