//! The view of one line in a conversation: the sender, the message and its delivery state.

use leptos::prelude::*;
use wiber_api::{
    bidi::isolate_bidi,
    service::MessageView,
    words::{NBSP, count_with_noun, group_digits, millis},
};
use wiber_protocol::chat::conversation::split_sender;

use super::{
    Context,
    delivery::{Delivery, OutgoingMessage, OwnDelivery, Receipt, StoredMessage},
    links,
    marks::Marks,
    state::Line,
};
use crate::{
    pages,
    reactive::derived,
    ui::{
        clock::Clock,
        parts::{link_rel, text_if},
    },
};

/// Maximum number of characters of a message that a conversation shows. A longer message gets a link to its full text.
const SHOWN_CHARS: usize = 5_000;

/// The delivery progress of a message that this page sends. The page draws the progress as up to three filled arrows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendProgress {
    /// Not sent yet.
    Written,
    /// Sent, but not yet confirmed by the cluster.
    Sent,
    /// Stored on the disks of a majority of nodes.
    Stored,
    /// Received back as a record of the topic, so every subscriber of the topic can read it.
    Delivered,
    Refused,
}

impl SendProgress {
    fn filled_arrows(self) -> u8 {
        match self {
            Self::Written | Self::Refused => 0,
            Self::Sent => 1,
            Self::Stored => 2,
            Self::Delivered => 3,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Written => "written",
            Self::Sent => "sent",
            Self::Stored => "stored",
            Self::Delivered => "delivered",
            Self::Refused => "refused",
        }
    }
}

/// The delivery state of a message, as the page shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatusText {
    /// The delivery progress; `None` if this page did not send the message.
    pub step: Option<SendProgress>,
    pub words: String,
    /// The reason why the message was refused or is not confirmed yet. Otherwise empty.
    pub why: String,
    /// The offset and the Lamport time of the message as text. Empty until they are known.
    pub place: String,
    /// Whether the delivery state is drawn in the alarm colour.
    pub alarm: bool,
}

pub fn outgoing_status(outgoing: &OutgoingMessage) -> StatusText {
    let (step, words, why) = match &outgoing.delivery {
        Delivery::Waiting => (
            SendProgress::Written,
            "held until the previous one is stored".to_owned(),
            None,
        ),
        Delivery::Sending => (SendProgress::Sent, "sending".to_owned(), None),
        Delivery::Unknown { sent, why } => {
            let times = if *sent == 1 {
                "sent once".to_owned()
            } else {
                format!("sent {sent} times with the same id")
            };
            (
                SendProgress::Sent,
                format!("not confirmed yet, {times}"),
                Some(attempt_failure(why)),
            )
        }
        Delivery::Acknowledged(receipt) => (SendProgress::Stored, acknowledged_text(receipt), None),
        Delivery::Refused { why } => (SendProgress::Refused, "refused".to_owned(), Some(why.clone())),
    };
    let place = match &outgoing.delivery {
        Delivery::Acknowledged(receipt) => position_text(receipt.offset, receipt.logical_time),
        _ => String::new(),
    };
    StatusText {
        step: Some(step),
        words,
        alarm: why.is_some(),
        why: why.unwrap_or_default(),
        place,
    }
}

/// Rewords the error of one send attempt: "Not published" becomes "Last attempt", because an earlier attempt may have
/// succeeded.
fn attempt_failure(error: &str) -> String {
    let error = error.split(" To retry ").next().unwrap_or(error);
    error.replacen("Not published:", "Last attempt:", 1)
}

/// Truncates `text` to `SHOWN_CHARS` characters and appends an ellipsis. Returns `None` if `text` needs no truncation.
fn excerpt(text: &str) -> Option<String> {
    let (end, _) = text.char_indices().nth(SHOWN_CHARS)?;
    Some(format!("{}… ", isolate_bidi(&text[..end])))
}

/// Returns a text without its sender, or JSON as it is written.
fn shown_text(record: &MessageView) -> &str {
    split_sender(&record.text, &record.topic, record.sender.as_deref()).1
}

