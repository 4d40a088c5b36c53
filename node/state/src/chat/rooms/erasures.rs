//! What a room remembers of the messages that were erased without a notice of their own.

use std::sync::Arc;

use wiber_protocol::{
    codec::{Compact, Fixed},
    wire,
};

use super::{Rooms, closed::hash_of};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Erasures {
    /// The offset of the newest notice of an erasure.
    notice: u64,
    /// The hashes of the erased people's names, sorted.
    authors: Vec<u64>,
}

wire! { Compact: struct Erasures { notice, authors as Fixed } }

impl Erasures {
    /// Returns a generous size of the saved form.
    pub(super) fn encoded_bytes(&self, room: &str) -> usize {
        room.len() + size_of::<Self>() + size_of_val(&*self.authors)
    }

    pub(super) fn is_consistent(&self, high_watermark: u64) -> bool {
        self.notice <= high_watermark && self.authors.is_sorted_by(|one, next| one < next)
    }
}

impl Rooms {
    /// Returns the `author` of [`wiber_protocol::chat::op::Erasure`].
    pub fn author_hash(person: &str) -> u64 {
        hash_of(person)
    }

    /// Returns the offset of a room's newest notice of an erasure. A reader below it may have kept erased messages.
    pub fn erasure_notice(&self, room: &str) -> Option<u64> {
        Some(self.erasures.get(room)?.notice)
    }

    /// Returns whether a participant may have sent a message after the offset `seen` that was erased without a notice of
    /// its own.
    pub fn may_have_erased(&self, name: &str, person: &str, seen: u64) -> bool {
        let was_erased = |erasures: &Erasures| erasures.authors.binary_search(&hash_of(person)).is_ok();
        if !self.erasures.get(name).is_some_and(was_erased) {
            return false;
        }
        // An erasure deletes only what a person wrote before they left.
        let found = self.get(name).zip(self.rows.get(name, person));
        found.is_some_and(|(room, row)| seen < room.wiped_end.min(row.joined_after))
    }

    /// Notes that the notice at the offset `notice` deletes messages of `author`.
    pub(crate) fn note_erasure(&mut self, name: &Arc<str>, notice: u64, author: u64) {
        let earlier = self.erasures.remove(name);
        self.varying_bytes -= earlier.as_ref().map_or(0, |earlier| earlier.encoded_bytes(name));
        let mut erasures = earlier.unwrap_or_default();
        erasures.notice = notice;
        if let Err(at) = erasures.authors.binary_search(&author) {
            erasures.authors.insert(at, author);
        }
        self.varying_bytes += erasures.encoded_bytes(name);
        self.erasures.insert(name.clone(), erasures);
    }
}
