//! Checks the data of rooms and the settings of people: in the state, in lists, and in the news.

use wiber_protocol::chat::{conversation::Conversation, rooms::Right, update::ChatUpdate};
use wiber_state::{State, mutant};

use super::{Channel, Rooms, Verdict, Version, require};
use crate::topic_names::PEOPLE;

impl Channel {
    pub(super) fn update(&mut self, update: &ChatUpdate) -> Verdict {
        match update {
            ChatUpdate::RoomData(data) => {
                self.end_deletion();
                self.now.is_room = true;
                self.now.exists = true;
                self.now.data.clone_from(data);
            }
            ChatUpdate::Set { person, change } => {
                let has_row =
                    self.now.seats.contains_key(&**person) && self.now.permits(person, Right::Subscribe);
                require(has_row && self.now.exists, || {
                    format!("{person} sets {change:?} without a row")
                })?;
                let settings = self.now.settings.entry(person.to_string()).or_default();
                *settings = settings.with(change, self.now.end);
            }
            _ => {}
        }
        Ok(())
    }

    pub(super) fn compare_labels(&self, model: &Version, state: &State) -> Verdict {
        let data = state.rooms.data(self.name);
        require(data == model.data.as_ref(), || {
            format!("the room's data is {data:?}")
        })?;
        PEOPLE.into_iter().try_for_each(|person| {
            let found = state.rooms.settings(self.name, person);
            require(found == model.settings.get(person), || {
                format!("the settings of {person} are {found:?}")
            })
        })
    }

    /// Returns whether a person's row must be hidden, and whether it may be. It is free once all messages that have ended
    /// its hiding are deleted.
    pub(super) fn hiding(&self, at: &Version, person: &str) -> (bool, bool) {
        let Some(end) = at.settings.get(person).and_then(|settings| settings.hidden_at) else {
            return (false, false);
        };
        (
            self.between(end, at.end).all(|(_, of)| of.is_quiet),
            self.stored(at, end, at.end).all(|(_, of)| of.is_quiet),
        )
    }

    /// Returns the least and the most that a row with `unread` messages adds to the person's total.
    pub(super) fn share_of_total(&self, at: &Version, person: &str, unread: u64) -> (u64, u64) {
        let is_muted = at.settings.get(person).is_some_and(|settings| settings.muted);
        let (must_hide, may_hide) = self.hiding(at, person);
        (
            unread * u64::from(!is_muted && !may_hide),
            unread * u64::from(!is_muted && !must_hide),
        )
    }

    pub(super) fn has_labels(&self, at: &Version, person: &str, row: &Conversation) -> bool {
        let settings = at.settings.get(person).cloned().unwrap_or_default();
        let (must_hide, may_hide) = self.hiding(at, person);
        row.data == at.data
            && row.muted == settings.muted
            && row.own == settings.own
            && if row.hidden { may_hide } else { !must_hide }
    }
}

impl Rooms {
    /// Drops as many settings as one step of an erasure does, after it has taken the person out of some rooms.
    pub(super) fn erase_settings(&mut self, person: &str) {
        let most = if mutant::has_tiny_steps() { 1 } else { usize::MAX };
        let has_settings = |channel: &&mut Channel| {
            channel.now.settings.contains_key(person) && channel.now.seats.contains_key(person)
        };
        let mut channels: Vec<_> = self.channels.iter_mut().filter(has_settings).collect();
        channels.sort_by_key(|channel| channel.name);
        for channel in channels.into_iter().take(most) {
            channel.now.settings.remove(person);
        }
    }
}