/// Shows the text of a record. An empty, binary or long record gets a link to the topic's page.
fn body(record: &MessageView, text: &str) -> AnyView {
    let (shown, link) = match (record.binary_bytes, excerpt(text)) {
        (Some(bytes), _) => (
            None,
            format!("binary, {}", count_with_noun(bytes, "byte", "bytes")),
        ),
        (None, Some(start)) => (
            Some(start),
            format!(
                "show all {} characters",
                group_digits(text.chars().count() as u64)
            ),
        ),
        (None, None) if text.is_empty() => (None, "no text".to_owned()),
        (None, None) => return with_links(text),
    };
    view! { {shown}<a href=pages::record(&record.topic, record.offset)>{link}</a> }.into_any()
}

fn with_links(text: &str) -> AnyView {
    let parts = links::parts(text).into_iter().map(|(part, is_address)| {
        let part = part.to_owned();
        if is_address {
            view! { <a class="address" href=part.clone() target="_blank" rel="external noreferrer">{part.clone()}</a> }.into_any()
        } else {
            part.into_any()
        }
    });
    parts.collect::<Vec<_>>().into_any()
}

pub fn stored_status(stored: &StoredMessage) -> StatusText {
    let words = match &stored.own {
        None => String::new(),
        Some(OwnDelivery {
            receipt: Some(receipt),
            ..
        }) => acknowledged_text(receipt),
        Some(OwnDelivery { sent, .. }) if *sent > 1 => format!("stored once, sent {sent} times"),
        Some(_) => "stored".to_owned(),
    };
    StatusText {
        step: stored.own.is_some().then_some(SendProgress::Delivered),
        words,
        why: String::new(),
        place: position_text(Some(stored.view.offset), None),
        alarm: false,
    }
}

/// Returns the text for an acknowledged message. "Stored" means stored on the disks of a majority of nodes.
fn acknowledged_text(receipt: &Receipt) -> String {
    if receipt.duplicate {
        return "duplicate: stored once, by an earlier attempt".to_owned();
    }
    format!("stored after {}", duration_text(receipt.took_us))
}

fn duration_text(us: u64) -> String {
    if us >= 1_000_000 {
        return wiber_api::words::age(us / 1_000);
    }
    #[expect(clippy::cast_precision_loss, reason = "less than a second in microseconds")]
    let ms = us as f64 / 1_000.0;
    format!("{}{NBSP}ms", millis(ms))
}

fn position_text(offset: Option<u64>, logical_time: Option<u64>) -> String {
    let parts = [("offset", offset), ("Lamport", logical_time)];
    let texts: Vec<String> = parts
        .into_iter()
        .filter_map(|(name, number)| Some(format!("{name}{NBSP}{}", group_digits(number?))))
        .collect();
    texts.join(", ")
}

/// Returns a key that identifies `line` and its content. When the key changes, the page renders the line again.
pub fn key(line: &Line) -> String {
    match line {
        Line::Deleted { from, to } => format!("hole {from} {to}"),
        Line::Stored(stored, note) => {
            let text = if note.is_empty() { "" } else { &stored.view.text };
            format!(
                "{} {} {:?} {note} {text}",
                stored.view.offset, stored.view.message_id, stored.own
            )
        }
        Line::Outgoing(outgoing) => format!("{} {:?}", outgoing.message_id, outgoing.delivery),
    }
}

pub(super) fn line_view(line: Line, context: Context, marks: Marks) -> AnyView {
    match line {
        Line::Deleted { from, to } => {
            let range = if from == to {
                group_digits(from)
            } else {
                format!("{} to {}", group_digits(from), group_digits(to))
            };
            view! { <li class="hole">{format!("Offset {range}: deleted.")}</li> }.into_any()
        }
        Line::Stored(stored, note) => stored_view(&stored, note, context, marks),
        Line::Outgoing(outgoing) => outgoing_view(outgoing, context),
    }
}

