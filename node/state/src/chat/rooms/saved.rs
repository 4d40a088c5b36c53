//! How checkpoints and snapshots store the rooms. `·` joins consecutive fields, and `[x]` is optional.
//!
//! ```text
//! changes = [marker · closed names · erasures · data · settings · surveys · imports] · rooms · rows · former participants · blocks
//! ```
//!
//! The optional part needs log format 8. Its marker is a number that no list can have as its length.

use std::sync::Arc;

use bytes::BytesMut;
use wiber_protocol::{
    chat::labels::{Json, Settings},
    codec::{Compact, DecodeError, Fixed, Reader, Wire},
    put,
    record::MAX_TOPIC_BYTES,
    wire,
};

use super::{
    ImportPhase, RANGE_BYTES, Room, RoomRow, Rooms,
    closed::ClosedNames,
    erasures::Erasures,
    labels::{data_bytes, settings_bytes},
    pairs::{Pair, Pairs},
};
use crate::{
    chat::participant::Sent,
    journal::{Changes, Journaled},
    mutant::{self, Mutant},
};

const LATER_MARKER: u64 = u64::MAX;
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
    data: Journaled<Arc<str>, Json>,
    settings: Journaled<Pair, Settings>,
    surveyed: Journaled<Arc<str>, u64>,
    imports: Journaled<Arc<str>, ImportPhase>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RoomChanges {
    by_name: Changes<Arc<str>, Room>,
    rows: Changes<Pair, RoomRow>,
    former: Changes<Pair, Sent>,
    blocks: Changes<Pair, u64>,
    later: LaterChanges,
}

/// Empty before log format 8.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct LaterChanges {
    closed: Vec<u64>,
    erasures: Changes<Arc<str>, Erasures>,
    data: Changes<Arc<str>, Json>,
    settings: Changes<Pair, Settings>,
    surveyed: Changes<Arc<str>, u64>,
    imports: Changes<Arc<str>, ImportPhase>,
}

wire! { Compact:
    struct Room { participants, access_index, untracked_end, wiped_end, quiet }
    struct RoomRow { grant, joined_after, joined_index, participant }
    struct LaterChanges { closed as Fixed, erasures, data, settings, surveyed, imports }
}

impl Wire for RoomChanges {
    fn put(&self, out: &mut BytesMut) {
        if self.later != LaterChanges::default() {
            put!(out, LATER_MARKER, self.later);
        }
        put!(out, self.by_name, self.rows, self.former, self.blocks);
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        let mut later = LaterChanges::default();
        let mut ahead = reader.clone();
        if ahead.varint(what)? == LATER_MARKER {
            *reader = ahead;
            later = reader.get(what)?;
        }
        Ok(Self {
            later,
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
            + size_of_val(&*self.later.closed)
            + size_of_val(&*self.later.erasures)
            + size_of_val(&*self.later.data)
            + size_of_val(&*self.later.settings)
            + size_of_val(&*self.later.surveyed)
            + size_of_val(&*self.later.imports)
    }
}

impl SavedRooms {
    pub(crate) fn add(&mut self, changes: RoomChanges) {
        self.by_name.replay(changes.by_name);
        self.rows.replay(changes.rows);
        self.former.replay(changes.former);
        self.blocks.replay(changes.blocks);
        self.closed.replay(changes.later.closed);
        self.erasures.replay(changes.later.erasures);
        self.data.replay(changes.later.data);
        self.settings.replay(changes.later.settings);
        self.surveyed.replay(changes.later.surveyed);
        self.imports.replay(changes.later.imports);
    }

    pub(crate) fn all_as_changes(&self) -> RoomChanges {
        RoomChanges {
            by_name: self.by_name.all_as_changes(),
            rows: self.rows.all_as_changes(),
            former: self.former.all_as_changes(),
            blocks: self.blocks.all_as_changes(),
            later: LaterChanges {
                closed: self.closed.all_as_changes(),
                erasures: self.erasures.all_as_changes(),
                data: self.data.all_as_changes(),
                settings: self.settings.all_as_changes(),
                surveyed: self.surveyed.all_as_changes(),
                imports: self.imports.all_as_changes(),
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
        let of_data = saved.data.iter().map(|(room, data)| data_bytes(room, data));
        let of_labels = of_data.chain(saved.settings.values().map(settings_bytes));
        Self {
            varying_bytes: of_rooms.chain(of_rows).chain(of_erasures).chain(of_labels).sum(),
            by_name: saved.by_name,
            rows: Pairs::new(saved.rows),
            former: Pairs::new(saved.former),
            blocks: Pairs::new(saved.blocks),
            closed: saved.closed,
            erasures: saved.erasures,
            data: saved.data,
            settings: Pairs::new(saved.settings),
            surveyed: saved.surveyed,
            imports: saved.imports,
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
            data: self.data.clone(),
            settings: self.settings.saved.clone(),
            surveyed: self.surveyed.clone(),
            imports: self.imports.clone(),
        }
    }

    pub(crate) fn take_changes(&mut self) -> RoomChanges {
        let mut changes = RoomChanges {
            by_name: self.by_name.take_changes(),
            rows: self.rows.saved.take_changes(),
            former: self.former.saved.take_changes(),
            blocks: self.blocks.saved.take_changes(),
            later: LaterChanges {
                closed: self.closed.take_changes(),
                erasures: self.erasures.take_changes(),
                data: self.data.take_changes(),
                settings: self.settings.saved.take_changes(),
                surveyed: self.surveyed.take_changes(),
                imports: self.imports.take_changes(),
            },
        };
        if mutant::is_broken(Mutant::LeavingNotSaved) {
            changes.rows.retain(|(_, row)| row.is_some());
        }
        if mutant::is_broken(Mutant::SettingsNotSaved) {
            changes.later.settings.clear();
        }
        if mutant::is_broken(Mutant::ClosedNameNotSaved) {
            changes.later.closed.clear();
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
            + self.data.changed_count()
            + self.settings.saved.changed_count()
            + self.surveyed.changed_count()
            + self.imports.changed_count()
    }

    pub(crate) fn encoded_bytes(&self) -> u64 {
        let names =
            self.rows.name_bytes + self.former.name_bytes + self.blocks.name_bytes + self.settings.name_bytes;
        let marks = (self.surveyed.len() + self.imports.len()) * (ROW_BYTES + MAX_TOPIC_BYTES);
        let closed = size_of::<u64>() * self.closed.len();
        (names + self.varying_bytes + closed + marks) as u64 + self.row_count() * ROW_BYTES as u64
    }
}
