//! A map that finds the patterns matching a name without testing every pattern.
//!
//! The *shape* of a pattern records which parts are literal and which are wildcards: `a.*.c` and `x.*.z` have the same
//! shape. Even a large set of patterns has few shapes. For each shape, a lookup hashes the name's parts at the literal
//! positions, and tests only the patterns with that hash.

use std::collections::BTreeMap;

use super::{ONE_PART_WILDCARD, Pattern, TAIL_WILDCARD};

/// A lookup hashes only this many leading parts of a name. Patterns that differ only in later parts are tested one by
/// one.
const MAX_HASHED_PARTS: usize = 16;

/// A bit mask. Bit `n` is set if part `n` of the pattern is literal, not a wildcard.
type Shape = u32;

/// A map from patterns to values.
#[derive(Clone, Debug)]
pub struct PatternMap<T> {
    /// Sorted by shape. The patterns of each shape are keyed by [`PartHashes::hash`].
    shapes: Vec<(Shape, ByHash<T>)>,
    /// The number of collisions: patterns that have the same shape and hash as an earlier pattern.
    alike: usize,
}

type ByHash<T> = BTreeMap<u64, Vec<(Pattern, T)>>;

/// The hashes of the first parts of a name.
#[derive(Default)]
struct PartHashes {
    hashes: [u64; MAX_HASHED_PARTS],
    count: usize,
}

fn mix_hash(hash: u64, word: u64) -> u64 {
    (hash ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29)
}

impl PartHashes {
    fn from_name(name: &str) -> Self {
        let mut parts = Self::default();
        for (hash, part) in parts
            .hashes
            .iter_mut()
            .zip(name.as_bytes().split(|byte| *byte == b'.'))
        {
            let (words, rest) = part.as_chunks();
            let last = rest.iter().fold(1, |word, byte| word << 8 | u64::from(*byte));
            *hash = words
                .iter()
                .map(|word| u64::from_le_bytes(*word))
                .fold(mix_hash(0, last), mix_hash);
            parts.count += 1;
        }
        parts
    }

    fn hash(&self, shape: Shape) -> u64 {
        (0..self.count)
            .filter(|at| shape >> at & 1 == 1)
            .map(|at| self.hashes[at])
            .fold(0, mix_hash)
    }
}

impl<T> Default for PatternMap<T> {
    fn default() -> Self {
        Self {
            shapes: Vec::new(),
            alike: 0,
        }
    }
}

impl<T> PatternMap<T> {
    /// Calls `change` with the value of `pattern`. A new pattern starts with `T::default()`. Removes the pattern if
    /// `change` returns false.
    pub fn change(&mut self, pattern: &Pattern, change: impl FnOnce(&mut T) -> bool)
    where
        T: Default,
    {
        let parts = (0..MAX_HASHED_PARTS).zip(pattern.0.split('.'));
        let shape = parts
            .map(|(at, part)| Shape::from(!matches!(part, ONE_PART_WILDCARD | TAIL_WILDCARD)) << at)
            .sum();
        let place = self
            .shapes
            .binary_search_by_key(&shape, |(shape, _)| *shape)
            .unwrap_or_else(|place| {
                self.shapes.insert(place, (shape, ByHash::new()));
                place
            });
        let (by_hash, hash) = (
            &mut self.shapes[place].1,
            PartHashes::from_name(&pattern.0).hash(shape),
        );
        let alike = by_hash.entry(hash).or_insert_with(|| Vec::with_capacity(1));
        self.alike -= alike.len().saturating_sub(1);
        let at = alike
            .binary_search_by_key(&pattern, |(known, _)| known)
            .unwrap_or_else(|at| {
                alike.insert(at, (pattern.clone(), T::default()));
                at
            });
        if !change(&mut alike[at].1) {
            alike.remove(at);
        }
        self.alike += alike.len().saturating_sub(1);
        if alike.is_empty() {
            by_hash.remove(&hash);
        }
        if by_hash.is_empty() {
            self.shapes.remove(place);
        }
    }

    /// Returns the patterns whose hash fits `name`. Some can be false positives, so the caller must test each pattern.
    fn candidates<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a (Pattern, T)> + use<'a, T> {
        let parts = if self.is_empty() {
            PartHashes::default()
        } else {
            PartHashes::from_name(name)
        };
        let fitting = self
            .shapes
            .partition_point(|(shape, _)| shape >> parts.count == 0);
        self.shapes[..fitting]
            .iter()
            .filter_map(move |(shape, by_hash)| by_hash.get(&parts.hash(*shape)))
            .flatten()
    }

    /// Returns the values of the patterns that match `name`.
    pub fn matching(&self, name: &str) -> impl Iterator<Item = &T> {
        self.candidates(name)
            .filter(move |(pattern, _)| pattern.0 == name || pattern.matches(name))
            .map(|(_, value)| value)
    }

    /// Returns the value of a pattern without wildcards.
    pub fn literal(&self, name: &str) -> Option<&T> {
        self.candidates(name)
            .find(|(pattern, _)| pattern.0 == name && pattern.is_literal())
            .map(|(_, value)| value)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&Pattern, &T)> {
        self.shapes
            .iter()
            .flat_map(|(_, by_hash)| by_hash.values().flatten())
            .map(|(pattern, value)| (pattern, value))
    }

    /// Estimates the worst-case number of patterns that one lookup tests.
    pub fn lookup_steps(&self) -> usize {
        self.shapes.len() + self.alike
    }

    pub fn is_empty(&self) -> bool {
        self.shapes.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_lookup_does_not_visit_other_patterns_that_begin_with_a_wildcard() {
        let mut patterns = PatternMap::default();
        for number in 0..10_000 {
            patterns.change(&Pattern::new(&format!("*.customer-{number}.>")).unwrap(), |()| {
                true
            });
        }
        assert_eq!(patterns.candidates("eu.customer-7.order").count(), 1);
    }

    proptest! {
        #[test]
        fn a_lookup_finds_each_matching_pattern_once(
            texts in prop::collection::btree_set(r"((a\.){15})?([ab*]\.){0,2}[ab*>]", 0..12),
            subject in r"((a\.){15})?([ab*]\.){0,2}[ab*>]",
        ) {
            let all: Vec<Pattern> = texts.iter().map(|text| Pattern::new(text).unwrap()).collect();
            let mut patterns = PatternMap::<usize>::default();
            for (at, pattern) in all.iter().enumerate() {
                patterns.change(pattern, |value| { *value = at; true });
            }
            let mut found: Vec<usize> = patterns.matching(&subject).copied().collect();
            found.sort_unstable();
            prop_assert_eq!(found, (0..all.len()).filter(|at| all[*at].matches(&subject)).collect::<Vec<_>>());
            for pattern in &all {
                patterns.change(pattern, |_| false);
            }
            prop_assert!(patterns.is_empty());
        }
    }
}