fn stored_view(
    stored: &StoredMessage,
    note: String,
    Context { live, seat, .. }: Context,
    marks: Marks,
) -> AnyView {
    let convo = &stored.view.topic;
    let status = stored_status(stored);
    let view = &stored.view;
    let sender = split_sender(&view.text, convo, view.sender.as_deref()).0;
    let message = shown_text(view);
    let at_ms = seconds_to_ms(view.timestamp);
    let is_from = |name: StoredValue<String>| sender == Some(&name.read_value());
    let own_seat = seat.filter(|seat| is_from(seat.person));
    // In the messenger, a message's alignment (left or right) shows which of the two people wrote it.
    let is_plain = own_seat.is_some() || seat.is_some_and(|seat| !seat.is_room && is_from(seat.other));
    let (offset, href) = (view.offset, pages::message(convo, view.offset));
    let rel = link_rel(&href);
    let (lamport, words) = (view.logical_time, text_if(seat.is_none(), status.words));
    let before = text_if(seat.is_none(), status.place + ", ");
    let place = derived(move || format!("{before}Lamport{NBSP}{}", marks.numbering.read().text(lamport)));
    let about = format!(
        "Follow this message through the cluster. Its Lamport time is {}. That time orders events, and is no position in the log. It jumps when a node restarts.",
        group_digits(lamport)
    );
    let begins_unread = derived(move || marks.first_unread.get() == Some(offset));
    let receipt = own_seat.map(|seat| {
        let word = derived(move || {
            if seat.read_by_other.get() >= offset {
                "read"
            } else {
                "stored"
            }
        });
        view! { <span class=word>{word}</span> }.into_any()
    });
    let delete = seat.and_then(|seat| Some(seat.delete_button?(convo, offset)));
    let note = (!note.is_empty()).then(|| view! { <span class="amended">{note}</span> }.into_any());
    let moment = move || {
        Clock {
            now_ms: live.last_frame_at_untracked(),
            offset_min: live.utc_offset_min(),
        }
        .format_time(at_ms)
    };
    view! {
        <li
            class="message"
            class:own=stored.own.is_some() || own_seat.is_some()
            class:first-unread=begins_unread
            data-message-id=view.message_id.clone()
            data-offset=view.offset
            data-lamport=view.logical_time
            data-state=if stored.own.is_some() { "delivered" } else { "stored" }
        >
            <span class="from" dir="auto" class:vh=is_plain>{sender.unwrap_or_default().to_owned()}</span>
            <span class="text" dir="auto">{body(view, message)}{note}</span>
            <span class="state">
                {status.step.filter(|_| seat.is_none()).map(progress_arrows)}
                <a class="place" title=about href=href rel=rel>{place}</a>
                {delete}
                <span class="how">
                    <time class="m" title=move || live.time_of_day(at_ms)>
                        {moment}
                    </time>
                    {receipt}
                    {(!words.is_empty())
                        .then(|| view! { <span title="On the disks of a majority. The time runs from this page’s first attempt to the answer.">{words}</span> })}
                </span>
            </span>
        </li>
    }
    .into_any()
}

fn outgoing_view(
    outgoing: OutgoingMessage,
    Context {
        transcript,
        draft,
        seat,
        ..
    }: Context,
) -> AnyView {
    let status = outgoing_status(&outgoing);
    let step = status.step.map_or("", SendProgress::name);
    let is_refused = matches!(outgoing.delivery, Delivery::Refused { .. });
    let pending = (seat.is_some() && !outgoing.delivery.is_final()).then_some("pending: ");
    let id = outgoing.message_id.clone();
    // Moves a refused message into the input field, below what the user has written there.
    let take_back = move |_| {
        if let Some(text) = transcript
            .try_update(|transcript| transcript.dismiss(&id))
            .flatten()
        {
            draft
                .update(|draft| *draft = [draft.as_str(), &text_if(!draft.is_empty(), "\n"), &text].concat());
        }
    };
    view! {
        <li class="message own" data-message-id=outgoing.message_id data-state=step>
            <span class="from" dir="auto" class:vh=seat.is_some()>{outgoing.sender}</span>
            <span class="text" dir="auto">{excerpt(&outgoing.text).unwrap_or(outgoing.text)}</span>
            <span class="state" class:alarm=status.alarm>
                {status.step.map(progress_arrows)}
                {(!status.place.is_empty()).then(|| view! { <span class="place">{status.place}</span> })}
                <span class="how">{pending}{status.words}</span>
                {(!status.why.is_empty())
                    .then(|| view! { <span class="why" title=status.why.clone()>{status.why.clone()}</span> })}
                {is_refused
                    .then(|| {
                        view! {
                            <button type="button" class="word" on:click=take_back>
                                "edit"
                            </button>
                        }
                    })}
            </span>
        </li>
    }
    .into_any()
}

