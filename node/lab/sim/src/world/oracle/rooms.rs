//! A naive model of rooms, blocks, deleted messages and the jobs that announce messages. It keeps every message and
//! every version of each channel, and counts one by one.
//!
//! The reference state only tells it which records were stored, where purges have left a topic's start, and how far a
//! deletion or an erasure in several steps has got.

mod amendments;
mod answers;
mod changes;
mod deliveries;
mod jobs;
mod labels;

use std::collections::{BTreeMap, BTreeSet};

use wiber_protocol::chat::{
    calls::{Action, Amendment, NewMessage},
    conversation::people_of,
    labels::{Json, Settings},
    rooms::{Grant, GrantChange, History, Right, RoomEvent},
};
use wiber_state::State;

pub(crate) use self::amendments::Thread;
use super::{
    Oracle,
    chat::{Verdict, require},
};
use crate::{
    topic_names::{CHANNELS, PEOPLE},
    world::World,
};

/// The model of each of the [`CHANNELS`].
pub(crate) struct Rooms {
    channels: [Channel; CHANNELS.len()],
    /// Whether the queue has its position, so that new messages need a job.
    is_announcing: bool,
    /// Whether deletions need jobs, too.
    has_events: bool,
    /// What the reference state has reported for the current entry.
    events: Vec<RoomEvent>,
}

/// A conversation, a room, or a topic that will become a room.
#[derive(Default)]
pub(crate) struct Channel {
    name: &'static str,
    /// What the clients have sent, and how many of its calls were not refused, by id.
    sent: BTreeMap<String, (NewMessage, u64)>,
    /// The edits and reactions that the clients have asked for, by id.
    amendments: BTreeMap<String, Amendment>,
    /// The changes of participants that the backend has asked for.
    additions: Vec<(String, GrantChange)>,
    /// An edit or a reaction that the state still has, although its message is gone.
    orphan: Option<u64>,
    /// All records from offset 1 on, also the deleted ones.
    messages: Vec<Message>,
    /// The ids of the applied changes to the topic.
    changes: BTreeSet<String>,
    /// Whether a deletion of the topic is still removing participants.
    is_deleting: bool,
    /// The offset of the newest notice that has deleted several messages.
    erasure: Option<u64>,
    /// The people whose messages such notices have deleted.
    erased: BTreeSet<String>,
    /// The first offset that the queue has not passed, while any waits.
    position: Option<u64>,
    /// Jobs have told of the loss of all records below this offset.
    emptied_below: u64,
    now: Version,
    /// Oldest first, each with its log entry. An entry can have several.
    versions: Vec<(u64, Version)>,
}

#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent facts")]
struct Message {
    id: String,
    /// `None` for the notice of a deletion.
    sender: Option<String>,
    is_quiet: bool,
    /// Whether the message moved its sender's marker. A plain publish does not.
    is_own: bool,
    is_in_room: bool,
    /// The target and the action of an edit or a reaction.
    amends: Option<(u64, Action)>,
    /// The offset of the notice that has deleted the message, or its target.
    notice: Option<u64>,
    job: Job,
    /// How many notices have named the message, and have not had their job for it.
    untold_notices: u64,
    /// Whether a job has told of its deletion, or it was gone before the queue had events.
    is_told_gone: bool,
}

