//! Remembers that recovery has removed entries from the end of the log, because those entries might already have been
//! acknowledged.
//!
//! An invalid last frame is either a write that a crash interrupted, or a flushed entry that was damaged later. The two
//! cases look the same in the files (Alagappan and others, "Protocol-Aware Recovery for Consensus-Based Storage", FAST
//! 2018, 3.3.3). So the log removes the frame and reports a [`LostTail`] each time it is opened, until the caller calls
//! `Log::settle_lost_tail`.

use std::io;

use crate::{
    format::{FRAME_HEADER_BYTES, FrameSeed, u64_at},
    scan::{BufferedFile, is_zero_from},
};

/// A range of entries that recovery removed from the log's end. They might have been flushed and acknowledged before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LostTail {
    /// The index of the first removed entry.
    pub from: u64,
    /// An upper bound for the `(term, index)` of the removed entries. The index is `u64::MAX` if the number of entries
    /// is unknown.
    pub last: (u64, u64),
}

impl LostTail {
    pub(crate) const BYTES: usize = 32;

    /// Returns a loss of an unknown number of entries, starting at the index `from`. Their terms are at most `term`.
    pub(crate) fn open_ended(from: u64, term: u64) -> Self {
        Self {
            from,
            last: (term, u64::MAX),
        }
    }

    /// Merges this loss with an `earlier` one, and returns a loss that covers both.
    pub(crate) fn merged_with(self, earlier: Option<Self>) -> Self {
        earlier.map_or(self, |earlier| Self {
            from: self.from.min(earlier.from),
            last: self.last.max(earlier.last),
        })
    }

    /// Encodes which entries were lost from the end of the log. `None` is encoded as zeros.
    pub(crate) fn encode(lost: Option<Self>) -> [u8; Self::BYTES] {
        let words = lost.map_or([0; 4], |lost| [1, lost.from, lost.last.0, lost.last.1]);
        let mut out = [0; Self::BYTES];
        for (place, word) in out.as_chunks_mut::<8>().0.iter_mut().zip(words) {
            place.copy_from_slice(&word.to_le_bytes());
        }
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        (bytes.len() == Self::BYTES && u64_at(bytes, 0) == 1).then(|| Self {
            from: u64_at(bytes, 8),
            last: (u64_at(bytes, 16), u64_at(bytes, 24)),
        })
    }
}

/// Searches from `position` on for the last frame with a valid header, and returns its `(term, index)`. Returns `None`
/// if there is no such frame, or if damage might have destroyed later frames.
pub(crate) fn last_frame(
    window: &mut BufferedFile,
    seed: FrameSeed,
    position: u64,
) -> io::Result<Option<(u64, u64)>> {
    let (mut last, mut end) = (None, position);
    while let Some((at, frame)) = window.next_header(seed, end)? {
        end = at + frame.frame_bytes() as u64;
        last = Some((at, frame));
    }
    let Some((at, frame)) = last.filter(|_| end <= window.size_bytes()) else {
        return Ok(None);
    };
    // Make sure that this frame is really the last. Only zeros may follow it, and its own last 8 bytes must not be all
    // zero. Otherwise, damage could have zeroed the file from inside this frame on, wiping out later frames.
    let last_word = at + (FRAME_HEADER_BYTES as u64 + u64::from(frame.entry_len)).saturating_sub(8);
    let is_certain = is_zero_from(window, end)? && !is_zero_from(window, last_word)?;
    Ok(is_certain.then_some((frame.term, frame.index)))
}