/// Draws the delivery progress as three arrows. The text beside them gives the same information.
fn progress_arrows(step: SendProgress) -> impl IntoView {
    let filled = step.filled_arrows();
    let path = |from: u8, to: u8| {
        let arrows = (from..to).map(|place| format!("M{} 1h3l4 4l-4 4h-3l4-4z", 1 + place * 9));
        arrows.collect::<Vec<_>>().concat()
    };
    view! {
        <svg class=format!("steps {}", step.name()) viewBox="0 0 27 10" width="27" height="10" aria-hidden="true">
            <path class="done" d=path(0, filled) />
            <path class="open" d=path(filled, 3) />
        </svg>
    }
}

#[expect(
    clippy::cast_possible_truncation,
    reason = "milliseconds since 1970 fit for some hundred million years"
)]
fn seconds_to_ms(seconds: f64) -> i64 {
    (seconds * 1_000.0).round() as i64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conversation::state::Transcript;

    fn status_for_delivery(delivery: Delivery) -> StatusText {
        let mut transcript = Transcript::default();
        transcript.queue("m1".into(), "alice", "hello").unwrap();
        let Some(Line::Outgoing(mut outgoing)) = transcript.lines().pop() else {
            panic!("the message is not in the outbox")
        };
        outgoing.delivery = delivery;
        outgoing_status(&outgoing)
    }

    #[test]
    fn an_unconfirmed_message_is_never_called_not_published() {
        let why = "Not published: no leader is known.".into();
        assert_eq!(
            status_for_delivery(Delivery::Unknown { sent: 2, why }).why,
            "Last attempt: no leader is known."
        );
    }

    #[test]
    fn every_delivery_state_has_a_description_and_a_step() {
        assert_eq!(status_for_delivery(Delivery::Sending).words, "sending");
        let unknown = status_for_delivery(Delivery::Unknown {
            sent: 3,
            why: "No answer.".into(),
        });
        assert_eq!(unknown.words, "not confirmed yet, sent 3 times with the same id");
        assert_eq!(unknown.why, "No answer.");
        assert!(unknown.alarm);
        let receipt = Receipt {
            offset: Some(1_204),
            logical_time: Some(98),
            duplicate: false,
            took_us: 2_310,
        };
        let stored = status_for_delivery(Delivery::Acknowledged(receipt.clone()));
        assert_eq!(stored.words, "stored after 2.3\u{a0}ms");
        assert_eq!(stored.place, "offset\u{a0}1,204, Lamport\u{a0}98");
        let again = status_for_delivery(Delivery::Acknowledged(Receipt {
            duplicate: true,
            ..receipt
        }));
        assert_eq!(again.words, "duplicate: stored once, by an earlier attempt");
        let refused = status_for_delivery(Delivery::Refused { why: "no".into() });
        assert_eq!(
            (refused.step, refused.why.as_str()),
            (Some(SendProgress::Refused), "no")
        );
    }

    #[test]
    fn each_shared_example_is_shown_as_it_was_sent() {
        use wiber_protocol::chat::data::Data;

        let examples = include_str!("../../../node/sdk/tests/messages.json");
        let examples: serde_json::Value = serde_json::from_str(examples).unwrap();
        for value in examples["sent"].as_array().unwrap() {
            let data = Data::from(value.clone());
            for body in [data.body_from_user("ada", "room"), data.body_from_backend("ada")] {
                let record = MessageView {
                    text: String::from_utf8(body.into()).unwrap(),
                    sender: Some("ada".to_owned()),
                    ..MessageView::default()
                };
                assert_eq!(Some(shown_text(&record)), data.as_text());
            }
        }
    }
}