impl Message {
    fn target(&self) -> Option<u64> {
        self.amends.as_ref().map(|(target, _)| *target)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Job {
    Unwanted,
    Due,
    Stored,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Version {
    is_room: bool,
    exists: bool,
    /// The newest offset when the topic was last deleted.
    deleted: u64,
    /// The stored offsets are `trimmed + 1..=end`, without the deleted messages.
    trimmed: u64,
    end: u64,
    /// A room's participants, or the two people of a conversation.
    seats: BTreeMap<String, Seat>,
    /// The people of a conversation who block the other one.
    blockers: BTreeSet<String>,
    data: Option<Json>,
    settings: BTreeMap<String, Settings>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Seat {
    grant: Grant,
    joined_after: u64,
    read: u64,
}

impl Version {
    /// Everybody's tokens grant all rights.
    fn permits(&self, person: &str, right: Right) -> bool {
        if self.is_room {
            return (self.seats.get(person)).is_some_and(|seat| seat.grant.allow.has(right));
        }
        !matches!(right, Right::Publish | Right::Presence) || !self.is_blocked(person)
    }

    fn is_blocked(&self, person: &str) -> bool {
        self.blockers.iter().any(|blocker| blocker != person)
    }

    /// Returns whether a person with `right` may see the record at `offset`.
    fn shows(&self, person: &str, right: Right, offset: u64) -> bool {
        let covers = |seat: &Seat| {
            offset > seat.joined_after
                || seat.grant.history == History::All && seat.grant.allow.has(Right::History)
        };
        self.permits(person, right) && self.seats.get(person).is_none_or(covers)
    }

    fn stores(&self, offset: u64, message: &Message) -> bool {
        message.target().unwrap_or(offset) > self.trimmed
            && message.notice.is_none_or(|notice| notice > self.end)
    }
}

impl Channel {
    fn new(name: &'static str) -> Self {
        let mut channel = Self {
            name,
            ..Self::default()
        };
        channel.reset_seats();
        channel.save(0);
        channel
    }

    fn reset_seats(&mut self) {
        let seat = Seat {
            grant: Grant::default(),
            joined_after: 0,
            read: 0,
        };
        let people = people_of(self.name).into_iter().flatten();
        self.now.seats = people.map(|person| (person.to_string(), seat)).collect();
    }

    fn save(&mut self, index: u64) {
        let Version { settings, seats, .. } = &mut self.now;
        settings.retain(|person, own| seats.contains_key(person) && *own != Settings::default());
        if self.versions.last().is_none_or(|(_, last)| *last != self.now) {
            self.versions.push((index, self.now.clone()));
        }
    }

    /// Returns the version after the entry `floor`, and all later ones, each with its entry.
    fn history_since(&self, floor: u64) -> &[(u64, Version)] {
        &self.versions[self.versions.partition_point(|(index, _)| *index <= floor) - 1..]
    }

    fn since(&self, floor: u64) -> impl Iterator<Item = &Version> + Clone {
        self.history_since(floor).iter().map(|(_, version)| version)
    }

    fn at(&self, index: u64) -> &Version {
        &self.history_since(index)[0].1
    }

    fn between(&self, after: u64, last: u64) -> impl DoubleEndedIterator<Item = (u64, &Message)> {
        (after..last).filter_map(|at| Some((at + 1, self.messages.get(usize::try_from(at).ok()?)?)))
    }

    /// Returns the records in `after + 1..=last` that `version` has not deleted.
    fn stored<'a>(
        &'a self,
        version: &'a Version,
        after: u64,
        last: u64,
    ) -> impl DoubleEndedIterator<Item = (u64, &'a Message)> {
        (self.between(after, last)).filter(|(offset, message)| version.stores(*offset, message))
    }

    fn message(&self, offset: u64) -> Result<&Message, String> {
        let found = self.between(offset.saturating_sub(1), offset).next();
        Ok(found
            .ok_or_else(|| format!("offset {offset} was never stored"))?
            .1)
    }

    fn message_mut(&mut self, offset: u64) -> Option<&mut Message> {
        self.messages
            .get_mut(usize::try_from(offset.checked_sub(1)?).ok()?)
    }

    fn compare(&self, state: &State, index: u64) -> Verdict {
        let (model, topic) = (self.at(index), state.topics.existing(self.name));
        let found = (state.rooms.is_room(self.name), topic.map(|of| of.high_watermark));
        require(
            found == (model.is_room, model.exists.then_some(model.end)),
            || format!("being a room and the end are {found:?}"),
        )?;
        self.compare_labels(model, state)?;
        for person in PEOPLE {
            let found = state.rooms.participation(self.name, person).map(|row| Seat {
                grant: row.grant,
                joined_after: row.joined_after,
                read: row.read,
            });
            require(
                found.as_ref() == model.seats.get(person).filter(|_| model.is_room),
                || format!("the participant {person} is {found:?}"),
            )?;
        }
        if let Some(people) = people_of(self.name) {
            let found = (
                state.rooms.blocks_in(self.name),
                topic.map_or([0; 2], wiber_state::Topic::markers),
            );
            let blocks = people.each_ref().map(|person| model.blockers.contains(&**person));
            require(
                found == (blocks, people.map(|person| model.seats[&*person].read)),
                || format!("the blocks and markers are {found:?}"),
            )?;
        }
        let Some(topic) = topic else { return Ok(()) };
        (self.between(model.trimmed, model.end)).try_for_each(|(offset, message)| {
            match (
                topic.next_stored(offset) == Some(offset),
                model.stores(offset, message),
            ) {
                // The leader deletes orphans in later entries.
                (true, false) if message.amends.is_none() => {
                    Err(format!("the deleted message at {offset} is still stored"))
                }
                (false, true) => Err(format!("the message at {offset} is lost")),
                _ => Ok(()),
            }
        })
    }
}

impl Default for Rooms {
    fn default() -> Self {
        Self {
            channels: CHANNELS.map(Channel::new),
            is_announcing: false,
            has_events: false,
            events: Vec::new(),
        }
    }
}

impl Rooms {
    fn find(&mut self, name: &str) -> Option<&mut Channel> {
        self.channels.iter_mut().find(|channel| channel.name == name)
    }

    pub(crate) fn channel(&mut self, name: &str) -> &mut Channel {
        self.find(name).expect("people talk only in the listed channels")
    }

    /// Compares a node, which has applied the entry `index`, with the model.
    pub(super) fn compare(&self, world: &World, who: &str, state: &State, index: u64) {
        for channel in &self.channels {
            if let Err(text) = channel.compare(state, index) {
                let (name, model) = (channel.name, channel.at(index));
                world.fail(format!(
                    "in {name} on {who} after entry {index}, {text}; the log gives {model:?}"
                ));
            }
        }
    }
}

impl Oracle {
    pub(crate) fn with_rooms<T>(&self, what: impl FnOnce(&mut Rooms) -> T) -> T {
        what(&mut self.0.lock().rooms)
    }
}
