//! The data of rooms, and the settings of people.

use std::sync::Arc;

use wiber_protocol::chat::labels::{ChatLabel, Json, Settings};

use super::Rooms;

pub(super) fn data_bytes(room: &str, data: &Json) -> usize {
    room.len() + size_of::<u32>() + data.as_str().len()
}

pub(super) fn settings_bytes(settings: &Settings) -> usize {
    settings.own.as_ref().map_or(0, |own| own.as_str().len())
}

impl Rooms {
    pub fn data(&self, room: &str) -> Option<&Json> {
        self.data.get(room)
    }

    /// Returns `None` for the default settings.
    pub fn settings(&self, chat: &str, person: &str) -> Option<&Settings> {
        self.settings.get(chat, person)
    }

    /// Returns a person's settings in the chats after the named one, sorted.
    pub fn settings_of(
        &self,
        person: &str,
        after: Option<&str>,
    ) -> impl Iterator<Item = (&Arc<str>, &Settings)> {
        let chats = self.settings.with_second(person, after);
        chats.filter_map(move |chat| Some((chat, self.settings(chat, person)?)))
    }

    /// Returns `None` if no row of the chat has a label. `line` is the offset of its last line.
    pub fn label(&self, chat: &Arc<str>, line: Option<u64>) -> Option<ChatLabel> {
        let data = self.data(chat).cloned();
        let has_settings =
            || self.settings_count() > 0 && self.settings.with_first(chat, None).next().is_some();
        (data.is_some() || has_settings()).then(|| ChatLabel {
            topic: chat.clone(),
            line: line.unwrap_or(0),
            data,
        })
    }

    pub(crate) fn settings_count(&self) -> u64 {
        self.settings.saved.len() as u64
    }

    /// Returns whether the data has changed.
    pub(crate) fn set_data(&mut self, room: &Arc<str>, data: Option<&Json>) -> bool {
        if self.data(room) == data {
            return false;
        }
        if let Some(earlier) = self.data.remove(room) {
            self.varying_bytes -= data_bytes(room, &earlier);
        }
        if let Some(data) = data {
            self.varying_bytes += data_bytes(room, data);
            self.data.insert(room.clone(), data.clone());
        }
        true
    }

    /// Returns whether the settings have changed.
    pub(crate) fn set_settings(&mut self, chat: &Arc<str>, person: &Arc<str>, settings: &Settings) -> bool {
        let new = Some(settings).filter(|settings| **settings != Settings::default());
        if self.settings(chat, person) == new {
            return false;
        }
        if let Some(earlier) = self.settings.remove(chat, person) {
            self.varying_bytes -= settings_bytes(&earlier);
        }
        if let Some(settings) = new {
            self.varying_bytes += settings_bytes(settings);
            self.settings.insert(chat, person, settings.clone());
        }
        true
    }
}
