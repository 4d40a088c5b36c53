//! The events that a reader receives: records and notices. Each record is encoded once for all readers.

use std::{
    ops::Deref,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use wiber_client::{RecordDetails, SubscriptionEvent, witness::NOT_CURRENT};
use wiber_protocol::chat::op::{HEADER_DELETED, HEADER_ERASED};

/// The approximate memory of a record without its content.
const RECORD_OVERHEAD_BYTES: usize = 768;

/// The [`Notice::restart`] after a [rewind](wiber_client::witness).
pub const REWOUND: &str =
    "the cluster went back to an older copy of its data, so earlier positions are invalid";

pub enum Event {
    Record(Arc<Record>),
    /// A table subscription has delivered the current value of every key. Later records are live updates.
    Live,
    Notice(Box<Notice>),
}

pub struct Notice {
    /// The subscription's event, which is never a record.
    pub event: SubscriptionEvent,
    /// Set if `event` is `Skipped` and the reader begins again. Says why its earlier positions are invalid.
    pub restart: Option<String>,
    /// Set if `event` is `Disconnected` and has lasted too long for a failover. Records can still follow, but the reader
    /// is current again only from the next `Connected` on.
    pub is_stale: bool,
}

impl Event {
    pub(crate) fn stale() -> Self {
        Self::Notice(Box::new(Notice {
            event: SubscriptionEvent::Disconnected {
                reason: NOT_CURRENT.to_owned(),
            },
            restart: None,
            is_stale: true,
        }))
    }

    /// Returns the notice that the reader begins again at the position `to`.
    pub(crate) fn restart(to: u64, reason: String) -> Self {
        Self::Notice(Box::new(Notice {
            event: SubscriptionEvent::Skipped { from: None, to },
            restart: Some(reason),
            is_stale: false,
        }))
    }
}

impl From<SubscriptionEvent> for Event {
    fn from(event: SubscriptionEvent) -> Self {
        Self::Notice(Box::new(Notice {
            event,
            restart: None,
            is_stale: false,
        }))
    }
}

/// Returns whether a record is a notice that has deleted more messages than the one that it names.
pub(crate) fn is_erasure_notice(record: &RecordDetails) -> bool {
    record.headers.contains_key(HEADER_ERASED) && record.headers.contains_key(HEADER_DELETED)
}

/// A form in which clients get records.
#[derive(Clone, Copy)]
pub enum Encoding {
    /// For `/live/records`.
    Frame,
    /// For event streams.
    Event,
    /// For `/live/topic`.
    Message,
    /// For `/ws`.
    Line,
    AppJson,
    AppProtobuf,
}

pub struct Record {
    details: Box<RecordDetails>,
    encoded: [OnceLock<Bytes>; Encoding::AppProtobuf as usize + 1],
    /// The record's size in memory, without its encodings.
    pub(crate) bytes: usize,
    /// The shared byte counter. The record and its encodings count towards it while they exist.
    total: Option<Arc<AtomicUsize>>,
}

impl Record {
    pub(crate) fn new(details: Box<RecordDetails>, total: Option<Arc<AtomicUsize>>) -> Arc<Self> {
        let optional = [&details.data, &details.header_block, &details.key]
            .into_iter()
            .flatten();
        let headers = details.headers.iter().flat_map(<[_; 2]>::from);
        let texts = optional
            .chain(headers)
            .chain([&details.text, &details.topic, &details.id]);
        let bytes = RECORD_OVERHEAD_BYTES + texts.map(String::len).sum::<usize>();
        let record = Self {
            details,
            encoded: Default::default(),
            bytes,
            total,
        };
        record.count_bytes(bytes);
        Arc::new(record)
    }

    /// Returns the record in `encoding`, and caches the result for all readers. `encode` runs only for the first
    /// reader, so its result must not depend on the reader.
    pub fn encoded(&self, encoding: Encoding, encode: impl FnOnce(&RecordDetails) -> Bytes) -> Bytes {
        let encoded = self.encoded[encoding as usize].get_or_init(|| {
            let encoded = encode(&self.details);
            self.count_bytes(encoded.len());
            encoded
        });
        encoded.clone()
    }

    fn count_bytes(&self, bytes: usize) {
        if let Some(total) = &self.total {
            total.fetch_add(bytes, Relaxed);
        }
    }
}

impl Deref for Record {
    type Target = RecordDetails;

    fn deref(&self) -> &RecordDetails {
        &self.details
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        if let Some(total) = &self.total {
            let encoded = self.encoded.iter().filter_map(OnceLock::get).map(Bytes::len);
            total.fetch_sub(self.bytes + encoded.sum::<usize>(), Relaxed);
        }
    }
}
