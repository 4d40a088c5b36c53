//! Connects a conversation in the browser to the gateway: a WebSocket receives new messages, and a task sends the
//! messages that the user writes. All results go to the [`Transcript`], which decides what to do next.

use futures_util::{
    StreamExt,
    future::{Either, select},
};
use gloo_net::websocket::futures::WebSocket;
use gloo_timers::future::TimeoutFuture;
use leptos::{prelude::*, task::spawn_local};
use serde::{Deserialize, de::Error as _};
use wiber_api::{service::MessageView, words::percent_encode};
use wiber_protocol::chat::conversation::people_of;

use super::{
    Context,
    delivery::OutgoingMessage,
    keep::{self, persist_outbox},
    state::{Arrival, QueueError, SocketContinuity, Transcript},
    unavailable_reason,
};
use crate::{
    api,
    reactive::spawn_until_cleanup,
    reconnect::{Backoff, Link, open, text_frames},
};

/// Timeout for a publish request, in milliseconds. The gateway's own timeout is shorter, so the gateway normally
/// answers before this timeout ends.
const PUBLISH_TIMEOUT_MS: u32 = 10_000;

/// The interval at which the page requests the history again while no node answers, in milliseconds.
const HISTORY_RETRY_MS: u32 = 500;

/// A frame that the gateway sends on the WebSocket of a conversation. It is a struct and not a tagged enum, because
/// parsing a struct needs less code and memory.
#[derive(Deserialize)]
struct TopicFrame {
    event: TopicEvent,
    next_offset: Option<u64>,
    payload: Option<Box<MessageView>>,
    #[serde(default)]
    detail: String,
    cluster: Option<String>,
    #[serde(default)]
    log_index: u64,
    skipped: Option<Gap>,
}

#[derive(Deserialize)]
struct Gap {
    /// Set if the gap arose because the topic's offsets restarted at 1.
    detail: Option<String>,
}

/// The cluster id and the log index that the WebSocket last reported, or `None` before the first report. They show
/// whether the cluster's data was replaced, which would make the offsets of the displayed messages invalid.
type Origin = StoredValue<Option<(String, u64)>>;

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum TopicEvent {
    Connected,
    Message,
    Disconnected,
    Ended,
}

/// The next step after a frame from the WebSocket was handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NextStep {
    Continue,
    /// Open a new WebSocket, because messages are missing or the old one has closed.
    Reconnect,
    /// The cluster's data was replaced: clear the stored messages and read the history again.
    ReloadHistory,
}

/// Keeps a WebSocket open for the conversation while its page is visible. After a reconnect, the new WebSocket resumes
/// at the next expected offset.
pub(super) fn keep_current(context: Context) {
    Effect::new(move |_| {
        // Add the unconfirmed messages after hydration, because the server's HTML does not contain them.
        if persist_outbox(context) {
            send_all(context);
        }
    });
    let origin = Origin::new(None);
    Effect::new(move |_| {
        if context.live.hidden() {
            return;
        }
        spawn_until_cleanup(stay_connected(context, origin));
    });
}

async fn stay_connected(context: Context, origin: Origin) {
    let mut backoff = Backoff::default();
    let path = percent_encode(&context.convo.get_value());
    context.link.set(Link::Opening);
    loop {
        match ensure_history(context).await {
            HistoryState::Loaded => {
                let from = context.transcript.with_untracked(Transcript::expected_offset);
                let known = origin
                    .get_value()
                    .map(|(cluster, index)| format!("&cluster={cluster}&log_index={index}"));
                let known = known.unwrap_or_default();
                if let Some(socket) =
                    open(&format!("/live/topic/{path}?heartbeat=true&from={from}{known}")).await
                    && read_frames(socket, context, origin, &mut backoff).await == NextStep::ReloadHistory
                {
                    context.transcript.update(Transcript::clear_stored);
                    origin.set_value(None);
                    continue;
                }
            }
            HistoryState::NoNodeAnswers(detail) => {
                context.link.set(Link::Live);
                context.stalled.set(Some(detail));
                TimeoutFuture::new(HISTORY_RETRY_MS).await;
                continue;
            }
            HistoryState::GatewayUnreachable => {}
        }
        let retry_ms = backoff.wait_ms(js_sys::Math::random());
        context.link.set(Link::Lost { retry_ms });
        TimeoutFuture::new(retry_ms).await;
    }
}

/// The result of an attempt to read the history.
enum HistoryState {
    Loaded,
    /// The gateway answers, but no node does. Contains the explanation for the user.
    NoNodeAnswers(String),
    /// The gateway does not answer.
    GatewayUnreachable,
}

