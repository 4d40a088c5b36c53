//! Routes for a group's dead letters: listing them without their contents, and republishing one.

use std::{
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
    time::Duration,
};

use axum::{Json, extract::State, http::StatusCode};
use schemars::JsonSchema;
use tokio::time::timeout;
use wiber_client::{
    Client, Consistency, GroupDetails, Publish, PublishOptions, Read, ReadError, ReadFrom, RecordDetails,
};
use wiber_protocol::group_report::{DeadLetter, GroupReport, OffsetRange};

use super::Reports;
use crate::{
    http::{body::JsonBody, records::Published},
    messages::CHANGE_TIMEOUT,
    request::{ApiError, GatewayState, NoParams, PathOf, QueryOf, from_params, publish_error},
};

/// Maximum number of listed dead letters of a group.
const MAX_LISTED: u64 = 100;
/// Maximum number of reads for building one list.
const MAX_READS: usize = 5;
const PREVIEW_CHARS: usize = 160;
/// Maximum total size of the dead letters that are read. If the letters are larger, fewer of them are listed.
const MAX_READ_BYTES: usize = 1 << 20;
/// A cached list of dead letters expires after this time, or as soon as the group has a new dead letter.
const CACHE_LIFETIME: Duration = Duration::from_secs(10);
/// Timeout for reading the dead letters. After the timeout, the report is sent without them.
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
    let key = format!(
        "{} {} {} {:?} {:?}",
        summary.topic,
        summary.group,
        summary.dead_letters,
        group.open_letters,
        group.settled.iter().map(OffsetRange::count).sum::<u64>()
    );
    if let Some((letters, _)) = reports.dead_letters.get(&key) {
        return Some(letters);
    }
    let has_leader = summary.members.is_some() || group.nats.is_some();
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
        read_open(client, read, group).await
    };
    let mut letters = (timeout(READ_TIMEOUT, reading).await.ok()?)
        .inspect_err(|error| tracing::debug!("cannot read {}: {error}", group.dead_topic))
        .ok()?;

    // Keep only as many of the newest letters as this group has. Any earlier letters belong to a deleted group of the
    // same name.
    let own = usize::try_from(group.open_letters.unwrap_or(summary.dead_letters)).unwrap_or(usize::MAX);
    letters.drain(..letters.len().saturating_sub(own));
    reports.dead_letters.put(key, letters.clone(), CACHE_LIFETIME);
    Some(letters)
}

/// Reads the newest dead letters that have not been redriven or dropped. `read` is the first request to make. Returns
/// them oldest first.
async fn read_open(
    client: &Client,
    mut read: Read,
    group: &GroupReport,
) -> Result<Vec<DeadLetter>, ReadError> {
    let settled = |offset: u64| group.settled.iter().find(|range| range.contains(offset));
    let (mut letters, mut end) = (Vec::new(), u64::MAX);
    for _ in 0..MAX_READS {
        let page = client.read_page(&read).await?;
        if end != u64::MAX && page.next_offset < end {
            // The dead letters are too large for one read, so the page stopped short of `end`. Read again from closer
            // to `end`, so that the list has no gap.
            read = read.from(ReadFrom::Offset(end - (page.records.len() as u64).max(1)));
            continue;
        }
        let open = page
            .records
            .iter()
            .filter(|record| record.offset < end && settled(record.offset).is_none());
        letters.splice(..0, open.filter_map(|record| describe(record, &group.summary)));
        let first = page.records.first().map_or(1, |record| record.offset).min(end);
        end = settled(first - 1).map_or(first, |range| range.first);
        if end <= page.log_start_offset.max(1) || letters.len() as u64 >= MAX_LISTED {
            break;
        }
        read = read.from(ReadFrom::Offset(
            end.saturating_sub(MAX_LISTED).max(page.log_start_offset),
        ));
    }
    Ok(letters)
}

/// Describes a dead letter, or returns `None` if `record` is not a dead letter of `group`.
///
/// Accepts only known values for `reason`, because it is shown to all users, and anybody can publish arbitrary text to
/// a dead-letter topic.
fn describe(record: &RecordDetails, group: &GroupDetails) -> Option<DeadLetter> {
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
        error: record.headers.get("dead-error").cloned().unwrap_or_default(),
        key: record.key.clone().unwrap_or_default(),
        preview: if record.data.is_some() {
            "(binary)".to_owned()
        } else {
            record.text.chars().take(PREVIEW_CHARS).collect()
        },
        reason: reason.unwrap_or("not_acknowledged").to_owned(),
    })
}

#[derive(JsonSchema)]
pub(super) struct Republish {
    /// The offset of the dead letter in the dead-letter topic.
    offset: u64,
    /// Another body for the message.
    text: Option<String>,
}

from_params!(Republish {
    offset: required_number(),
    text: text(),
});

pub(super) async fn republish(
    State(gateway): State<GatewayState>,
    PathOf(dead_topic): PathOf<String>,
    _: QueryOf<NoParams>,
    JsonBody(Republish { offset, text }): JsonBody<Republish>,
) -> Result<Json<Published>, ApiError> {
    let client = gateway.messages.running_client()?;
    let page = client
        .read_page(&Read::new(dead_topic, ReadFrom::Offset(offset)).limit(1))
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
    // Derive the message id from the dead letter's unique Lamport time and from the edited text. A repeated request
    // then gets the same id on any gateway, so the cluster recognises it as a duplicate.
    let edit = text.as_ref().map(|text| {
        format!(
            "-{:016x}",
            BuildHasherDefault::<DefaultHasher>::new().hash_one(text)
        )
    });
    let id = format!("republished-{}{}", letter.logical_time, edit.unwrap_or_default());
    let body = text.map_or(body, String::into_bytes);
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
