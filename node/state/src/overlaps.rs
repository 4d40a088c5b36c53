//! Checks whether subject patterns overlap, without comparing thousands of patterns pair by pair.
//!
//! A pattern consists of *parts*, separated by dots. Each pattern of a set is represented by one bit in a mask. To test
//! another pattern, the check walks its parts once. At each part, it clears the bits of the patterns that cannot
//! overlap.

use std::collections::BTreeMap;

use wiber_protocol::pattern::Pattern;

type Bits = u128;

/// Indexes the patterns by their dot-separated part at one position. The first `Level` covers the first parts, the
/// second `Level` the second parts, and so on.
#[derive(Default)]
struct Level<'a> {
    /// The patterns that have a part at this position.
    present: Bits,
    /// The patterns whose last dot-separated part is at this level.
    last: Bits,
    by_part: BTreeMap<&'a str, Bits>,
}

impl Level<'_> {
    fn patterns_with_part(&self, part: &str) -> Bits {
        self.by_part.get(part).copied().unwrap_or(0)
    }
}

/// A set of patterns, split into groups of [`Bits::BITS`] so that each group fits in one bit mask. A group has one
/// `Level` for its patterns' first dot-separated parts, one for their second parts, and so on.
pub(crate) struct PatternSet<'a>(Vec<Vec<Level<'a>>>);

impl<'a> PatternSet<'a> {
    pub(crate) fn from_patterns(patterns: &'a [Pattern]) -> Self {
        Self(patterns.chunks(Bits::BITS as usize).map(levels_of).collect())
    }

    /// Returns whether any pattern of this set overlaps with any pattern in `others`. Two patterns overlap if some name
    /// matches both.
    pub(crate) fn overlaps(&self, others: &[Pattern]) -> bool {
        others
            .iter()
            .any(|other| self.0.iter().any(|levels| overlaps(levels, other)))
    }
}

fn levels_of(patterns: &[Pattern]) -> Vec<Level<'_>> {
    let mut levels: Vec<Level<'_>> = Vec::new();
    for (number, pattern) in patterns.iter().enumerate() {
        let (bit, mut last) = (1 << number, 0);
        for (at, part) in pattern.as_str().split('.').enumerate() {
            if at == levels.len() {
                levels.push(Level::default());
            }
            levels[at].present |= bit;
            *levels[at].by_part.entry(part).or_default() |= bit;
            last = at;
        }
        levels[last].last |= bit;
    }
    levels
}

fn overlaps(levels: &[Level<'_>], other: &Pattern) -> bool {
    let (mut levels, mut fitting, mut ending) = (levels.iter(), Bits::MAX, 0);
    for part in other.as_str().split('.') {
        let Some(level) = levels.next() else { return false };
        fitting &= level.present;
        if fitting == 0 || part == ">" || fitting & level.patterns_with_part(">") != 0 {
            return fitting != 0;
        }
        if part != "*" {
            fitting &= level.patterns_with_part("*") | level.patterns_with_part(part);
        }
        ending = level.last;
    }
    fitting & ending != 0
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_set_overlaps_what_one_of_its_patterns_overlaps(
            strangers in 0_usize..300,
            texts in proptest::collection::vec(r"((a|ab|\*)\.){0,3}(a|ab|\*|>)", 2..5),
        ) {
            let texts = (0..strangers).map(|number| format!("z.z.z.z.z.{number}")).chain(texts);
            let patterns: Vec<_> = texts.map(|text| Pattern::new(&text).unwrap()).collect();
            let (own, other) = patterns.split_at(patterns.len() - 1);
            let expected = own.iter().any(|own| own.overlaps(&other[0]));
            prop_assert_eq!(PatternSet::from_patterns(own).overlaps(other), expected);
        }
    }
}
