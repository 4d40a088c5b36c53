//! `/api/events/{pattern}`: the records of a topic or a pattern as server-sent events.
//!
//! The id of an event is `<cluster>:from:<offset>:<log index>` for a topic, and `<cluster>:after:<Lamport time>` for a pattern. The event
//! `connected` has one, too, so a client that has got no record yet misses none.

use std::{convert::Infallible, sync::Arc, time::Duration};

use axum::{
    Extension,
    extract::State,
    http::{StatusCode, request::Parts},
    response::{
        IntoResponse as _, Response,
        sse::{Event, KeepAlive, Sse},
    },
};
use futures_util::{StreamExt as _, stream};
use schemars::JsonSchema;
use tokio::time::sleep;
use wiber_client::{Consistency, SubscribeStart};
use wiber_protocol::line::check_key;

use super::{
    LiveState, json,
    records::{Frame, check_keys, frame, start_of, subscription},
};
use crate::{
    cluster::Cluster,
    connections::{Connection, Waiting},
    messages::{CLUSTER_REPLACED, Messages},
    reach::Grant,
    request::{ApiError, PathOf, QueryOf, from_params},
};

/// How long a browser waits before it connects again.
const RETRY: Duration = Duration::from_secs(1);

#[derive(JsonSchema)]
pub(super) struct EventsQuery {
    /// The first offset to deliver. Without `from`, `start`, `since` or `after`, delivery starts with the next record.
    from: Option<u64>,
    /// Whether to start with the oldest record.
    start: bool,
    /// The time of the first record, in Unix seconds.
    #[schemars(with = "Option<f64>")]
    since: Option<i64>,
    /// Delivery starts with the first record after this Lamport time.
    after: Option<u64>,
    /// Only the records with this key. Needs a single topic.
    key: Option<String>,
    /// Only the records whose keys match this pattern, such as `acme.>`. Needs a single topic.
    keys: Option<String>,
    /// Stands for the token, see `POST /api/events/{pattern}/ticket`.
    #[expect(dead_code, reason = "the access control reads it")]
    ticket: Option<String>,
}

from_params!(EventsQuery {
    from: number(),
    start: flag(),
    since: seconds(),
    after: number(),
    key: checked(check_key),
    keys: checked(check_keys),
    ticket: checked(check_key),
});

pub(super) async fn open(
    State(LiveState { gateway, sockets }): State<LiveState>,
    Extension(connection): Extension<Arc<Connection>>,
    PathOf(pattern): PathOf<String>,
    QueryOf(query): QueryOf<EventsQuery>,
    request: Parts,
) -> Result<Response, ApiError> {
    let mut start = start_of(query.from, query.start, query.since, query.after)?;
    let subscribe = subscription(&pattern, query.key.as_deref(), query.keys.as_deref())?;
    let mut position = Position {
        source: gateway.cluster,
        messages: gateway.messages.clone(),
        topic: pattern,
        log_index: 0,
        cluster: String::new(),
        by_offset: true,
    };
    if let Some(id) = request.headers.get("last-event-id").filter(|id| !id.is_empty()) {
        (position.cluster, start, position.log_index) =
            id.to_str().ok().and_then(parse_id).ok_or_else(|| {
                ApiError::invalid("`Last-Event-ID` must be the id of an event of this stream.")
            })?;
    }
    if position.is_replaced() {
        return Err(ApiError::new(StatusCode::GONE, CLUSTER_REPLACED));
    }
    let place = connection.wait_for(Waiting::Stream)?;
    let messages = gateway.messages.metered(connection);
    let follow = move |start| {
        messages
            .subscribe(&subscribe.clone().start(start))
            .map(|events| events.map(frame).boxed())
    };
    let mut frames = follow(start)?;
    let events = async_stream::stream! {
        let _place = place;
        while let Some(mut frame) = frames.next().await {
            if let Frame::Connected { next_offset, .. } = frame
                && Box::pin(position.has_restarted(next_offset)).await
                && let Ok(from_start) = follow(SubscribeStart::Beginning)
            {
                let detail = Some("the topic began at offset 1 again".to_owned());
                (frames, frame) = (from_start, Frame::Skipped { from: None, to: 1, detail });
            }
            let Some(event) = position.event(&frame) else { break };
            // The frame must not stay in memory while the client is slow.
            drop(frame);
            yield event;
        }
    };
    let revoked = request
        .extensions
        .get::<Grant>()
        .map(|grant| grant.revoked.clone())
        .unwrap_or_default();
    let events = events
        .chain(stream::iter([named(&Frame::cluster_replaced())]))
        .take_until(revoked.cancelled_owned())
        .take_until(sockets.closing.cancelled_owned());
    // Without the header, nginx would hold the events back.
    Ok((
        [("x-accel-buffering", "no")],
        Sse::new(events.map(Ok::<_, Infallible>)).keep_alive(KeepAlive::default()),
    )
        .into_response())
}

