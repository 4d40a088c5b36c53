//! `/api/events/{pattern}`: the records of a topic or a pattern as server-sent events.
//!
//! The id of an event is `<cluster>:from:<offset>:<log index>` for a topic, and `<cluster>:after:<Lamport time>` for a
//! pattern. The event `connected` also has an id. So a client that reconnects before its first record misses nothing.

use std::{convert::Infallible, pin::pin, sync::Arc};

use axum::{
    Extension,
    body::{Body, Bytes},
    extract::State,
    http::{StatusCode, request::Parts},
    response::{IntoResponse as _, Response},
};
use futures_util::StreamExt as _;
use schemars::JsonSchema;
use tokio::time::{Instant, sleep_until};
use wiber_client::SubscribeStart;
use wiber_feeds::Encoding;
use wiber_protocol::line::check_key;

use super::{
    LiveState,
    frame::Frame,
    heartbeat::Heartbeat,
    json,
    records::{check_keys, parse_start, subscription},
    resume::{CLUSTER_ID_RULE, Item, Origin, Resumption},
    round_deadline,
};
use crate::{
    connections::{Connection, Waiting},
    messages::CLUSTER_REPLACED,
    reach::Grant,
    request::{ApiError, PathOf, QueryOf, from_params},
};

/// How long a browser waits before it connects again.
const RETRY_MS: u32 = 1_000;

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
    /// To resume, pass the `cluster` value from the `connected` event. If the cluster has been replaced since, you get
    /// the `ended` event and no records.
    cluster: Option<String>,
    /// To resume one topic: the last `log_index` that you got. If the topic's offsets have restarted since then, you get a
    /// notice, and delivery starts at offset 1.
    log_index: Option<u64>,
    /// Only the records with this key. Needs a single topic.
    key: Option<String>,
    /// Only the records whose keys match this pattern, such as `acme.>`. Needs a single topic.
    keys: Option<String>,
    /// A ticket to use instead of a token, see `POST /api/events/{pattern}/ticket`.
    #[expect(dead_code, reason = "the access control reads it")]
    ticket: Option<String>,
}

from_params!(EventsQuery {
    from: number(),
    start: flag(),
    since: seconds(),
    after: number(),
    cluster: text_that(CLUSTER_ID_RULE),
    log_index: number(),
    key: checked(check_key),
    keys: checked(check_keys),
    ticket: checked(check_key),
});

pub(super) async fn open(
    State(LiveState { gateway, sockets }): State<LiveState>,
    Extension(connection): Extension<Arc<Connection>>,
    PathOf(pattern): PathOf<String>,
    Heartbeat { heartbeat }: Heartbeat,
    QueryOf(query): QueryOf<EventsQuery>,
    request: Parts,
) -> Result<Response, ApiError> {
    let mut start = parse_start(query.from, query.start, query.since, query.after)?;
    let subscribe = subscription(&pattern, query.key.as_deref(), query.keys.as_deref())?;
    let mut origin = Origin::new(query.cluster, query.log_index)?;
    if let Some(id) = request.headers.get("last-event-id").filter(|id| !id.is_empty()) {
        (start, origin) =
            id.to_str().ok().and_then(parse_id).ok_or_else(|| {
                ApiError::invalid("`Last-Event-ID` must be the id of an event of this stream.")
            })?;
        if origin.is_replaced(&gateway.messages) {
            return Err(ApiError::new(StatusCode::GONE, CLUSTER_REPLACED));
        }
    }
    let place = connection.acquire_waiting_slot(Waiting::Stream)?;
    let mut writer = Writer {
        cluster: origin.cluster.clone().unwrap_or_default(),
        by_offset: None,
    };
    let messages = gateway.messages.metered(connection);
    let mut items = Resumption {
        messages,
        pattern,
        subscribe,
        start,
        origin,
    }
    .follow()?
    .boxed();
    let interval = sockets.ping_interval;
    let events = async_stream::stream! {
        let _place = place;
        let mut beat = pin!(sleep_until(round_deadline(Instant::now() + interval)));
        loop {
            let event = tokio::select! {
                biased;
                item = items.next() => match item {
                    Some(item) => writer.event(item),
                    None => break,
                },
                () = &mut beat => {
                    beat.as_mut().reset(round_deadline(Instant::now() + interval));
                    if heartbeat { encode_named_event(&Frame::Heartbeat, "") } else { Bytes::from(":\n\n") }
                }
            };
            yield event;
        }
        yield writer.ended_event();
    };
    let revoked = request
        .extensions
        .get::<Grant>()
        .map_or_default(|grant| grant.revoked.clone());
    let events = events
        .take_until(revoked.cancelled_owned())
        .take_until(sockets.closing.cancelled_owned());
    let headers = [
        ("content-type", "text/event-stream"),
        ("cache-control", "no-cache"),
        // Without this header, nginx would hold the events back.
        ("x-accel-buffering", "no"),
    ];
    Ok((headers, Body::from_stream(events.map(Ok::<_, Infallible>))).into_response())
}

