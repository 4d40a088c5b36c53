//! The WebSocket `/live/cluster`: sends a snapshot of the cluster view, then each change of the view. A browser that is
//! too slow to receive every change gets a new snapshot.

use async_stream::stream;
use axum::{extract::State, response::Response};
use tokio::sync::broadcast::error::RecvError;
use wiber_api::view::LiveFrame;

use super::{LiveState, Upgrade, heartbeat::Heartbeat, json};
use crate::{
    connections::Waiting,
    request::{ApiError, NoParams, QueryOf},
};

pub(super) async fn open(
    State(LiveState { gateway, sockets }): State<LiveState>,
    heartbeat: Heartbeat,
    _: QueryOf<NoParams>,
    upgrade: Upgrade,
) -> Result<Response, ApiError> {
    let cluster = gateway.cluster.clone();
    let frames = stream! {
        loop {
            let (view, mut changes) = cluster.subscribe();
            yield json(&LiveFrame::Snapshot { view });
            loop {
                match changes.recv().await {
                    Ok(change) => yield json(&*change),
                    Err(RecvError::Lagged(_)) => break,
                    Err(RecvError::Closed) => return,
                }
            }
        }
    };
    heartbeat
        .apply_to(sockets)
        .accept(upgrade, Waiting::Dashboard, frames)
}