/// Requests the history, unless the transcript already contains it.
async fn ensure_history(context: Context) -> HistoryState {
    if context.transcript.with_untracked(Transcript::is_loaded) {
        return HistoryState::Loaded;
    }
    if let Some(detail) = untrack(|| unavailable_reason(context.live)) {
        return HistoryState::NoNodeAnswers(detail);
    }
    match api::history(context.convo.get_value(), super::HISTORY_COUNT).await {
        Ok(page) => {
            context.stalled.set(None);
            context.consistency.set(Some(page.consistency));
            context
                .transcript
                .update(|transcript| transcript.load(page.messages));
            HistoryState::Loaded
        }
        Err(error) if error.status.is_some() => HistoryState::NoNodeAnswers(error.detail),
        Err(_) => HistoryState::GatewayUnreachable,
    }
}

/// Handles the frames in batches, so that a busy topic does not repaint the list for every message.
async fn read_frames(socket: WebSocket, context: Context, origin: Origin, backoff: &mut Backoff) -> NextStep {
    const MAX_BATCH: usize = 4_096;
    /// Returns how long to wait after handling a batch of `frames` frames, in milliseconds. A full batch gets no pause,
    /// because more frames are probably waiting.
    fn pause_ms(frames: usize) -> u32 {
        match frames {
            MAX_BATCH => 0,
            ..=2 => 60,
            _ => 300,
        }
    }
    let mut batches = text_frames(socket).ready_chunks(MAX_BATCH);
    while let Some(batch) = batches.next().await {
        let pause_ms = pause_ms(batch.len());
        for text in batch {
            match serde_json::from_str(&text).and_then(|frame| handle_frame(frame, context, origin)) {
                Ok(NextStep::Continue) => backoff.reset(),
                Ok(then) => return then,
                Err(error) => leptos::logging::warn!("unreadable frame on /live/topic: {error}"),
            }
        }
        TimeoutFuture::new(pause_ms).await;
    }
    NextStep::Reconnect
}

fn handle_frame(frame: TopicFrame, context: Context, origin: Origin) -> serde_json::Result<NextStep> {
    let (transcript, missing) = (context.transcript, serde_json::Error::missing_field);
    Ok(match frame.event {
        TopicEvent::Ended => NextStep::ReloadHistory,
        TopicEvent::Connected if matches!(frame.skipped, Some(Gap { detail: Some(_) })) => {
            NextStep::ReloadHistory
        }
        TopicEvent::Connected => {
            origin.set_value(frame.cluster.map(|cluster| (cluster, frame.log_index)));
            let next_offset = frame.next_offset.ok_or_else(|| missing("next_offset"))?;
            context.stalled.set(None);
            context.link.set(Link::Live);
            match transcript.try_update(|transcript| transcript.check_continuity(next_offset)) {
                Some(SocketContinuity::HistoryReplaced) => NextStep::ReloadHistory,
                _ => NextStep::Continue,
            }
        }
        TopicEvent::Message => {
            origin.update_value(|origin| {
                if let Some((_, log_index)) = origin {
                    *log_index = frame.log_index;
                }
            });
            let message = frame.payload.ok_or_else(|| missing("payload"))?;
            match transcript.try_update(|transcript| transcript.receive(*message)) {
                Some(Arrival::Gap { .. }) => NextStep::Reconnect,
                Some(Arrival::HistoryReplaced { .. }) => NextStep::ReloadHistory,
                _ => NextStep::Continue,
            }
        }
        TopicEvent::Disconnected => {
            context.link.set(Link::Live);
            context.stalled.set(Some(frame.detail));
            NextStep::Continue
        }
    })
}

/// Moves the text of the input field to the outbox and starts sending.
pub(super) fn send_draft(context: Context) {
    let (sender, text) = (context.sender.get_untracked(), context.draft.get_untracked());
    if context.has_users.get_untracked() && sender.trim().is_empty() {
        let reason = "Real people read this. Type the name in which you write into the first field.";
        return context.send_error.set(Some(reason.to_owned()));
    }
    let queued = context
        .transcript
        .try_update(|transcript| transcript.queue(new_message_id(), &sender, &text));
    match queued {
        Some(Ok(())) => {
            context.draft.set(String::new());
            context.send_error.set(None);
            // Resume live updates, because a paused page would not show the new message.
            if context.live.paused_untracked() {
                context.live.set_paused(false);
            }
            send_all(context);
        }
        Some(Err(QueueError::Empty)) | None => {}
        Some(Err(why)) => context.send_error.set(Some(why.to_string())),
    }
}

/// The topic of an outbox. The outbox is still sent after its conversation was closed.
struct Destination {
    convo: String,
    is_room: bool,
}

