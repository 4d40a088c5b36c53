//! The WebSocket `/live/topic/{convo}?from=<offset>`: sends the messages of a conversation from an offset on. If the
//! connection is lost, the page opens a new socket at the next offset, so no message is missing or repeated.

use async_stream::stream;
use axum::{extract::State, response::Response};
use futures_util::{Stream, StreamExt as _};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::time::sleep;
use tungstenite::Utf8Bytes;
use wiber_api::service::MessageView;
use wiber_client::SubscribeStart;
use wiber_feeds::Encoding;
use wiber_protocol::line::check_topic;

use super::{
    LiveState, Upgrade,
    frame::{self, Gap},
    heartbeat::Heartbeat,
    json,
    resume::{CLUSTER_ID_RULE, Item, Origin, RETRY_INTERVAL, Resumption},
    shared_json,
};
use crate::{
    connections::Waiting,
    messages::{CLUSTER_REPLACED, message_view},
    request::{ApiError, PathOf, QueryOf, from_params},
};

#[derive(JsonSchema)]
pub(super) struct TopicQuery {
    /// The offset of the first message to send. If it is missing, the socket sends the last fifty existing messages and
    /// then the new ones.
    from: Option<u64>,
    /// To resume, pass the `cluster` value from the `connected` event. If the cluster has been replaced since then, you
    /// get an `ended` event and no records.
    cluster: Option<String>,
    /// To resume one topic: the last `log_index` that you got. If the topic's offsets have restarted since then, you get a
    /// notice, and delivery starts at offset 1.
    log_index: Option<u64>,
}

from_params!(TopicQuery {
    from: number(),
    cluster: text_that(CLUSTER_ID_RULE),
    log_index: number(),
});

#[derive(Serialize, JsonSchema)]
#[serde(tag = "event", rename_all = "lowercase")]
#[schemars(rename = "TopicFrame")]
pub(super) enum Frame {
    /// The next message has the offset `next_offset`. This frame also comes before each gap in the offsets.
    Connected {
        next_offset: u64,
        cluster: Option<String>,
        log_index: u64,
        /// Present if messages were deleted before the socket got them.
        #[serde(skip_serializing_if = "Option::is_none")]
        skipped: Option<Gap>,
    },
    Message {
        payload: Box<MessageView>,
        log_index: u64,
    },
    Disconnected {
        detail: String,
    },
    /// The cluster was replaced. This is the last frame.
    Ended {
        detail: &'static str,
    },
}

pub(super) async fn open(
    State(LiveState { gateway, sockets }): State<LiveState>,
    PathOf(convo): PathOf<String>,
    heartbeat: Heartbeat,
    QueryOf(query): QueryOf<TopicQuery>,
    upgrade: Upgrade,
) -> Result<Response, ApiError> {
    check_topic(&convo)?;
    let (from, origin) = (query.from, Origin::new(query.cluster, query.log_index)?);
    let messages = gateway.messages.metered(upgrade.connection.clone());
    let frames = stream! {
        let first = loop {
            if let (Some(from), 1..) = (from, origin.log_index) {
                break from;
            }
            match Box::pin(messages.socket_start_offset(&convo, from)).await {
                Ok(first) => break first,
                Err(error) => yield json(&Frame::Disconnected { detail: error.detail().to_owned() }),
            }
            sleep(RETRY_INTERVAL).await;
        };
        let resumption = Resumption::unfiltered(messages, convo, SubscribeStart::From(first), origin);
        // This fails if the name is a pattern, because a pattern cannot start at an offset.
        let Ok(items) = resumption.follow().map(futures_util::StreamExt::boxed) else { return };
        for await frame in frames_of(items) {
            yield frame;
        }
    };
    heartbeat
        .apply_to(sockets)
        .accept(upgrade, Waiting::Socket, frames)
}

/// Converts the items to this socket's frames. If the cluster or the topic was replaced, first sends a `disconnected`
/// frame: the published client versions have no other way to detect a replacement.
fn frames_of(mut items: impl Stream<Item = Item> + Unpin) -> impl Stream<Item = Utf8Bytes> {
    stream! {
        let (mut expected, mut own_cluster, mut gap) = (0, None, None::<Gap>);
        while let Some(item) = items.next().await {
            let text = match item {
                Item::Record(record) => {
                    let (next_offset, log_index) = (record.offset, record.log_index);
                    // Replaced and expired records leave gaps in the offsets. Announce each gap with a `Connected`
                    // frame. Otherwise the page would treat the gap as lost messages.
                    if next_offset > expected {
                        yield json(&Frame::Connected { next_offset, cluster: own_cluster.clone(), log_index, skipped: None });
                    }
                    expected = next_offset + 1;
                    shared_json(&record, Encoding::Message, |record| {
                        Frame::Message { payload: message_view("MSG", record.clone()).into(), log_index }
                    })
                }
                Item::Other(other) => json(&match *other {
                    frame::Frame::Connected { next_offset: Some(next_offset), log_index: Some(log_index), cluster, .. } => {
                        (expected, own_cluster) = (next_offset, cluster.clone());
                        let skipped = gap.take().map(|gap| Gap { to: next_offset, ..gap });
                        Frame::Connected { next_offset, cluster, log_index, skipped }
                    }
                    frame::Frame::Skipped(next) => {
                        let Some(detail) = next.detail.clone() else {
                            gap.get_or_insert(next);
                            continue;
                        };
                        gap = Some(next);
                        Frame::Disconnected { detail }
                    }
                    frame::Frame::Disconnected { detail, .. } => Frame::Disconnected { detail },
                    _ => continue,
                }),
            };
            yield text;
        }
        yield json(&Frame::Disconnected { detail: CLUSTER_REPLACED.to_owned() });
        yield json(&Frame::Ended { detail: CLUSTER_REPLACED });
    }
}
