//! The messages of one conversation, and whether the cluster has stored them.
//!
//! A message can arrive several times, from the history and from the WebSocket. The page detects duplicates by their
//! offsets. A gap in the offsets means that a message is missing, unless the gateway has announced the gap.
//!
//! The page resends a message with the same id until the cluster acknowledges or refuses it.

use std::{
    cmp::Ordering,
    collections::{HashMap, VecDeque},
};

use wiber_api::{service::MessageView, words::group_digits};
use wiber_protocol::{chat::conversation::split_sender, record::MAX_BODY_BYTES};

use super::{
    amended,
    delivery::{Delivery, OutgoingMessage, OwnDelivery, StoredMessage, UnconfirmedMessage, parse_receipt},
};

/// Maximum number of stored messages that the page keeps. Messages that the user loaded by scrolling back do not count.
/// Beyond the limit, the oldest message is dropped.
pub const MESSAGES_KEPT: usize = 500;
/// Maximum number of messages in the outbox. While the outbox is full, new messages are rejected.
pub const MAX_OUTBOX_MESSAGES: usize = 100;

/// The result of adding a message from the WebSocket or the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arrival {
    /// The message has the expected offset and was added.
    Next,
    /// The message is already in the transcript, or it is older than all messages that the transcript keeps.
    Duplicate,
    /// Messages before this one are missing. The caller must read the topic again from the offset `expected`.
    Gap { expected: u64, found: u64 },
    /// The page shows a different message at this offset, because the cluster's data was replaced.
    HistoryReplaced { offset: u64 },
}

/// How the first offset of a new WebSocket compares with the offset that the page expects next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SocketContinuity {
    /// The WebSocket continues with the expected message.
    Contiguous,
    /// The expected message was deleted, so the WebSocket continues with a later one.
    AfterDeletion,
    /// The topic has fewer messages than the page shows, because the cluster's data was replaced.
    HistoryReplaced,
}

/// One line of the conversation on the page.
#[derive(Clone, Debug, PartialEq)]
pub enum Line {
    /// The messages from offset `from` to offset `to`, both included, were deleted.
    Deleted {
        from: u64,
        to: u64,
    },
    /// A message with its newest text, and a note of its edit and its reactions.
    Stored(Box<StoredMessage>, String),
    Outgoing(OutgoingMessage),
}

/// What the figure of the cluster shows of a message.
pub struct KnownMessage {
    pub id: String,
    pub sender: String,
    pub excerpt: String,
    /// `None` until the cluster has confirmed the message.
    pub offset: Option<u64>,
    /// Whether this page has sent it.
    pub is_own: bool,
}

const EXCERPT_CHARS: usize = 40;

/// The reason why a message was not added to the outbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QueueError {
    #[error("The message is empty.")]
    Empty,
    #[error("Not published: the message has {} bytes, and the limit is {}.", group_digits(*.0 as u64), group_digits(MAX_BODY_BYTES as u64))]
    TooLarge(usize),
    #[error("{MAX_OUTBOX_MESSAGES} messages are still being sent. Wait until some of them are stored.")]
    OutboxFull,
    #[error("A message with this id already exists.")]
    DuplicateId,
}

/// The stored messages and the outbox of one conversation.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Transcript {
    /// The stored messages, ordered by offset. A gap in the offsets means that the messages in between were deleted. The
    /// notices of deletions, edits and reactions are here too, but have no line.
    stored: VecDeque<StoredMessage>,
    /// The offset of the next message that the page expects; `None` until the history was read.
    next_offset: Option<u64>,
    outbox: VecDeque<OutgoingMessage>,
    /// The offset of each message in `stored`, by message id.
    by_id: HashMap<String, u64>,
    /// The number of messages that the user has loaded by scrolling back.
    earlier: usize,
    /// The topic's start offset, as far as the page knows. The topic has no older messages.
    start: u64,
}

impl Transcript {
    /// Creates a transcript from the newest messages of the history. `messages` is in ascending order of offsets.
    pub fn from_history(messages: Vec<MessageView>) -> Self {
        let mut transcript = Self::default();
        transcript.load(messages);
        transcript
    }

