//! Finds overlaps among many patterns.

use std::collections::BTreeMap;

use wiber_protocol::pattern::Pattern;

/// Patterns by their text before the first wildcard. Two patterns overlap only if one such text begins with the other, so
/// thousands of subjects need not be compared pair by pair.
pub(crate) struct ByPrefix<'a>(BTreeMap<&'a str, Vec<&'a Pattern>>);

impl<'a> ByPrefix<'a> {
    pub(crate) fn of(patterns: &'a [Pattern]) -> Self {
        let mut by_prefix = BTreeMap::<_, Vec<_>>::new();
        for pattern in patterns {
            by_prefix.entry(pattern.prefix()).or_default().push(pattern);
        }
        Self(by_prefix)
    }

    pub(crate) fn overlaps(&self, others: &[Pattern]) -> bool {
        others.iter().any(|other| {
            let prefix = other.prefix();
            let ends = std::iter::once(0).chain(prefix.match_indices('.').map(|(at, _)| at + 1));
            let shorter = ends.filter_map(|end| self.0.get(&prefix[..end]));
            let longer = self
                .0
                .range(prefix..)
                .take_while(|(own, _)| own.starts_with(prefix));
            let mut candidates = shorter.chain(longer.map(|(_, own)| own)).flatten();
            candidates.any(|own| own.overlaps(other))
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_prefixes_find_every_overlap(texts in proptest::collection::vec(r"((a|ab|\*)\.){0,2}(a|ab|\*|>)", 2..5)) {
            let patterns: Vec<_> = texts.iter().map(|text| Pattern::new(text).unwrap()).collect();
            let (own, other) = patterns.split_at(patterns.len() - 1);
            let expected = own.iter().any(|own| own.overlaps(&other[0]));
            prop_assert_eq!(ByPrefix::of(own).overlaps(other), expected);
        }
    }
}
