//! A sort function that keeps the wasm file small.
//!
//! The compiler generates the standard library's sort again for each element type and each key, with about 4 KB each.
//! Here all callers share one copy, which sorts positions.

use std::cmp::Ordering;

/// Sorts like [`slice::sort_by_key`]: items with equal keys keep their order.
pub fn sort_by_key<T, K: Ord>(items: &mut [T], key: impl Fn(&T) -> K) {
    let mut sources = sorted_positions(items.len(), &|a, b| key(&items[a]).cmp(&key(&items[b])));
    // Apply the permutation in place, one cycle at a time. Mark each finished position by setting `sources[at] = at`.
    for start in 0..items.len() {
        let mut at = start;
        while sources[at] != start {
            items.swap(at, sources[at]);
            at = std::mem::replace(&mut sources[at], at);
        }
        sources[at] = at;
    }
}

#[inline(never)]
fn sorted_positions(len: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Vec<usize> {
    let mut positions: Vec<usize> = (0..len).collect();
    positions.sort_by(|a, b| compare(*a, *b));
    positions
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_short_lists_are_sorted_like_the_standard_library_does() {
        for digits in 0..4_u32.pow(6) {
            let mut items: Vec<_> = (0..6).map(|at| (digits / 4_u32.pow(at) % 4, at)).collect();
            let mut expected = items.clone();
            expected.sort_by_key(|item| item.0);
            sort_by_key(&mut items, |item| item.0);
            assert_eq!(items, expected);
        }
    }
}