    /// Adds the newest messages of the history, in ascending order of offsets. The transcript must not contain stored
    /// messages yet.
    pub fn load(&mut self, messages: Vec<MessageView>) {
        self.next_offset = Some(self.expected_offset());
        for message in messages {
            self.next_offset = Some(self.expected_offset().max(message.offset));
            self.receive(message);
        }
    }

    /// Returns true if the history was read, even if the topic is empty.
    pub fn is_loaded(&self) -> bool {
        self.next_offset.is_some()
    }

    /// Returns the offset of the next message that the page expects; 1 if the history was not read yet.
    pub fn expected_offset(&self) -> u64 {
        self.next_offset.unwrap_or(1)
    }

    /// Compares `next_offset`, the first offset that a new WebSocket will deliver, with the offset that the page
    /// expects. If `next_offset` is higher, it becomes the expected offset.
    pub fn check_continuity(&mut self, next_offset: u64) -> SocketContinuity {
        let expected = self.expected_offset();
        self.next_offset = Some(expected.max(next_offset));
        match next_offset.cmp(&expected) {
            Ordering::Equal => SocketContinuity::Contiguous,
            Ordering::Greater => SocketContinuity::AfterDeletion,
            Ordering::Less => SocketContinuity::HistoryReplaced,
        }
    }

    /// Adds a message from the WebSocket or the history, if the message has the expected offset.
    pub fn receive(&mut self, message: MessageView) -> Arrival {
        let expected = *self.next_offset.get_or_insert(1);
        let offset = message.offset;
        if offset > expected {
            return Arrival::Gap {
                expected,
                found: offset,
            };
        }
        if offset < expected {
            let known = self
                .stored
                .binary_search_by_key(&offset, |stored| stored.view.offset);
            return match known {
                Ok(place) if self.stored[place].view.message_id != message.message_id => {
                    Arrival::HistoryReplaced { offset }
                }
                _ => Arrival::Duplicate,
            };
        }
        let (own, is_notice) = (self.take_outgoing(&message.message_id), message.deletes.is_some());
        self.by_id.insert(message.message_id.clone(), offset);
        self.stored.push_back(StoredMessage { view: message, own });
        self.next_offset = Some(expected + 1);
        if is_notice {
            self.drop_deleted();
        }
        if self.stored.len() > MESSAGES_KEPT + self.earlier
            && let Some(oldest) = self.stored.pop_front()
        {
            self.by_id.remove(&oldest.view.message_id);
        }
        Arrival::Next
    }

    /// Removes every message that a notice names, with its edits and reactions, also from the outbox. A page of the history or the answer to a
    /// publish request can arrive after the notice.
    fn drop_deleted(&mut self) {
        let mut deleted: Vec<u64> = self
            .stored
            .iter()
            .filter_map(|stored| stored.view.deletes)
            .collect();
        if deleted.is_empty() {
            return;
        }
        for stored in &self.stored {
            if stored.view.deletes.is_none()
                && stored.view.target.is_some_and(|target| deleted.contains(&target))
            {
                deleted.push(stored.view.offset);
            }
        }
        self.retain(&|offset| !deleted.contains(&offset));
        self.outbox.retain(|outgoing| match &outgoing.delivery {
            Delivery::Acknowledged(receipt) => receipt.offset.is_none_or(|offset| !deleted.contains(&offset)),
            _ => true,
        });
    }

    /// Returns the offset of the newest stored message that is no event, or 0.
    pub fn newest_message_offset(&self) -> u64 {
        let newest = self.stored.iter().rfind(|stored| !stored.view.is_event());
        newest.map_or(0, |stored| stored.view.offset)
    }

    /// Returns the stored messages and notices, oldest first.
    pub fn stored(&self) -> impl Iterator<Item = &MessageView> {
        self.stored.iter().map(|stored| &stored.view)
    }

