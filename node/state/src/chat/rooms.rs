//! The rooms, their participants, and who blocks whom.
//!
//! A message in a room changes at most the room and its sender's row. So nothing here is sorted by activity: a person's
//! list is put in order when somebody asks for it.

mod closed;
mod directory;
mod erasures;
mod imports;
mod labels;
mod pairs;
mod saved;
mod senders;

use std::{ops::Range, sync::Arc};

use wiber_protocol::chat::{
    conversation::{people_of, side_of},
    labels::{Json, Settings},
    rooms::{Access, Grant, Participation},
};

pub use self::imports::ImportPhase;
pub(crate) use self::saved::{RoomChanges, SavedRooms};
use self::{closed::ClosedNames, erasures::Erasures, pairs::Pairs};
use crate::{
    Invariant, Topics,
    chat::participant::{Participant, Quiet, Ranges, Sent},
    invariant::CheckResult,
    journal::Journaled,
    mutant::{self, Mutant},
};

/// A generous size of one saved range of offsets.
const RANGE_BYTES: usize = 12;

/// A room. Before log format 8 it outlives its topic, so that the name stays closed to tokens.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Room {
    pub participants: u64,
    /// The log entry of the last change that may have taken somebody's access away.
    pub access_index: u64,
    /// The senders of the messages up to this offset are unknown. `None` until the topic's first participant joins.
    pub untracked_end: Option<u64>,
    /// An erasure has deleted messages up to this offset, and their senders are forgotten.
    pub wiped_end: u64,
    pub quiet: Quiet,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RoomRow {
    pub grant: Grant,
    /// The room's newest offset, and the log entry, when the person joined.
    pub joined_after: u64,
    pub joined_index: u64,
    pub participant: Participant,
}

