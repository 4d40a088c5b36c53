//! Keeps one page of a person's conversation list up to date. The server renders the list, and a WebSocket delivers
//! later changes.

use leptos::prelude::*;
use wiber_protocol::chat::conversation::ConversationPage;

use crate::rest;

#[derive(Clone, Copy)]
pub(super) struct Feed {
    pub page: RwSignal<Option<ConversationPage>>,
    /// The reason why the list of conversations is missing or may be out of date. Empty if the list is current.
    pub trouble: RwSignal<String>,
}

/// Follows `/api/conversations?<query>`.
pub(super) fn feed(query: &str) -> Feed {
    let rendered = rest::get_server_rendered(&format!("/api/conversations?{query}")).transpose();
    let feed = Feed {
        trouble: RwSignal::new(rendered.as_ref().err().map_or_default(ToString::to_string)),
        page: RwSignal::new(rendered.unwrap_or_default()),
    };
    #[cfg(feature = "hydrate")]
    {
        let (live, path) = (
            crate::live::use_live(),
            format!("/live/conversations?{query}&heartbeat=true"),
        );
        Effect::new(move |_| {
            if !live.hidden() && !live.paused() {
                crate::reactive::spawn_until_cleanup(follow(feed, path.clone()));
            }
        });
    }
    feed
}

#[cfg(feature = "hydrate")]
async fn follow(feed: Feed, path: String) {
    use futures_util::StreamExt as _;

    #[derive(serde::Deserialize)]
    struct Frame {
        event: String,
        payload: Option<ConversationPage>,
        #[serde(default)]
        detail: String,
    }
    let mut backoff = crate::reconnect::Backoff::default();
    loop {
        if let Some(mut socket) = crate::reconnect::open(&path)
            .await
            .map(crate::reconnect::text_frames)
        {
            while let Some(text) = socket.next().await {
                backoff.reset();
                feed.trouble.set(match serde_json::from_str(&text) {
                    Ok(Frame {
                        payload: page @ Some(_),
                        ..
                    }) => {
                        feed.page.set(page);
                        String::new()
                    }
                    Ok(frame) if frame.event == "error" => return feed.trouble.set(frame.detail),
                    Ok(_) => "No node answers, so this list is not current.".to_owned(),
                    Err(error) => format!("The list cannot be read: {error}. Reload the page."),
                });
            }
        }
        if feed.trouble.read_untracked().is_empty() {
            feed.trouble
                .set("The gateway does not answer, so this list is not current.".to_owned());
        }
        gloo_timers::future::TimeoutFuture::new(backoff.wait_ms(js_sys::Math::random())).await;
    }
}