    /// Returns the offset of the oldest stored message.
    pub fn first_offset(&self) -> Option<u64> {
        Some(self.stored.front()?.view.offset)
    }

    /// Returns the offset of the oldest loaded message, as the upper bound for loading older messages. Returns `None`
    /// if no message is loaded, or if the topic is known to have no older messages.
    pub fn earlier_messages_bound(&self) -> Option<u64> {
        self.first_offset().filter(|first| *first > self.start.max(1))
    }

    /// Inserts older `messages`, whose offsets are below `before`, at the front. Does nothing if the transcript no
    /// longer begins at `before`.
    pub fn prepend(&mut self, before: u64, messages: Vec<MessageView>) {
        self.earlier += messages.len();
        if messages.is_empty() {
            self.start = before;
        }
        if self.first_offset() == Some(before) {
            for view in messages.into_iter().rev() {
                self.by_id.insert(view.message_id.clone(), view.offset);
                self.stored.push_front(StoredMessage { view, own: None });
            }
            self.drop_deleted();
        }
    }

    /// Removes the stored messages below `offset`, because the cluster has deleted them.
    pub fn drop_before(&mut self, offset: u64) {
        self.start = offset;
        self.retain(&|stored| stored >= offset);
    }

    /// Removes each stored message unless `is_stored(offset)` returns true.
    pub fn retain(&mut self, is_stored: &dyn Fn(u64) -> bool) {
        self.stored.retain(|stored| is_stored(stored.view.offset));
        self.by_id.retain(|_, offset| is_stored(*offset));
    }

    /// Removes the stored messages, because the cluster's data was replaced. The outbox keeps its messages.
    pub fn clear_stored(&mut self) {
        self.stored.clear();
        self.by_id.clear();
        for outgoing in &mut self.outbox {
            outgoing.seen = 0;
        }
        (self.next_offset, self.earlier, self.start) = (None, 0, 0);
    }

    /// Adds a message to the outbox.
    pub fn queue(&mut self, message_id: String, sender: &str, text: &str) -> Result<(), QueueError> {
        let sender = sender.trim();
        let bytes = text.len()
            + if sender.is_empty() {
                0
            } else {
                sender.len() + ": ".len()
            };
        if bytes > MAX_BODY_BYTES {
            return Err(QueueError::TooLarge(bytes));
        }
        if text.trim().is_empty() {
            return Err(QueueError::Empty);
        }
        if self.outbox.len() >= MAX_OUTBOX_MESSAGES {
            return Err(QueueError::OutboxFull);
        }
        if self.is_known(&message_id) {
            return Err(QueueError::DuplicateId);
        }
        self.outbox.push_back(OutgoingMessage {
            message_id,
            sender: sender.to_owned(),
            text: text.to_owned(),
            seen: self.expected_offset() - 1,
            delivery: Delivery::Waiting,
            sent: 0,
            first_sent_us: None,
        });
        Ok(())
    }

    /// Returns the oldest unconfirmed message, which the caller has to send now. Only one message is sent at a time, so
    /// that the cluster stores them in order. `now_us` is a monotonic time in microseconds.
    pub fn send_next(&mut self, now_us: u64) -> Option<OutgoingMessage> {
        let next = self
            .outbox
            .iter_mut()
            .find(|outgoing| !outgoing.delivery.is_final())?;
        next.first_sent_us.get_or_insert(now_us);
        next.sent += 1;
        if let Delivery::Unknown { sent, .. } = &mut next.delivery {
            *sent = next.sent;
        } else {
            next.delivery = Delivery::Sending;
        }
        Some(next.clone())
    }

    /// Handles the cluster's answer to a publish request, for example `OK published <id> <offset> <lamport>`. If the
    /// answer does not start with `OK`, the message stays unconfirmed.
    pub fn handle_publish_answer(&mut self, message_id: &str, status: &str, now_us: u64) {
        let Some(mut receipt) = parse_receipt(status) else {
            self.mark_unconfirmed(message_id, status);
            return;
        };
        if let Some(outgoing) = self.outgoing_mut(message_id) {
            receipt.took_us = outgoing
                .first_sent_us
                .map_or(0, |first| now_us.saturating_sub(first));
            outgoing.delivery = Delivery::Acknowledged(receipt);
            self.drop_deleted();
        } else if let Some(stored) = self.stored_mut(message_id)
            && let Some(own) = &mut stored.own
        {
            receipt.took_us = own.first_sent_us.map_or(0, |first| now_us.saturating_sub(first));
            own.receipt.get_or_insert(receipt);
        }
    }