fn parse_id(id: &str) -> Option<(SubscribeStart, Origin)> {
    let (cluster, start, log_index) = match id.split(':').collect::<Vec<_>>()[..] {
        [cluster, "from", offset, log_index] => (
            cluster,
            SubscribeStart::From(offset.parse().ok()?),
            log_index.parse().ok()?,
        ),
        [cluster, "after", time] => (cluster, SubscribeStart::After(time.parse().ok()?), 0),
        _ => return None,
    };
    let cluster = (!cluster.is_empty()).then(|| cluster.to_owned());
    Some((start, Origin { cluster, log_index }))
}

/// Encodes a frame as a server-sent event. The event's name is the frame's `event` field. `fields` holds extra lines to
/// append.
fn encode_named_event(frame: &Frame, fields: &str) -> Bytes {
    let data = serde_json::json!(frame);
    let name = data["event"].as_str().unwrap_or_default();
    format!("event: {name}\ndata: {data}\n{fields}\n").into()
}

/// Writes the events of one stream, with their ids.
struct Writer {
    /// The id of the cluster. Empty while the gateway does not know it.
    cluster: String,
    /// `None` before the event `connected`.
    by_offset: Option<bool>,
}

impl Writer {
    fn event(&mut self, item: Item) -> Bytes {
        let frame = match item {
            // Encode the event once, and reuse it for all streams. This is safe because streams that share a record
            // have the same cluster and pattern, and so compute the same event id.
            Item::Record(record) => {
                return record.encoded(Encoding::Event, |record| {
                    let id = self.id(record.offset + 1, record.log_index, record.logical_time);
                    format!("data: {}\n{id}\n", json(record).as_str()).into()
                });
            }
            Item::Other(frame) => frame,
        };
        let Frame::Connected {
            next_offset,
            logical_time,
            cluster,
            log_index,
            ..
        } = &*frame
        else {
            return encode_named_event(&frame, "");
        };
        (self.cluster, self.by_offset) = (cluster.clone().unwrap_or_default(), Some(next_offset.is_some()));
        let id = self.id(
            next_offset.unwrap_or(0),
            log_index.unwrap_or(0),
            logical_time.unwrap_or(0),
        );
        encode_named_event(&frame, &format!("retry: {RETRY_MS}\n{id}"))
    }

    /// Returns the stream's final event, which says that the cluster was replaced.
    ///
    /// Adds an event id if the stream has not sent one yet. The browser's `EventSource` then reconnects with an id of
    /// the old cluster and gets 410. Without that, it would keep retrying.
    fn ended_event(&self) -> Bytes {
        let id = self.by_offset.is_none().then(|| self.id(0, 0, 0));
        encode_named_event(&Frame::cluster_replaced(), &id.unwrap_or_default())
    }

    fn id(&self, next_offset: u64, log_index: u64, logical_time: u64) -> String {
        if self.by_offset == Some(true) {
            format!("id: {}:from:{next_offset}:{log_index}\n", self.cluster)
        } else {
            format!("id: {}:after:{logical_time}\n", self.cluster)
        }
    }
}
