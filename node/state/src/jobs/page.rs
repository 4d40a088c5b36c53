//! Stores the state of jobs in *pages*. A page covers 32 consecutive positions in a queue, and holds one `Card` (a
//! job's stored state) per job. Cards stay encoded, because decoded cards would take five times the memory.
//!
//! A page has three fields for each card (`{ }*` means repetition):
//!
//! ```text
//! page = { position: u8 · length: u16 · card }*      sorted by position
//! ```

use std::ops::Range;

use bytes::{BufMut, Bytes, BytesMut};
use wiber_protocol::{
    codec::{Compact, DecodeError, Reader, Wire, put_bytes},
    put, wire,
};

use super::card::{Card, Slot};

const SLOTS_PER_PAGE: u64 = 32;
const CARD_HEADER_BYTES: usize = 3;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Page {
    /// The encoded cards. Each change allocates a new buffer of exactly the right size, so no memory is wasted on spare
    /// capacity.
    bytes: Bytes,
    pub times: PageTimers,
}

/// The timers for a page of stored jobs: when the first of them ended, and when the first deletion is due. One timer
/// per page is cheaper than one per job.
///
/// The times are by the replicated clock. A stored time can be too early, and is corrected when the page is processed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PageTimers {
    /// The earliest [`Card::finished_ms`] of the page's cards.
    pub finished_ms: Option<u64>,
    /// The earliest time at which something must be deleted for one of the page's jobs: its stored state or its data.
    pub due_ms: Option<u64>,
}

wire! { Compact: struct PageTimers { finished_ms, due_ms } }

impl PageTimers {
    pub(crate) fn earliest_of(self, other: Self) -> Self {
        let earlier = |own: Option<u64>, other| own.into_iter().chain(other).min();
        Self {
            finished_ms: earlier(self.finished_ms, other.finished_ms),
            due_ms: earlier(self.due_ms, other.due_ms),
        }
    }
}

impl Slot {
    /// Returns the first slot of the page that contains this slot.
    pub(crate) fn page_start(self) -> Self {
        self.with_number(self.number() / SLOTS_PER_PAGE * SLOTS_PER_PAGE)
    }

    pub(crate) fn next_page(self) -> Self {
        self.with_number(self.page_start().number().saturating_add(SLOTS_PER_PAGE))
    }

    fn position(self) -> u8 {
        (self.number() % SLOTS_PER_PAGE).to_le_bytes()[0]
    }
}

impl Page {
    pub(super) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Estimates the size of the page and its key in a snapshot, in bytes.
    pub(super) fn size_bytes(&self) -> usize {
        self.bytes.len() + 24
    }

    /// Returns `(position in the page, byte range)` for each job's encoded state. The range includes the three-byte
    /// header.
    fn card_ranges(&self) -> impl Iterator<Item = (u8, Range<usize>)> {
        let mut next = 0;
        std::iter::from_fn(move || {
            let (start, &[position, low, high]) = (next, self.bytes.get(next..)?.first_chunk()?);
            next += CARD_HEADER_BYTES + usize::from(u16::from_le_bytes([low, high]));
            Some((position, start..next))
        })
    }

    fn decode(&self, place: Range<usize>) -> Card {
        let mut reader = Reader::new(self.bytes.slice(place.start + CARD_HEADER_BYTES..place.end));
        reader
            .get("card")
            .expect("a page has only cards that this module has encoded, and files have checksums")
    }

    pub(super) fn get(&self, slot: Slot) -> Option<Card> {
        let (_, place) = self
            .card_ranges()
            .find(|(position, _)| *position == slot.position())?;
        Some(self.decode(place))
    }

    /// Returns the cards of the page that begins with the slot `first`.
    pub(crate) fn cards(&self, first: Slot) -> impl Iterator<Item = (Slot, Card)> {
        self.card_ranges().map(move |(position, place)| {
            (
                first.with_number(first.number() + u64::from(position)),
                self.decode(place),
            )
        })
    }

    /// Stores `card` in `slot`, replacing any card there. If `card` is `None`, empties the slot.
    pub(super) fn set(&mut self, slot: Slot, card: Option<&Card>) {
        let old = match self
            .card_ranges()
            .find(|(position, _)| *position >= slot.position())
        {
            Some((position, place)) if position == slot.position() => place,
            Some((_, place)) => place.start..place.start,
            None => self.bytes.len()..self.bytes.len(),
        };
        let mut new = BytesMut::new();
        if let Some(card) = card {
            new.reserve(128);
            new.put_slice(&[slot.position(), 0, 0]);
            card.put(&mut new);
            let length = u16::try_from(new.len() - CARD_HEADER_BYTES)
                .expect("a card has two ids, twelve attempts and 1,100 steps or signals of 50 bytes at most");
            new[1..CARD_HEADER_BYTES].copy_from_slice(&length.to_le_bytes());
        }
        self.bytes = [&self.bytes[..old.start], &new, &self.bytes[old.end..]]
            .concat()
            .into();
    }
}

impl Wire for Page {
    fn put(&self, out: &mut BytesMut) {
        put_bytes(out, &self.bytes);
        put!(out, self.times);
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        // Copy the bytes, because a slice of the reader's buffer would keep the whole file in memory.
        Ok(Self {
            bytes: Bytes::copy_from_slice(&reader.bytes(what)?),
            times: reader.get(what)?,
        })
    }
}
