//! Finds people and rooms by name for an operator, in this node's own state.
//!
//! The state has no index of names, so a search visits all conversations, rooms and participants, in steps.

use std::{ops::Bound, sync::Arc};

use wiber_protocol::{
    chat::{
        conversation::{people_of, side_of},
        directory::{BestMatches, Directory, FoundRoom, NameSearch, PersonFacts, title_in},
    },
    topic_op::CONVERSATION_PREFIX,
};
use wiber_state::State;

use super::removals;
use crate::{
    platform::pauses::yield_if_slice_used,
    read::topics::NAMES_PER_LOCK,
    replica::Replica,
    rights::ClusterRight,
    session::{AccessError, ReadError, Session},
};

/// Visits one step of a sorted list, after the position that it gets. Returns the last position that it has visited.
type Step<'a, P> = &'a mut (dyn FnMut(&State, &P) -> Option<P> + Send);

async fn in_steps<P: Send>(replica: &Replica, mut after: P, step: Step<'_, P>) {
    loop {
        let Some(last) = step(&replica.state.read(), &after) else {
            return;
        };
        after = last;
        yield_if_slice_used().await;
    }
}

/// Visits the first names, and returns the last of them.
fn visit<'a>(names: impl Iterator<Item = &'a Arc<str>>, mut each: impl FnMut(&str)) -> Option<Arc<str>> {
    let mut last = None;
    for name in names.take(NAMES_PER_LOCK) {
        each(name);
        last = Some(name);
    }
    last.cloned()
}

async fn find_people(replica: &Replica, search: &NameSearch) -> BestMatches<String> {
    let mut people = BestMatches::default();
    let mut add = |name: &str| {
        if let Some(fit) = search.fit(name) {
            people.add(fit, name.to_owned());
        }
    };
    in_steps(replica, Arc::from(CONVERSATION_PREFIX), &mut |state, after| {
        let later = state.topics.starting_at(Bound::Excluded(after));
        let names = later.map(|(name, _)| name);
        visit(
            names.take_while(|name| name.starts_with(CONVERSATION_PREFIX)),
            |name| {
                let two = people_of(name).filter(|_| state.topics.existing(name).is_some());
                two.iter().flatten().for_each(|person| add(person));
            },
        )
    })
    .await;
    in_steps(replica, Arc::from(""), &mut |state, after| {
        visit(state.rooms.people_after(after), &mut add)
    })
    .await;
    in_steps(replica, Arc::from(""), &mut |state, after| {
        visit(state.rooms.former_people_after(after), &mut add)
    })
    .await;
    people
}

async fn find_rooms(replica: &Replica, search: &NameSearch, titles: Titles) -> BestMatches<FoundRoom> {
    let mut rooms = BestMatches::default();
    in_steps(replica, Arc::from(""), &mut |state, after| {
        visit(state.rooms.after(after).map(|(name, _)| name), |name| {
            let data = state.rooms.data(name).filter(|_| titles == Titles::Included);
            let title = data.and_then(title_in);
            let fits = [Some(name), title.as_deref()].map(|text| search.fit(text?));
            if let Some(fit) = fits.into_iter().flatten().min()
                && state.topics.existing(name).is_some()
            {
                let room = FoundRoom {
                    room: name.to_owned(),
                    participants: state.rooms.size_of(name).unwrap_or(0),
                    title,
                };
                rooms.add(fit, room);
            }
        })
    })
    .await;
    rooms
}

/// Whether a search reads the titles of rooms, which people have written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Titles {
    Included,
    LeftOut,
}

impl Session {
    /// Names show who talks to whom, so the right `monitor` alone is not enough.
    fn replica_for_directory(&self) -> Result<Arc<Replica>, AccessError> {
        self.rights.check_cluster(ClusterRight::Monitor)?;
        self.rights.check_follow(">")?;
        Ok(self.broker.serving_replica()?)
    }

    /// Lists the people and the rooms whose names contain `text`.
    pub async fn directory(&self, text: &str, titles: Titles) -> Result<Directory, AccessError> {
        let replica = self.replica_for_directory()?;
        let search = NameSearch::new(text);
        let people = find_people(&replica, &search).await;
        let rooms = find_rooms(&replica, &search, titles).await;
        Ok(Directory {
            has_more_people: people.has_more,
            people: people.into_list(),
            has_more_rooms: rooms.has_more,
            rooms: rooms.into_list(),
        })
    }

    /// Counts what the cluster keeps of `person`.
    pub async fn person_facts(&self, person: &str) -> Result<PersonFacts, ReadError> {
        let replica = self.replica_for_directory()?;
        let (removal, _) = removals::load(&replica, removals::key_of(person)).await?;
        let mut facts = PersonFacts {
            rooms: replica.state.read().rooms.room_count_of(person),
            removed_ms: Some(removal.at_ms).filter(|at_ms| *at_ms > 0),
            ..PersonFacts::default()
        };
        in_steps(&replica, None, &mut |state, after| {
            let later = (state.topics.conversation_index()).candidates(person, after.clone(), false);
            let mut last = None;
            for (at, name) in later.take(NAMES_PER_LOCK) {
                if let Some(topic) = side_of(name, person).and(state.topics.existing(name)) {
                    facts.conversations += 1;
                    facts.records += topic.records();
                    facts.bytes += topic.bytes();
                }
                last = Some((at, name.clone()));
            }
            last.map(Some)
        })
        .await;
        in_steps(&replica, Arc::from(""), &mut |state, after| {
            visit(state.rooms.blocked_by(person, Some(after)), |name| {
                facts.blocks.push(name);
            })
        })
        .await;
        in_steps(&replica, Arc::from(""), &mut |state, after| {
            visit(state.rooms.blockers_of(person, Some(after)), |name| {
                facts.blocked_by.push(name);
            })
        })
        .await;
        Ok(facts)
    }
}
