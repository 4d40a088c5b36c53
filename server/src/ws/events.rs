//! `/api/events/{pattern}`: the records of a topic or a pattern as server-sent events.
//!
//! The id of an event is `<cluster>:from:<offset>` for a topic, and `<cluster>:after:<Lamport time>` for a pattern. The event
//! `connected` has one, too, so a client that has got no record yet misses none.

use std::{convert::Infallible, time::Duration};

use axum::{
    extract::State,
    http::{StatusCode, request::Parts},
    response::{
        IntoResponse as _, Response,
        sse::{Event, KeepAlive, Sse},
    },
};
use futures_util::{StreamExt as _, stream};
use schemars::JsonSchema;
use wiber_client::{Subscribe, SubscribeStart};

use super::{
    LiveState, json,
    records::{Frame, frame, start_of},
};
use crate::{
    cluster::Cluster,
    messages::CLUSTER_REPLACED,
    reach::Grant,
    request::{ApiError, PathOf, QueryOf, from_params},
};

/// A stream keeps its HTTP connection. It counts as two WebSockets, so that half of the connections stay free for requests.
const SLOTS: u32 = 2;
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
    /// Stands for the token, see `POST /api/events/{pattern}/ticket`.
    #[expect(dead_code, reason = "the access control reads it")]
    ticket: Option<String>,
}

from_params!(EventsQuery {
    from: number(),
    start: flag(),
    since: seconds(),
    after: number(),
    ticket: checked(wiber_protocol::line::check_key),
});

pub(super) async fn open(
    State(LiveState { gateway, sockets }): State<LiveState>,
    PathOf(pattern): PathOf<String>,
    QueryOf(query): QueryOf<EventsQuery>,
    request: Parts,
) -> Result<Response, ApiError> {
    let mut start = start_of(query.from, query.start, query.since, query.after)?;
    let mut position = Position {
        source: gateway.cluster,
        cluster: String::new(),
        by_offset: true,
    };
    if let Some(id) = request.headers.get("last-event-id").filter(|id| !id.is_empty()) {
        (position.cluster, start) =
            id.to_str().ok().and_then(parse_id).ok_or_else(|| {
                ApiError::invalid("`Last-Event-ID` must be the id of an event of this stream.")
            })?;
    }
    if position.is_replaced() {
        return Err(ApiError::new(StatusCode::GONE, CLUSTER_REPLACED));
    }
    let slot = sockets.slots.try_acquire_many_owned(SLOTS).map_err(|_| {
        ApiError::new(
            StatusCode::SERVICE_UNAVAILABLE,
            "Too many event streams and WebSockets are open. Try again later.",
        )
    })?;
    let frames = gateway
        .messages
        .subscribe(&Subscribe::new(pattern).start(start))?
        .map(frame);
    let events = frames.scan((position, slot), |(position, _), frame| {
        std::future::ready(position.event(&frame))
    });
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

fn parse_id(id: &str) -> Option<(String, SubscribeStart)> {
    match id.split(':').collect::<Vec<_>>()[..] {
        [cluster, "from", offset] => Some((cluster.to_owned(), SubscribeStart::From(offset.parse().ok()?))),
        [cluster, "after", time] => Some((cluster.to_owned(), SubscribeStart::After(time.parse().ok()?))),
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
}

impl Position {
    /// Returns whether the stream began in another cluster.
    fn is_replaced(&mut self) -> bool {
        let view = self.source.view();
        let now = view
            .nodes
            .iter()
            .filter(|node| node.takes_part())
            .find_map(|node| node.status.as_ref()?.cluster_id);
        let Some(now) = now.map(|id| id.to_string()) else {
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
            Frame::Record { ref payload } => (
                Event::default().data(json(payload).as_str()),
                Some(payload.offset + 1),
                Some(payload.logical_time),
            ),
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
        let (word, number) = if self.by_offset {
            ("from", offset?)
        } else {
            ("after", time?)
        };
        Some(event.id(format!("{}:{word}:{number}", self.cluster)))
    }
}
