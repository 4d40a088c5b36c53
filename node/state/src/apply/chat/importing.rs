//! Applies the records of an import of chats (`wiber_protocol::chat::import`). They keep their offsets and times, and make
//! neither news nor jobs.

use std::sync::Arc;

use wiber_protocol::{
    chat::{
        conversation::{people_of, side_of},
        import::{ImportedParticipant, MAX_OFFSET, Place},
        labels::{Json, Settings},
        op::ChatOutcome,
        rooms::RoomChange,
        update::{ChatRole, ImportOp},
    },
    record::Record,
    rpc::PublishOutcome,
    settings::TopicSettings,
    topic_op::TopicAction,
};

use super::rooms::Changed;
use crate::{
    ImportPhase, State, Topic,
    apply::admission::NeededCapacity,
    format_refusal,
    mutant::{self, Mutant},
};

/// The node must look again at how far the import has come.
const OUTDATED: PublishOutcome = PublishOutcome::Chat(ChatOutcome::Outdated);

impl State {
    /// Returns whether an import may begin to fill the chat.
    pub fn is_unused_chat(&self, name: &str) -> bool {
        self.topics
            .existing(name)
            .is_none_or(|topic| topic.high_watermark == 0)
    }

    fn is_filled_up_to(&self, name: &str, end: Option<u64>) -> bool {
        self.rooms.is_filling(name)
            && !self.sweeps.is_deleting(name)
            && (end == Some(self.topics.high_watermark(name))
                || mutant::is_broken(Mutant::ChatImportNotFenced))
    }

    pub(in crate::apply) fn import_chat_record(&mut self, record: &Record) -> PublishOutcome {
        let name = &record.topic;
        if let Some(refusal) = format_refusal(record, self.format.number) {
            return refusal;
        } else if !self.is_filled_up_to(name, record.expect) {
            return OUTDATED;
        }
        if record.extras().chat_role.as_deref() == Some(&ChatRole::Filler) {
            let log_index = self.now().log_index;
            return self.append_restored_record(record, |topic| topic.assign_next_offset(log_index));
        }
        let refusal = self.exceeded_limit(record, self.topics.get(name), &mut NeededCapacity::default());
        refusal.unwrap_or_else(|| self.store(record))
    }

    pub(super) fn apply_chat_import(&mut self, name: &Arc<str>, op: &ImportOp) -> Changed {
        match op {
            ImportOp::Begin { data } => return self.begin_chat_import(name, data.as_ref()),
            ImportOp::Place(place) => return Ok(self.place_chat(name, place)),
            _ if !self.rooms.is_filling(name) => return Err(OUTDATED),
            ImportOp::Skip { after, last } => {
                if !self.is_filled_up_to(name, Some(*after)) || *last > MAX_OFFSET {
                    return Err(OUTDATED);
                }
                self.skip_offsets(name, *last)?;
            }
            ImportOp::Participant(row) => self.import_participant(name, row)?,
            ImportOp::End => {
                let end = self.topics.high_watermark(name);
                self.rooms
                    .set_import_phase(name, Some(ImportPhase::Filled { end }));
                self.note_labels(name, None);
            }
        }
        Ok(true)
    }

    fn begin_chat_import(&mut self, name: &Arc<str>, data: Option<&Json>) -> Changed {
        if self.rooms.is_filling(name) {
            return Ok(false);
        } else if !self.is_unused_chat(name) {
            return Err(OUTDATED);
        }
        self.check_room(name, 1)?;
        if self.topics.existing(name).is_none() {
            let create = TopicAction::Create {
                settings: TopicSettings::default(),
                from_one: true,
            };
            self.try_change(self.now().log_index, name, &create)?;
        }
        if people_of(name).is_none() {
            let data = data.or(self.rooms.data(name)).cloned();
            self.set_room_data(name, data.as_ref())?;
        }
        self.rooms.set_import_phase(name, Some(ImportPhase::Filling));
        Ok(true)
    }

    fn import_participant(
        &mut self,
        name: &Arc<str>,
        new: &ImportedParticipant,
    ) -> Result<(), PublishOutcome> {
        let person = &new.person;
        let end = self.topics.high_watermark(name);
        if let Some(side) = side_of(name, person) {
            let import = |topic: &mut Topic| {
                topic.edit_participant(side, |row, _| row.import(new.read, &new.own, end));
            };
            self.topics.edit(name, 0, import);
        } else if self.rooms.get(name).is_some() {
            let log_index = self.now().log_index;
            if self.rooms.rows.get(name, person).is_none() {
                self.check_join(name, person)?;
                self.rooms.join(name, person, new.grant, (end, log_index));
            }
            self.rooms.edit(name, |room| room.access_index = log_index);
            let row = self.rooms.edit_row(name, person, |row| {
                row.grant = new.grant;
                row.joined_after = new.joined_after.min(end);
                row.participant
                    .import(new.read.max(row.joined_after), &new.own, end);
                row.participation()
            });
            if let Some(row) = row {
                let person = person.clone();
                self.note_room_change(name, RoomChange::Joined { person, row });
            }
        } else {
            return Err(PublishOutcome::Chat(ChatOutcome::Denied));
        }
        let settings = Settings::default().with(&new.settings, end);
        if settings != Settings::default() {
            self.check_settings_row(name, person)?;
            self.set_settings(name, person, settings);
        }
        Ok(())
    }

    /// A chat in which somebody has written since its import keeps its place.
    fn place_chat(&mut self, name: &Arc<str>, place: &Place) -> bool {
        let Some(ImportPhase::Filled { end }) = self.rooms.import_phase(name) else {
            return false;
        };
        let log_index = self.now().log_index;
        match &place.person {
            _ if end != self.topics.high_watermark(name) => {}
            Some(person) => {
                _ = self
                    .rooms
                    .edit_row(name, person, |row| row.joined_index = log_index);
            }
            None if people_of(name).is_some() => {
                self.topics.edit(name, 0, |topic| topic.list_at(log_index));
            }
            None => self
                .rooms
                .edit(name, |room| room.quiet.listed_index = Some(log_index)),
        }
        if place.is_last {
            self.rooms.set_import_phase(name, None);
        }
        true
    }
}
