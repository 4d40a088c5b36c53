//! The WebSocket of a terminal. It is open only while the tab is visible.

use futures_util::StreamExt;
use gloo_net::websocket::futures::WebSocket;
use gloo_timers::future::TimeoutFuture;
use leptos::prelude::*;
use serde::Deserialize;
use wiber_api::words::percent_encode;

use super::state::Screen;
use crate::{
    reactive::spawn_until_cleanup,
    reconnect::{Backoff, Link, socket_url},
};

/// A WebSocket frame from the gateway. If `event` is `"lines"`, the field `lines` holds log lines. Other events carry a
/// text in `detail`.
#[derive(Deserialize)]
struct LogFrame {
    event: String,
    #[serde(default)]
    lines: Vec<String>,
    #[serde(default)]
    detail: String,
    #[serde(default)]
    utc_offset_min: i32,
}

pub(super) fn keep_connected(screen: Screen) {
    Effect::new(move |before: Option<usize>| {
        let length = screen.settings.length.get();
        if screen.live.hidden() {
            screen.link.set(Link::Idle);
        } else {
            spawn_until_cleanup(stay_connected(screen, length, before != Some(length)));
        }
        length
    });
}

/// Reads the node's log and reconnects after each failure. Stops if the gateway has no log for this node.
async fn stay_connected(screen: Screen, length: usize, mut is_new_length: bool) {
    let path = format!(
        "/ws/node/{}/logs?heartbeat=true&batch=true&tail={length}",
        percent_encode(&screen.id.get_value())
    );
    let mut backoff = Backoff::default();
    screen.link.set(Link::Opening);
    loop {
        // Do not use `reconnect::open` here. If the gateway closes the socket at once, that function discards the frame that
        // gives the reason.
        if let Some(mut socket) = socket_url(&path)
            .and_then(|url| WebSocket::open(&url).ok())
            .map(crate::reconnect::text_frames)
        {
            let mut is_first = true;
            while let Some(text) = socket.next().await {
                let Ok(LogFrame {
                    event,
                    lines,
                    detail,
                    utc_offset_min,
                }) = serde_json::from_str(&text)
                else {
                    screen
                        .notice
                        .set("The gateway’s answer cannot be read. Reload the page.".to_owned());
                    break;
                };
                if !lines.is_empty() || !detail.is_empty() {
                    screen.notice.set(detail);
                }
                match event.as_str() {
                    "lines" if is_first => {
                        backoff.reset();
                        screen.link.set(Link::Live);
                        screen.must_draw.set_value(is_new_length);
                        screen.lines.update(|kept| {
                            kept.log_zone = utc_offset_min;
                            kept.resume(lines, length);
                        });
                        (is_first, is_new_length) = (false, false);
                    }
                    "lines" => screen.lines.update(|kept| kept.extend(lines)),
                    "unavailable" => return screen.link.set(Link::Idle),
                    _ => {}
                }
            }
        }
        let retry_ms = backoff.wait_ms(js_sys::Math::random());
        screen.link.set(Link::Lost { retry_ms });
        TimeoutFuture::new(retry_ms).await;
    }
}
