//! Receives the messages for the live tail. Runs only in the browser, and only while the page is visible.

use futures_util::StreamExt as _;
use gloo_net::websocket::futures::WebSocket;
use gloo_timers::future::TimeoutFuture;
use leptos::prelude::*;
use serde::Deserialize;
use wiber_api::{preview::excerpt, words::percent_encode};
use wiber_protocol::{
    clients::{NatsMessages, NatsTail},
    line::RecordDetails,
};

use super::Tail;
use crate::{
    live::use_live,
    markup::Markup,
    pages,
    reactive::spawn_until_cleanup,
    reconnect::socket_url,
    rest::{self, Body},
    ui::sheet::anchor,
};

const KEPT_ROWS: usize = 20;
/// The live view of topics stops after this many WebSocket frames. Otherwise the browser could buffer a flood of frames
/// without limit.
const MAX_FRAMES: usize = 5_000;

#[derive(Deserialize)]
struct Frame {
    payload: Option<RecordDetails>,
    detail: Option<String>,
}

pub(super) fn keep_following(tail: Tail) {
    let live = use_live();
    Effect::new(move |_| {
        let (pattern, is_nats) = tail.followed.get().filter(|_| !live.hidden() && !live.paused())?;
        spawn_until_cleanup(async move {
            tail.state.set("Connecting…".to_owned());
            let end = if is_nats {
                tail.follow_subjects(pattern).await
            } else {
                tail.follow_topics(&pattern).await
            };
            tail.state.set(end);
            tail.followed.set(None);
        });
        Some(())
    });
}

impl Tail {
    fn prepend_row(self, name: Markup, text: &str) {
        let mut rows = self.rows.write();
        let number = rows
            .first()
            .and_then(|newest| newest.0.parse::<u64>().ok())
            .unwrap_or(0)
            + 1;
        rows.insert(
            0,
            (
                number.to_string(),
                vec![name, Markup::from_part(&excerpt(text, None))],
            ),
        );
        rows.truncate(KEPT_ROWS);
    }

    /// Follows the NATS subjects that match `pattern`. Returns the reason why it stopped.
    async fn follow_subjects(self, pattern: String) -> String {
        let request = NatsTail {
            session: js_sys::Math::random().to_bits() >> 16,
            pattern,
        };
        loop {
            let answer: NatsMessages =
                match rest::send("POST", "/api/nats/tail", Some(Body::json(&request))).await {
                    Ok(answer) => answer,
                    Err(error) => return error.detail,
                };
            let skips = if answer.has_gap && !answer.messages.is_empty() {
                " It is too busy to show every message."
            } else {
                ""
            };
            self.state.set(format!("Following {}.{skips}", request.pattern));
            for message in answer.messages {
                self.prepend_row(Markup::from_part(&message.subject), &message.text);
            }
            TimeoutFuture::new(500).await;
        }
    }

    async fn follow_topics(self, pattern: &str) -> String {
        let socket = socket_url(&format!(
            "/live/records/{}?heartbeat=true",
            percent_encode(pattern)
        ))
        .and_then(|url| WebSocket::open(&url).ok());
        let (mut frames, mut end) = (
            futures_util::stream::iter(socket).flat_map(crate::reconnect::text_frames),
            "The connection has ended.".to_owned(),
        );
        for _ in 0..MAX_FRAMES {
            let Some(text) = frames.next().await else {
                return end;
            };
            match serde_json::from_str(&text) {
                Ok(Frame {
                    payload: Some(record),
                    ..
                }) => self.prepend_row(
                    anchor(&pages::record(&record.topic, record.offset), &record.topic),
                    &record.text,
                ),
                Ok(Frame {
                    detail: Some(detail), ..
                }) => end = detail,
                _ => self.state.set(format!("Following {pattern}.")),
            }
        }
        "Stopped after 5,000 messages.".to_owned()
    }
}
