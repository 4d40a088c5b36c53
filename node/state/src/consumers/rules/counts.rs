//! Keeps a consumer's ledger (its counts of ended jobs) up to date, and reports which records the consumer no longer
//! needs.

use wiber_protocol::{
    jobs::{JobCounts, JobState},
    life::LifeStepKind as Step,
    stream_op::AckPolicy,
};

use crate::{
    Topics,
    consumers::{
        consumer::Consumer,
        context::{Context, RecordSource},
        job::PendingPlace,
        key::{Key, Kind},
        parts::{
            ledger::{Ledger, OpenJobs},
            pending::WaitReason,
            reports::{CardReport, JobEvent},
        },
    },
};

/// Maximum number of cancelled or lost jobs that one change adds to the history.
const MAX_ENDS_IN_HISTORY: usize = 1_024;

/// The kinds of records that a consumer reports as no longer needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UnneededRecords {
    /// Jobs that are done or dead.
    Jobs,
    Cancelled,
    /// Messages that were sent and need no acknowledgement. A topic with `retention: done` keeps them, because being
    /// sent does not count as being done.
    Sent,
    /// Dead letters that were redriven or dropped. The offsets refer to the consumer's dead-letter topic.
    Letters,
    /// The consumer was deleted, or its position or filter has changed. So any record might now be unneeded.
    Interest,
}

impl Consumer {
    /// Starts counting the consumer's jobs, by creating its `ledger`. Called for a new consumer, and for existing ones
    /// when the log switches to format 4.
    pub(crate) fn create_ledger(&mut self, key: &Key, topics: &Topics) {
        if !self.format_rules.counts_jobs() || self.ledger.is_some() {
            return;
        }
        let source = self.source(key, topics);
        // Count the records that wait for locked keys. Consumers from before log format 4 lack these counts.
        self.backlog.init_skipped_counts(source);
        let reached = self
            .progress
            .delivered
            .0
            .saturating_sub(self.progress.redeliveries)
            + self.backlog.count_skipped_records(source).0;
        // Older log formats did not store the consumer's start offset, so infer it. The consumer started at offset 1 if
        // it has delivered or skipped every record before its position, with none counted twice. Otherwise use its
        // current position.
        let first = if reached + 1 == self.backlog.stored_position()
            && self.marks.count() == 0
            && !self.observers.history.has_duplicate_first_attempt()
        {
            1
        } else {
            self.backlog.position(source)
        };
        let dead = if self.definition.rules.has_dead_letters {
            self.open_letter_count(key, topics).max(self.parked_count())
        } else {
            0
        };
        self.ledger = Some(Ledger::open(dead, first, self.open_jobs(source)).into());
        self.configure_lanes(false, source);
        self.backlog.flush_lanes();
    }

    /// Resets the counters after the consumer was moved or its filter has changed.
    pub(super) fn restart_counts(&mut self, source: RecordSource<'_>) {
        self.backlog.take_found_count();
        self.observers.dismissal.reset_lost_count();
        self.edit_ledger(source, Ledger::restart);
    }

    /// Adds the jobs that were deleted before their delivery to the counters.
    pub(crate) fn count_deleted_jobs(&mut self, source: RecordSource<'_>) {
        self.edit_ledger(source, Ledger::classify_deleted_jobs);
    }

