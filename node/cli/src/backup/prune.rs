//! Deletes the backup files that are no longer needed. A file that cannot be deleted, such as a locked one, does not block
//! other work.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use super::{PAUSE, store::Store, troubles::RecurringErrorReporter};

/// The maximum duration of one round of deletions. A new base that is due waits until the round ends.
const MAX_ROUND_DURATION: Duration = Duration::from_secs(2);
/// The maximum pause between retries of refused deletions.
const LONGEST_PAUSE: Duration = Duration::from_mins(5);
/// How many files that could not be deleted are remembered for a retry. Any further files are found again when the node
/// next starts.
const MAX_REFUSED: usize = 500_000;

pub(super) struct Pruner {
    /// The keys to delete, in order.
    pub due: VecDeque<String>,
    refused: VecDeque<String>,
    retry_at: Instant,
    pause: Duration,
    troubles: RecurringErrorReporter,
}

impl Pruner {
    pub(super) fn new() -> Self {
        Self {
            due: VecDeque::new(),
            refused: VecDeque::new(),
            retry_at: Instant::now(),
            pause: PAUSE,
            troubles: RecurringErrorReporter::default(),
        }
    }

    /// Deletes files for one round, which lasts at most `MAX_ROUND_DURATION`. Spares a file that `is_needed` again,
    /// because an upload was repeated.
    pub(super) fn delete_due_files(&mut self, store: &Store, is_needed: impl Fn(&str) -> bool) {
        let began = Instant::now();
        while began.elapsed() < MAX_ROUND_DURATION
            && let Some(key) = self.due.pop_front()
        {
            if !is_needed(&key) {
                self.delete(store, key);
            }
        }
        while began.elapsed() < MAX_ROUND_DURATION
            && self.retry_at <= began
            && let Some(key) = self.refused.pop_front()
        {
            if is_needed(&key) || self.delete(store, key) {
                self.pause = PAUSE;
            } else {
                self.pause = LONGEST_PAUSE.min(2 * self.pause);
                self.retry_at = Instant::now() + self.pause;
            }
        }
    }

    fn delete(&mut self, store: &Store, key: String) -> bool {
        let deleted = store.delete(&key);
        if deleted.is_err() && self.refused.len() < MAX_REFUSED {
            self.refused.push_back(key);
        }
        if deleted.is_err() || self.refused.is_empty() {
            self.troubles
                .report_result(&deleted, "old files are deleted again");
        }
        deleted.is_ok()
    }
}