    /// Records that an attempt to send the message failed or got no answer. The message stays unconfirmed, because the
    /// cluster may have stored it.
    pub fn mark_unconfirmed(&mut self, message_id: &str, why: &str) {
        if let Some(outgoing) = self.outgoing_mut(message_id)
            && !outgoing.delivery.is_final()
        {
            outgoing.delivery = Delivery::Unknown {
                sent: outgoing.sent,
                why: why.to_owned(),
            };
        }
    }

    /// Marks the message as permanently refused, so that the page stops resending it.
    pub fn mark_refused(&mut self, message_id: &str, why: &str) {
        if let Some(outgoing) = self.outgoing_mut(message_id)
            && !outgoing.delivery.is_final()
        {
            outgoing.delivery = Delivery::Refused { why: why.to_owned() };
        }
    }

    /// Removes a refused message and returns its text, so that the user can edit it.
    pub fn dismiss(&mut self, message_id: &str) -> Option<String> {
        let place = self.outbox.iter().position(|outgoing| {
            outgoing.message_id == message_id && matches!(outgoing.delivery, Delivery::Refused { .. })
        })?;
        self.outbox.remove(place).map(|outgoing| outgoing.text)
    }

    /// Returns the unconfirmed and the refused messages, which the caller saves in case the page is closed.
    pub fn unconfirmed(&self) -> Vec<UnconfirmedMessage> {
        self.outbox
            .iter()
            .filter(|outgoing| !matches!(outgoing.delivery, Delivery::Acknowledged(_)))
            .map(|outgoing| UnconfirmedMessage {
                message_id: outgoing.message_id.clone(),
                sender: outgoing.sender.clone(),
                text: outgoing.text.clone(),
                sent: outgoing.sent,
                seen: outgoing.seen,
                refusal: match &outgoing.delivery {
                    Delivery::Refused { why } => Some(why.clone()),
                    _ => None,
                },
            })
            .collect()
    }

    /// Adds saved unconfirmed messages to the outbox, except those that the transcript already contains.
    pub fn restore(&mut self, unconfirmed: Vec<UnconfirmedMessage>) {
        for kept in unconfirmed {
            let sent = kept.sent;
            if self.queue(kept.message_id, &kept.sender, &kept.text).is_ok()
                && let Some(outgoing) = self.outbox.back_mut()
            {
                (outgoing.sent, outgoing.seen) = (sent, kept.seen);
                if let Some(why) = kept.refusal {
                    outgoing.delivery = Delivery::Refused { why };
                } else if sent > 0 {
                    let why = "The page was closed before the answer arrived.".to_owned();
                    outgoing.delivery = Delivery::Unknown { sent, why };
                }
            }
        }
    }

    /// After a reload, the page knows its stored messages only by the sender's `name`.
    pub(super) fn current_own_id(&self, name: &str) -> Option<&str> {
        let is_own = |StoredMessage { view, own }: &&StoredMessage| {
            own.is_some() || split_sender(&view.text, &view.topic, view.sender.as_deref()).0 == Some(name)
        };
        let sending = self.outbox.iter().find(|outgoing| !outgoing.delivery.is_final());
        let confirmed =
            (self.outbox.iter()).rfind(|outgoing| matches!(outgoing.delivery, Delivery::Acknowledged(_)));
        let stored = || Some(&*self.stored.iter().rfind(is_own)?.view.message_id);
        sending
            .or(confirmed)
            .map(|outgoing| &*outgoing.message_id)
            .or_else(stored)
    }

