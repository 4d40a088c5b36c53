//! Changes and reads the data of rooms, and the settings of people.

use wiber_protocol::chat::{
    calls::{Declined, Setting},
    conversation::side_of,
    labels::{Json, PersonalRows},
    rooms::{MAX_PAGE, Right},
    update::ChatUpdate,
};
use wiber_state::State;

use super::{
    CallError, Calls,
    rooms::{ROWS_PER_COST, page_size},
};

impl Calls {
    pub(super) async fn room_data(&self, room: &str) -> Result<Option<Json>, CallError> {
        self.session.check_reader(room)?;
        let replica = self.session.strong_replica().await?;
        let state = replica.state.read();
        if !state.rooms.is_room(room) {
            return Err(Declined::NotARoom.into());
        }
        Ok(state.rooms.data(room).cloned())
    }

    pub(super) async fn set_room_data(&self, room: &str, data: Option<Json>) -> Result<bool, CallError> {
        let is_moot = |state: &State| {
            state.rooms.is_room(room)
                && state.topics.existing(room).is_some()
                && state.rooms.data(room) == data.as_ref()
        };
        let changing = self.update(room, ChatUpdate::RoomData(data.clone()), is_moot);
        self.authorized(room, false, ("set room data", ""), changing)
            .await
    }

    pub(super) async fn set(
        &self,
        Setting {
            channel,
            caller,
            change,
        }: Setting,
    ) -> Result<bool, CallError> {
        self.session.check_reader(&channel)?;
        let replica = self.replica()?;
        let person = &caller.person;
        let check = |state: &State| {
            let is_granted = caller.is_granted && side_of(&channel, person).is_some();
            if !state
                .rooms
                .access(&channel, person)
                .permits(Right::Subscribe, is_granted)
            {
                return Err(Declined::Denied);
            }
            let end = state
                .topics
                .existing(&channel)
                .ok_or(Declined::NoSuchChat)?
                .high_watermark;
            let earlier = state
                .rooms
                .settings(&channel, person)
                .cloned()
                .unwrap_or_default();
            Ok(earlier.with(&change, end) != earlier)
        };
        // Only a current state can show that there is nothing to do.
        if check(&replica.state.read()) != Ok(true)
            && !check(&self.session.strong_replica().await?.state.read())?
        {
            return Ok(false);
        }
        let update = ChatUpdate::Set {
            person: person.as_str().into(),
            change: change.clone(),
        };
        self.update(&channel, update, |_| false).await
    }

    pub(super) async fn personal_rows(
        &self,
        person: &str,
        after: Option<&str>,
        cost: &mut u64,
    ) -> Result<PersonalRows, CallError> {
        let most = page_size(MAX_PAGE);
        let mut participations = self.participations(person, after, cost).await?;
        let replica = self.replica()?;
        let state = replica.state.read();
        let all = state.rooms.settings_of(person, after).take(most);
        let mut settings: Vec<_> = all
            .map(|(chat, settings)| (chat.clone(), settings.clone()))
            .collect();
        *cost += settings.len() as u64 / ROWS_PER_COST;
        // The page ends where the first of its two lists is full.
        let ends = [
            participations.get(most - 1).map(|row| &row.0),
            settings.get(most - 1).map(|row| &row.0),
        ];
        let next_after = ends.into_iter().flatten().min().map(ToString::to_string);
        if let Some(last) = next_after.as_deref() {
            participations.retain(|(room, _)| **room <= *last);
            settings.retain(|(chat, _)| **chat <= *last);
        }
        Ok(PersonalRows {
            participations,
            settings,
            next_after,
        })
    }
}
