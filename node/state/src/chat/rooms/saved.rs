//! How checkpoints and snapshots store the rooms. `·` joins consecutive fields, and `[x]` is optional.
//!
//! ```text
//! changes = [marker · closed names · erasures] · rooms · rows · former participants · blocks
//! ```
//!
//! The optional part needs log format 8. Its marker is a number that no list can have as its length.

use std::sync::Arc;

use bytes::BytesMut;
use wiber_protocol::{
    codec::{Compact, DecodeError, Fixed, Reader, Wire},
    put, wire,
};

use super::{
    RANGE_BYTES, Room, RoomRow, Rooms,
    closed::ClosedNames,
    erasures::Erasures,
    pairs::{Pair, Pairs},
};
use crate::{
    chat::participant::Sent,
    journal::{Changes, Journaled},
    mutant::{self, Mutant},
};

const DELETIONS_MARKER: u64 = u64::MAX;
/// A generous size of a saved row without its names.
const ROW_BYTES: usize = 40;

/// The saved form of [`Rooms`].
#[derive(Default)]
pub(crate) struct SavedRooms {
    by_name: Journaled<Arc<str>, Room>,
    rows: Journaled<Pair, RoomRow>,
    former: Journaled<Pair, Sent>,
    blocks: Journaled<Pair, u64>,
    closed: ClosedNames,
    erasures: Journaled<Arc<str>, Erasures>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RoomChanges {
    by_name: Changes<Arc<str>, Room>,
    rows: Changes<Pair, RoomRow>,
    former: Changes<Pair, Sent>,
    blocks: Changes<Pair, u64>,
    deletions: DeletionChanges,
}

/// Empty before log format 8.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct DeletionChanges {
    closed: Vec<u64>,
    erasures: Changes<Arc<str>, Erasures>,
}

wire! { Compact:
    struct Room { participants, access_index, untracked_end, wiped_end, quiet }
    struct RoomRow { grant, joined_after, joined_index, participant }
    struct DeletionChanges { closed as Fixed, erasures }
}

impl Wire for RoomChanges {
    fn put(&self, out: &mut BytesMut) {
        if self.deletions != DeletionChanges::default() {
            put!(out, DELETIONS_MARKER, self.deletions);
        }
        put!(out, self.by_name, self.rows, self.former, self.blocks);
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        let mut deletions = DeletionChanges::default();
        let mut ahead = reader.clone();
        if ahead.varint(what)? == DELETIONS_MARKER {
            *reader = ahead;
            deletions = reader.get(what)?;
        }
        Ok(Self {
            deletions,
            by_name: reader.get(what)?,
            rows: reader.get(what)?,
            former: reader.get(what)?,
            blocks: reader.get(what)?,
        })
    }
}

impl RoomChanges {
    /// Returns the approximate memory use in bytes.
    pub(crate) fn size_bytes(&self) -> usize {
        size_of_val(&*self.by_name)
            + size_of_val(&*self.rows)
            + size_of_val(&*self.former)
            + size_of_val(&*self.blocks)
            + size_of_val(&*self.deletions.closed)
            + size_of_val(&*self.deletions.erasures)
    }
}

impl SavedRooms {
    pub(crate) fn add(&mut self, changes: RoomChanges) {
        self.by_name.replay(changes.by_name);
        self.rows.replay(changes.rows);
        self.former.replay(changes.former);
        self.blocks.replay(changes.blocks);
        self.closed.replay(changes.deletions.closed);
        self.erasures.replay(changes.deletions.erasures);
    }

    pub(crate) fn all_as_changes(&self) -> RoomChanges {
        RoomChanges {
            by_name: self.by_name.all_as_changes(),
            rows: self.rows.all_as_changes(),
            former: self.former.all_as_changes(),
            blocks: self.blocks.all_as_changes(),
            deletions: DeletionChanges {
                closed: self.closed.all_as_changes(),
                erasures: self.erasures.all_as_changes(),
            },
        }
    }
}

impl Rooms {
    pub(crate) fn new(saved: SavedRooms) -> Self {
        let of_rooms =
            (saved.by_name.iter()).map(|(name, room)| name.len() + RANGE_BYTES * room.quiet.offsets.len());
        let of_rows = saved
            .rows
            .values()
            .map(|row| RANGE_BYTES * row.participant.range_count());
        let of_erasures = (saved.erasures.iter()).map(|(name, erasures)| erasures.encoded_bytes(name));
        Self {
            varying_bytes: of_rooms.chain(of_rows).chain(of_erasures).sum(),
            by_name: saved.by_name,
            rows: Pairs::new(saved.rows),
            former: Pairs::new(saved.former),
            blocks: Pairs::new(saved.blocks),
            closed: saved.closed,
            erasures: saved.erasures,
        }
    }

    pub(crate) fn saved(&self) -> SavedRooms {
        SavedRooms {
            by_name: self.by_name.clone(),
            rows: self.rows.saved.clone(),
            former: self.former.saved.clone(),
            blocks: self.blocks.saved.clone(),
            closed: self.closed.clone(),
            erasures: self.erasures.clone(),
        }
    }

    pub(crate) fn take_changes(&mut self) -> RoomChanges {
        let mut changes = RoomChanges {
            by_name: self.by_name.take_changes(),
            rows: self.rows.saved.take_changes(),
            former: self.former.saved.take_changes(),
            blocks: self.blocks.saved.take_changes(),
            deletions: DeletionChanges {
                closed: self.closed.take_changes(),
                erasures: self.erasures.take_changes(),
            },
        };
        if mutant::is_broken(Mutant::LeavingNotSaved) {
            changes.rows.retain(|(_, row)| row.is_some());
        }
        if mutant::is_broken(Mutant::ClosedNameNotSaved) {
            changes.deletions.closed.clear();
        }
        changes
    }

    pub(crate) fn changed_count(&self) -> usize {
        self.by_name.changed_count()
            + self.rows.saved.changed_count()
            + self.former.saved.changed_count()
            + self.blocks.saved.changed_count()
            + self.closed.changed_count()
            + self.erasures.changed_count()
    }

    pub(crate) fn encoded_bytes(&self) -> u64 {
        let names = self.rows.name_bytes + self.former.name_bytes + self.blocks.name_bytes;
        let closed = size_of::<u64>() * self.closed.len();
        (names + self.varying_bytes + closed) as u64 + self.row_count() * ROW_BYTES as u64
    }
}
