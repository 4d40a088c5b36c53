//! Renews this process's exclusive right to write to the backup store, and checks that no needed file has gone missing,
//! by mistake or through a bucket's expiry rule. The needed files are the newest base and its chain of
//! pieces.
//!
//! Each renewal checks the names and sizes on one page of the store's listing. Every second time, that is the first
//! page, because the oldest files expire first.

use std::time::{Duration, Instant};

use anyhow::bail;

use super::{
    PAUSE,
    claim::{self, Changed, WouldMixBackups, WriterClaim},
    follow::Follower,
    troubles::RecurringErrorReporter,
};

/// A page of a listing has at most this many files.
const PAGE_FILES: usize = 1_000;
/// The pause after a failed heartbeat. It is short, because the next heartbeat must succeed before another writer takes
/// over.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// The position in the list of needed files at which the next check begins.
#[derive(Default)]
struct Cursor {
    next: usize,
    /// How far the check of the files has got. Checks alternate between the first page of files and the page that
    /// starts here.
    reached: usize,
}

impl Cursor {
    fn advance(&mut self, checked: usize, has_more: bool) {
        (self.next, self.reached) = match self.next {
            _ if !has_more => (0, 0),
            0 => (self.reached.max(checked), 0),
            next => (0, next + checked),
        };
    }
}

impl Follower<'_> {
    /// Keeps renewing this process's exclusive right to write to the backup store, and checks the store's files. Fails
    /// if another process writes to the store, or if a file is lost.
    pub(super) fn watch(&self, claim: &mut WriterClaim) -> anyhow::Result<()> {
        let (mut troubles, mut cursor) = (RecurringErrorReporter::default(), Cursor::default());
        let period = claim::beat_period(self.store);
        let mut due = Instant::now() + period;
        while self.pause(PAUSE) {
            if let Some(damage) = self.scrub.lock().found.take() {
                bail!(damage);
            }
            let extent = self.progress.lock().catalog.extent;
            let is_first = extent.newest.is_some() && claim.extent().newest.is_none() && !troubles.has_any();
            if Instant::now() < due && !is_first {
                continue;
            }
            let mut written = Ok(());
            let checked = claim::check(self.store).and_then(|()| {
                written = claim.write_heartbeat(self.store, extent);
                self.check_files(&mut cursor)
            });
            if checked
                .as_ref()
                .is_err_and(|error| error.is::<WouldMixBackups>() || error.is::<Changed>())
            {
                return checked;
            }
            self.progress.lock().record_check_result(checked.is_ok());
            troubles.report_result(&checked.and(written), "the place is checked again");
            due = Instant::now()
                + if troubles.has_any() {
                    RETRY_PAUSE.min(period)
                } else {
                    period
                };
        }
        Ok(())
    }

    fn check_files(&self, cursor: &mut Cursor) -> anyhow::Result<()> {
        let newest_base = || self.progress.lock().catalog.newest_base();
        let Some(base) = newest_base() else {
            return Ok(());
        };
        let needed = self
            .progress
            .lock()
            .catalog
            .needed_files(base, cursor.next, PAGE_FILES + 1);
        let keys: Vec<_> = needed
            .iter()
            .take(PAGE_FILES)
            .map(|(key, _)| key.as_str())
            .collect();
        let sizes = self.store.sizes(&keys)?;
        cursor.advance(sizes.len(), sizes.len() < needed.len());
        for (key, found) in keys.iter().zip(&sizes) {
            if let Some(found) = found {
                self.scrub.lock().record_listed_file(base, key, found.written_us);
            }
        }
        let lost = needed
            .iter()
            .zip(sizes)
            .find(|((_, bytes), found)| Some(*bytes) != found.map(|found| found.bytes));
        // Ignore a missing file if a newer base was stored during the check, or if the piece has left the catalog. This
        // process might then have deleted the file itself, as outdated.
        let is_needed = |key: &str| {
            let catalog = &self.progress.lock().catalog;
            catalog.newest_base() == Some(base) && (catalog.has_piece(key) || !key.contains("/log/"))
        };
        let Some(((key, bytes), listed)) = lost.filter(|((key, _), _)| is_needed(key)) else {
            return Ok(());
        };
        let store = self.store;
        // Download the file to learn its real size. A server that encrypts or compresses files can list a different
        // size than the content has.
        let file = listed.map(|_| store.get(key)).transpose()?.flatten();
        let fault = match file.map(|file| file.len() as u64) {
            None => "is missing".to_owned(),
            Some(found) if found == *bytes => return Ok(()),
            // Delete the file, because a restore would fail on it.
            Some(found) => match store.delete(key) {
                Ok(()) => format!("had {found} bytes instead of {bytes}, and was deleted"),
                Err(error) => format!("has {found} bytes instead of {bytes} ({error:#})"),
            },
        };
        bail!(Changed::Lost {
            key: key.clone(),
            fault: format!("{store}/{key} {fault}")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_page_is_checked_and_the_first_one_most_often() {
        let starts = |files: usize| {
            let mut cursor = Cursor::default();
            [(); 8].map(|()| {
                let start = cursor.next;
                cursor.advance((files - start).min(10), start + 10 < files);
                start
            })
        };
        assert_eq!(starts(10), [0; 8]);
        assert_eq!(starts(35), [0, 10, 0, 20, 0, 30, 0, 10]);
    }
}
