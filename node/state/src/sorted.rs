//! Searches and updates sorted collections.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

/// Like [`slice::partition_point`], for items that are not in a slice: returns the first position for which `is_before`
/// is false.
pub(crate) fn partition_point(
    Range { mut start, mut end }: Range<usize>,
    is_before: impl Fn(usize) -> bool,
) -> usize {
    while start < end {
        let middle = start.midpoint(end);
        if is_before(middle) {
            start = middle + 1;
        } else {
            end = middle;
        }
    }
    start
}

/// Replaces `(old, name)` with `(new, name)` in `set`. `None` means that there is nothing to remove, or nothing to
/// insert.
#[inline]
pub(crate) fn reindex<T: Ord, N: Ord + Clone>(
    set: &mut BTreeSet<(T, N)>,
    name: &N,
    old: Option<T>,
    new: Option<T>,
) {
    if old != new {
        replace_key(set, name, old, new);
    }
}

/// The slow path of [`reindex`]. It is a function of its own, so that the compiler inlines only the comparison.
#[inline(never)]
fn replace_key<T: Ord, N: Ord + Clone>(set: &mut BTreeSet<(T, N)>, name: &N, old: Option<T>, new: Option<T>) {
    if let Some(old) = old {
        set.remove(&(old, name.clone()));
    }
    set.extend(new.map(|new| (new, name.clone())));
}

/// Increments the count of `name` if `adds` is true, and otherwise decrements it. A count that reaches 0 is removed.
pub(crate) fn adjust_count<N: Ord + Clone>(counts: &mut BTreeMap<N, usize>, name: &N, adds: bool) {
    let count = counts.entry(name.clone()).or_default();
    *count = if adds { *count + 1 } else { *count - 1 };
    if *count == 0 {
        counts.remove(name);
    }
}
