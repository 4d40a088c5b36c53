//! Keeps the followers' settings, and gives their rows of conversations and rooms the labels.

use std::{collections::BTreeSet, sync::Arc};

use wiber_protocol::chat::{
    conversation::{Conversation, people_of},
    labels::Settings,
};

use super::{NewsPage, RoomNews, RoomRows};

/// Returns the chats whose labels have changed for everybody.
pub(super) fn changed_for_all(page: &NewsPage) -> BTreeSet<&str> {
    let events = page.labels.events.iter().filter(|event| event.settings.is_none());
    events.map(|event| &*event.topic).collect()
}

impl RoomRows {
    /// Like [`Self::load`], which must follow.
    pub fn load_settings(&mut self, person: &str, all: Vec<(Arc<str>, Settings)>) {
        if let Some(follower) = self.followers.get_mut(person) {
            for (chat, settings) in all {
                follower.settings.entry(chat).or_insert(settings);
            }
        }
    }

    pub(super) fn change_settings(&mut self, page: &NewsPage) {
        for event in &page.labels.events {
            if let Some((person, settings)) = &event.settings
                && let Some(follower) = self.followers.get_mut(person)
            {
                if *settings == Settings::default() && follower.is_loaded {
                    follower.settings.remove(&event.topic);
                } else {
                    follower.settings.insert(event.topic.clone(), settings.clone());
                }
            }
        }
    }

    /// Labels a person's row of a chat that `page` describes. Call this after [`Self::apply`].
    pub fn label(&self, page: &NewsPage, person: &str, row: &mut Conversation) {
        let labels = &page.labels.chats;
        if let Ok(at) = labels.binary_search_by_key(&&*row.topic, |label| &label.topic) {
            let settings = self
                .followers
                .get(person)
                .and_then(|follower| follower.settings.get(&*row.topic));
            labels[at].apply(settings, row);
        }
    }

    /// Tells people of their own new settings, and of an imported conversation.
    pub(super) fn tell_of_labels(&self, page: &NewsPage, tell: &mut impl FnMut(&str, RoomNews)) {
        for event in &page.labels.events {
            let name = &*event.topic;
            let people = match &event.settings {
                Some((person, _)) => vec![(**person).into()],
                None => people_of(name).map_or_default(Vec::from),
            };
            for person in people
                .iter()
                .filter(|person| self.followers.contains_key(&***person))
            {
                if let Ok(at) = page.rows.binary_search_by_key(&name, |row| &row.topic) {
                    tell(
                        person,
                        RoomNews::changed(name, event.end, page.rows[at].for_person(person)),
                    );
                } else if let Ok(at) = page.rooms.binary_search_by_key(&name, |room| &room.topic)
                    && let Some(row) = self.rooms.get(name).and_then(|rows| rows.get(&**person))
                    && row.is_listed()
                {
                    tell(
                        person,
                        RoomNews::changed(name, event.end, row.in_list(&page.rooms[at])),
                    );
                }
            }
        }
    }
}
