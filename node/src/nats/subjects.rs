//! Finds the patterns that match a subject. Does no I/O.

use std::collections::BTreeMap;

use wiber_protocol::pattern::Pattern;

/// Returns whether no part of `subject` is empty.
pub(super) fn is_valid(subject: &str) -> bool {
    subject.split('.').all(|part| !part.is_empty())
}

/// A map from patterns to values.
pub(super) struct Patterns<T> {
    /// The patterns by their [`Pattern::prefix`]. A lookup tests only those whose prefix the subject has.
    by_prefix: BTreeMap<String, BTreeMap<Pattern, T>>,
}

impl<T> Default for Patterns<T> {
    fn default() -> Self {
        Self {
            by_prefix: BTreeMap::new(),
        }
    }
}

impl<T> Patterns<T> {
    /// Calls `change` with the value of `pattern`, which is the default if the pattern is new. Removes the pattern if
    /// `change` returns false.
    pub(super) fn change(&mut self, pattern: &Pattern, change: impl FnOnce(&mut T) -> bool)
    where
        T: Default,
    {
        let patterns = self.by_prefix.entry(pattern.prefix().to_owned()).or_default();
        if !change(patterns.entry(pattern.clone()).or_default()) {
            patterns.remove(pattern);
        }
        if patterns.is_empty() {
            self.by_prefix.remove(pattern.prefix());
        }
    }

    /// Returns the values of the patterns that match `subject`, which must be [valid](is_valid).
    pub(super) fn matching(&self, subject: &str) -> impl Iterator<Item = &T> {
        let after_dots = (1..)
            .zip(subject.bytes())
            .filter_map(|(end, byte)| (byte == b'.').then_some(end));
        let ends = [0].into_iter().chain(after_dots).chain([subject.len()]);
        ends.filter_map(|end| self.by_prefix.get(&subject[..end]))
            .flatten()
            .filter(|(pattern, _)| pattern.matches(subject))
            .map(|(_, value)| value)
    }

    /// Returns the value of a pattern without wildcards.
    pub(super) fn literal(&self, subject: &str) -> Option<&T> {
        self.by_prefix
            .get(subject)?
            .iter()
            .find(|(pattern, _)| pattern.as_str() == subject)
            .map(|(_, value)| value)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Pattern, &T)> {
        self.by_prefix.values().flatten()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_lookup_finds_each_matching_pattern_once(
            texts in prop::collection::btree_set(r"([ab*]\.){0,2}[ab*>]", 0..12),
            subject in r"([ab*]\.){0,2}[ab*>]",
        ) {
            let all: Vec<Pattern> = texts.iter().map(|text| Pattern::new(text).unwrap()).collect();
            let mut patterns = Patterns::<usize>::default();
            for (at, pattern) in all.iter().enumerate() {
                patterns.change(pattern, |value| { *value = at; true });
            }
            let mut found: Vec<usize> = patterns.matching(&subject).copied().collect();
            found.sort_unstable();
            prop_assert_eq!(found, (0..all.len()).filter(|at| all[*at].matches(&subject)).collect::<Vec<_>>());
            for pattern in &all {
                patterns.change(pattern, |_| false);
            }
            prop_assert!(patterns.by_prefix.is_empty());
        }
    }
}
