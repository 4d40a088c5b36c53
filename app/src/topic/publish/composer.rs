//! The state of the publish box.

use leptos::{html::Textarea, prelude::*, task::spawn_local};
use wiber_api::{
    preview::{header_lines, is_binary},
    words::group_digits,
};
use wiber_protocol::line::RecordDetails;

use super::{
    draft::{Draft, Headers, Outgoing, parse_headers, with_line_feeds, with_pasted_line_ends},
    outbox::Outbox,
};
use crate::{
    rest::{Body, send_with_headers},
    topic::{browser::new_producer, files::File, state::Topic},
    ui::values::exact_span,
};

/// The largest body that *Publish again* copies into the text area. A larger body is attached as a file, because large
/// texts make a text area slow.
const MAX_EDITED_BYTES: usize = 64 << 10;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Editing,
    Sending,
    Done,
    /// Nothing was stored. The string is the reason.
    Refused(String),
    /// Some messages may already be stored. The draft is locked, so that the next attempt has the same ids and bodies.
    Interrupted(String),
}

#[derive(Clone, Copy)]
pub(crate) struct Composer {
    pub(super) topic: Topic,
    pub(super) area: NodeRef<Textarea>,
    pub(super) text: RwSignal<String>,
    /// The text that was pasted last, with its original line ends.
    pub(super) pasted: RwSignal<String>,
    pub(super) per_line: RwSignal<bool>,
    pub(super) files: RwSignal<Vec<File>>,
    pub(super) key: RwSignal<String>,
    pub(super) id: RwSignal<String>,
    pub(super) ttl: RwSignal<String>,
    pub(super) delay: RwSignal<String>,
    pub(super) headers: RwSignal<String>,
    pub(super) shows_options: RwSignal<bool>,
    pub(super) phase: RwSignal<Phase>,
    pub(super) outbox: RwSignal<Outbox>,
    /// The headers that *Publish again* has copied, as `(displayed text, exact headers)`. The text alone is ambiguous,
    /// because a value can contain a line break.
    copied_headers: StoredValue<(String, Headers)>,
}

impl Composer {
    pub(crate) fn new(topic: Topic) -> Self {
        Self {
            topic,
            area: NodeRef::new(),
            text: RwSignal::default(),
            pasted: RwSignal::default(),
            per_line: RwSignal::default(),
            files: RwSignal::default(),
            key: RwSignal::default(),
            id: RwSignal::default(),
            ttl: RwSignal::default(),
            delay: RwSignal::default(),
            headers: RwSignal::default(),
            shows_options: RwSignal::default(),
            phase: RwSignal::new(Phase::Editing),
            outbox: RwSignal::default(),
            copied_headers: StoredValue::default(),
        }
    }

    pub(super) fn is_locked(self) -> bool {
        matches!(*self.phase.read(), Phase::Sending | Phase::Interrupted(_))
    }

    pub(super) fn exact_text(self) -> String {
        with_pasted_line_ends(&self.text.read(), &self.pasted.read())
    }

    /// Puts a copy of a message into the box, without its id.
    pub(crate) fn fill(self, record: &RecordDetails) {
        if let Some(area) = self.area.get() {
            // Ignore the error: `focus` fails only if the element is not on the page.
            let _ = area.focus();
        }
        if self.is_locked() {
            return;
        }
        self.clear();
        if is_binary(record) || !(1..=MAX_EDITED_BYTES).contains(&record.text.len()) {
            let name = format!("the body of offset {}", group_digits(record.offset));
            self.files.set(vec![File {
                name,
                bytes: record.body().unwrap_or_default(),
            }]);
        } else {
            self.text.set(with_line_feeds(&record.text));
            self.pasted.set(record.text.clone());
        }
        self.key.set(record.key.clone().unwrap_or_default());
        self.ttl.set(record.ttl_ms.map_or_default(exact_span));
        // Copy only the plain header lines. Only NATS clients can publish the other parts of a header block.
        let lines = header_lines(&RecordDetails {
            header_block: None,
            ..record.clone()
        });
        self.headers.set(lines.clone());
        self.copied_headers
            .set_value((lines, record.headers.clone().into_iter().collect()));
        self.shows_options
            .set(!record.headers.is_empty() || record.ttl_ms.is_some());
        self.phase.set(Phase::Editing);
    }

    pub(super) fn publish(self) {
        match self.phase.get() {
            Phase::Sending => return,
            Phase::Interrupted(_) => {}
            _ => match self.requests() {
                Ok(requests) => self.outbox.set(Outbox::new(requests)),
                Err(reason) => return self.phase.set(Phase::Refused(format!("Not published: {reason}"))),
            },
        }
        self.phase.set(Phase::Sending);
        spawn_local(self.send_waiting());
    }

    fn requests(self) -> Result<Vec<Outgoing>, String> {
        let (typed, (copied_text, copied)) = (self.headers.get(), self.copied_headers.get_value());
        let draft = Draft {
            text: self.exact_text(),
            per_line: self.per_line.get(),
            files: self.files.get(),
            key: self.topic.full_key(&self.key.get())?,
            delay: self.delay.get(),
            id: self.id.get(),
            ttl: self.ttl.get(),
            headers: if typed == copied_text {
                copied
            } else {
                parse_headers(&typed)?
            },
        };
        draft.requests(&new_producer())
    }

    /// Sends the waiting messages in order, and stops at the first failure. Sending continues even if the user opens
    /// another page of the dashboard.
    async fn send_waiting(self) {
        let path = self.topic.api_path("/records");
        for next in self.outbox.with_untracked(|outbox| outbox.waiting.clone()) {
            let body = Body {
                content_type: "application/octet-stream",
                bytes: next.body,
            };
            match send_with_headers(
                "POST",
                &format!("{path}{}", next.query),
                &next.http_headers,
                Some(body),
            )
            .await
            {
                Ok(published) => _ = self.outbox.try_update(|outbox| outbox.confirm(published)),
                Err(error) => {
                    self.outbox.try_update(|outbox| {
                        let reason = outbox.fail(&error);
                        self.phase.set(if outbox.waiting.is_empty() {
                            Phase::Refused(reason)
                        } else {
                            Phase::Interrupted(reason)
                        });
                    });
                    return;
                }
            }
        }
        if !self.phase.is_disposed() {
            self.clear();
            self.phase.set(Phase::Done);
            self.topic.changed.set(String::new());
            self.topic.listing.reload();
        }
    }

    /// Clears the fields that apply to one message only, such as the text and the id. Keeps the key and the headers for
    /// the next message.
    fn clear(self) {
        for field in [self.text, self.pasted, self.id] {
            field.set(String::new());
        }
        self.files.set(Vec::new());
        self.per_line.set(false);
    }
}