/// Sends the messages of the outbox, one at a time. Sends each message again until the cluster acknowledges or refuses
/// it.
fn send_all(context: Context) {
    let was_sending = context
        .is_sending
        .try_update_value(|sending| std::mem::replace(sending, true));
    if was_sending != Some(false) {
        return;
    }
    let key = keep::storage_key(context);
    let to = Destination {
        convo: context.convo.get_value(),
        is_room: context.options.is_room,
    };
    spawn_local(async move {
        let mut backoff = Backoff::default();
        while let Some(next) = context
            .transcript
            .try_update(|transcript| transcript.send_next(now_us()))
            .flatten()
        {
            let id = next.message_id.clone();
            send(next, &to, context).await;
            let is_unconfirmed = context
                .transcript
                .try_with_untracked(|transcript| transcript.is_unconfirmed(&id));
            if is_unconfirmed == Some(true) {
                TimeoutFuture::new(backoff.wait_ms(js_sys::Math::random())).await;
            } else {
                backoff.reset();
            }
        }
        if context.is_sending.try_set_value(false).is_some() {
            send_saved_outbox(&key, &to).await;
        }
    });
}

/// Sends what an earlier page of this tab has left in its outboxes. Call it once, when the page starts.
pub fn resume_outboxes() {
    /// A conversation that is on the page takes its own outbox within this time.
    const DELAY_MS: u32 = 500;
    keep::warn_before_closing();
    for outbox in keep::saved_outboxes() {
        let to = Destination {
            is_room: outbox.person.is_some() && people_of(&outbox.topic).is_none(),
            convo: outbox.topic,
        };
        spawn_local(async move {
            TimeoutFuture::new(DELAY_MS).await;
            send_saved_outbox(&outbox.key, &to).await;
        });
    }
}

/// Sends a saved outbox while its conversation is not on the page. A refused message stays in the outbox, so that the user
/// sees it and the reason for the refusal after coming back.
async fn send_saved_outbox(key: &str, to: &Destination) {
    let mut answered = String::new();
    let mut backoff = Backoff::default();
    while !keep::is_open(key)
        && let Some(next) = keep::load_unconfirmed(key)
            .into_iter()
            .find(|next| next.refusal.is_none())
            .filter(|next| next.message_id != answered)
    {
        let refusal = match try_publish(to, &next.message_id, next.sender, next.text, next.seen).await {
            Ok(_) => None,
            Err(error) if error.is_refusal() => Some(error.detail),
            Err(_) => {
                TimeoutFuture::new(backoff.wait_ms(js_sys::Math::random())).await;
                continue;
            }
        };
        let mut left = keep::load_unconfirmed(key);
        left.retain_mut(|message| {
            if message.message_id != next.message_id {
                return true;
            }
            message.refusal.clone_from(&refusal);
            refusal.is_some()
        });
        keep::save(key, &left);
        answered = next.message_id;
    }
}

async fn send(message: OutgoingMessage, to: &Destination, context: Context) {
    let id = message.message_id;
    let answer = try_publish(to, &id, message.sender, message.text, message.seen).await;
    context.transcript.try_update(|transcript| match answer {
        Ok(status) => transcript.handle_publish_answer(&id, &status, now_us()),
        Err(error) if error.is_refusal() => transcript.mark_refused(&id, &error.detail),
        Err(error) => transcript.mark_unconfirmed(&id, &error.detail),
    });
}

/// Makes one attempt to publish a message, and returns the node's answer.
async fn try_publish(
    to: &Destination,
    id: &str,
    sender: String,
    text: String,
    seen: u64,
) -> Result<String, api::ApiError> {
    let publish = api::publish(
        to.convo.clone(),
        text,
        Some(sender),
        Some(id.to_owned()),
        Some(true),
        Some(seen),
        to.is_room.then_some(true),
    );
    let Either::Left((answer, _)) = select(Box::pin(publish), TimeoutFuture::new(PUBLISH_TIMEOUT_MS)).await
    else {
        return Err(api::ApiError::new(
            "The gateway did not answer within 10 seconds.".to_owned(),
        ));
    };
    Ok(answer?.status)
}

/// Returns a unique message id, with 128 random bits.
fn new_message_id() -> String {
    let mut bytes = [0_u8; 16];
    let filled = window()
        .crypto()
        .is_ok_and(|crypto| crypto.get_random_values_with_u8_array(&mut bytes).is_ok());
    if !filled {
        for byte in &mut bytes {
            #[expect(
                clippy::cast_possible_truncation,
                clippy::cast_sign_loss,
                reason = "below 256"
            )]
            let random = (js_sys::Math::random() * 256.0) as u8;
            *byte = random;
        }
    }
    format!(
        "{}{:032x}",
        super::delivery::OWN_ID_PREFIX,
        u128::from_le_bytes(bytes)
    )
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "microseconds since the page was opened"
)]
fn now_us() -> u64 {
    window()
        .performance()
        .map_or(0, |performance| (performance.now() * 1_000.0) as u64)
}
