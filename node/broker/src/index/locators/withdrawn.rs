//! Lets a search pass over the reactions that were taken back.
//!
//! The row of such a reaction must stay, because it hides the row with the same key and person in an older locator. One
//! person can leave any number of them, each with another key. A locator never changes, so the first search that walks
//! through a long run of these rows notes its end, and later searches jump there.

use std::{collections::BTreeMap, ops::Bound};

use parking_lot::Mutex;
use wiber_state::mutant;

use super::sorted::Cursor;
use crate::index::Damage;

/// A locator forgets all its runs when it has this many, which take about a megabyte.
const MAX_RUNS: usize = 4_096;

/// A shorter run is walked each time.
fn min_run_rows() -> usize {
    if mutant::has_tiny_steps() { 2 } else { 16 }
}

/// Runs of withdrawn reactions in one locator: the key of the last row, by the key of the first.
#[derive(Default)]
pub(super) struct WithdrawnRuns(Mutex<BTreeMap<Vec<u8>, Vec<u8>>>);

impl WithdrawnRuns {
    /// Returns the last key of a known run that has `key`.
    fn end_of_run_with(&self, key: &[u8]) -> Option<Vec<u8>> {
        let runs = self.0.lock();
        let (_, last) = runs
            .range::<[u8], _>((Bound::Unbounded, Bound::Included(key)))
            .next_back()?;
        (key <= &last[..]).then(|| last.clone())
    }

    /// Moves `cursor` from its row to the first one for which `is_withdrawn` is false. Returns false at the end of the file.
    pub(super) fn pass(
        &self,
        cursor: &mut Cursor,
        is_withdrawn: impl Fn(&Cursor) -> Result<bool, Damage>,
    ) -> Result<bool, Damage> {
        let mut first = None;
        let mut last = Vec::new();
        let mut walked = 0;
        let mut has_row = true;
        while has_row && is_withdrawn(cursor)? {
            first.get_or_insert_with(|| cursor.key().to_vec());
            if let Some(end) = self.end_of_run_with(cursor.key()) {
                last = end;
                has_row = cursor.seek(|key| key <= &last[..])?;
            } else {
                cursor.key().clone_into(&mut last);
                walked += 1;
                has_row = cursor.advance()?;
            }
        }
        if let Some(first) = first.filter(|_| walked >= min_run_rows()) {
            let mut runs = self.0.lock();
            if runs.len() >= MAX_RUNS {
                runs.clear();
            }
            runs.insert(first, last);
        }
        Ok(has_row)
    }
}
