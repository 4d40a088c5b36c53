//! Goes through a person's conversations and rooms, newest first, without holding the state's lock for long.

use std::{cmp::Reverse, sync::Arc, vec};

use wiber_protocol::chat::{
    calls::Listable,
    conversation::{MAX_CONVERSATIONS, side_of},
    list_lines::ConversationQuery,
};

use crate::{platform::pauses::yield_if_slice_used, replica::Replica, session::Session};

/// How many conversations are taken from the index at once. Visiting them costs about as much as reading `STEP_COST`
/// records.
const STEP: usize = 256;
const STEP_COST: u64 = 64;

/// The log index by which a conversation is sorted, and its topic.
type Place = (u64, Arc<str>);

/// Yields the conversations that the session's login may read. With `listable`, only those that a user may list.
pub(crate) struct Walk<'a> {
    session: &'a Session,
    replica: &'a Replica,
    person: &'a str,
    listable: Option<&'a Listable>,
    only_unread: bool,
    step: vec::IntoIter<Place>,
    after: Option<Place>,
    visited: u64,
    /// The next conversation, if it has been found while a room came first.
    found: Option<Place>,
    /// The rooms that are still to come, oldest first, and whether they have records after the person's marker.
    rooms: Vec<(Place, bool)>,
}

fn newest_first((index, topic): &Place) -> (Reverse<u64>, &str) {
    (Reverse(*index), topic)
}

impl<'a> Walk<'a> {
    pub(crate) fn new(
        session: &'a Session,
        replica: &'a Replica,
        person: &'a str,
        listable: Option<&'a Listable>,
    ) -> Self {
        Self {
            session,
            replica,
            person,
            listable,
            only_unread: false,
            step: vec::IntoIter::default(),
            after: None,
            visited: 0,
            found: None,
            rooms: Vec::new(),
        }
    }

    /// Includes the person's rooms. No index has their order, because each message would have to update it for everybody.
    pub(crate) async fn add_rooms(&mut self) {
        let mut after: Option<Arc<str>> = None;
        loop {
            yield_if_slice_used().await;
            let (state, earlier) = (self.replica.state.read(), after.take());
            for (step, name) in (1..=STEP).zip(state.rooms.of_person(self.person, earlier.as_deref())) {
                self.visited += 1;
                after = (step == STEP).then(|| name.clone());
                let place = state
                    .room_place(name, self.person)
                    .filter(|_| self.session.rights.check_read(name).is_ok());
                self.rooms
                    .extend(place.map(|(index, has_more)| ((index, name.clone()), has_more)));
            }
            if after.is_none() {
                break;
            }
        }
        self.rooms
            .sort_unstable_by(|(one, _), (other, _)| newest_first(other).cmp(&newest_first(one)));
    }

    /// Returns a new walk that leaves out what the person has read to the end.
    pub(crate) fn only_unread(&self) -> Self {
        Self {
            only_unread: true,
            rooms: self
                .rooms
                .iter()
                .filter(|(_, has_more)| *has_more)
                .cloned()
                .collect(),
            ..Self::new(self.session, self.replica, self.person, self.listable)
        }
    }

    pub(crate) fn cost(&self) -> u64 {
        self.visited * STEP_COST / STEP as u64
    }

    /// A user's walk leaves out what they have hidden. A walk over what is unread also leaves out what is muted.
    pub(crate) async fn next(&mut self) -> Option<Place> {
        loop {
            let place = self.next_of_all().await?;
            let state = self.replica.state.read();
            let is_left_out = state
                .rooms
                .settings(&place.1, self.person)
                .is_some_and(|settings| {
                    self.only_unread && settings.muted
                        || (self.only_unread || self.listable.is_some())
                            && state.is_hidden_row(&place.1, self.person)
                });
            if !is_left_out {
                return Some(place);
            }
        }
    }

    async fn next_of_all(&mut self) -> Option<Place> {
        if self.found.is_none() {
            self.found = self.next_conversation().await;
        }
        let is_first = |(room, _): &mut (Place, bool)| {
            self.found
                .as_ref()
                .is_none_or(|found| newest_first(room) < newest_first(found))
        };
        self.rooms
            .pop_if(is_first)
            .map(|(room, _)| room)
            .or_else(|| self.found.take())
    }

    async fn next_conversation(&mut self) -> Option<Place> {
        loop {
            if self.step.as_slice().is_empty() {
                yield_if_slice_used().await;
                let state = self.replica.state.read();
                let later = (state.topics.conversation_index()).candidates(
                    self.person,
                    self.after.clone(),
                    self.only_unread,
                );
                let step: Vec<_> = later.take(STEP).map(|(at, topic)| (at, topic.clone())).collect();
                (self.after, self.step) = (Some(step.last()?.clone()), step.into_iter());
            }
            let (at, topic) = self.step.next()?;
            self.visited += 1;
            if side_of(&topic, self.person).is_some()
                && self.session.check_reader(&topic).is_ok()
                && (self.listable)
                    .is_none_or(|all| all.contains(&topic) && !self.replica.state.read().is_queue(&topic))
            {
                return Some((at, topic));
            }
        }
    }

    /// Returns the topics of one page, and its `next_after`.
    pub(crate) async fn page(&mut self, query: &ConversationQuery) -> (Vec<Arc<str>>, Option<String>) {
        self.after = query.place().map(|(at, topic)| (at, topic.into()));
        if let Some(after) = &self.after {
            self.rooms
                .retain(|(room, _)| newest_first(room) > newest_first(after));
        }
        let (mut topics, mut last_index) = (Vec::<Arc<str>>::new(), 0);
        while let Some((at, topic)) = self.next().await {
            if topics.len() as u64 == query.limit.clamp(1, MAX_CONVERSATIONS) {
                let next_after = topics.last().map(|last| format!("{last_index}-{last}"));
                return (topics, next_after);
            }
            topics.push(topic);
            last_index = at;
        }
        (topics, None)
    }
}