impl RoomRow {
    pub(crate) fn participation(&self) -> Participation {
        let own = self
            .participant
            .own_messages()
            .into_iter()
            .flat_map(Ranges::exact);
        Participation {
            grant: self.grant,
            joined_after: self.joined_after,
            read: self.participant.read,
            own: own.map(|run| (run.start, run.end)).collect(),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rooms {
    by_name: Journaled<Arc<str>, Room>,
    /// By room and person.
    pub(crate) rows: Pairs<RoomRow>,
    /// Where people who are not in a room have written in it, by room and person. A late repeat after a return, and the
    /// erasure of their messages, search these offsets.
    pub(crate) former: Pairs<Sent>,
    /// By the blocked person and the blocker. The value is the log entry that added the block.
    pub(crate) blocks: Pairs<u64>,
    /// The names of deleted rooms, from log format 8 on. A name stays here when its room is founded again.
    closed: ClosedNames,
    /// By room, from log format 8 on.
    erasures: Journaled<Arc<str>, Erasures>,
    /// By room. This field and the next three are empty before log format 8.
    data: Journaled<Arc<str>, Json>,
    /// By conversation or room, and person. Default settings have no row.
    pub(crate) settings: Pairs<Settings>,
    /// The offset up to which the [senders] of a room are surveyed.
    surveyed: Journaled<Arc<str>, u64>,
    imports: Journaled<Arc<str>, ImportPhase>,
    /// The size of the rooms' names, of all ranges of offsets, of the erasures and of the labels.
    varying_bytes: usize,
}

impl Rooms {
    /// Returns the number of rooms, participants, former participants, blocks and settings. They share one limit.
    pub fn row_count(&self) -> u64 {
        (self.by_name.len() + self.rows.saved.len() + self.former.saved.len() + self.blocks.saved.len())
            as u64
            + self.settings_count()
    }

    pub fn participant_count(&self) -> u64 {
        self.rows.saved.len() as u64
    }

    pub(crate) fn block_count(&self) -> u64 {
        self.blocks.saved.len() as u64
    }

    /// Returns whether no topic has ever been a room, and nobody blocks anybody.
    pub fn is_empty(&self) -> bool {
        self.row_count() == self.settings_count() && self.closed.len() == 0
    }

    /// Returns whether `name` is a room, or has ever been one.
    pub fn is_room(&self, name: &str) -> bool {
        self.by_name.contains_key(name) || self.closed.contains(name)
    }

    /// Returns whether `name` is that of a deleted room, of which nothing else is left.
    pub(crate) fn is_only_closed(&self, name: &str) -> bool {
        self.closed.contains(name) && !self.by_name.contains_key(name)
    }

    /// Returns a room, unless only its closed name is left.
    pub(crate) fn get(&self, name: &str) -> Option<&Room> {
        self.by_name.get(name)
    }

    /// Returns the rooms after the named one with their numbers of participants, sorted. Their topics may be deleted.
    pub fn after(&self, name: &str) -> impl Iterator<Item = (&Arc<str>, u64)> {
        use std::ops::Bound::{Excluded, Unbounded};
        let later = self.by_name.range::<str, _>((Excluded(name), Unbounded));
        later.map(|(name, room)| (name, room.participants))
    }

    /// Returns the number of a room's participants, or `None` for another topic.
    pub fn size_of(&self, room: &str) -> Option<u64> {
        let size = self.get(room).map(|room| room.participants);
        size.or_else(|| self.closed.contains(room).then_some(0))
    }

    pub fn participation(&self, room: &str, person: &str) -> Option<Participation> {
        self.rows.get(room, person).map(RoomRow::participation)
    }

    /// Returns a room's participants after the named one, sorted.
    pub fn participants(
        &self,
        room: &str,
        after: Option<&str>,
    ) -> impl Iterator<Item = (&Arc<str>, Participation)> {
        (self.rows.with_first(room, after)).map(|(person, row)| (person, row.participation()))
    }

    /// Returns a person's rooms after the named one, sorted.
    pub fn of_person(&self, person: &str, after: Option<&str>) -> impl Iterator<Item = &Arc<str>> {
        self.rows.with_second(person, after)
    }

    /// Returns the rooms that a person is not in and may have written in, with the offsets to search.
    pub fn left_behind(&self, person: &str) -> impl Iterator<Item = (&Arc<str>, Range<u64>)> {
        let rooms = self.former.with_second(person, None);
        rooms.filter_map(|room| Some((room, self.former.get(room, person)?.offsets())))
    }

    /// Returns the offsets at which a person may have written in a room, or `None` for another topic.
    pub(crate) fn offsets_sent_by(&self, name: &str, person: &str) -> Option<Range<u64>> {
        let wiped_end = self.get(name)?.wiped_end;
        let Some(row) = self.rows.get(name, person) else {
            return Some(self.former.get(name, person).map_or(0..0, |sent| sent.offsets()));
        };
        // The person may have returned after an erasure. The search for a late repeat must still reach its notices.
        let sent = match wiped_end.min(row.joined_after) {
            0 => row.participant.sent,
            wiped => Sent::any_up_to(wiped.max(row.participant.sent.last)),
        };
        Some(sent.offsets())
    }

    /// Returns whether a person is in any room or block, or has settings.
    pub fn names(&self, person: &str) -> bool {
        self.rows.count_with_second(person)
            + self.blocks.count_with_second(person)
            + self.settings.count_with_second(person)
            > 0
            || self.blocks.with_first(person, None).next().is_some()
    }

    /// Returns whom `person` blocks after the named one, sorted.
    pub fn blocked_by(&self, person: &str, after: Option<&str>) -> impl Iterator<Item = &Arc<str>> {
        self.blocks.with_second(person, after)
    }

    /// Returns all blocks after the named one, sorted, as the blocked person and the blocker.
    pub fn blocks_after(&self, other: &str, blocker: &str) -> impl Iterator<Item = &(Arc<str>, Arc<str>)> {
        use std::ops::Bound::{Excluded, Unbounded};
        let later = self
            .blocks
            .saved
            .range((Excluded((other.into(), blocker.into())), Unbounded));
        later.map(|(pair, _)| pair)
    }

    pub fn blocks(&self, blocker: &str, other: &str) -> bool {
        self.blocks.get(other, blocker).is_some()
    }

    /// Returns, for each side of a conversation in any spelling, whether that person blocks the other one.
    pub fn blocks_in(&self, topic: &str) -> [bool; 2] {
        let people = (!self.blocks.saved.is_empty())
            .then(|| people_of(topic))
            .flatten();
        people.map_or([false; 2], |[one, other]| {
            [self.blocks(&one, &other), self.blocks(&other, &one)]
        })
    }

    pub fn access(&self, topic: &str, person: &str) -> Access {
        if self.is_room(topic) {
            let row = self.rows.get(topic, person);
            return row.map_or(Access::Outsider, |row| row.grant.access(row.joined_after));
        }
        let blocks = self.blocks_in(topic);
        let side = blocks.contains(&true).then(|| side_of(topic, person));
        side.flatten().map_or(Access::PLAIN, |side| Access::ByToken {
            is_blocked: blocks[1 - side],
            is_blocking: blocks[side],
        })
    }

    /// Changes a room, which is created if it is missing.
    pub(crate) fn edit(&mut self, name: &Arc<str>, change: impl FnOnce(&mut Room)) {
        if !self.by_name.contains_key(name) {
            self.varying_bytes += name.len();
            self.by_name.insert(name.clone(), Room::default());
        }
        self.by_name.edit(name, |room| {
            self.varying_bytes -= RANGE_BYTES * room.quiet.offsets.len();
            change(room);
            self.varying_bytes += RANGE_BYTES * room.quiet.offsets.len();
        });
    }

    /// Reduces a room without participants and former participants to its closed name.
    pub(crate) fn close(&mut self, name: &Arc<str>) {
        let Some(room) = self.by_name.remove(name) else {
            return;
        };
        self.varying_bytes -= name.len() + RANGE_BYTES * room.quiet.offsets.len();
        self.set_data(name, None);
        self.surveyed.remove(name);
        if let Some(erasures) = self.erasures.remove(name) {
            self.varying_bytes -= erasures.encoded_bytes(name);
        }
        if !mutant::is_broken(Mutant::DeletedRoomOpens) {
            self.closed.insert(name);
        }
    }

    /// Changes a participant's row. Returns `None` for anybody else.
    pub(crate) fn edit_row<T>(
        &mut self,
        room: &Arc<str>,
        person: &Arc<str>,
        change: impl FnOnce(&mut RoomRow) -> T,
    ) -> Option<T> {
        self.rows.saved.edit(&(room.clone(), person.clone()), |row| {
            self.varying_bytes -= RANGE_BYTES * row.participant.range_count();
            let result = change(row);
            self.varying_bytes += RANGE_BYTES * row.participant.range_count();
            result
        })
    }

    /// Adds a person who is not in the room, whose newest offset is `end`.
    pub(crate) fn join(
        &mut self,
        room: &Arc<str>,
        person: &Arc<str>,
        grant: Grant,
        (end, log_index): (u64, u64),
    ) {
        let mut untracked_end = 0;
        self.edit(room, |room| {
            room.participants += 1;
            untracked_end = *room.untracked_end.get_or_insert(end);
        });
        let sent = (self.former.remove(room, person)).unwrap_or(Sent::any_up_to(untracked_end));
        let row = RoomRow {
            grant,
            joined_after: end,
            joined_index: log_index,
            participant: Participant::new(end, sent),
        };
        let room = self.by_name.get_key_value(room).map_or(room, |(known, _)| known);
        self.rows.insert(room, person, row);
    }

    /// Returns whether the person was in the room.
    pub(crate) fn leave(&mut self, room: &Arc<str>, person: &Arc<str>, log_index: u64) -> bool {
        let Some(RoomRow { participant, .. }) = self.rows.remove(room, person) else {
            return false;
        };
        self.varying_bytes -= RANGE_BYTES * participant.range_count();
        if participant.sent.last > 0 {
            self.former.insert(room, person, participant.sent);
        }
        self.edit(room, |room| {
            room.participants -= u64::from(!mutant::is_invariant_broken(Invariant::Rooms));
            room.access_index = log_index;
        });
        true
    }

    /// Notes a message that the backend has published in the name of somebody who is not in the room.
    pub(crate) fn note_outside_message(
        &mut self,
        room: &Arc<str>,
        person: &Arc<str>,
        offset: u64,
        may_add: bool,
    ) {
        let key = (room.clone(), person.clone());
        if self.former.saved.edit(&key, |sent| sent.add(offset)).is_none()
            && let Some(untracked_end) = self
                .get(room)
                .and_then(|room| room.untracked_end)
                .filter(|_| may_add)
        {
            let mut sent = Sent::any_up_to(untracked_end);
            sent.add(offset);
            self.former.insert(room, person, sent);
        }
    }

    /// Forgets that a former participant has written below the offset `below`.
    pub(crate) fn forget_messages(&mut self, room: &Arc<str>, person: &Arc<str>, below: u64) {
        if let Some(Sent { first, last }) = self.former.remove(room, person).filter(|sent| sent.last >= below)
        {
            self.former.insert(
                room,
                person,
                Sent {
                    first: first.max(below),
                    last,
                },
            );
        }
    }

    /// Adds or drops a block. Returns whether that has changed anything.
    pub(crate) fn set_block(
        &mut self,
        blocker: &Arc<str>,
        other: &Arc<str>,
        holds: bool,
        log_index: u64,
    ) -> bool {
        let is_change = self.blocks(blocker, other) != holds;
        if is_change && holds {
            self.blocks.insert(other, blocker, log_index);
        } else if is_change {
            self.blocks.remove(other, blocker);
        }
        is_change
    }

    pub(crate) fn check(&self, topics: &Topics) -> CheckResult {
        let end = |room: &str| topics.existing(room).map(|topic| topic.high_watermark);
        for (name, room) in self.by_name.iter() {
            let holds = room.participants == self.rows.with_first(name, None).count() as u64
                && room.quiet.offsets.is_consistent(end(name).unwrap_or(0))
                && room.untracked_end <= end(name)
                && room.wiped_end <= end(name).unwrap_or(0);
            Invariant::Rooms.require(holds, &[name])?;
        }
        for ((room, person), row) in self.rows.saved.iter() {
            let holds = self.by_name.contains_key(room)
                && self.former.get(room, person).is_none()
                && row.joined_after <= row.participant.read
                && end(room).is_some_and(|end| row.participant.is_consistent(end));
            Invariant::Rooms.require(holds, &[room, person])?;
        }
        for ((room, person), sent) in self.former.saved.iter() {
            Invariant::Rooms.require(
                self.by_name.contains_key(room) && end(room) >= Some(sent.last),
                &[room, person],
            )?;
        }
        for (room, erasures) in self.erasures.iter() {
            let holds =
                self.by_name.contains_key(room) && end(room).is_some_and(|end| erasures.is_consistent(end));
            Invariant::Rooms.require(holds, &[room])?;
        }
        for room in self.data.keys().chain(self.surveyed.keys()) {
            Invariant::Rooms.require(self.by_name.contains_key(room), &[room])?;
        }
        for (chat, person) in self.settings.saved.keys() {
            let is_in_chat = self.rows.get(chat, person).is_some() || side_of(chat, person).is_some();
            Invariant::Rooms.require(is_in_chat && end(chat).is_some(), &[chat, person])?;
        }
        for chat in self.imports.keys() {
            Invariant::Rooms.require(end(chat).is_some(), &[chat])?;
        }
        Invariant::Rooms.require(self.closed.is_consistent(), &[])?;
        Invariant::Rooms.require(*self == Self::new(self.saved()), &[])
    }
}