fn parse_id(id: &str) -> Option<(String, SubscribeStart, u64)> {
    match id.split(':').collect::<Vec<_>>()[..] {
        [cluster, "from", offset, log_index] => Some((
            cluster.to_owned(),
            SubscribeStart::From(offset.parse().ok()?),
            log_index.parse().ok()?,
        )),
        [cluster, "after", time] => Some((cluster.to_owned(), SubscribeStart::After(time.parse().ok()?), 0)),
        _ => None,
    }
}

fn named(frame: &Frame) -> Event {
    let data = serde_json::json!(frame);
    Event::default()
        .event(data["event"].as_str().unwrap_or_default())
        .data(data.to_string())
}

/// Makes the ids of one stream.
struct Position {
    source: Cluster,
    /// The id of the cluster. Empty while the gateway does not know it.
    cluster: String,
    by_offset: bool,
    messages: Messages,
    topic: String,
    /// A log index at which the topic of the offsets existed, or 0.
    log_index: u64,
}

impl Position {
    /// Returns whether the topic's offsets have begun at 1 again. Waits until that and the cluster's id are known: the gateway may
    /// reach a node before it has that node's status.
    async fn has_restarted(&mut self, next_offset: Option<u64>) -> bool {
        while self.source.id().is_none() {
            sleep(RETRY / 10).await;
        }
        if self.is_replaced() || next_offset <= Some(1) {
            return false;
        }
        let mut consistency = Consistency::Strong;
        let created = loop {
            if let Ok(client) = self.messages.running_client()
                && let Ok(created) = client.created_index(&self.topic, consistency).await
            {
                break created;
            }
            // A subscription needs no majority.
            consistency = Consistency::Local;
            sleep(RETRY).await;
        };
        let known = self.log_index;
        self.log_index = known.max(created.unwrap_or(0));
        known > 0 && created.map_or(consistency == Consistency::Strong, |created| created > known)
    }

    /// Returns whether the stream began in another cluster.
    fn is_replaced(&mut self) -> bool {
        let Some(now) = self.source.id() else {
            return false;
        };
        if self.cluster.is_empty() {
            self.cluster.clone_from(&now);
        }
        self.cluster != now
    }

    /// Returns `None` if the stream must end.
    fn event(&mut self, frame: &Frame) -> Option<Event> {
        let (event, offset, time) = match *frame {
            Frame::Record { ref payload } => {
                self.log_index = payload.log_index;
                (
                    Event::default().data(json(payload).as_str()),
                    Some(payload.offset + 1),
                    Some(payload.logical_time),
                )
            }
            Frame::Connected { .. } if self.is_replaced() => return None,
            Frame::Connected {
                next_offset,
                logical_time,
                ..
            } => {
                self.by_offset = next_offset.is_some();
                (named(frame).retry(RETRY), next_offset, logical_time)
            }
            _ => return Some(named(frame)),
        };
        Some(event.id(if self.by_offset {
            format!("{}:from:{}:{}", self.cluster, offset?, self.log_index)
        } else {
            format!("{}:after:{}", self.cluster, time?)
        }))
    }
}
