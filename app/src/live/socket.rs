//! Keeps the live view current through the WebSocket `/live/page`. Reopens the WebSocket if it closes or if no frame
//! arrives in time. A hidden tab has no WebSocket and no timer. Runs only in the browser.

use futures_util::{
    StreamExt,
    future::{Either, join, select},
};
use gloo_net::websocket::{Message, futures::WebSocket};
use gloo_timers::future::TimeoutFuture;
use leptos::prelude::*;
use wiber_api::{
    live::{
        codec::{Decoder, PageFrame},
        pace::IDLE_FRAME_MS,
    },
    view::LiveFrame,
};

use super::{Connection, Live};
use crate::{
    reactive::{memo, spawn_until_cleanup},
    reconnect::{Backoff, socket_url},
};

/// If no frame arrives within this time, the connection counts as lost.
const FRAME_TIMEOUT_MS: u32 = 2 * IDLE_FRAME_MS + 500;

/// While the page is visible, reads the WebSocket and advances the page's estimate of the gateway's clock.
pub(super) fn keep_current(live: Live) {
    live.hidden.set(document().hidden());
    window_event_listener_untyped("visibilitychange", move |_| live.hidden.set(document().hidden()));
    let with_trace = memo(move || live.trace_readers.get() > 0);
    Effect::new(move |_| {
        if live.players.get() > 0 {
            return live.connection.set(Connection::Recorded);
        }
        if live.hidden.get() {
            return live.connection.set(Connection::Rendered);
        }
        let path = format!("/live/page?trace={}", with_trace.get());
        spawn_until_cleanup(join(stay_connected(live, path), tick(live)));
    });
}

async fn stay_connected(live: Live, path: String) {
    let mut backoff = Backoff::default();
    loop {
        if let Some(socket) = socket_url(&path).and_then(|url| WebSocket::open(&url).ok()) {
            read_frames(live, socket, &mut backoff).await;
        }
        live.connection.set(Connection::Lost);
        TimeoutFuture::new(backoff.wait_ms(js_sys::Math::random())).await;
    }
}

/// Applies the frames of `socket` until the connection fails.
async fn read_frames(live: Live, mut socket: WebSocket, backoff: &mut Backoff) {
    let mut decoder = Decoder::default();
    while let Either::Left((Some(Ok(Message::Bytes(message))), _)) =
        select(socket.next(), TimeoutFuture::new(FRAME_TIMEOUT_MS)).await
    {
        if let Err(error) = apply(live, &mut decoder, &message) {
            return leptos::logging::warn!("unusable frame on /live/page, reconnecting: {error}");
        }
        backoff.reset();
        if live.connection.get_untracked() != Connection::Live {
            live.connection.set(Connection::Live);
        }
    }
}

fn apply(live: Live, decoder: &mut Decoder, message: &[u8]) -> Result<(), String> {
    let json = decoder.decode(message).ok_or("it cannot be decompressed")?;
    let frame: PageFrame = serde_json::from_str(&json).map_err(|error| error.to_string())?;
    match live.view.with_value(|view| frame.into_full_frame(view)) {
        LiveFrame::Snapshot { view } => live.apply_snapshot(view),
        LiveFrame::Change { seq, at_ms, change } => {
            live.apply_change(seq, at_ms, change)
                .map_err(|_| "an earlier frame is missing")?;
        }
    }
    live.clock_offset_ms
        .set_value(Some(live.last_frame_at_untracked() - browser_ms()));
    Ok(())
}

/// Once a second, advances the estimate of the gateway's clock.
async fn tick(live: Live) {
    let rendered_offset_ms = live.now_ms.get_untracked() - browser_ms();
    loop {
        TimeoutFuture::new(1_000).await;
        live.now_ms
            .set(browser_ms() + live.clock_offset_ms.get_value().unwrap_or(rendered_offset_ms));
        if live.connection.get_untracked() == Connection::Live && !live.paused.get_untracked() {
            live.seconds_shown.update(|seconds| *seconds += 1);
        }
    }
}

/// Returns the browser's wall-clock time in milliseconds. The monotonic clock is not used, because it stops while the
/// machine sleeps.
#[expect(clippy::cast_possible_truncation, reason = "whole milliseconds since 1970")]
pub(crate) fn browser_ms() -> i64 {
    js_sys::Date::now() as i64
}
