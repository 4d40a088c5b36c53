//! Counts the jobs of a consumer by their states. The counters exist from log format 4 on.
//!
//! A deletion visits no idle consumer. Instead, a consumer knows how many jobs it has had, and those that are in no other
//! state are *gone*. The topic's sums say how many of these can have been lost, and the rest was cancelled. That is exact
//! unless both happen between two [`Consumers::settle`], or a filter would have skipped some of the deleted records.

use std::{
    collections::{BTreeSet, VecDeque},
    ops::Range,
    sync::Arc,
};

use wiber_protocol::{
    jobs::{JobCounts, JobState},
    life::LifeStepKind as Step,
    record::Record,
    stream_op::AckPolicy,
};

use super::{
    Consumer, Consumers, Ended, Env, Key, Kind, Source, dismissal::Dismissal, dispatch::Context,
    lanes::Special, pending::Place, plan::plan_steps,
};
use crate::{
    Topic, Topics,
    mutant::{self, Mutant},
    paged::Paged,
};

/// [`Consumers::settle`] leaves out a topic with more consumers, and a consumer with more waiting keys and cancelled jobs.
const SETTLED_CONSUMERS: usize = 16;
const SETTLED_ITEMS: usize = 1_024;
/// After each change, a consumer with a filter visits up to this many records to find its next one.
const LOOKAHEAD: usize = 256;
/// The list of jobs has this many dead ones, those with the highest offsets.
const MAX_LETTERS: usize = 262_144;
/// The history gets this many of the jobs that one change cancels or loses.
const REMEMBERED_ENDS: usize = 1_024;
const MISSED_RANGES: usize = 256;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Ledger {
    /// The number of jobs below the cursor, less the offsets behind it that had no record when the counts began.
    pub jobs: i64,
    /// No record from the search up to this offset is selected.
    pub cursor: u64,
    /// Whether the cursor follows the end of the topic, until a record matches the filter.
    pub is_quiet: bool,
    pub done: u64,
    pub cancelled: u64,
    pub lost: u64,
    /// The dead letters that are neither redriven nor dropped, even if they are deleted.
    pub dead: u64,
    /// [`Topic::lost_and_cancelled`] when the gone jobs were last added to the counters.
    pub seen: (u64, u64),
    /// The offset at which the search began.
    pub first: u64,
    /// The cancelled jobs that are not pending. Those that the consumer has come to may stay for a while.
    pub cancelled_ahead: BTreeSet<u64>,
    /// The offsets of the open dead letters, by those of their originals.
    pub letters: Paged<u64, u64>,
    /// How many records the dead-letter topic had lost before the oldest open letter.
    pub letters_lost_before: u64,
    /// The newest ranges of jobs that were deleted before the cursor came to them: the first and last offset of each, and whether
    /// they were lost.
    pub missed: VecDeque<((u64, u64), bool)>,
    /// From this offset on, each deleted record was a job, if there is no filter.
    pub whole_from: u64,
    /// The consumer delivers nothing before this time.
    pub deferred_until_ms: u64,
    pub special_lanes: Special,
    pub dismissal: Dismissal,
    /// What the current change has done, which is nothing between two changes.
    pub news: News,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct News {
    /// The offset, the final state and the attempts of each job that has ended.
    ends: Vec<(u64, JobState, u64)>,
    /// The dead letters that are settled and no longer needed.
    pub letters: Vec<u64>,
    /// Whether the consumer was moved, or has another filter.
    has_other_needs: bool,
}

/// Counts the offsets from `first` to below `end` whose records are deleted.
pub(super) fn gaps(topic: &Topic, first: u64, end: u64) -> i64 {
    let end = end.min(topic.high_watermark + 1);
    (end.saturating_sub(first) - topic.count(first..end)).cast_signed()
}

/// Visits the stored records among `offsets`. Returns the offsets without a record before each, and then those behind the last.
pub(super) fn gaps_in(topic: &Topic, offsets: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    let end = offsets.end.min(topic.high_watermark + 1);
    let stored = topic.records_from(offsets.start).map(|(offset, _)| offset);
    let ends = stored.take_while(move |offset| *offset < end).chain([end]);
    ends.scan(offsets.start, |first, end| {
        Some(std::mem::replace(first, end + 1)..end)
    })
}

impl Consumer {
    /// Returns whether every record from [`Ledger::whole_from`] on is a job.
    pub(super) fn selects_all(&self) -> bool {
        self.definition.filters.is_empty() && self.newest_below == 0
    }

    /// Notes the deleted jobs among the `offsets` that the cursor passes.
    fn note_missed(&mut self, offsets: Range<u64>, topic: &Topic) {
        // The watchers of a bucket pass replaced records all the time.
        let is_of_interest =
            self.selects_all() && (self.kind == Kind::Group || topic.lost_and_cancelled().0 > 0);
        let Some(ledger) = self.ledger.as_mut().filter(|_| is_of_interest) else {
            return;
        };
        let gaps = gaps_in(topic, offsets.start.max(ledger.whole_from)..offsets.end);
        for gap in gaps
            .take(plan_steps().max(LOOKAHEAD))
            .flat_map(|gap| topic.parts_of_gap(gap))
            .filter(|gap| !gap.is_empty())
        {
            let is_lost = topic.fate_of(gap.start) == JobState::Lost;
            match ledger.missed.back_mut() {
                Some(((_, last), same)) if *last + 1 == gap.start && *same == is_lost => *last = gap.end - 1,
                _ => ledger.missed.push_back(((gap.start, gap.end - 1), is_lost)),
            }
            if ledger.missed.len() > MISSED_RANGES {
                ledger.missed.pop_front();
            }
        }
    }

    pub(super) fn is_quiet(&self) -> bool {
        self.ledger.as_ref().is_some_and(|ledger| ledger.is_quiet)
    }

    pub(super) fn is_cancelled_ahead(&self, offset: u64) -> bool {
        (self.ledger.as_ref()).is_some_and(|ledger| ledger.cancelled_ahead.contains(&offset))
    }

    /// Returns the cancelled jobs that are stored, and that the consumer has yet to come to.
    pub(super) fn cancelled_ahead(&self, source: Source<'_>) -> impl Iterator<Item = u64> {
        let all = self
            .ledger
            .iter()
            .flat_map(|ledger| &ledger.cancelled_ahead)
            .copied();
        all.filter(move |offset| source.topic.size_of(*offset).is_some() && self.is_ahead(*offset, source))
    }

    /// Begins the ledger of a consumer that is new, or of an older log format.
    pub(super) fn open_ledger(&mut self, key: &Key, env: Env<'_>) {
        if !env.now.format.at_least(4) || self.ledger.is_some() {
            return;
        }
        let source = Source::of(env.topics, key, self);
        let reached = self.delivered.0.saturating_sub(self.redeliveries) + self.passed_records(source).0;
        // An older consumer does not know where it began, or whether it was moved. But if it has had as many jobs as there are
        // offsets behind it, it has skipped none, unless it has had some twice.
        let first = if reached + 1 == self.next && self.marks.count == 0 && !self.history.has_begun_twice() {
            1
        } else {
            self.position(source)
        };
        let dead = self.open_letters(key, env.topics);
        self.ledger = Some(Box::new(Ledger {
            dead: if self.definition.rules.has_dead_letters {
                dead.max(self.parked_count())
            } else {
                0
            },
            ..Ledger::default()
        }));
        for (_, key) in self.locks.passed().cloned().collect::<Vec<_>>() {
            self.count_passed(&key, source);
        }
        self.restart_counts(source);
        self.look_ahead(source);
        if let Some(ledger) = &mut self.ledger {
            (ledger.first, ledger.news) = (first, News::default());
        }
        self.configure_lanes(false, source);
        self.flush_lanes();
    }

    /// Begins the counters again, after the consumer was moved or has got another filter.
    pub(super) fn restart_counts(&mut self, source: Source<'_>) {
        let position = self.position(source);
        let cancelled = self
            .cancelled_ahead(source)
            .filter(|offset| self.selects(*offset, source))
            .count() as u64;
        let Some(ledger) = &mut self.ledger else { return };
        (ledger.jobs, ledger.done, ledger.cancelled, ledger.lost) = (0, 0, cancelled, 0);
        ledger.dismissal.lost = 0;
        (ledger.cursor, ledger.first, ledger.is_quiet) = (position, position, false);
        (ledger.seen, ledger.news.has_other_needs) = (source.topic.lost_and_cancelled(), true);
        let (topic, end) = (source.topic, source.topic.high_watermark + 1);
        let first = topic
            .next_stored(position)
            .filter(|first| gaps(topic, *first, end) == 0);
        (ledger.missed, ledger.whole_from) = (VecDeque::new(), first.unwrap_or(end));
        let surplus = self.gone(source);
        self.count_jobs(-surplus);
    }

    pub(super) fn count_jobs(&mut self, more: i64) {
        if let Some(ledger) = &mut self.ledger {
            ledger.jobs += more;
        }
    }

    /// Notes the end of the job at `offset`. If it is pending, the caller finishes or parks it next.
    pub(super) fn count_end(&mut self, offset: u64, state: JobState) {
        if state == JobState::Done {
            self.meter.count_done();
        }
        let Some(ledger) = &mut self.ledger else { return };
        let pending = self.pending.get(&offset);
        let state = if pending.is_some_and(super::pending::Pending::is_cancelled) {
            JobState::Cancelled
        } else {
            state
        };
        match state {
            JobState::Dead => ledger.dead += 1,
            JobState::Cancelled => ledger.cancelled += 1,
            JobState::Lost if mutant::is_broken(Mutant::LossNotCounted) => ledger.jobs -= 1,
            JobState::Lost => ledger.lost += 1,
            _ => ledger.done += 1,
        }
        let attempts = pending.map_or(0, |pending| pending.attempts);
        ledger.news.ends.push((offset, state, attempts));
        ledger
            .news
            .letters
            .extend(pending.and_then(|pending| pending.copy));
    }

    /// Notes the end of a message that was in [`Self::kept`]. One that needs no acknowledgement was done with its delivery.
    pub(super) fn count_kept_end(&mut self, offset: u64, state: JobState) {
        if self.definition.ack_policy == AckPolicy::None {
            self.uncount_done();
            self.count_end(offset, JobState::Done);
        } else {
            self.count_end(offset, state);
        }
    }

    /// Notes that a message is no longer in [`Self::kept`], for lack of room. Nobody has ended it, so that deletes nothing.
    pub(super) fn count_forgotten(&mut self) {
        let has_counted = self.definition.ack_policy == AckPolicy::None;
        if let Some(ledger) = self.ledger.as_mut().filter(|_| !has_counted) {
            ledger.lost += 1;
        }
    }

    /// Takes back the end of a message that needs no acknowledgement.
    pub(super) fn uncount_done(&mut self) {
        match &mut self.ledger {
            Some(ledger) if ledger.done > 0 => ledger.done -= 1,
            _ => self.count_jobs(1),
        }
    }

    /// Notes the dead letter of the job at `offset`, which is the newest record of `dead`.
    pub(super) fn count_letter(&mut self, offset: u64, dead: &Topic) {
        if let Some(ledger) = self.ledger.as_mut().filter(|ledger| ledger.dead == 0) {
            ledger.letters_lost_before = dead.lost_and_cancelled().0;
        }
        self.count_end(offset, JobState::Dead);
        let Some(letters) = self.ledger.as_mut().map(|ledger| &mut ledger.letters) else {
            return;
        };
        letters.insert(offset, dead.high_watermark);
        while let Some((&first, letter)) = letters.first()
            && (letters.len() > MAX_LETTERS || dead.size_of(*letter).is_none())
        {
            letters.remove(&first);
        }
    }

    /// Notes that the job at `offset` is no longer dead. `copy` is its dead letter, unless that is deleted.
    pub(super) fn count_settled(&mut self, offset: u64, copy: Option<u64>) {
        let is_own = copy.is_none_or(|copy| copy > self.marks.inherited);
        let Some(ledger) = &mut self.ledger else { return };
        if is_own && ledger.dead > 0 {
            ledger.dead -= 1;
        } else {
            ledger.jobs += 1;
        }
        if ledger
            .letters
            .get(&offset)
            .is_some_and(|letter| copy.is_none_or(|copy| copy == *letter))
        {
            ledger.letters.remove(&offset);
        }
    }

    /// Returns the number of messages that a NATS consumer has given up without a dead letter.
    fn given_up_count(&self) -> u64 {
        if self.definition.ack_policy == AckPolicy::None {
            0
        } else {
            self.kept_count()
        }
    }

    /// Returns the number of jobs that were deleted before their delivery, and are in no counter yet.
    fn gone(&self, source: Source<'_>) -> i64 {
        let Some(ledger) = &self.ledger else { return 0 };
        let ahead = if ledger.is_quiet {
            0
        } else {
            gaps(source.topic, ledger.cursor, u64::MAX)
        };
        let ended = ledger.done + ledger.cancelled + ledger.lost + ledger.dead + self.given_up_count();
        let open = self.passed_records(source).0 + self.pending_count() - self.parked_count();
        let twice = self.cancelled_ahead(source).count() as u64;
        ledger.jobs + ahead + twice.cast_signed() - (ended + open).cast_signed()
    }

    /// Returns how many of the gone jobs are lost, and how many cancelled.
    fn lost_and_cancelled(&self, gone: i64, topic: &Topic) -> (u64, u64) {
        let (gone, seen) = (
            gone.max(0).cast_unsigned(),
            self.ledger.as_ref().map_or((0, 0), |of| of.seen),
        );
        let (all_lost, all_cancelled) = topic.lost_and_cancelled();
        let lost = gone.min(all_lost.saturating_sub(seen.0));
        let cancelled = (gone - lost).min(all_cancelled.saturating_sub(seen.1));
        // The rest was consumed by others. Without a filter, it was this consumer's, too.
        if self.selects_all() {
            (gone - cancelled, cancelled)
        } else {
            (lost, cancelled)
        }
    }

    /// Brings the cursor up to the search, and under a filter on to the next selected record. So records that the filter
    /// skips count as gone only behind a job that waits.
    fn look_ahead(&mut self, source: Source<'_>) {
        let (topic, selector) = (source.topic, self.selector(source.name));
        let Some(old) = self.ledger.as_ref().filter(|of| !of.is_quiet).map(|of| of.cursor) else {
            return;
        };
        let (mut cursor, end) = (old.max(self.position(source)), topic.high_watermark + 1);
        if !selector.filters.is_empty() && cursor < end {
            let most = selector.visits(LOOKAHEAD);
            let mut visits = selector.scan(topic, cursor).enumerate();
            cursor = match visits.find(|(at, (_, size))| size.is_some() || *at == most) {
                Some((_, (offset, Some(_)))) => offset,
                Some((_, (offset, None))) => selector.leap(topic, offset),
                None => end,
            };
        }
        let is_quiet = !selector.filters.is_empty() && cursor == end;
        if let Some(ledger) = self.ledger.as_mut().filter(|_| cursor > old || is_quiet) {
            let missed = gaps(topic, old, cursor);
            (ledger.jobs, ledger.cursor, ledger.is_quiet) = (ledger.jobs + missed, cursor, is_quiet);
            if missed > 0 {
                self.note_missed(old..cursor, topic);
            }
        }
    }

    /// Ends a change of the consumer. Tells `report` what the topics must know of it.
    pub(super) fn close_change(&mut self, context: &Context<'_>, mut report: impl FnMut(Ended, u64)) {
        if self.ledger.is_none() {
            return;
        }
        self.end_fated(context);
        let source = context.source;
        self.look_ahead(source);
        while let Some(first) = self
            .ledger
            .as_ref()
            .and_then(|of| of.cancelled_ahead.first().copied())
            && !(source.topic.size_of(first).is_some() && self.is_ahead(first, source))
            && let Some(ledger) = &mut self.ledger
        {
            ledger.cancelled_ahead.remove(&first);
        }
        let Some(mut news) = self
            .ledger
            .as_mut()
            .map(|ledger| std::mem::take(&mut ledger.news))
        else {
            return;
        };
        let (deletes_done, forgotten) = (
            source.topic.deletes_done(),
            news.ends.len().saturating_sub(REMEMBERED_ENDS),
        );
        for (at, (offset, state, attempts)) in news.ends.drain(..).enumerate() {
            match state {
                JobState::Cancelled if deletes_done || self.kind == Kind::Nats => {
                    report(Ended::Cancelled, offset);
                }
                _ if !deletes_done => {}
                _ if self.definition.ack_policy == AckPolicy::None => report(Ended::Sent, offset),
                _ => report(Ended::Jobs, offset),
            }
            let step = match state {
                JobState::Cancelled if at >= forgotten => Step::Cancelled,
                JobState::Lost if at >= forgotten => Step::Lost,
                _ => continue,
            };
            if let Some(step) = self.remember(step, offset, context) {
                step.attempt = attempts;
            }
        }
        for offset in news.letters {
            report(Ended::Letters, offset);
        }
        if news.has_other_needs && deletes_done {
            report(Ended::Interest, 0);
        }
        if let Some(ledger) = self.ledger.as_mut().filter(|_| news.ends.capacity() <= 4) {
            ledger.news.ends = news.ends;
        }
    }

    /// Counts the jobs at the time `now_ms`. Under a filter, `backlog` is the number of selected records ahead of the search;
    /// without it, all count.
    pub fn counts(&self, key: &Key, topics: &Topics, now_ms: u64, backlog: Option<u64>) -> JobCounts {
        let (source, tally) = (Source::of(topics, key, self), |state| self.tally.of(state));
        let (position, topic) = (self.position(source), source.topic);
        let stored = if self.is_quiet() {
            0
        } else {
            topic.count(position..u64::MAX)
        };
        let backlog = backlog.filter(|_| !self.selector(source.name).wants_all_from(position));
        let waiting = backlog.unwrap_or(stored).min(stored) + self.passed_records(source).0;
        let timed_out = self.timed_out(now_ms);
        let mut counts = JobCounts {
            waiting: waiting.saturating_sub(self.cancelled_ahead(source).count() as u64)
                + tally(JobState::Waiting),
            running: tally(JobState::Running) - timed_out,
            retrying: tally(JobState::Retrying) + timed_out,
            dead: self.open_letters(key, topics).max(self.parked_count()),
            ..JobCounts::default()
        };
        let Some(ledger) = &self.ledger else { return counts };
        let (lost, cancelled) = self.lost_and_cancelled(self.gone(source), topic);
        let dead = (ledger.dead > 0).then(|| topics.get(&key.dead_topic())).flatten();
        let is_deleted = |letter: u64| dead.is_none_or(|dead| dead.size_of(letter).is_none());
        let without_letter = self.parked().filter(|(of, _)| is_deleted(of.dead_offset)).count() as u64;
        let open = ledger
            .dead
            .min(dead.map_or(0, |dead| self.marks.unmarked_in(dead)) + without_letter);
        // A dead letter that is deleted while it is open takes its job along.
        let all_lost = dead.map_or(0, |dead| dead.lost_and_cancelled().0);
        let lost_letters = (ledger.dead - open).min(all_lost.saturating_sub(ledger.letters_lost_before));
        counts.dead = open + self.given_up_count();
        counts.done = ledger.done;
        counts.lost = ledger.lost + lost + lost_letters + tally(JobState::Lost);
        counts.cancelled =
            ledger.cancelled + cancelled + (ledger.dead - open - lost_letters) + tally(JobState::Cancelled);
        counts
    }

    /// Counts the deliveries without a holder whose time is over. Nothing notes that before their next delivery.
    fn timed_out(&self, now_ms: u64) -> u64 {
        const MOST_VISITS: usize = 65_536;
        if self.tally.of(JobState::Running) == self.tally.held {
            return 0;
        }
        let due = self.by_due.range(..(now_ms + 1, 0)).take(MOST_VISITS);
        let pending = due.map(|(_, offset)| &self.pending[offset]);
        pending
            .filter(|of| of.place == Place::Waiting && of.state() == JobState::Running)
            .count() as u64
    }
}

impl Consumers {
    /// Adds the gone jobs of a topic's consumers to their counters, if that is little work. Call it before and after records
    /// are cancelled, so that they are not taken for lost ones.
    pub(crate) fn settle(&mut self, name: &Arc<str>, topics: &Topics) {
        self.settle_if(name, topics, |seen, sums| seen != sums);
    }

    /// Like [`Self::settle`], for the consumers that have not seen all of the topic's losses.
    pub(crate) fn settle_losses(&mut self, name: &Arc<str>, topics: &Topics) {
        self.settle_if(name, topics, |seen, sums| seen.0 != sums.0);
    }

    fn settle_if(&mut self, name: &Arc<str>, topics: &Topics, is_behind: fn((u64, u64), (u64, u64)) -> bool) {
        let Some(topic) = topics.get(name).filter(|_| !self.is_empty()) else {
            return;
        };
        let (sums, all) = (topic.lost_and_cancelled(), || self.on_topic(name));
        let is_due = |consumer: &Consumer| {
            consumer.ledger.as_ref().is_some_and(|ledger| {
                is_behind(ledger.seen, sums)
                    && !consumer.counts_lanes_late()
                    && ledger.cancelled_ahead.len()
                        + consumer.locks.passed_count()
                        + consumer.lanes.as_ref().map_or(0, |lanes| lanes.len())
                        <= SETTLED_ITEMS
            })
        };
        let few = all().take(if all().nth(SETTLED_CONSUMERS).is_none() {
            SETTLED_CONSUMERS
        } else {
            0
        });
        let keys: Vec<_> = few
            .filter(|(_, of)| is_due(of))
            .map(|(key, _)| key.clone())
            .collect();
        for key in keys {
            self.update(&key, |consumer, _| {
                let gone = consumer.gone(Source::of(topics, &key, consumer));
                let (lost, cancelled) = consumer.lost_and_cancelled(gone, topic);
                if let Some(ledger) = &mut consumer.ledger {
                    (ledger.lost, ledger.cancelled) = (ledger.lost + lost, ledger.cancelled + cancelled);
                    (ledger.jobs, ledger.seen) =
                        (ledger.jobs - gone + (lost + cancelled).cast_signed(), sums);
                }
            });
        }
    }

    /// Stops the cursors of the quiet consumers that select a record. Call it before the record is stored.
    pub(super) fn end_quiet(&mut self, record: &Record, topics: &Topics) {
        let key = record.extras().key.as_deref();
        let Some(matching) = self.quiet.matching(&record.topic, key.unwrap_or(&record.topic)) else {
            return;
        };
        let matching = matching.filter(|of| key.is_some() || of.kind == Kind::Nats);
        for key in matching.cloned().collect::<Vec<_>>() {
            self.update(&key, |consumer, _| {
                if let Some(ledger) = &mut consumer.ledger {
                    (ledger.cursor, ledger.is_quiet) = (topics.next_offset(&key.topic), false);
                }
            });
        }
    }

    /// Gives every consumer its ledger at the switch to log format 4.
    pub(crate) fn open_ledgers(&mut self, env: Env<'_>) {
        for key in self.all.keys().cloned().collect::<Vec<_>>() {
            self.update(&key, |consumer, _| consumer.open_ledger(&key, env));
        }
    }
}