    pub(super) fn message(&self, id: &str) -> Option<KnownMessage> {
        let known = |sender: &str, text: &str, offset, is_own| {
            let start: String = text.chars().take(EXCERPT_CHARS).collect();
            KnownMessage {
                id: id.to_owned(),
                sender: sender.to_owned(),
                excerpt: if start.len() < text.len() {
                    start + "…"
                } else {
                    start
                },
                offset,
                is_own,
            }
        };
        if let Some(outgoing) = self.outbox.iter().find(|outgoing| outgoing.message_id == id) {
            let offset = match &outgoing.delivery {
                Delivery::Acknowledged(receipt) => receipt.offset,
                _ => None,
            };
            return Some(known(&outgoing.sender, &outgoing.text, offset, true));
        }
        let StoredMessage { view, own } = self.stored.iter().rfind(|stored| stored.view.message_id == id)?;
        let (sender, text) = split_sender(&view.text, &view.topic, view.sender.as_deref());
        (view.binary_bytes.is_none() && !view.is_event())
            .then(|| known(sender.unwrap_or_default(), text, Some(view.offset), own.is_some()))
    }

    /// Returns true if the outbox has an unconfirmed message.
    pub fn has_unsent(&self) -> bool {
        self.outbox.iter().any(|outgoing| !outgoing.delivery.is_final())
    }

    /// Returns true if the message is in the outbox and unconfirmed, so that it has to be sent again.
    pub fn is_unconfirmed(&self, message_id: &str) -> bool {
        self.outbox
            .iter()
            .any(|outgoing| outgoing.message_id == message_id && !outgoing.delivery.is_final())
    }

    /// Returns all lines in the order in which the page shows them: first the stored messages, with a line for each
    /// range of deleted messages, then the messages of the outbox.
    pub fn lines(&self) -> Vec<Line> {
        let mut lines = Vec::with_capacity(self.stored.len() + self.outbox.len());
        let events: Vec<_> = self.stored().filter(|view| view.is_event()).collect();
        let mut expected = self.stored.front().map(|first| first.view.offset);
        for stored in &self.stored {
            let offset = stored.view.offset;
            if let Some(from) = expected.filter(|expected| *expected < offset) {
                lines.push(Line::Deleted { from, to: offset - 1 });
            }
            expected = Some(offset + 1);
            if !stored.view.is_event() {
                let mut shown = Box::new(stored.clone());
                let note = amended::fold(&mut shown.view, &events);
                lines.push(Line::Stored(shown, note));
            }
        }
        lines.extend(self.outbox.iter().cloned().map(Line::Outgoing));
        lines
    }

    pub fn is_empty(&self) -> bool {
        self.stored.is_empty() && self.outbox.is_empty()
    }

    fn is_known(&self, message_id: &str) -> bool {
        self.by_id.contains_key(message_id)
            || self
                .outbox
                .iter()
                .any(|outgoing| outgoing.message_id == message_id)
    }

    fn take_outgoing(&mut self, message_id: &str) -> Option<OwnDelivery> {
        let place = self
            .outbox
            .iter()
            .position(|outgoing| outgoing.message_id == message_id)?;
        let outgoing = self.outbox.remove(place)?;
        let receipt = match outgoing.delivery {
            Delivery::Acknowledged(receipt) => Some(receipt),
            _ => None,
        };
        Some(OwnDelivery {
            sent: outgoing.sent,
            first_sent_us: outgoing.first_sent_us,
            receipt,
        })
    }

    fn outgoing_mut(&mut self, message_id: &str) -> Option<&mut OutgoingMessage> {
        self.outbox
            .iter_mut()
            .find(|outgoing| outgoing.message_id == message_id)
    }

    fn stored_mut(&mut self, message_id: &str) -> Option<&mut StoredMessage> {
        let offset = self.by_id.get(message_id)?;
        let place = self
            .stored
            .binary_search_by_key(offset, |stored| stored.view.offset)
            .ok()?;
        self.stored.get_mut(place)
    }
}

#[cfg(test)]
#[path = "state_tests.rs"]
mod tests;
