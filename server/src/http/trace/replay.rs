//! `GET /api/trace/replay`: plays the way of a message, or a scene, one recorded event at a time.

use std::{ops::RangeInclusive, time::Duration};

use axum::{Json, extract::State, http::StatusCode};
use schemars::JsonSchema;
use wiber_api::{
    goals::Scene,
    recording::{Cursor, Recording, RecordingError},
    role::UserRole,
    stage::Replay,
};
use wiber_protocol::line::check_topic;

use super::{message, search};
use crate::{
    cluster::now_ms,
    openapi::schemas::TopicName,
    request::{ApiError, GatewayState, QueryOf, from_params},
    trace::{RecordedNodes, Subject, TracedMessage},
};

/// The frames begin this long before the subject and end this long after it, because a node's report can be a second old.
const MARGIN_US: i64 = 1_200_000;
/// A message is replayed for at most this long after its arrival.
const MAX_MESSAGE_US: i64 = 30_000_000;
/// The nodes' trace events normally reach the gateway within this time.
const TRACE_LAG_US: i64 = 500_000;

#[derive(JsonSchema)]
pub(super) struct ReplayQuery {
    /// The topic of the message to replay.
    #[schemars(with = "Option<TopicName>")]
    topic: Option<String>,
    /// The offset in `topic`. The default is the newest one.
    offset: Option<u64>,
    /// Instead of a message: the scene whose newest run to replay.
    scene: Option<Scene>,
}

from_params!(ReplayQuery {
    topic: checked(check_topic),
    offset: number(),
    scene: one_of(&Scene::ALL_WITH_NAMES),
});

pub(super) async fn replay(
    State(gateway): State<GatewayState>,
    QueryOf(query): QueryOf<ReplayQuery>,
) -> Result<Json<Replay>, ApiError> {
    let replay = match (query.topic, query.scene) {
        (Some(topic), None) => of_message(gateway, topic, query.offset).await?,
        (None, Some(scene)) => of_scene(gateway, scene).await?,
        _ => return Err(ApiError::invalid("Give either `topic` or `scene`.")),
    };
    Ok(Json(replay.unwrap_or_default()))
}

async fn of_message(
    gateway: GatewayState,
    topic: String,
    offset: Option<u64>,
) -> Result<Option<Replay>, ApiError> {
    let Some(message) = message::read(&gateway, topic, offset, UserRole::Look).await? else {
        return Ok(None);
    };
    let message = TracedMessage::from(&message);
    let trace = gateway
        .cluster
        .with_archive(|archive, _| archive.excerpt_for_messages());
    let (message, took_us) = search(move || {
        let took_us = trace.duration_of_way_us(&message);
        (message, took_us)
    })
    .await?;
    let period = message.received_us..=message.received_us + took_us.min(MAX_MESSAGE_US);
    let ahead_us = cluster_time_ahead_us(&gateway);
    play(gateway, period, ahead_us, Subject::Message(message)).await
}

async fn of_scene(gateway: GatewayState, scene: Scene) -> Result<Option<Replay>, ApiError> {
    let Some(record) = gateway.goals.record_of(scene) else {
        return Ok(None);
    };
    let (Some(first), Some(last)) = (record.acts.first(), record.acts.last()) else {
        return Ok(None);
    };
    let period = first.at_us..=last.at_us;
    let ahead_us = record.began_us - record.run.began_ms * 1_000;
    // Without this wait, the last acts of a scene that has just ended would get outdated pictures.
    let age_us = now_ms() * 1_000 + ahead_us - last.at_us;
    let wait_us = (TRACE_LAG_US - age_us).clamp(0, TRACE_LAG_US);
    tokio::time::sleep(Duration::from_micros(wait_us.unsigned_abs())).await;
    let subject = Subject::Scene {
        began_us: record.began_us,
        suspicions: record.run.findings.unwrap_or_default().suspicions,
        acts: record.acts,
    };
    play(gateway, period, ahead_us, subject).await
}

/// Returns how far cluster time is ahead of the gateway's clock, by the nodes' median.
fn cluster_time_ahead_us(gateway: &GatewayState) -> i64 {
    let nodes = gateway.cluster.nodes();
    let ahead = nodes.iter().filter_map(|node| {
        let status = node.live_status()?;
        Some(status.clock.cluster_us.unwrap_or(status.at_us) - node.status_at_ms? * 1_000)
    });
    let mut ahead: Vec<_> = ahead.collect();
    ahead.sort_unstable();
    ahead.get(ahead.len() / 2).copied().unwrap_or(0)
}

/// Replays `period_us`, which is in cluster time. That time is `ahead_us` ahead of the gateway's clock. Returns `None`
/// if the recorder no longer has the period's start.
async fn play(
    gateway: GatewayState,
    period_us: RangeInclusive<i64>,
    ahead_us: i64,
    subject: Subject,
) -> Result<Option<Replay>, ApiError> {
    let failed = |error: String| {
        ApiError::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            format!("The replay failed: {error}"),
        )
    };
    let wide = period_us.start() - MARGIN_US..=period_us.end() + MARGIN_US;
    let [from_ms, to_ms] = [wide.start(), wide.end()].map(|us| ((us - ahead_us) / 1_000).min(now_ms()));
    // The first frame's reports are older than that frame, and the events since these reports are needed.
    let traced = wide.start() - 2 * MARGIN_US..=*wide.end();
    let replay = gateway.recordings.clone().read(from_ms..=to_ms, move |saved| {
        let trace = gateway
            .cluster
            .with_archive(|archive, _| archive.excerpt_of(&traced));
        let (recording, mut cursor) = (Recording::open(saved.into_bytes())?, Cursor::default());
        let frames = recording.times_ms().iter().enumerate().map(|(number, at_ms)| {
            Ok(RecordedNodes {
                at_us: at_ms * 1_000 + ahead_us,
                nodes: cursor.seek(&recording, number)?.view.nodes.clone(),
            })
        });
        let frames = frames.collect::<Result<Vec<_>, RecordingError>>()?;
        let has_start = frames
            .first()
            .is_some_and(|frame| frame.at_us <= *period_us.start());
        Ok::<_, RecordingError>(has_start.then(|| trace.replay(&subject, frames.into_iter())))
    });
    let replay = replay.await.map_err(|error| failed(error.to_string()))?;
    replay
        .unwrap_or(Ok(None))
        .map_err(|error| failed(error.to_string()))
}
