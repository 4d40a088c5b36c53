//! Indexes a topic's consumers by their filters. A lookup for a subject then visits only the consumers whose filter
//! prefix matches the subject, instead of all consumers.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound::{Excluded, Included, Unbounded},
    sync::Arc,
};

use wiber_protocol::pattern::Pattern;

use crate::consumers::key::{Key, Kind};

type Names = BTreeSet<Arc<str>>;

/// Indexes consumers by topic, and then by the *prefix* of each filter: the text before its first wildcard. One index
/// holds either groups or NATS consumers. Groups without a filter are left out, because their index entries would take
/// more memory than the groups themselves.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Filters(BTreeMap<Arc<str>, BTreeMap<Box<str>, Names>>);

fn prefixes(filters: &[Pattern]) -> impl Iterator<Item = &str> {
    filters
        .iter()
        .map(Pattern::prefix)
        .chain(filters.is_empty().then_some(""))
}

impl Filters {
    pub(super) fn add(&mut self, key: &Key, filters: &[Pattern]) {
        for prefix in prefixes(filters).filter(|_| key.kind == Kind::Nats || !filters.is_empty()) {
            let of_stream = self.0.entry(key.topic.clone()).or_default();
            of_stream
                .entry(prefix.into())
                .or_default()
                .insert(key.name.clone());
        }
    }

    pub(super) fn remove(&mut self, key: &Key, filters: &[Pattern]) {
        let Some(of_stream) = self.0.get_mut(&key.topic) else {
            return;
        };
        for prefix in prefixes(filters) {
            if of_stream
                .get_mut(prefix)
                .is_some_and(|names| names.remove(&key.name) && names.is_empty())
            {
                of_stream.remove(prefix);
            }
        }
        if of_stream.is_empty() {
            self.0.remove(&key.topic);
        }
    }

    /// Returns the names of the consumers whose filters could match `subject`. For `a.b.c`, these are the consumers
    /// indexed under the empty prefix, `a.`, `a.b.` and `a.b.c`.
    ///
    /// Within each prefix, the names come in sorted order: first those greater than `after`, then the rest.
    pub(crate) fn candidates_for_subject<'a>(
        &'a self,
        stream: &str,
        subject: &'a str,
        after: &'a str,
    ) -> impl Iterator<Item = &'a Arc<str>> + use<'a> {
        let (of_stream, dots) = (
            self.0.get(stream),
            subject.match_indices('.').map(|(at, _)| at + 1),
        );
        let sets = [0]
            .into_iter()
            .chain(dots)
            .chain([subject.len()])
            .filter_map(move |end| of_stream?.get(&subject[..end]));
        sets.flat_map(move |names| {
            names
                .range::<str, _>((Excluded(after), Unbounded))
                .chain(names.range::<str, _>((Unbounded, Included(after))))
        })
    }

    /// Returns the consumers whose filters could overlap with `filters`, so that some subject matches both.
    pub(crate) fn overlap_candidates<'a>(
        &'a self,
        stream: &'a str,
        filters: &'a [Pattern],
    ) -> impl Iterator<Item = &'a Arc<str>> {
        prefixes(filters).flat_map(move |prefix| {
            let later = self
                .0
                .get(stream)
                .into_iter()
                .flat_map(move |all| all.range::<str, _>((Excluded(prefix), Unbounded)));
            let longer = later
                .take_while(move |(other, _)| other.starts_with(prefix))
                .flat_map(|(_, names)| names);
            self.candidates_for_subject(stream, prefix, "").chain(longer)
        })
    }
}
