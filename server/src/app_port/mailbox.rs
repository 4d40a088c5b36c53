//! A socket's mailbox. It holds the answers to commands, the events of other users and close requests. Records
//! do not pass through the mailbox.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::Waker,
};

use bytes::Bytes;
use parking_lot::Mutex;
use wiber_feeds::Charge;

use super::{
    news::PersonalNews,
    refusal::Refusal,
    wire::{Codec, reply::Reply},
};
use crate::connections::Connection;

/// A socket is closed as too slow when more than this many bytes of events wait for it.
const MAX_EVENT_BYTES: usize = 1 << 20;

pub(super) enum MailboxItem {
    Frame(Bytes),
    News(Arc<PersonalNews>),
    /// The user's access to this channel has changed.
    Review(Arc<str>),
}

pub(super) struct Mailbox {
    pub codec: Codec,
    pub connection: Arc<Connection>,
    contents: Mutex<Contents>,
    is_ping_requested: AtomicBool,
}

#[derive(Default)]
struct Contents {
    letters: Vec<(MailboxItem, Charge)>,
    event_bytes: usize,
    closed: Option<Refusal>,
    reader: Option<Waker>,
}

impl Contents {
    fn wake(&self) {
        self.reader.iter().for_each(Waker::wake_by_ref);
    }
}

impl Mailbox {
    pub(super) fn new(codec: Codec, connection: Arc<Connection>) -> Self {
        Self {
            codec,
            connection,
            contents: Mutex::default(),
            is_ping_requested: false.into(),
        }
    }

    /// Queues a reply from the socket's own task, which must call [`Self::take`] before it sleeps. Replies need no size
    /// limit, because no command starts while a write is blocked.
    pub(super) fn reply(&self, reply: &Reply) {
        let frame = self.codec.encode(reply);
        let (charge, mut contents) = (self.connection.charge(frame.len()), self.contents.lock());
        contents.letters.push((MailboxItem::Frame(frame), charge));
    }

    /// Adds an event.
    pub(super) fn post(&self, letter: MailboxItem) {
        let bytes = size_of::<MailboxItem>()
            + match &letter {
                MailboxItem::Frame(frame) => frame.len(),
                MailboxItem::News(news) => news.size_bytes(),
                MailboxItem::Review(_) => 0,
            };
        let mut contents = self.contents.lock();
        if contents.event_bytes > MAX_EVENT_BYTES {
            contents.closed.get_or_insert(Refusal::SLOW_CLIENT);
        } else {
            contents.event_bytes += bytes;
            contents.letters.push((letter, self.connection.charge(bytes)));
        }
        contents.wake();
    }

    /// Makes the socket close. If this is called more than once, the first reason is kept.
    pub(super) fn close(&self, reason: Refusal) {
        let mut contents = self.contents.lock();
        contents.closed.get_or_insert(reason);
        contents.wake();
    }

    /// Makes the socket ping its client now, and close unless the client answers soon.
    pub(super) fn request_ping(&self) {
        self.is_ping_requested.store(true, Relaxed);
        self.contents.lock().wake();
    }

    /// Call this after [`Self::take`], so that no request is missed.
    pub(super) fn take_ping_request(&self) -> bool {
        self.is_ping_requested.swap(false, Relaxed)
    }

    pub(super) fn check_open(&self) -> Result<(), Refusal> {
        self.contents.lock().closed.clone().map_or(Ok(()), Err)
    }

    /// Removes and returns all queued items, or returns why the socket must close. Registers `reader` to be woken by
    /// the next change.
    pub(super) fn take(&self, reader: &Waker) -> Result<impl Iterator<Item = MailboxItem> + use<>, Refusal> {
        let mut contents = self.contents.lock();
        if let Some(reason) = &contents.closed {
            return Err(reason.clone());
        }
        contents
            .reader
            .get_or_insert_with(|| reader.clone())
            .clone_from(reader);
        contents.event_bytes = 0;
        Ok(std::mem::take(&mut contents.letters)
            .into_iter()
            .map(|(letter, _)| letter))
    }
}
