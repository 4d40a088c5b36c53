//! An index from each person to their conversations, newest first. Each node derives the index from the topics and
//! never saves it, so it is correct no matter which protocol stored a message.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hasher as _},
    ops::Bound,
    sync::Arc,
};

use wiber_protocol::{chat::conversation::people_of, topic_op::CONVERSATION_PREFIX};

use crate::Topic;

/// `(hash of a person's name, index of the log entry with the newest message that is not quiet, topic name)`. `Reverse`
/// sorts each person's newest conversation first.
type Entry = (u64, Reverse<u64>, Arc<str>);

/// The conversations of all people.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConversationIndex {
    all: BTreeSet<Entry>,
    /// Those with a message that is not quiet after the person's marker. The sum of a person's unread messages visits only these.
    unread: BTreeSet<Entry>,
}

/// Where a topic stands in the index.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Places {
    listed: Option<Reverse<u64>>,
    /// By side.
    may_have_unread: [bool; 2],
}

impl Places {
    pub(crate) fn of(name: &str, topic: &Topic) -> Self {
        if !name.starts_with(CONVERSATION_PREFIX) || !topic.exists() {
            return Self::default();
        }
        let last_line = topic.last_line().unwrap_or(0);
        Self {
            listed: Some(Reverse(topic.listed_index())),
            may_have_unread: topic.markers().map(|read| read < last_line),
        }
    }

    fn among_unread(self, side: usize) -> Option<Reverse<u64>> {
        self.listed.filter(|_| self.may_have_unread[side])
    }
}

fn hash(person: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(person.as_bytes());
    hasher.finish()
}

/// Returns the side and the hash of each person in a conversation. A person who writes to themselves has one side.
fn sides(topic: &str) -> impl Iterator<Item = (usize, u64)> {
    let hashes =
        people_of(topic).map(|[one, other]| [Some(hash(&one)), (one != other).then(|| hash(&other))]);
    hashes.into_iter().flatten().flatten().enumerate()
}

impl ConversationIndex {
    /// Builds the index in one go. That is faster and takes less memory than one update per topic.
    pub(crate) fn from_topics(topics: &BTreeMap<Arc<str>, Box<Topic>>) -> Self {
        let (mut all, mut unread) = (Vec::new(), Vec::new());
        for (name, topic) in topics {
            let places = Places::of(name, topic);
            for (side, person) in sides(name) {
                all.extend(places.listed.map(|at| (person, at, name.clone())));
                unread.extend(places.among_unread(side).map(|at| (person, at, name.clone())));
            }
        }
        Self {
            all: all.into_iter().collect(),
            unread: unread.into_iter().collect(),
        }
    }

    pub(crate) fn update(&mut self, topic: &Arc<str>, old: Places, new: Places) {
        if old == new {
            return;
        }
        // To save memory, reuse the `Arc` of the name that is already in the index. `topic` could be a separate
        // allocation.
        let mut name = topic.clone();
        for (side, person) in sides(topic) {
            let moves = [
                (&mut self.all, old.listed, new.listed),
                (&mut self.unread, old.among_unread(side), new.among_unread(side)),
            ];
            for (entries, old, new) in moves.into_iter().filter(|(_, old, new)| old != new) {
                if let Some((.., first)) = old.and_then(|old| entries.take(&(person, old, topic.clone()))) {
                    name = first;
                }
                entries.extend(new.map(|new| (person, new, name.clone())));
            }
        }
    }

    /// Returns the conversations that `person` might be part of, as `(log index, topic)`. The list is newest first, and
    /// continues from `after`. With `only_unread`, it lacks those that the person has read to the end.
    ///
    /// People are indexed by a hash of their name. Two names can have the same hash, so the caller must check the
    /// names.
    pub fn candidates(
        &self,
        person: &str,
        after: Option<(u64, Arc<str>)>,
        only_unread: bool,
    ) -> impl Iterator<Item = (u64, &Arc<str>)> {
        let (person, (log_index, topic)) = (hash(person), after.unwrap_or_else(|| (u64::MAX, "".into())));
        let entries = if only_unread { &self.unread } else { &self.all };
        entries
            .range((
                Bound::Excluded((person, Reverse(log_index), topic)),
                Bound::Unbounded,
            ))
            .take_while(move |(of, ..)| *of == person)
            .map(|(_, Reverse(log_index), topic)| (*log_index, topic))
    }
}
