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
    state::Line,
};
use crate::{
    markup::{Markup, markup, markup_signal},
    pages,
    reactive::{derived, memo},
    ui::{
        clock::Clock,
        controls::button,
        parts::{link_rel, text_if},
        sheet::anchor,
    },
};

/// Maximum number of characters of a message that a conversation shows. A longer message gets a link to its full text.
const SHOWN_CHARS: usize = 5_000;

/// The delivery state of an outgoing message, as the page shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
struct StatusText {
    /// The value of the line's `data-state`.
    step: &'static str,
    words: String,
    /// The reason why the message was refused or is not confirmed yet. Otherwise empty.
    why: String,
}

fn outgoing_status(delivery: &Delivery) -> StatusText {
    let (step, words, why) = match delivery {
        Delivery::Waiting => (
            "written",
            "pending: held until the previous one is stored".to_owned(),
            None,
        ),
        Delivery::Sending => ("sent", "pending".to_owned(), None),
        Delivery::Unknown { sent, why } => {
            let times = if *sent == 1 {
                "sent once".to_owned()
            } else {
                format!("sent {sent} times with the same id")
            };
            (
                "sent",
                format!("pending: not confirmed yet, {times}"),
                Some(attempt_failure(why)),
            )
        }
        Delivery::Acknowledged(receipt) => ("stored", acknowledged_text(receipt), None),
        Delivery::Refused { why } => ("refused", "refused".to_owned(), Some(why.clone())),
    };
    StatusText {
        step,
        words,
        why: why.unwrap_or_default(),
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
fn body(record: &MessageView, text: &str) -> Markup {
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
    markup!(
        "{}{}",
        shown.unwrap_or_default(),
        anchor(&pages::record(&record.topic, record.offset), &link)
    )
}

fn with_links(text: &str) -> Markup {
    let parts = links::parts(text).into_iter().map(|(part, is_address)| {
        if is_address {
            markup!(r#"<a class="address" href="{part}" target="_blank" rel="external noreferrer">{part}</a>"#; part)
        } else {
            Markup::from_part(&part)
        }
    });
    parts.collect()
}

/// Says how a stored message that this page has sent was delivered.
fn delivery_words(own: &OwnDelivery) -> String {
    match &own.receipt {
        Some(receipt) => acknowledged_text(receipt),
        None if own.sent > 1 => format!("stored once, sent {} times", own.sent),
        None => "stored".to_owned(),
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

/// Returns the groups of digits with which all Lamport times from `first` to `last` begin.
pub(super) fn common_head(first: u64, last: u64) -> String {
    let mut first = first / 1_000;
    let mut last = last / 1_000;
    while first != last {
        first /= 1_000;
        last /= 1_000;
    }
    text_if(first > 0, format!("{},", group_digits(first)))
}

/// Shows the offset and the true Lamport time. `head` is faint, because the chat's other messages have it, too.
fn position(offset: u64, lamport: u64, head: &str) -> Markup {
    let time = group_digits(lamport);
    let (head, tail) = time.strip_prefix(head).map_or(("", &*time), |tail| (head, tail));
    markup!(
        r#"offset{0}{1} · Lamport{0}<span class="head-digits">{head}</span>{tail}"#,
        NBSP.to_string(), group_digits(offset); head, tail
    )
}

/// What a line needs to know about the other lines.
#[derive(Clone, Copy)]
pub(super) struct Neighbours {
    pub first_unread: Memo<Option<u64>>,
    /// See [`common_head`].
    pub lamport_head: Memo<String>,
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

pub(super) fn line_view(line: Line, context: Context, neighbours: Neighbours) -> AnyView {
    match line {
        Line::Deleted { from, to } => {
            let range = if from == to {
                group_digits(from)
            } else {
                format!("{} to {}", group_digits(from), group_digits(to))
            };
            view! { <li class="hole">{format!("Offset {range}: deleted.")}</li> }.into_any()
        }
        Line::Stored(stored, note) => stored_view(&stored, &note, context, neighbours),
        Line::Outgoing(outgoing) => outgoing_view(outgoing, context),
    }
}

fn stored_view(stored: &StoredMessage, note: &str, context: Context, neighbours: Neighbours) -> AnyView {
    let Context { live, options, .. } = context;
    let view = &stored.view;
    let offset = view.offset;
    let sender = split_sender(&view.text, &view.topic, view.sender.as_deref()).0;
    let own_seat = (options.seat).filter(|seat| sender == Some(&seat.person.read_value()));
    let from = match sender {
        Some(name) if options.tools.is_some() => anchor(&pages::person(name), name),
        name => Markup::from_part(&name.unwrap_or_default()),
    };
    let mut said = body(view, shown_text(view));
    if !note.is_empty() {
        said.push(&markup!(r#"<span class="amended">{note}</span>"#; note));
    }
    let tools = options.tools.map_or_default(|tools| tools(view));
    let href = options.has_links.then(|| pages::message(&view.topic, offset));
    let lamport = view.logical_time;
    let start = move || {
        let mut place = position(offset, lamport, &neighbours.lamport_head.read());
        if let Some(href) = &href {
            place = markup!(
                r#"<a href="{href}" rel="{}" title="Follow this message through the cluster">{place}</a>"#,
                link_rel(href).unwrap_or_default(); href, place
            );
        }
        markup!(
            r#"<span class="from" dir="auto">{from}</span><span class="text" dir="auto">{said}</span><span class="place">{place}{tools}</span>"#;
            from, said, place, tools
        )
    };
    let at_ms = seconds_to_ms(view.timestamp);
    let delivery = (stored.own.as_ref().map(delivery_words)).or(own_seat.map(|_| "stored".to_owned()));
    let how = memo(move || {
        let clock = Clock {
            now_ms: live.last_frame_at_untracked(),
            offset_min: live.utc_offset_min(),
        };
        let mut how = Markup::default();
        if options.has_links {
            how = markup!(
                r#"<time title="{}">{}</time> "#,
                live.time_of_day(at_ms),
                clock.format_time(at_ms)
            );
        }
        if own_seat.is_some_and(|seat| seat.read_by_other.get() >= offset) {
            how.push(&markup!(r#"<span class="read">read</span>"#));
        } else if let Some(delivery) = &delivery {
            how.push(delivery);
        }
        how
    });
    view! {
        <li
            class="message"
            class:own=stored.own.is_some() || own_seat.is_some()
            class:first-unread=derived(move || neighbours.first_unread.get() == Some(offset))
            data-message-id=view.message_id.clone()
            data-offset=offset
            data-lamport=view.logical_time
            data-state=if stored.own.is_some() { "delivered" } else { "stored" }
        >
            <span class="cells-of-line" inner_html=markup_signal(start)></span>
            <span class="how" inner_html=markup_signal(move || how.get())></span>
        </li>
    }
    .into_any()
}

fn outgoing_view(
    outgoing: OutgoingMessage,
    Context {
        transcript,
        draft,
        is_writing,
        ..
    }: Context,
) -> AnyView {
    let status = outgoing_status(&outgoing.delivery);
    let has_failed = !status.why.is_empty();
    let is_refused = matches!(outgoing.delivery, Delivery::Refused { .. });
    let id = outgoing.message_id.clone();
    // Moves a refused message into the input field, below what the user has written there.
    let take_back = move || {
        if let Some(text) = transcript
            .try_update(|transcript| transcript.dismiss(&id))
            .flatten()
        {
            is_writing.set(true);
            draft
                .update(|draft| *draft = [draft.as_str(), &text_if(!draft.is_empty(), "\n"), &text].concat());
        }
    };
    let cells = markup!(
        r#"<span class="from" dir="auto">{}</span><span class="text" dir="auto">{}</span>"#,
        outgoing.sender,
        excerpt(&outgoing.text).unwrap_or(outgoing.text)
    );
    view! {
        <li class="message own" data-message-id=outgoing.message_id data-state=status.step>
            <span class="cells-of-line" inner_html=markup_signal(move || cells.clone())></span>
            <span class="progress" class:alarm=has_failed>
                {status.words}{if has_failed { ". " } else { "" }}<span class="why">{status.why}</span>
                {is_refused.then(|| button("word", "edit", take_back))}
            </span>
        </li>
    }
    .into_any()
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

    #[test]
    fn an_unconfirmed_message_is_never_called_not_published() {
        let why = "Not published: no leader is known.".into();
        assert_eq!(
            outgoing_status(&Delivery::Unknown { sent: 2, why }).why,
            "Last attempt: no leader is known."
        );
    }

    #[test]
    fn every_delivery_state_has_its_words() {
        let words = |delivery| outgoing_status(&delivery).words;
        let why = "No answer.".to_owned();
        assert_eq!(
            words(Delivery::Unknown { sent: 3, why }),
            "pending: not confirmed yet, sent 3 times with the same id"
        );
        let receipt = Receipt {
            took_us: 2_310,
            ..Receipt::default()
        };
        assert_eq!(
            words(Delivery::Acknowledged(receipt.clone())),
            "stored after 2.3\u{a0}ms"
        );
        let repeat = Receipt {
            duplicate: true,
            ..receipt
        };
        assert_eq!(
            words(Delivery::Acknowledged(repeat)),
            "duplicate: stored once, by an earlier attempt"
        );
    }

    #[test]
    fn a_line_shows_the_whole_lamport_time_and_no_digit_that_differs_is_faint() {
        let head = common_head(16_777_632, 16_778_075);
        assert!(position(2, 16_778_075, &head).ends_with(r#"<span class="head-digits">16,</span>778,075"#));
        assert_eq!(common_head(16_778_075, 16_778_632), "16,778,");
        assert_eq!(common_head(1_632, 1_001_632), "");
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
