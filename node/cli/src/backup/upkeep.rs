//! The thread that keeps a continuous backup in shape: it takes the bases that are due, merges small pieces, and
//! deletes old files.

use std::{
    collections::BTreeMap,
    sync::atomic::Ordering::Relaxed,
    time::{Duration, Instant},
};

use super::{
    PAUSE,
    catalog::{Base, Head},
    claim::{Changed, WouldMixBackups},
    follow::Follower,
    progress::BaseNeed,
    prune::Pruner,
    stored,
    troubles::{PermanentError, RecurringErrorReporter},
};
use crate::output::warn;

/// The pause between failed attempts doubles up to this limit. The pause matters because an attempt to take a base can
/// make a node read its whole log.
const LONGEST_PAUSE: Duration = Duration::from_mins(1);
/// Replaces `LONGEST_PAUSE` while a base is urgently needed, because new log entries cannot be restored without one.
const LONGEST_URGENT_PAUSE: Duration = Duration::from_secs(8);
/// How often the catalog is searched for expired files and for pieces to merge. A search visits every piece.
const REVIEW_PERIOD: Duration = Duration::from_secs(2);

impl Follower<'_> {
    /// Takes bases, merges pieces and deletes old files, for as long as this process is the store's writer.
    ///
    /// A `PermanentError` ends the backup only during startup (`has_begun` is false). After that, it leads to a retry.
    /// `WouldMixBackups` and `Changed` are always returned.
    pub(super) fn keep_up(&self, mut has_begun: bool) -> anyhow::Result<()> {
        let mut troubles = RecurringErrorReporter::default();
        let mut pruner = Pruner::new();
        let mut retry_pause = PAUSE;
        let mut review_at = Instant::now();
        let mut was_urgent = false;
        loop {
            let is_urgent = self.progress.lock().lacks_base();
            let is_due = Instant::now() >= review_at || (is_urgent && !was_urgent);
            was_urgent = is_urgent;
            // Delete old files first, because the store may be full.
            if is_due {
                self.queue_outdated_files(&mut pruner);
            }
            pruner.delete_due_files(self.store, |key| self.progress.lock().catalog.has_piece(key));
            if is_due {
                let result = self.review(&mut pruner);
                let pause = match &result {
                    _ if self.has_ended.load(Relaxed) => return Ok(()),
                    Err(error)
                        if error.is::<WouldMixBackups>()
                            || error.is::<Changed>()
                            || (error.is::<PermanentError>() && !has_begun && is_urgent) =>
                    {
                        return result.map(drop);
                    }
                    Err(_) => {
                        retry_pause = self.longest_pause().min(2 * retry_pause);
                        retry_pause
                    }
                    Ok(pause) => {
                        retry_pause = PAUSE;
                        has_begun = true;
                        *pause
                    }
                };
                review_at = Instant::now() + pause;
                troubles.report_result(&result.map(drop), "bases and merges work again");
            }
            if !self.pause(PAUSE) {
                return Ok(());
            }
        }
    }

    fn longest_pause(&self) -> Duration {
        match self.progress.lock().restorable_position() {
            Some(_) => LONGEST_PAUSE,
            None => LONGEST_URGENT_PAUSE,
        }
    }

    fn queue_outdated_files(&self, pruner: &mut Pruner) {
        let outdated = self.progress.lock().take_outdated(self.keep);
        let mut scrub = self.scrub.lock();
        for key in &outdated {
            scrub.forget(key);
        }
        pruner.due.extend(outdated);
    }

    /// Takes a base if one is due, and otherwise merges pieces. Returns the pause until the next review.
    fn review(&self, pruner: &mut Pruner) -> anyhow::Result<Duration> {
        if !self.is_base_due()? {
            let has_more = self.merge_pieces()?;
            return Ok(if has_more { Duration::ZERO } else { REVIEW_PERIOD });
        }
        let mut files = BTreeMap::new();
        let taken = self.take_base(&mut files);
        pruner.due.extend(files.into_keys().rev());
        taken?;
        self.check_oldest_base();
        Ok(Duration::ZERO)
    }

    /// Without a cut, the newest base and its pieces are exactly the cluster's log, so a new base would gain nothing.
    fn is_base_due(&self) -> anyhow::Result<bool> {
        let need = self.progress.lock().base_need(self.keep);
        let (base, at) = match need {
            BaseNeed::None => return Ok(false),
            BaseNeed::Urgent => return Ok(true),
            BaseNeed::IfCut { base, at } => (base, at),
        };
        let first_index = match self.first_index_of(base) {
            Ok(index) => index,
            // The store works, but the base does not.
            Err(error) if Head::read(self.store).is_ok() => {
                warn(&format!("{error:#}; taking a new base"));
                return Ok(true);
            }
            Err(error) => return Err(error),
        };
        let oldest = self.progress.lock().catalog.oldest_entry(base, first_index);
        let is_cut = self.fetch(&mut 0, oldest.saturating_sub(1), None)?.is_none();
        if !is_cut {
            self.progress.lock().uncut_at = at;
        }
        Ok(is_cut)
    }

    /// Returns the index of the entry with which the cluster's log began when `base` was taken.
    fn first_index_of(&self, base: Base) -> anyhow::Result<u64> {
        let known = self.progress.lock().base_first_index;
        if let Some(index) = known.or(base.pieces_from) {
            return Ok(index);
        }
        let header = self.retry_request(|| stored::header_of(self.store, self.cluster_id, base))?;
        let index = header.first_index;
        self.progress.lock().base_first_index = Some(index);
        Ok(index)
    }
}
