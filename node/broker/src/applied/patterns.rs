//! Wakes the readers whose patterns match a new record. Patterns are split at their dots and stored in a trie, so
//! readers whose patterns do not match add no cost.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use tokio::sync::watch;

/// Maximum number of dot-separated parts in a registered pattern. A longer pattern is truncated, so its reader can be
/// woken by records that do not match.
const MAX_PARTS: usize = 16;

/// The kind of names that a pattern is matched against, such as topic names or the keys of one topic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Scope {
    /// The conversations of a person.
    ///
    /// Keep this variant first. To see whether any reader watches conversations, the code looks only at the first item
    /// of the sorted map `Patterns::roots`.
    Person(Arc<str>),
    Topics,
    /// The subjects of a stream.
    Subjects(Arc<str>),
    /// The NATS consumers of a stream.
    Consumers(Arc<str>),
    /// The keys of a topic. For these readers, `ReaderWaker` holds the matching record's offset instead of a log index.
    ///
    /// Keep this variant last. To see whether any reader follows keys, the code looks only at the last item of the
    /// sorted map `Patterns::roots`.
    Keys(Arc<str>),
}

/// The channel that wakes one reader. Its value is the lowest log index that has matched since the last
/// `take_first_match`, or `u64::MAX` if nothing has matched.
type ReaderWaker = watch::Sender<u64>;

#[derive(Default)]
pub(crate) struct TrieNode {
    bells: BTreeMap<u64, ReaderWaker>,
    children: BTreeMap<Box<str>, TrieNode>,
}

#[derive(Default)]
pub(crate) struct Patterns {
    pub roots: BTreeMap<Scope, TrieNode>,
    last_id: u64,
}

/// A reader's registration in [`Patterns`]. Dropping it unregisters the reader.
pub(crate) struct PatternWatch {
    all: Arc<Mutex<Patterns>>,
    id: u64,
    patterns: Vec<(Scope, String)>,
    bell: ReaderWaker,
    pub changed: watch::Receiver<u64>,
}

fn parts(pattern: &str) -> impl Iterator<Item = &str> {
    (0..=MAX_PARTS)
        .zip(pattern.split('.'))
        .map(|(at, part)| if at == MAX_PARTS { ">" } else { part })
}

impl TrieNode {
    /// Wakes the readers whose patterns match `name`. `log_index` identifies the entry that contains `name`.
    pub(crate) fn wake_matching(&self, name: &str, log_index: u64) {
        let (part, rest) = name
            .split_once('.')
            .map_or((name, None), |(part, rest)| (part, Some(rest)));
        for key in [">", "*"]
            .into_iter()
            .chain(Some(part).filter(|part| !matches!(*part, ">" | "*")))
        {
            match (self.children.get(key), rest) {
                (Some(child), Some(rest)) if key != ">" => child.wake_matching(rest, log_index),
                (Some(child), _) => child.wake_readers(log_index),
                (None, _) => {}
            }
        }
    }

    pub(crate) fn wake_all(&self, log_index: u64) {
        self.wake_readers(log_index);
        for child in self.children.values() {
            child.wake_all(log_index);
        }
    }

    fn wake_readers(&self, log_index: u64) {
        for bell in self.bells.values() {
            bell.send_if_modified(|first| log_index < std::mem::replace(first, log_index.min(*first)));
        }
    }

    /// Removes the reader `id` from the pattern `parts`. Returns whether this branch is empty afterwards.
    fn remove(&mut self, parts: &mut dyn Iterator<Item = &str>, id: u64) -> bool {
        match parts.next() {
            None => drop(self.bells.remove(&id)),
            Some(part) => {
                if self
                    .children
                    .get_mut(part)
                    .is_some_and(|child| child.remove(parts, id))
                {
                    self.children.remove(part);
                }
            }
        }
        self.bells.is_empty() && self.children.is_empty()
    }
}

impl PatternWatch {
    pub(super) fn new(all: &Arc<Mutex<Patterns>>, patterns: Vec<(Scope, String)>) -> Self {
        let ((bell, changed), mut locked) = (watch::channel(u64::MAX), all.lock());
        locked.last_id += 1;
        let id = locked.last_id;
        for (scope, pattern) in &patterns {
            let root = locked.roots.entry(scope.clone()).or_default();
            let end = parts(pattern).fold(root, |branch, part| {
                branch.children.entry(part.into()).or_default()
            });
            end.bells.insert(id, bell.clone());
        }
        Self {
            all: all.clone(),
            id,
            patterns,
            bell,
            changed,
        }
    }

    /// Returns the index of the first matching log entry since the last call, or `u64::MAX` if there is none. Only that
    /// first match wakes the reader.
    pub(crate) fn take_first_match(&self) -> u64 {
        let mut taken = u64::MAX;
        self.bell.send_if_modified(|first| {
            std::mem::swap(first, &mut taken);
            false
        });
        taken
    }
}

impl Drop for PatternWatch {
    fn drop(&mut self) {
        let roots = &mut self.all.lock().roots;
        for (scope, pattern) in &self.patterns {
            if roots
                .get_mut(scope)
                .is_some_and(|root| root.remove(&mut parts(pattern), self.id))
            {
                roots.remove(scope);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use wiber_protocol::pattern::Pattern;

    use super::*;

    #[test]
    fn exactly_the_matching_readers_learn_of_the_first_entry() {
        let (all, long) = (Arc::default(), ["a"; 40].join("."));
        let names = [
            "a", "b", "*", ">", "a.b", "a.*", "*.b", "a.>", "a..", "a.b.c", "*.*.>", &long,
        ];
        let watches = names.map(|name| PatternWatch::new(&all, vec![(Scope::Topics, name.to_owned())]));
        for name in names {
            for log_index in [7, 8] {
                all.lock().roots[&Scope::Topics].wake_matching(name, log_index);
            }
            for (pattern, watch) in names.iter().zip(&watches) {
                assert_eq!(
                    watch.take_first_match() == 7,
                    Pattern::new(pattern).unwrap().matches(name),
                    "{pattern} {name}"
                );
            }
        }
        drop(watches);
        assert!(all.lock().roots.is_empty());
    }
}
