//! Checks pattern subscriptions: a subscriber must receive every record of every matching topic, in log order.

use wiber_protocol::{line::RecordDetails, pattern::Pattern};

use super::{Inner, Oracle};
use crate::{settings::STATE_LIMITS, world::World};

/// Two records that a pattern subscriber received one after the other. `after` and `until` are their Lamport times.
pub(super) struct ConsecutiveRecords {
    who: String,
    pattern: Pattern,
    after: u64,
    until: u64,
    /// The Lamport time up to which the subscriber was told that retention had deleted records. Earlier records that
    /// still exist must be delivered all the same.
    skipped: u64,
}

impl Oracle {
    /// Checks that a subscriber missed no record between two consecutively received records, whose Lamport times are
    /// `after` and `until`. The check is deferred until the oracle next reads the nodes' logs, because a deletion there
    /// could explain a gap.
    pub fn check_no_record_missed(
        &self,
        who: &str,
        pattern: &Pattern,
        (after, until): (u64, u64),
        skipped: u64,
    ) {
        let step = ConsecutiveRecords {
            who: who.to_owned(),
            pattern: pattern.clone(),
            after,
            until,
            skipped,
        };
        self.0.lock().open_steps.push(step);
    }

    /// Returns the Lamport time of the newest committed record.
    pub fn newest_lamport(&self) -> u64 {
        self.0.lock().log.last_lamport_time()
    }

    /// Returns the highest lag that a node is allowed to report to a pattern subscriber. `after` is the Lamport time of
    /// the subscriber's last record. The limit can exceed the true lag, because nodes only estimate the lag.
    pub fn max_pattern_lag(&self, pattern: &Pattern, after: u64) -> u64 {
        let inner = self.0.lock();
        let next_index = inner.log.index_after(after);
        // A node counts exactly in the growing segment. Before that, it interpolates within merged spans and batches of
        // copies, which can reach back to the start of the log.
        let first_index = next_index.saturating_sub(u64::from(STATE_LIMITS.segment_entries));
        let is_exact =
            next_index >= inner.reference.index.sealed_end() && Some(first_index) > inner.log.copied;
        let all = inner.log.matching(pattern, 0, u64::MAX);
        if is_exact {
            all.filter(|record| record.log_index >= first_index).count() as u64
        } else {
            // The node adds the page that it is sending, which its estimate can include, too.
            2 * all.count() as u64
        }
    }

    /// Returns the first wanted record with a Lamport time greater than `after` and at most `until`. The returned
    /// `bool` is true if the oracle has already read the log up to `until`.
    pub fn first_matching(
        &self,
        pattern: &Pattern,
        (after, until): (u64, u64),
        mut is_wanted: impl FnMut(&RecordDetails) -> bool,
    ) -> (Option<RecordDetails>, bool) {
        let inner = self.0.lock();
        let found = inner
            .log
            .matching(pattern, after, until)
            .find(|record| is_wanted(record));
        (found.cloned(), inner.log.last_lamport_time() >= until)
    }
}

impl Inner {
    pub(super) fn retry_gap_checks(&mut self, world: &World) {
        let steps = std::mem::take(&mut self.open_steps);
        let open = steps.into_iter().filter(|step| !self.check_gap(world, step));
        self.open_steps = open.collect();
    }

    /// Checks that the subscriber missed no record between the two records of `step`. Returns `false` if the check must
    /// be repeated, because the oracle has not read the log that far.
    fn check_gap(&self, world: &World, step: &ConsecutiveRecords) -> bool {
        if self.log.last_lamport_time() < step.until {
            return false;
        }
        let mut between = self.log.matching(&step.pattern, step.after, step.until - 1);
        let is_reported = |record: &RecordDetails| {
            record.logical_time <= step.skipped && !self.log.is_live_after(record, u64::MAX)
        };
        if let Some(left_out) =
            between.find(|record| !is_reported(record) && !self.log.may_be_skipped(record))
        {
            world.fail(format!(
                "{} delivered the record at {} of {} directly after the one at {}, without offset {} of {} at {}",
                step.who,
                step.until,
                step.pattern.as_str(),
                step.after,
                left_out.offset,
                left_out.topic,
                left_out.logical_time
            ));
        }
        true
    }
}
