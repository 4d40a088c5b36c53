//! Applies the changes of rooms' data and of people's settings, and hands the other updates on.

use std::sync::Arc;

use wiber_protocol::{
    chat::{
        conversation::side_of,
        labels::{Json, LabelEvent, Settings, SettingsChange},
        op::{ChatOutcome, ChatRefusal},
        rooms::{Right, RoomChange},
        update::ChatUpdate,
    },
    record::Record,
    rpc::PublishOutcome,
};

use super::rooms::{Changed, require};
use crate::{State, Topic, format_refusal};

/// Settings may have 1/n of the rows, so that users leave room for blocks and for the backend's rooms. This is n.
const SETTINGS_SHARE: u64 = 4;

impl State {
    pub(in crate::apply) fn apply_chat_update(
        &mut self,
        record: &Record,
        update: &ChatUpdate,
    ) -> PublishOutcome {
        if let Some(refusal) = format_refusal(record, self.format.number) {
            return refusal;
        }
        let name = &record.topic;
        if self.sweeps.is_deleting(name) || self.restores.is_restoring(name) {
            return PublishOutcome::TopicBusy;
        }
        let changed = match update {
            ChatUpdate::RoomData(data) => self.set_room_data(name, data.as_ref()),
            ChatUpdate::Set { person, change } => self.change_settings(name, person, change),
            ChatUpdate::AnnounceEvents => self.begin_announcing(name).map(|_| {
                let is_new = !self.app_queues.has_events(name);
                if is_new {
                    self.app_queues.begin_events(name, self.now().log_index);
                }
                is_new
            }),
            ChatUpdate::Senders {
                created,
                first,
                last,
                people,
            } => {
                let topic = self
                    .topics
                    .existing(name)
                    .filter(|topic| topic.created_index == *created);
                let due = topic.and_then(|topic| self.rooms.unsurveyed(name, topic));
                let due = due.filter(|due| due.start() == first && due.contains(last));
                Ok(due
                    .map(|due| self.rooms.survey(name, people, *last, *due.end()))
                    .is_some())
            }
            ChatUpdate::Import(op) => self.apply_chat_import(name, op),
        };
        changed.map_or_else(
            |refusal| refusal,
            |has_changed| PublishOutcome::Chat(ChatOutcome::Changed(has_changed)),
        )
    }

    /// Makes the topic a room, if it is none yet.
    pub(super) fn set_room_data(&mut self, name: &Arc<str>, data: Option<&Json>) -> Changed {
        let is_new = self.rooms.get(name).is_none();
        if is_new {
            self.check_room(name, 1)?;
            let now = self.now();
            self.topics.edit_or_create(name, now, Topic::keep_history);
            let end = self.topics.high_watermark(name);
            self.rooms.edit(name, |room| {
                room.access_index = now.log_index;
                room.untracked_end = Some(end);
            });
            self.note_room_change(name, RoomChange::Founded);
        }
        let has_changed = self.rooms.set_data(name, data);
        if has_changed {
            self.note_labels(name, None);
        }
        Ok(is_new || has_changed)
    }

    fn change_settings(&mut self, name: &Arc<str>, person: &Arc<str>, change: &SettingsChange) -> Changed {
        let has_row = self
            .rooms
            .access(name, person)
            .permits(Right::Subscribe, side_of(name, person).is_some());
        let topic = self
            .topics
            .existing(name)
            .filter(|_| has_row && !self.is_queue(name));
        let end = topic
            .ok_or(PublishOutcome::Chat(ChatOutcome::Denied))?
            .high_watermark;
        let earlier = self.rooms.settings(name, person);
        let settings = earlier.unwrap_or(&Settings::default()).with(change, end);
        if settings != Settings::default() {
            self.check_settings_row(name, person)?;
        }
        Ok(self.set_settings(name, person, settings))
    }

    pub(super) fn check_settings_row(&self, name: &str, person: &str) -> Result<(), PublishOutcome> {
        let is_within_share = self.rooms.settings_count() < self.max_room_rows().div_ceil(SETTINGS_SHARE);
        let exists = self.rooms.settings(name, person).is_some();
        require(
            exists || is_within_share && self.has_space_for_rows(1),
            ChatRefusal::TooManyRows,
        )
    }

    /// Returns whether the settings have changed.
    pub(super) fn set_settings(&mut self, name: &Arc<str>, person: &Arc<str>, settings: Settings) -> bool {
        let has_changed = self.rooms.set_settings(name, person, &settings);
        if has_changed {
            self.note_labels(name, Some((person.clone(), settings)));
        }
        has_changed
    }

    pub(super) fn note_labels(&mut self, topic: &Arc<str>, settings: Option<(Arc<str>, Settings)>) {
        self.label_events.push(LabelEvent {
            topic: topic.clone(),
            end: self.topics.high_watermark(topic),
            settings,
        });
    }
}
