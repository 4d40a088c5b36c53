//! The WebSocket `/live/page`: the cluster view for the dashboard, in fewer frames than `/live/cluster` and compressed.

use async_stream::stream;
use axum::{extract::State, response::Response};
use schemars::JsonSchema;
use tokio::{
    sync::broadcast::error::RecvError,
    time::{Instant, timeout_at},
};
use tungstenite::Message;
use wiber_api::{live::codec::Encoder, view::LiveFrame};

use super::{LiveState, Upgrade, json};
use crate::{
    cluster::{PageFeed, now_ms},
    connections::Waiting,
    request::{ApiError, QueryOf, from_params},
};

#[derive(JsonSchema)]
pub(super) struct PageQuery {
    /// Whether the frames contain trace events.
    #[schemars(default)]
    trace: bool,
}

from_params!(PageQuery { trace: flag() });

pub(super) async fn open(
    State(LiveState { gateway, sockets }): State<LiveState>,
    QueryOf(PageQuery { trace }): QueryOf<PageQuery>,
    upgrade: Upgrade,
) -> Result<Response, ApiError> {
    let messages = stream! {
        let mut encoder = Encoder::default();
        loop {
            let (mut view, mut changes) = gateway.cluster.subscribe();
            view.at_ms = now_ms();
            let (mut feed, snapshot) = PageFeed::new(view, trace, Instant::now());
            yield Message::binary(encoder.encode(&json(&snapshot)));
            loop {
                match timeout_at(feed.next_frame_time(), changes.recv()).await {
                    Ok(Ok(frame)) => {
                        if let LiveFrame::Change { change, .. } = &*frame {
                            feed.add(change);
                        }
                    }
                    Ok(Err(RecvError::Lagged(_))) => break,
                    Ok(Err(RecvError::Closed)) => return,
                    Err(_due) => yield Message::binary(encoder.encode(&json(&feed.take_frame(Instant::now(), now_ms())))),
                }
            }
        }
    };
    sockets.open(upgrade, Waiting::Dashboard, messages, None)
}
