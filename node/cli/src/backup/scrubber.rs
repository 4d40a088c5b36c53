//! The thread that rereads the files of a backup to detect corruption. It reads at a bounded rate, in the order that
//! `scrub.rs` chooses.

use std::time::{Duration, Instant};

use super::{
    catalog::{Base, Catalog, Head, Parts},
    claim::Changed,
    follow::Follower,
    scrub::{is_damaged, is_whole_piece},
    troubles::RecurringErrorReporter,
};
use crate::output::warn;

/// How fast a backup in a bucket is reread to detect corruption: `(time between two reads, bytes per second)`. That
/// amounts to 720 requests and about 1 GB a day.
const BUCKET_PACE: (Duration, u64) = (Duration::from_mins(2), 12_000);

const FOLDER_PACE: (Duration, u64) = (CHECK_INTERVAL, 120_000);

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// After this many failed reads of one file, a new base is taken. The threshold then triples, so that
/// a store whose reads all fail does not fill up with bases.
const FAILED_READS_BEFORE_BASE: u32 = 3;

/// After this long without a failed read, the number of failures that triggers a new base is reset to
/// [`FAILED_READS_BEFORE_BASE`].
const THRESHOLD_RESET_TIME: Duration = Duration::from_hours(24);

impl Follower<'_> {
    /// Rereads the backup's files to detect corruption, for as long as this process is the backup's writer. Runs on its
    /// own thread, so that a slow download delays neither the heartbeats nor the storing of new entries.
    pub(super) fn keep_scrubbing(&self) {
        let store = self.store;
        let (period, bytes_per_s) = if store.is_metered() {
            BUCKET_PACE
        } else {
            FOLDER_PACE
        };
        let is_newest = |base| self.progress.lock().catalog.newest_base() == Some(base);
        let (mut troubles, mut pause, mut due) =
            (RecurringErrorReporter::default(), CHECK_INTERVAL, Instant::now());
        let mut checksums = None::<(Base, Vec<u32>)>;
        let (mut unread, mut failures, mut patience) = (None::<(Base, String)>, 0, FAILED_READS_BEFORE_BASE);
        let mut last_failure = Instant::now();
        while self.pause(std::mem::replace(&mut pause, CHECK_INTERVAL)) {
            let mut scrub = self.scrub.lock();
            let (base, list) = (scrub.base, Catalog::base_key(self.cluster_id, scrub.base, None));
            checksums = checksums.filter(|(of, _)| *of == base);
            let again = unread.take().filter(|(of, _)| *of == base).map(|(_, key)| key);
            if again.is_none() {
                failures = 0;
            }
            let next = match checksums {
                _ if again.is_some() => again,
                Some(_) => scrub.take_next(Instant::now() < due),
                None => Some(list.clone()),
            };
            drop(scrub);
            let Some(key) = next.filter(|_| is_newest(base)) else {
                continue;
            };
            let part = key.rsplit('/').next().and_then(|name| name.parse::<usize>().ok());
            let checked = is_damaged(store, &key, |file| {
                due = due.max(Instant::now()) + Duration::from_secs(file.len() as u64 / bytes_per_s);
                if key == list {
                    serde_json::from_slice::<Parts>(&file).is_ok_and(|parts| {
                        checksums.get_or_insert_with(|| (base, parts.checksums.clone())).1 == parts.checksums
                    })
                } else if key.contains("/log/") {
                    is_whole_piece(&file)
                } else {
                    let expected = part.and_then(|part| checksums.as_ref()?.1.get(part.checked_sub(1)?));
                    expected.is_none_or(|expected| *expected == crc32c::crc32c(&file))
                }
            });
            if matches!(checked, Ok(true)) && is_newest(base) {
                let fault = format!("{store}/{key} is damaged");
                self.scrub.lock().found = Some(Changed::Lost { key, fault });
                return;
            }
            self.progress.lock().record_read_result(checked.is_ok());
            troubles.report_result(&checked.map(drop), "files are read again");
            pause = period;
            if troubles.has_any() {
                if std::mem::replace(&mut last_failure, Instant::now()).elapsed() > THRESHOLD_RESET_TIME {
                    patience = FAILED_READS_BEFORE_BASE;
                }
                // Count the failure only if the backup's head file is readable. Otherwise the whole store is failing,
                // and a new base would not help.
                failures += u32::from(Head::read(store).is_ok());
                if failures >= patience {
                    warn(&format!("{store}/{key} cannot be read; taking a new base"));
                    self.progress.lock().replace_unreadable(&key);
                    patience = patience.saturating_mul(FAILED_READS_BEFORE_BASE);
                }
                pause = period.min(2 * CHECK_INTERVAL * (failures + 1));
                unread = Some((base, key));
            }
        }
    }
}