    fn edit_ledger(&mut self, source: RecordSource<'_>, change: impl FnOnce(&mut Ledger, OpenJobs<'_>)) {
        if let Some(mut ledger) = self.ledger.take() {
            change(&mut ledger, self.open_jobs(source));
            self.ledger = Some(ledger);
        }
    }

    fn open_jobs<'a>(&'a self, source: RecordSource<'a>) -> OpenJobs<'a> {
        OpenJobs {
            backlog: &self.backlog,
            others: self.pending_count() - self.parked_count() + self.given_up_count(),
            source,
        }
    }

    /// Returns whether the consumer has already counted every record that matches its filter.
    pub(crate) fn is_quiet(&self) -> bool {
        self.ledger.as_ref().is_some_and(|ledger| ledger.is_quiet())
    }

    /// Runs after each change of the consumer. Updates the stored state and the history of the jobs that have ended.
    /// Calls `report` for the records that the consumer no longer needs.
    pub(crate) fn finish_change(
        &mut self,
        context: &Context<'_>,
        mut report: impl FnMut(UnneededRecords, u64),
    ) {
        self.expire_unheld_jobs(context);
        let (source, Some(ledger)) = (context.source, &mut self.ledger) else {
            return;
        };
        ledger.look_ahead(&self.backlog, source);
        self.backlog.trim_cancelled(source);
        let news = ledger.take_change_effects();
        let (deletes_done, forgotten) = (
            source.topic.deletes_done(),
            news.ends.len().saturating_sub(MAX_ENDS_IN_HISTORY),
        );
        for (at, &(offset, state, attempts)) in news.ends.iter().enumerate() {
            if state != JobState::Dead {
                self.report_to_cards(CardReport::Job(offset, JobEvent::Ended(state)), context);
            }
            match state {
                JobState::Cancelled if deletes_done || self.kind == Kind::Nats => {
                    report(UnneededRecords::Cancelled, offset);
                }
                _ if !deletes_done => {}
                _ if self.definition.ack_policy == AckPolicy::None => report(UnneededRecords::Sent, offset),
                _ => report(UnneededRecords::Jobs, offset),
            }
            let step = match state {
                JobState::Cancelled if at >= forgotten => Step::Cancelled,
                JobState::Lost if at >= forgotten => Step::Lost,
                _ => continue,
            };
            if let Some(step) = self.add_history_event(step, offset, context) {
                step.attempt = attempts;
            }
        }
        for offset in news.letters {
            report(UnneededRecords::Letters, offset);
        }
        if news.has_other_needs {
            self.report_to_cards(CardReport::Moved, context);
        }
        if news.has_other_needs && deletes_done {
            report(UnneededRecords::Interest, 0);
        }
        if let Some(ledger) = &mut self.ledger {
            ledger.recycle_ends_buffer(news.ends);
        }
    }

    /// Counts the consumer's jobs by state at the time `now_ms`.
    ///
    /// For a consumer with a filter, `backlog` is the number of matching records ahead of the consumer's position. If
    /// `backlog` is `None`, every record ahead of that position counts as waiting.
    pub fn counts(&self, key: &Key, topics: &Topics, now_ms: u64, backlog: Option<u64>) -> JobCounts {
        let (source, tally) = (self.source(key, topics), |state| {
            self.pending().tally().count_in_state(state)
        });
        let (position, topic) = (self.backlog.position(source), source.topic);
        let stored = if self.is_quiet() {
            0
        } else {
            topic.count(position..u64::MAX)
        };
        let backlog = backlog.filter(|_| !self.selector(source.name).wants_all_from(position));
        let waiting = backlog.unwrap_or(stored).min(stored) + self.backlog.count_skipped_records(source).0;
        let timed_out = self.timed_out_count(now_ms);
        let mut counts = JobCounts {
            waiting: waiting.saturating_sub(self.backlog.cancelled(source).count() as u64)
                + tally(JobState::Waiting),
            running: tally(JobState::Running) - timed_out,
            retrying: tally(JobState::Retrying) + timed_out,
            dead: self.open_letter_count(key, topics).max(self.parked_count()),
            ..JobCounts::default()
        };
        let Some(ledger) = &self.ledger else { return counts };
        let dead = ledger.has_dead().then(|| topics.get(&key.dead_topic())).flatten();
        let is_deleted = |letter: u64| dead.is_none_or(|dead| dead.record_size(letter).is_none());
        let without_letter = self
            .parked_jobs()
            .filter(|(of, _)| is_deleted(of.dead_offset))
            .count() as u64;
        let open_letters = dead.map_or(0, |dead| self.marks.count_unsettled(dead)) + without_letter;
        let ends = ledger.end_counts(self.open_jobs(source), dead, open_letters);
        counts.dead = ends.dead + self.given_up_count();
        counts.done = ends.done;
        counts.lost = ends.lost + tally(JobState::Lost);
        counts.cancelled = ends.cancelled + tally(JobState::Cancelled);
        counts
    }

    /// Counts the jobs that have timed out but are still marked as running. No worker has such a job any more, but its
    /// state changes only at its next delivery.
    fn timed_out_count(&self, now_ms: u64) -> u64 {
        const MOST_VISITS: usize = 65_536;
        if self.pending().tally().count_in_state(JobState::Running) == self.pending().tally().held {
            return 0;
        }
        let due = self
            .pending()
            .due_offsets(WaitReason::Retry, now_ms)
            .take(MOST_VISITS);
        let pending = due.map(|offset| &self.pending()[&offset]);
        pending
            .filter(|of| of.place == PendingPlace::Waiting && of.state() == JobState::Running)
            .count() as u64
    }
}
