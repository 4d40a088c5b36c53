//! An index from each person to their conversations, newest first. Each node derives the index from the topics and
//! never saves it, so it is correct no matter which protocol stored a message.

use std::{
    cmp::Reverse,
    collections::BTreeSet,
    hash::{DefaultHasher, Hasher as _},
    ops::Bound,
    sync::Arc,
};

use wiber_protocol::conversation::people_of;

/// `(hash of a person's name, index of the last log entry that wrote to the topic, topic name)`. `Reverse` sorts each
/// person's newest conversation first.
type Entry = (u64, Reverse<u64>, Arc<str>);

/// The conversations of all people.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConversationIndex(BTreeSet<Entry>);

fn hash(person: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(person.as_bytes());
    hasher.finish()
}

fn participant_hashes(topic: &str) -> impl Iterator<Item = u64> {
    people_of(topic).into_iter().flatten().map(|person| hash(&person))
}

impl ConversationIndex {
    /// Builds the index from `(topic, last log index)` pairs in one go. That is faster and takes less memory than one update
    /// per topic.
    pub(crate) fn from_topics<'a>(topics: impl Iterator<Item = (&'a Arc<str>, u64)>) -> Self {
        let entries = topics.flat_map(|(topic, at)| {
            participant_hashes(topic).map(move |person| (person, Reverse(at), topic.clone()))
        });
        Self(entries.collect())
    }

    /// Updates the index after the last log index of `topic` has changed from `old` to `new`. `old` is `None` for a new
    /// topic, and `new` is `None` for a deleted topic.
    pub(crate) fn update(&mut self, topic: &Arc<str>, old: Option<Reverse<u64>>, new: Option<Reverse<u64>>) {
        if old == new {
            return;
        }
        // To save memory, reuse the `Arc` of the name that is already in the index. `topic` could be a separate
        // allocation.
        let mut name = topic.clone();
        for person in participant_hashes(topic) {
            if let Some((.., first)) = old.and_then(|old| self.0.take(&(person, old, topic.clone()))) {
                name = first;
            }
            self.0.extend(new.map(|new| (person, new, name.clone())));
        }
    }

    /// Returns the conversations that `person` might be part of, as `(last log index, topic)`. The list is newest
    /// first, and continues from `after`.
    ///
    /// People are indexed by a hash of their name. Two names can have the same hash, so the caller must check the
    /// names.
    pub fn candidates(
        &self,
        person: &str,
        after: Option<(u64, Arc<str>)>,
    ) -> impl Iterator<Item = (u64, &Arc<str>)> {
        let (person, (log_index, topic)) = (hash(person), after.unwrap_or_else(|| (u64::MAX, "".into())));
        self.0
            .range((
                Bound::Excluded((person, Reverse(log_index), topic)),
                Bound::Unbounded,
            ))
            .take_while(move |(of, ..)| *of == person)
            .map(|(_, Reverse(log_index), topic)| (*log_index, topic))
    }
}
