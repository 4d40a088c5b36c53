//! Removes purged, replaced and expired messages from an open conversation. The conversation's WebSocket reports only
//! new messages.

use gloo_timers::future::TimeoutFuture;
use leptos::{logging::warn, prelude::*, task::spawn_local};
use serde::{Deserialize, de::IgnoredAny};
use wiber_api::words::percent_encode;

use super::{Context, state::Transcript};
use crate::{reactive::memo, rest};

/// The delay between a change of the cluster's log and the check for deleted messages, in milliseconds.
const CHECK_DELAY_MS: u32 = 2_000;

#[derive(Deserialize)]
struct RecordsPage {
    records: Vec<Offset>,
    before: u64,
}

#[derive(Deserialize)]
struct Offset {
    offset: u64,
}

#[derive(Deserialize)]
struct TopicList {
    topics: Vec<ListedTopic>,
}

#[derive(Deserialize)]
struct ListedTopic {
    topic: String,
    log_start_offset: u64,
    high_watermark: u64,
    records: u64,
}

/// Checks for deleted messages `CHECK_DELAY_MS` after the cluster's commit index changes.
pub(super) fn watch_for_deletions(context: Context) {
    let live = context.live;
    let committed = memo(move || live.commit_index());
    let gaps = StoredValue::new(0);
    let is_waiting = StoredValue::new(false);
    Effect::new(move |before: Option<()>| {
        // Read the memo to subscribe to it. `track` alone would not compute the memo, and an uncomputed memo never
        // notifies.
        committed.with(|_| ());
        if before.is_none() || is_waiting.get_value() {
            return;
        }
        is_waiting.set_value(true);
        spawn_local(async move {
            TimeoutFuture::new(CHECK_DELAY_MS).await;
            is_waiting.try_set_value(false);
            drop_deleted_messages(context, gaps).await;
        });
    });
}

/// Removes deleted messages from the conversation on the page. If a request fails, the check runs again when the log
/// next changes.
async fn drop_deleted_messages(context: Context, gaps: StoredValue<u64>) -> Option<()> {
    let (first, end) = (context.transcript)
        .try_with_untracked(|shown| Some((shown.first_offset()?, shown.expected_offset())))??;
    let convo = context.convo.try_get_value()?;
    let listing = rest::get::<TopicList>(&rest::topic_listing_path(&convo)).await;
    let listing = listing
        .inspect_err(|error| warn!("cannot check for deleted messages: {}", error.detail))
        .ok()?;
    let start = if let Some(listed) = listing.topics.iter().find(|listed| listed.topic == convo) {
        let deleted = listed.high_watermark.saturating_sub(listed.records);
        if deleted >= listed.log_start_offset && Some(deleted) != gaps.try_get_value() {
            let kept = rest::get::<RecordsPage>(&format!(
                "/api/topics/{}/search?from={first}&order=oldest&limit=1000",
                percent_encode(&convo)
            ))
            .await;
            let kept = kept
                .inspect_err(|error| warn!("cannot check for replaced messages: {}", error.detail))
                .ok()?;
            context.transcript.try_update(|shown| {
                shown.retain(&|offset| {
                    offset >= kept.before || kept.records.iter().any(|record| record.offset == offset)
                });
            });
            gaps.try_set_value(deleted);
        }
        listed.log_start_offset
    } else {
        // The topic list can come from a lagging node. So confirm that the topic was deleted by requesting the topic
        // itself, which asks a majority.
        let answer = rest::get::<IgnoredAny>(&format!("/api/topics/{}", percent_encode(&convo))).await;
        (answer.err()?.status == Some(404)).then_some(end)?
    };
    let drop_deleted = |shown: &mut Transcript| shown.drop_before(start);
    (start > first).then(|| context.transcript.try_update(drop_deleted))?
}
